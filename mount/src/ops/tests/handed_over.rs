//! Tests of what a successor restores from a saved state, and of what ends before it has loaded
//! that state.

use std::time::Duration;

use znodefs_client::recipe::LockMode;

use super::comparison::Recorder;
use super::*;
use crate::locks::leftovers::Cause;

/// Returns a mount of the same session.
fn successor(tree: &TestTree, saved: &[u8]) -> Mount {
    let filesystem = filesystem_of(tree, &MountOptions::default());
    filesystem.cache.attach(Arc::new(Recorder::default()));
    take_over::load(&filesystem, saved, None);
    Mount { tree: tree.clone(), filesystem }
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap();
}

/// Runs the work of one mount process, whose tasks end with it.
fn process<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

#[test]
fn the_lock_of_a_process_that_has_ended_is_released() {
    let mut holder = std::process::Command::new("sleep").arg("60").spawn().unwrap();
    let (tree, saved) = process(async {
        let (mount, name) = (Mount::new(), format!("lock@pid={}", holder.id()));
        let caller = Caller { thread: ThreadId::main_of(std::process::id()), ..ROOT_USER };
        mount.filesystem.mkdir(caller, ROOT, name.as_ref(), 0o755).await.unwrap();
        (mount.tree, take_over::save(&mount.filesystem, 0).unwrap())
    });
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert!(tree.stat("/lock").is_some());
    process(async {
        let _mount = successor(&tree, &saved);
        until(|| tree.stat("/lock").is_none()).await;
    });
}

#[test]
fn a_contender_that_the_state_lacks_is_deleted_after_an_outage() {
    let (tree, saved, contender) = process(async {
        let mount = Mount::new();
        let saved = take_over::save(&mount.filesystem, 0).unwrap();
        let file = super::locks::open(&mount).await;
        super::locks::lock(&mount, file, LockMode::Exclusive).await.unwrap();
        let held = mount.filesystem.locks.queues.table().held(file.0).cloned().unwrap();
        (mount.tree, saved, held.contender)
    });
    assert!(tree.stat(&contender).is_some());
    tree.time_out(OpCode::GetEphemerals);
    process(async {
        let _mount = successor(&tree, &saved);
        until(|| tree.stat(&contender).is_none()).await;
    });
}

#[tokio::test]
async fn a_successor_knows_all_about_a_lock() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    let caller = Caller { thread: ThreadId::main_of(std::process::id()), ..ROOT_USER };
    fs.symlink(caller, ROOT, "link@eph".as_ref(), "target".into()).await.unwrap();
    let lock = fs.locks.registry().at("/link").next().unwrap().clone();
    // No ancestor of the holder, so that it cannot be derived from them.
    let taker = ProcessId { pid: 1, started: Duration::ZERO };
    fs.locks.registry().fence_taker(lock.id(), taker);
    fs.locks.add_leftover(lock.own_znode().unwrap(), Cause::Removal);

    let next = successor(&mount.tree, &take_over::save(fs, 0).unwrap()).filesystem;
    let inherited = next.locks.registry().get(lock.id()).unwrap().clone();
    assert_eq!(inherited.znode().unwrap().is_link, Some(true));
    assert_eq!(inherited.holder, lock.holder);
    assert_eq!(next.locks.registry().takers(&[lock.id()]), [(lock.id(), taker)]);
    assert_eq!(left_locks(&next).len(), 1);
    assert_eq!(left_locks(&next), left_locks(fs));
}

#[tokio::test]
async fn a_successor_lists_the_data_that_was_lost() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    let handle = mount.open("/f", libc::O_WRONLY).await.unwrap();
    mount.write(handle, 0, "new").await.unwrap();
    mount.tree.set_acl("/f", "world:anyone:r");
    assert!(mount.close(handle).await.is_err());
    let next = successor(&mount.tree, &take_over::save(&mount.filesystem, 0).unwrap());
    assert_eq!(lost_writes(&next.filesystem), 1);
}
