//! Open files and directories whose znode is deleted, whose session ends, or whose caller exits.

use znodefs_mount_core::view::calls::Outcome;
use znodefs_wire::ErrorCode;

use super::comparison::Recorder;
use super::*;

/// Returns a descriptor of `/f` whose next read from the start asks the servers.
async fn read_to_the_end(flags: i32) -> (Mount, HandleNo) {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    let handle = mount.open("/f", flags).await.unwrap();
    assert_eq!(mount.read(handle, 0).await, "old");
    (mount, handle)
}

#[tokio::test]
async fn a_synchronous_descriptor_syncs_before_it_reads_again() {
    let (mount, handle) = read_to_the_end(libc::O_SYNC).await;
    mount.tree.before(OpCode::Sync, |tree| tree.set("/f", "new"));
    assert_eq!(mount.read(handle, 0).await, "new");
}

#[tokio::test]
async fn a_read_continues_in_the_next_session_but_not_in_the_next_file() {
    let (mount, handle) = read_to_the_end(libc::O_RDONLY).await;
    mount.tree.set("/f", "new");
    mount.tree.fail(OpCode::GetData, Error::SessionExpired);
    assert_eq!(mount.read(handle, 0).await, "new");
    mount.tree.delete("/f");
    mount.tree.create("/f", Some("another file"));
    assert_eq!(mount.read(handle, 0).await, "new");
}

#[tokio::test]
async fn a_file_whose_value_is_denied_opens_only_for_writing() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    for (flags, result) in [(libc::O_RDWR, Err(Errno::EACCES)), (libc::O_WRONLY, Ok(()))] {
        mount.tree.reject(OpCode::GetData, ErrorCode::NoAuth);
        assert_eq!(mount.open("/f", flags).await.map(drop), result);
    }
}

#[tokio::test]
async fn a_removed_file_opens_only_if_its_value_was_read() {
    for was_read in [true, false] {
        let mount = Mount::new();
        let fs = &mount.filesystem;
        mount.tree.create("/f", Some("old"));
        fs.cache.attach(Arc::new(Recorder::default()));
        let inode = mount.inode("/f").await;
        fs.start_caching();
        if was_read {
            mount.close(mount.open("/f", libc::O_RDONLY).await.unwrap()).await.unwrap();
        }
        mount.tree.delete("/f");
        fs.cache.lock().record(Outcome::Gone(inode));
        let requests = CacheableRequests::new(fs.clone());
        let open = || requests.open(Caller { thread: ThreadId(1 << 29), ..ROOT_USER }, inode, 0);
        assert_eq!(open().await, Err(Errno::ESTALE), "the kernel must repeat it");
        if was_read {
            assert_eq!(mount.read(open().await.unwrap().handle, 0).await, "old");
        } else {
            assert_eq!(open().await, Err(Errno::ESTALE));
        }
    }
}

/// Appends a line to `/log`, and returns once another client's `change` has raced with the interim
/// commit.
async fn append_during(flags: i32, change: fn(&TestTree)) -> (Mount, HandleNo) {
    let mount = Mount::new();
    mount.tree.create("/log", Some("a\n"));
    let handle = mount.open("/log", flags | libc::O_APPEND).await.unwrap();
    let (sender, changed) = tokio::sync::oneshot::channel();
    mount.tree.before(OpCode::GetAcl, move |tree| {
        change(tree);
        sender.send(()).unwrap();
    });
    mount.write(handle, 0, "b\n").await.unwrap();
    changed.await.unwrap();
    (mount, handle)
}

#[tokio::test]
async fn a_timed_append_needs_no_acl_and_spares_a_later_znode() {
    let deny = |tree: &TestTree| tree.set_acl("/log", "world:anyone:w");
    let (mount, handle) = append_during(libc::O_RDWR, deny).await;
    mount.filesystem.fsync(handle).await.unwrap();
    assert_eq!(mount.tree.data("/log").as_deref(), Some("a\nb\n"));

    let replace = |tree: &TestTree| {
        tree.delete("/log");
        tree.create("/log", Some("next\n"));
    };
    let (mount, handle) = append_during(libc::O_WRONLY, replace).await;
    assert_eq!(mount.close(handle).await, Err(Errno::ESTALE));
    assert_eq!(mount.tree.data("/log").as_deref(), Some("next\n"));
}

#[tokio::test]
async fn the_call_of_a_killed_process_leaves_no_inode_or_handle() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    let create = Call::Create { name: "f@fd".into(), mode: 0o644, flags: libc::O_CREAT };
    for call in [Call::Mkdir("d".into(), 0o755), create] {
        crate::fuse::route::undo(fs, Ok(mount.call(ROOT, call).await.unwrap())).await;
    }
    fs.barriers.settle(None).await;
    assert_eq!((fs.cache.inodes().count(), fs.files.all().len()), (1, 0));
    assert_eq!(mount.names("/").await, ["d"]);
    let opened = fs.opendir(ROOT_USER, ROOT).await.unwrap();
    crate::fuse::route::undo(fs, Ok(Answer::OpenedDirectory(opened))).await;
    let requests = CacheableRequests::new(fs.clone());
    assert_eq!(requests.readdir(ROOT_USER, opened.0, 0, 9).await, Err(Errno::EBADF));
}

#[tokio::test]
async fn a_listing_continues_after_a_full_buffer_and_with_hard_after_a_timeout() {
    let mount = Mount::with(|options| options.hard = true);
    let fs = &mount.filesystem;
    mount.tree.create("/d", None);
    mount.tree.create("/d/f", Some("x"));
    let (handle, _) = fs.opendir(ROOT_USER, mount.inode("/d").await).await.unwrap();
    mount.tree.time_out(OpCode::GetAcl);
    let requests = CacheableRequests::new(fs.clone());
    for (offset, expected) in (0..).zip([".", "..", "f"]) {
        let room = if offset == 0 { 1 } else { 9 };
        let (entries, _) = requests.readdir(ROOT_USER, handle, offset, room).await.unwrap();
        assert_eq!(entries.iter().map(|entry| &entry.name).collect::<Vec<_>>(), [expected]);
    }
}

#[tokio::test]
async fn a_retried_open_that_cannot_prepare_itself_still_finds_the_new_file() {
    for (request, flags) in [(OpCode::Sync, libc::O_RDWR), (OpCode::GetData, libc::O_RDONLY)] {
        let mount = Mount::new();
        let requests = CacheableRequests::new(mount.filesystem.clone());
        let caller = Caller { thread: ThreadId(1 << 29), ..ROOT_USER };
        mount.tree.create("/f", Some("old"));
        let old = mount.inode("/f").await;
        mount.tree.delete("/f");
        mount.tree.create("/f", Some("new"));
        assert_eq!(requests.open(caller, old, flags).await, Err(Errno::ESTALE));
        mount.tree.time_out(request);
        let found = requests.lookup(caller, (ROOT, OsStr::new("f"))).await;
        let Ok(LookupOutcome::Found(new, _)) = found else { panic!("no entry") };
        let opened = requests.open(caller, new.inode(), flags).await.unwrap();
        assert_eq!(mount.read(opened.handle, 0).await, "new");
    }
}

#[tokio::test]
async fn a_timed_commit_under_a_lock_does_not_overwrite_another_clients_value() {
    let mount = Mount::new();
    let file @ (_, handle) = super::locks::open(&mount).await;
    super::locks::lock(&mount, file, znodefs_client::recipe::LockMode::Exclusive).await.unwrap();
    assert_eq!(mount.read(handle, 0).await, "");
    let (sender, changed) = tokio::sync::oneshot::channel();
    mount.tree.before(OpCode::GetAcl, move |tree| {
        tree.set("/f", "theirs");
        sender.send(()).unwrap();
    });
    mount.write(handle, 0, "ours\n").await.unwrap();
    tokio::time::timeout(std::time::Duration::from_secs(30), changed).await.unwrap().unwrap();
    assert_eq!(mount.close(handle).await, Err(Errno::ESTALE));
    assert_eq!(mount.tree.data("/f").as_deref(), Some("theirs"));
}
