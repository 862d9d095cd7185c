//! The public methods of the harness that the simulator and the fuzz targets do not call.

use std::time::Duration;

use znodefs::recipe::LockMode;

use super::comparison::Recorder;
use super::*;

fn name(name: &str) -> (u64, &OsStr) {
    (ROOT, OsStr::new(name))
}

fn inode_of(outcome: Result<LookupOutcome, Errno>) -> u64 {
    let Ok(LookupOutcome::Found(entry, _)) = outcome else { panic!("no entry") };
    entry.attributes.ino.0
}

#[tokio::test]
async fn cacheable_requests_reach_the_tree() {
    let mount = Mount::new();
    let requests = CacheableRequests::new(mount.filesystem.clone());
    let directory = inode_of(requests.mkdir(ROOT_USER, name("d"), 0o755).await);
    assert_eq!(inode_of(requests.lookup(ROOT_USER, name("d")).await), directory);
    requests.setattr(ROOT_USER, directory, mode(0o700)).await.unwrap();
    assert_eq!(requests.stat(ROOT_USER, directory).await.unwrap().0.perm, 0o700);
    assert_eq!(requests.access(STRANGER, directory, 4).await, Err(Errno::EACCES));
    assert_eq!(mount.filesystem.access(STRANGER, directory, 4).await, Err(Errno::EACCES));
    requests.opendir(ROOT_USER, directory).await.unwrap();
    mount.filesystem.fsyncdir(directory).await.unwrap();
    assert_eq!(mount.tree.take_log().last().unwrap(), "sync /d");

    let (file, ..) = requests.create(ROOT_USER, name("f"), 0o644, libc::O_CREAT).await.unwrap();
    requests.open(ROOT_USER, file.attributes.ino.0, libc::O_RDONLY).await.unwrap();
    requests.rename(ROOT_USER, name("f"), name("g"), RenameKind::Replace).await.unwrap();
    assert_eq!(mount.names("/").await, ["d", "g"]);
    requests.unlink(ROOT_USER, name("g")).await.unwrap();
    requests.rmdir(ROOT_USER, name("d")).await.unwrap();
    assert!(mount.names("/").await.is_empty());
}

#[tokio::test]
async fn answers_may_be_cached_until_the_file_is_removed() {
    let mount = Mount::new();
    let (fs, requests) = (&mount.filesystem, CacheableRequests::new(mount.filesystem.clone()));
    mount.tree.create("/f", Some("value"));
    fs.cache.attach(Arc::new(Recorder::default()));
    assert!(!fs.is_caching());
    fs.start_caching();
    let (asked, begun, file) = (fs.asking(), fs.now(), name("f"));
    let inode = inode_of(requests.entry(ROOT_USER, file, fs.lookup(ROOT_USER, ROOT, file.1)).await);
    assert!(fs.is_current(asked, inode) && fs.now() >= begun);
    assert!(fs.entry_validity(asked, ROOT, file.1, inode).name > Duration::ZERO);
    assert!(fs.attributes_validity(asked, inode) > Duration::ZERO);
    let (attributes, _) = requests.attributes(ROOT_USER, inode, None).await.unwrap();
    assert_eq!(fs.known_attributes(inode), Some(attributes));
    assert_eq!(requests.known_attributes(ROOT_USER, inode, None), Some(attributes));
    assert_eq!(fs.seen_by(ROOT_USER, None, attributes).size, 5);

    mount.open("/f", libc::O_RDONLY).await.unwrap();
    mount.tree.delete("/f");
    fs.cache.lock().record(crate::cache::Outcome::Gone(inode));
    assert!(fs.has_lost_its_name(inode) && !fs.take_old_name(ROOT_USER, inode));
    let handle = fs.open_removed(ROOT_USER, inode, libc::O_RDONLY).unwrap().handle;
    assert_eq!(fs.read(&fs.files.get(handle).unwrap(), 0, 9).await.unwrap(), "value");
}

#[tokio::test]
async fn each_way_to_commit_stores_the_appended_bytes() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    let (entry, Opened { handle, .. }) = mount.create("/f", libc::O_WRONLY).await.unwrap();
    fs.write_as(ROOT_USER, handle, 0, b"a", true).await.unwrap();
    fs.commit(&fs.set_append(handle, false).unwrap()).await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("a"));
    fs.write_as(ROOT_USER, handle, 0, b"b", true).await.unwrap();
    fs.flush(ROOT_USER, LockKey { inode: entry.attributes.ino.0, owner: 0 }, handle).await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("ab"));
    fs.write_as(ROOT_USER, handle, 0, b"c", true).await.unwrap();
    fs.commit_at_stop().await;
    fs.settle().await;
    assert_eq!(mount.tree.data("/f").as_deref(), Some("abc"));
}

#[tokio::test]
async fn a_lock_is_an_obstacle_until_its_unlock_or_close() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    let (entry, Opened { handle, .. }) = mount.create("/f", libc::O_RDWR).await.unwrap();
    let (inode, range, mode) = (entry.attributes.ino.0, (0, 9), LockMode::Exclusive);
    let [holder, other] = [1, 2].map(|owner| LockKey { inode, owner });
    let request =
        |key| LockRequest { key, handle, range, mode, process: 0, waiting: None, is_flock: false };
    for is_closed in [false, true] {
        fs.lock(ROOT_USER, request(holder)).await.unwrap();
        assert!(fs.obstacle(request(other)).await.unwrap().is_some());
        if is_closed {
            fs.end_locks(inode, 0, fs.locks_closed(holder)).await;
        } else {
            fs.unlock(ROOT_USER, holder, handle, range).await.unwrap();
        }
        assert!(fs.obstacle(request(other)).await.unwrap().is_none());
    }
}

#[tokio::test]
async fn calls_that_linux_answers_itself_have_its_results() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    mount.rename("/f", "/f").await.unwrap();
    assert_eq!(mount.mkdir("/@status").await, Err(Errno::EEXIST));
    let long = format!("/{}", "x".repeat(NAME_LENGTH_MAX + 1));
    assert_eq!(mount.mkdir(&long).await, Err(Errno::ENAMETOOLONG));
    assert_eq!(mount.names("/").await, ["f"]);
}
