//! Appends while connections are lost or slow.

use znodefs_client::Operations;
use znodefs_mount_core::metadata::Metadata;

use super::*;

#[tokio::test]
async fn an_append_with_a_lost_reply_is_not_applied_twice() {
    let mount = Mount::new();
    mount.tree.create("/log", Some("a"));
    for lost in [true, false] {
        let handle = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
        mount.write(handle, 0, "b").await.unwrap();
        if lost {
            mount.tree.lose_reply(OpCode::SetData);
        } else {
            mount.tree.lose_request(OpCode::SetData);
        }
        mount.close(handle).await.unwrap();
    }
    assert_eq!(mount.tree.data("/log").as_deref(), Some("abb"));
}

#[tokio::test]
async fn an_append_with_a_lost_reply_is_recognized_before_the_appends_of_others() {
    let mount = Mount::new();
    mount.tree.create("/log", Some("first,"));
    let handle = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    mount.write(handle, 0, "ours,").await.unwrap();
    mount.tree.lose_reply(OpCode::SetData);
    mount.tree.before(OpCode::SetData, |tree| tree.set("/log", "first,ours,theirs"));
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/log").as_deref(), Some("first,ours,theirs"));
}

#[tokio::test]
async fn close_waits_for_a_commit_that_another_process_has_started() {
    let mount = Mount::new();
    mount.tree.create("/log", Some(""));
    let handle = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    let file = mount.filesystem.files.get(handle).unwrap();
    let committing = file.committing.lock().await;
    let requests = CacheableRequests::new(mount.filesystem.clone());
    let mut close = pin!(requests.flush(ROOT_USER, handle, 0));
    assert_eq!(close.as_mut().now_or_never(), None);
    drop(committing);
    assert_eq!(close.await, Ok(()));
}

#[tokio::test]
async fn a_timed_append_happens_once_although_its_session_ends() {
    for lose in [TestTree::lose_reply, TestTree::lose_request] {
        let mount = Mount::new();
        mount.tree.create("/log", Some("a\n"));
        let handle = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
        let (expired, expiry) = tokio::sync::oneshot::channel();
        lose(&mount.tree, OpCode::SetData);
        mount.tree.before(OpCode::SetData, |tree| {
            tree.renew_session(SessionId(77));
            expired.send(()).unwrap();
        });
        mount.write(handle, 0, "b\n").await.unwrap();
        expiry.await.unwrap();
        mount.write(handle, 0, "c\n").await.unwrap();
        mount.close(handle).await.unwrap();
        assert_eq!(mount.tree.data("/log").as_deref(), Some("a\nb\nc\n"));
    }
}

#[tokio::test]
async fn a_mark_whose_value_was_lost_does_not_hide_the_close() {
    let mount = Mount::new();
    mount.tree.create("/log", Some("a\n"));
    let handle = mount.open("/log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    let (expired, expiry) = tokio::sync::oneshot::channel();
    mount.tree.lose_request(OpCode::SetData);
    mount.tree.before(OpCode::SetData, |tree| {
        tree.renew_session(SessionId(77));
        expired.send(()).unwrap();
    });
    mount.write(handle, 0, "b\n").await.unwrap();
    expiry.await.unwrap();
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/log").as_deref(), Some("a\nb\n"));
    let (acl, _) = mount.filesystem.tree.get_acl("/log").await.unwrap();
    assert_eq!(Metadata::of(&acl).interim, None);
}
