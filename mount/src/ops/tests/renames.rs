//! Another client moves a directory that a program here uses.

use znodefs::client::Operations;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{EventType, Request};

use super::comparison::{Recorder, announcing, change_elsewhere, next_batch};
use super::*;
use crate::cache::view::moved::keep_verdict;
use crate::tree::Service;

/// Moves `/d/directory` into a directory that no program has accessed, and returns its inode.
async fn move_elsewhere(mount: &Mount) -> u64 {
    let (from, to) = ("/d/directory", "/unseen/moved");
    let (inode, filesystem) = (mount.inode(from).await, &mount.filesystem);
    let create = CreateRequest::new(to, None, Acl::open(), CreateMode::Persistent, 0);
    let requests = vec![Request::Create(create), Request::Delete { path: from, version: -1 }];
    filesystem.tree.multi(requests).await.unwrap();
    keep_verdict(&mut filesystem.cache.lock(), mount.tree.last_zxid(), true);
    change_elsewhere(mount, filesystem, to, EventType::NodeCreated);
    change_elsewhere(mount, filesystem, from, EventType::NodeDeleted);
    mount.tree.set("/d/file", "the next transaction");
    change_elsewhere(mount, filesystem, "/d/file", EventType::NodeDataChanged);
    inode
}

#[tokio::test]
async fn a_rename_reaches_its_target_although_the_kernel_keeps_no_directory() {
    let (mount, filesystem) = announcing().await;
    let moved = move_elsewhere(&mount).await;
    let kernel = Recorder::default();
    while let Some(batch) = next_batch(&filesystem) {
        assert!(filesystem.replayer.replay(&kernel, &batch).await);
        filesystem.cache.announcer().changes.done(&batch.directory);
    }
    let replayed = kernel.replayed.into_inner();
    let rename = replayed.iter().find(|it| matches!(it.action, ReplayAction::RenameFrom { .. }));
    assert_eq!(rename.map(|it| (&*it.directory, &*it.name)), Some(("unseen", "moved")));
    filesystem.forget(moved, 1);
    assert_eq!(filesystem.cache.inodes().at_path("/unseen").count(), 0, "it stays pinned");
}

#[tokio::test]
async fn an_open_that_arrives_after_the_expiry_of_the_old_name_is_repeated() {
    let (mount, filesystem) = announcing().await;
    let (parent, moved) = (mount.inode("/d").await, move_elsewhere(&mount).await);
    while filesystem.cache.lock().take_expiring(parent).is_some() {}
    assert_eq!(mount.call(moved, Call::OpenDirectory).await.map(drop), Err(Errno::ESTALE));
    assert_eq!(mount.call(moved, Call::OpenDirectory).await.map(drop), Ok(()));
}
