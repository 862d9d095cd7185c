//! Locks whose requests fail, whose session ends, or whose removal races with other calls.

use znodefs_client::recipe::LockMode;
use znodefs_wire::Request;
use znodefs_wire::request::CreateRequest;

use super::*;
use crate::ops::lock_znode::end_with;
use crate::tree::in_memory::THEIRS;

pub(super) async fn open(mount: &Mount) -> (LockKey, HandleNo) {
    let (entry, opened) = mount.create("/f", libc::O_RDWR).await.unwrap();
    (LockKey { inode: entry.inode(), owner: opened.handle.0 }, opened.handle)
}

pub(super) async fn lock(
    mount: &Mount,
    (key, handle): (LockKey, HandleNo),
    mode: LockMode,
) -> Result<(), Errno> {
    let request = LockRequest {
        key,
        handle,
        range: (0, 9),
        mode,
        process: 0,
        waiting: None,
        is_flock: false,
    };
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
    mount.tree.reject(OpCode::Exists, znodefs_wire::ErrorCode::ThrottledOp);
    assert_eq!(fs.locks.verify().await.unwrap_err().errno(), Errno::EAGAIN);
    mount.tree.take_log();
    mount.tree.lose_request(OpCode::Exists);
    fs.locks.verify().await.unwrap();
    assert_eq!(mount.tree.take_log().iter().filter(|it| *it == "sync /").count(), 2);
}

/// Returns a mount on which this process holds `/d/lock`.
async fn holding() -> (Mount, Caller) {
    holding_on(Mount::new()).await
}

async fn holding_on(mount: Mount) -> (Mount, Caller) {
    let thread = std::process::id();
    mount.tree.create("/d", None);
    let (caller, name) =
        (Caller { thread: ThreadId::main_of(thread), ..ROOT_USER }, format!("lock@pid={thread}"));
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
        let mut fences = fs.committer.fences_of(ThreadId(0)).await;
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

/// The process of a lock exits with a buffered append. The lock is removed while that append is
/// being committed, and another process then appends through the same open file.
#[tokio::test]
async fn the_removal_of_a_lock_does_not_cancel_a_commit() {
    let (mount, holder) = holding_on(Mount::with(|options| options.hard = true)).await;
    let fs = &mount.filesystem;
    mount.tree.create("/log", Some(""));
    let log = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    fs.write_as(holder, log, 0, b"holder,", true).await.unwrap();
    let lock = fs.locks.registry().at("/d/lock").next().unwrap().id();
    mount.tree.delay_reply(OpCode::SetData);
    end_with(fs, lock, Box::pin(std::future::ready(())));
    while mount.tree.data("/log").as_deref() == Some("") {
        tokio::task::yield_now().await;
    }
    fs.locks.registry().end(lock).unwrap();
    tokio::task::yield_now().await;
    mount.write(log, 0, "bystander").await.unwrap();
    mount.close(log).await.unwrap();
    assert_eq!(mount.tree.data("/log").as_deref(), Some("holder,bystander"));
}

const HOLDER: &str = "/run/l/.znodefs-holder";

/// Another host takes the lock directory `/run/l`.
fn take_in_area(tree: &TestTree) {
    let create = |path, mode| Request::Create(CreateRequest::new(path, None, Acl::open(), mode, 0));
    tree.theirs(&Request::Multi(vec![
        create("/run/l", CreateMode::Container),
        Request::SetData { path: "/run/l", data: None, version: 0 },
        create(HOLDER, CreateMode::Ephemeral),
    ]));
}

/// The holder of a lock has died, and the next takes it just before a stranger's `rmdir` or `mv`
/// reaches a server that cannot check which znode is meant, such as Apache ZooKeeper.
#[tokio::test]
async fn the_removal_of_an_ended_lock_spares_the_next_holder() {
    for is_rename in [false, true] {
        let mount = Mount::new();
        let area = znodefs_file_view::metadata::as_lock_area(&Acl::open(), &Default::default());
        mount.tree.create_with("/run", None, CreateMode::Persistent, area);
        take_in_area(&mount.tree);
        let name = mount.place("/run/l").await;
        mount.inode("/run/l").await;
        mount.tree.delete(HOLDER);
        mount.filesystem.tree.pause_conditions();
        mount.tree.before_write(|tree| {
            tree.delete("/run/l");
            take_in_area(tree);
        });
        let aside = (name.0, OsStr::new("stale"));
        let removed = if is_rename {
            mount.filesystem.rename(ROOT_USER, name, aside, RenameKind::Replace).await
        } else {
            mount.filesystem.rmdir(ROOT_USER, name.0, name.1).await
        };
        let owner = mount.tree.stat(HOLDER).map(|it| it.ephemeral_owner);
        assert_eq!((removed.is_ok(), owner), (false, Some(THEIRS)), "renames: {is_rename}");
    }
}

/// In one stat(2), the revalidation of a dentry misses the lost lock, and the lookup finds the next.
/// After two misses, the program has seen one.
#[tokio::test]
async fn a_miss_that_only_the_kernel_sees_is_not_a_cleanup() {
    for (misses, expected) in [(1, Err(Errno::ESTALE)), (2, Ok(()))] {
        let mount = Mount::new();
        let acl = znodefs_file_view::metadata::as_lock_area(&Acl::open(), &Default::default());
        mount.tree.create_with("/run", None, CreateMode::Persistent, acl);
        let (fs, area) = (&mount.filesystem, mount.inode("/run").await);
        let holder = Caller { thread: ThreadId::main_of(std::process::id()), ..ROOT_USER };
        let [lock, inner] =
            ["l", "inner"].map(|it| format!("{it}@pid={},container", holder.thread));
        fs.mkdir(holder, area, lock.as_ref(), 0o755).await.unwrap();
        mount.tree.delete(HOLDER);
        mount.tree.delete("/run/l");
        for _ in 0..misses {
            assert_eq!(fs.lookup(holder, area, "l".as_ref()).await.err(), Some(Errno::ENOENT));
        }
        take_in_area(&mount.tree);
        fs.lookup(holder, area, "l".as_ref()).await.unwrap();
        assert_eq!(fs.mkdir(holder, area, inner.as_ref(), 0o755).await.map(drop), expected);
    }
}

#[tokio::test]
async fn a_lock_is_an_obstacle_until_its_unlock_or_close() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    let (holder, handle) = open(&mount).await;
    let (range, mode) = ((0, 9), LockMode::Exclusive);
    let key = LockKey { owner: holder.owner + 1, ..holder };
    let other =
        LockRequest { key, handle, range, mode, process: 0, waiting: None, is_flock: false };
    for end in [Call::Unlock(holder, handle, range), Call::Flush(holder, handle)] {
        lock(&mount, (holder, handle), mode).await.unwrap();
        assert!(fs.obstacle(other).await.unwrap().is_some());
        mount.call(holder.inode, end).await.unwrap();
        assert!(fs.obstacle(other).await.unwrap().is_none());
    }
}
