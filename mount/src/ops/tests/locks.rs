//! File locks whose requests fail or whose session ends.

use znodefs::recipe::LockMode;

use super::*;

async fn open(mount: &Mount) -> (LockKey, u64) {
    let (entry, opened) = mount.create("/f", libc::O_RDWR).await.unwrap();
    (LockKey { inode: entry.attributes.ino.0, owner: opened.handle }, opened.handle)
}

async fn lock(mount: &Mount, (key, handle): (LockKey, u64), mode: LockMode) -> Result<(), Errno> {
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
    mount.filesystem.tree.doubt();
    mount.filesystem.locks.verify().await.unwrap();
    let written = mount.write(file.1, 0, "late").await.and(mount.filesystem.fsync(file.1).await);
    assert_eq!((written, mount.tree.data("/f").as_deref()), (Err(Errno::ESTALE), Some("")));
}
