//! File locks whose requests fail or whose session ends.

use znodefs::recipe::LockMode;

use super::*;

pub(super) async fn open(mount: &Mount) -> (LockKey, u64) {
    let (entry, opened) = mount.create("/f", libc::O_RDWR).await.unwrap();
    (LockKey { inode: entry.attributes.ino.0, owner: opened.handle }, opened.handle)
}

pub(super) async fn lock(
    mount: &Mount,
    (key, handle): (LockKey, u64),
    mode: LockMode,
) -> Result<(), Errno> {
    let request = LockRequest { key, handle, range: (0, 9), mode, process: 0, waiting: None };
    mount.call(key.inode, Call::Lock { id: 1, request }).await.map(drop)
}

#[tokio::test]
async fn a_conversion_fails_if_the_session_ends_before_it_returns() {
    let modes = [LockMode::Shared, LockMode::Exclusive];
    for [from, to] in [modes, [modes[1], modes[0]]] {
        for request in [OpCode::Create2, OpCode::Delete] {
            let mount = Mount::new();
            let file = open(&mount).await;
            lock(&mount, file, from).await.unwrap();
            mount.tree.before(request, |tree| tree.renew_session(SessionId(0x33)));
            assert_eq!(lock(&mount, file, to).await, Err(Errno::ESTALE), "{to:?} {request:?}");
            mount.close(file.1).await.unwrap();
            lock(&mount, open(&mount).await, LockMode::Exclusive).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_holder_is_fenced_after_its_contender_was_deleted_during_an_outage() {
    let mount = Mount::new();
    let file = open(&mount).await;
    lock(&mount, file, LockMode::Exclusive).await.unwrap();
    // The task that watches the contender must not be the one that finds it deleted.
    tokio::task::yield_now().await;
    let held = mount.filesystem.locks.queues.table().held(file.0).cloned().unwrap();
    mount.tree.delete(&held.contender);
    mount.filesystem.tree.note_missed_events();
    mount.filesystem.locks.verify().await.unwrap();
    let written = mount.write(file.1, 0, "late").await.and(mount.filesystem.fsync(file.1).await);
    assert_eq!((written, mount.tree.data("/f").as_deref()), (Err(Errno::ESTALE), Some("")));
}

#[tokio::test]
async fn locks_stay_unverified_until_the_servers_have_answered_for_them() {
    let mount = Mount::new();
    let (fs, file) = (&mount.filesystem, open(&mount).await);
    lock(&mount, file, LockMode::Exclusive).await.unwrap();
    tokio::task::yield_now().await;
    fs.tree.note_missed_events();
    mount.tree.reject(OpCode::Exists, znodefs::ErrorCode::ThrottledOp);
    assert_eq!(fs.locks.verify().await.unwrap_err().errno(), Errno::EAGAIN);
    mount.tree.take_log();
    mount.tree.lose_request(OpCode::Exists);
    fs.locks.verify().await.unwrap();
    assert_eq!(mount.tree.take_log().iter().filter(|it| *it == "sync /").count(), 2);
}

/// Returns a mount on which this process holds `/d/lock`.
async fn holding() -> (Mount, Caller) {
    let (mount, thread) = (Mount::new(), std::process::id());
    mount.tree.create("/d", None);
    let (caller, name) = (Caller { thread, ..ROOT_USER }, format!("lock@pid={thread}"));
    mount.filesystem.mkdir(caller, mount.inode("/d").await, name.as_ref(), 0o755).await.unwrap();
    (mount, caller)
}

#[tokio::test]
async fn a_lock_that_has_become_unreadable_is_not_lost() {
    let (mount, holder) = holding().await;
    tokio::task::yield_now().await;
    mount.tree.set_acl("/d/lock", "world:anyone:d");
    mount.filesystem.tree.note_missed_events();
    mount.filesystem.locks.verify().await.unwrap();
    mount.filesystem.mkdir(holder, ROOT, OsStr::new("work"), 0o755).await.unwrap();
}

#[tokio::test]
async fn the_holder_of_very_many_locks_is_fenced_by_their_loss() {
    let (mount, holder) = holding().await;
    let mkdir = async |name: &str| mount.filesystem.mkdir(holder, ROOT, name.as_ref(), 0o755).await;
    for number in 0..130 {
        mkdir(&format!("{number}@pid={}", holder.thread)).await.unwrap();
    }
    mkdir("in time").await.unwrap();
    mount.tree.renew_session(SessionId(0x33));
    assert_eq!(mkdir("late").await, Err(Errno::ESTALE));
    assert_eq!(
        mount.filesystem.unlink(holder, ROOT, OsStr::new("@data")).await,
        Err(Errno::ESTALE)
    );
}

#[tokio::test]
async fn data_that_has_timed_out_does_not_arrive_after_the_end_of_its_lock() {
    for is_closed in [false, true] {
        let mount = Mount::new();
        let (fs, (key, handle)) = (&mount.filesystem, open(&mount).await);
        lock(&mount, (key, handle), LockMode::Exclusive).await.unwrap();
        mount.tree.create("/state", Some("old"));
        let state = mount.open("/state", libc::O_WRONLY | libc::O_TRUNC).await.unwrap();
        mount.write(state, 0, "late").await.unwrap();
        // No process has a descriptor by which it could be recognized as the holder.
        let mut fences = fs.committer.fences_of(0).await;
        fences.all.extend(fs.locks.registry().of_file_lock(key).map(|it| it.fence.clone()));
        fs.committer.set_fences(&fs.files.get(state).unwrap(), fences);
        mount.tree.time_out(OpCode::SetData);
        let end =
            if is_closed { Call::Flush(key, handle) } else { Call::Unlock(key, handle, (0, 9)) };
        mount.call(key.inode, end).await.unwrap();
        assert_eq!(mount.close(state).await, Err(Errno::ESTALE));
        assert_eq!(mount.tree.data("/state").as_deref(), Some("old"));
    }
}
