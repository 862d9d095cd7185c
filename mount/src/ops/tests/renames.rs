//! Another client renames what a program here uses.

use futures_util::FutureExt;
use znodefs_client::{Operations, SessionState};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{EventType, Request};

use super::comparison::{Recorder, announcing, announcing_on, change_elsewhere, miss, next_batch};
use super::*;
use crate::tree::Service;

/// A caller in the mount's PID namespace, whose system call cannot be seen.
const UNTRACED: Caller = Caller { thread: ThreadId(1 << 29), ..ROOT_USER };

async fn ask(fs: &Filesystem, caller: Caller, inode: InodeNo, call: Call) -> Result<(), Errno> {
    fs.call(caller, inode, call).await.map(drop)
}

/// Renames a znode as another client, and returns the inode of the source.
async fn move_elsewhere(mount: &Mount, from: &str, to: &str) -> InodeNo {
    let (inode, filesystem) = (mount.inode(from).await, &mount.filesystem);
    let data = mount.tree.data(from).map(Into::into);
    let create = CreateRequest::new(to, data, Acl::open(), CreateMode::Persistent, 0);
    let requests = vec![Request::Create(create), Request::Delete { path: from, version: -1 }];
    filesystem.tree.multi(requests).await.unwrap();
    filesystem.cache.lock().keep_verdict(mount.tree.last_zxid(), true);
    change_elsewhere(mount, filesystem, to, EventType::NodeCreated);
    change_elsewhere(mount, filesystem, from, EventType::NodeDeleted);
    mount.tree.set("/d/other", "the next transaction");
    change_elsewhere(mount, filesystem, "/d/other", EventType::NodeDataChanged);
    inode
}

/// Returns the replay actions for a path. The mock kernel caches nothing and sends no requests.
async fn replay(filesystem: &Filesystem, kernel: Recorder, path: &str) -> Vec<ReplayAction> {
    while let Some(batch) = next_batch(filesystem) {
        assert!(filesystem.replayer.replay(&kernel, &batch).await);
        filesystem.cache.announcer().changes.done(&batch.directory);
    }
    let replayed = kernel.replayed.into_inner().into_iter();
    replayed
        .filter(|it| format!("/{}/{}", it.directory, it.name) == path)
        .map(|it| it.action)
        .collect()
}

#[tokio::test]
async fn a_rename_reaches_its_target_although_the_kernel_keeps_no_directory() {
    let (mount, filesystem) = announcing().await;
    let moved = move_elsewhere(&mount, "/d/directory", "/unseen/moved").await;
    let actions = replay(&filesystem, Recorder::default(), "/unseen/moved").await;
    assert!(matches!(actions[..], [ReplayAction::RenameFrom { .. }, ..]), "{actions:?}");
    filesystem.forget(moved, 1);
    assert_eq!(filesystem.cache.inodes().at_path("/unseen").count(), 0, "it stays pinned");
}

#[tokio::test]
async fn an_open_that_arrives_after_the_expiry_of_the_old_name_is_retried() {
    let (mount, filesystem) = announcing().await;
    let parent = mount.inode("/d").await;
    let moved = move_elsewhere(&mount, "/d/directory", "/d/moved").await;
    while filesystem.cache.lock().take_expiring(parent).is_some() {}
    assert_eq!(
        ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY)).await,
        Err(Errno::ESTALE)
    );
    assert_eq!(
        ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY)).await,
        Ok(())
    );
}

#[tokio::test]
async fn a_target_that_is_deleted_unnoticed_during_the_replay_of_its_rename_is_reported() {
    let (mount, filesystem) = announcing().await;
    move_elsewhere(&mount, "/d/file", "/d/moved").await;
    filesystem.forget(mount.inode("/d/moved").await, 2);
    let kernel = Recorder::default();
    *kernel.program.lock() = Some(Box::pin(async move {
        miss(&mount, &mount.filesystem);
        mount.tree.delete("/d/moved");
        assert_eq!(mount.filesystem.replayer.compare().await, Ok(true));
    }));
    let actions = replay(&filesystem, kernel, "/d/moved").await;
    assert!(
        matches!(actions[..], [ReplayAction::RenameFrom { .. }, ReplayAction::Unlink]),
        "{actions:?}"
    );
}

#[tokio::test]
async fn a_write_is_reported_under_the_new_name_if_the_kernel_has_not_replayed_the_rename() {
    let (mount, filesystem) = announcing().await;
    let handle = mount.open("/d/file", libc::O_WRONLY).await.unwrap();
    move_elsewhere(&mount, "/d/file", "/d/moved").await;
    replay(&filesystem, Recorder::default(), "/d/moved").await;
    mount.write(handle, 0, "2").await.unwrap();
    mount.close(handle).await.unwrap();
    assert_eq!(replay(&filesystem, Recorder::default(), "/d/moved").await, [ReplayAction::Modify]);
}

#[tokio::test]
async fn a_refusal_waits_for_the_expiry_of_the_old_name_and_is_the_only_one() {
    let (mount, filesystem) = announcing().await;
    filesystem.cache.attach(Arc::new(Recorder::default()));
    filesystem.cache.start_caching();
    let parent = mount.inode("/d").await;
    let moved = move_elsewhere(&mount, "/d/directory", "/d/moved").await;
    let open = || ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY));
    let mut first = std::pin::pin!(open());
    assert!(first.as_mut().now_or_never().is_none());
    while filesystem.cache.lock().take_expiring(parent).is_some() {}
    assert_eq!([first.await, open().await, open().await], [Err(Errno::ESTALE), Ok(()), Ok(())]);
}

#[tokio::test]
async fn only_the_creation_is_refused_among_requests_that_the_kernel_may_not_retry() {
    for caller in [UNTRACED, ROOT_USER] {
        let (mount, filesystem) = announcing().await;
        let moved = move_elsewhere(&mount, "/d/directory", "/d/moved").await;
        for call in [Call::Access(1), Call::GetAttributes(None), Call::Lookup("new".into())] {
            assert_eq!(ask(&filesystem, caller, moved, call).await, Ok(()));
        }
        let mkdir = || ask(&filesystem, caller, moved, Call::Mkdir("new".into(), 0o755));
        assert_eq!([mkdir().await, mkdir().await], [Err(Errno::ESTALE), Ok(())]);
    }
}

#[tokio::test]
async fn an_outage_keeps_the_only_estale_retry_for_a_name_that_is_certainly_old() {
    let (mount, filesystem) = announcing().await;
    let moved = move_elsewhere(&mount, "/d/directory", "/d/moved").await;
    mount.tree.enter(SessionState::Suspended);
    assert!(
        ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY)).await.is_ok()
    );
    mount.tree.enter(SessionState::Connected);
    assert!(
        ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY)).await.is_err()
    );
}

/// Linux makes only one ESTALE retry, which a concurrent removal may need.
#[tokio::test]
async fn a_fresh_mount_refuses_no_call_once_the_old_name_has_expired() {
    let (mount, filesystem) = announcing_on(Mount::with(|options| options.fresh = true)).await;
    let parent = mount.inode("/d").await;
    let moved = move_elsewhere(&mount, "/d/directory", "/d/moved").await;
    while filesystem.cache.lock().take_expiring(parent).is_some() {}
    assert_eq!(
        ask(&filesystem, UNTRACED, moved, Call::OpenDirectory(libc::O_DIRECTORY)).await,
        Ok(())
    );
}

#[tokio::test]
async fn a_directory_moves_with_a_child_whose_name_is_too_long_to_show() {
    let (mount, name) = (Mount::new(), "x".repeat(NAME_LENGTH_MAX + 1));
    mount.tree.create("/a", None);
    mount.tree.create(&format!("/a/{name}"), Some("value"));
    mount.rename("/a", "/b").await.unwrap();
    assert_eq!(mount.tree.data(&format!("/b/{name}")).as_deref(), Some("value"));
}
