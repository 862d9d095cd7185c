//! A program creates or looks up a file after the replayer has read the znode's state, but before
//! the helper runs the steps.

use parking_lot::Mutex;
use znodefs_mount_core::cache::Dentry;
use znodefs_mount_core::replay::intents::Busy;
use znodefs_mount_core::view::ViewInput;
use znodefs_mount_core::znode::Shape;
use znodefs_wire::{EventType, KeeperState, WatchedEvent};

use super::comparison::{Recorder, announcing, miss, next_batch};
use super::*;
use crate::tree::Service;

/// Returns the names that replays have unlinked, without displaced inodes, which are removed in
/// another directory.
fn removed(kernel: Recorder) -> Vec<String> {
    let counts =
        |it: &ReplayCommand| it.action == ReplayAction::Unlink && it.directory != "@replay";
    kernel.replayed.into_inner().into_iter().filter(counts).map(|it| it.name).collect()
}

/// Reports a change as ZooKeeper 3.8 does, without its zxid.
fn report(mount: &Mount, znode: &str, event_type: EventType) {
    let state = KeeperState::SYNC_CONNECTED;
    let event = WatchedEvent { event_type, state, path: znode.into(), zxid: None };
    mount
        .filesystem
        .cache
        .lock()
        .step(ViewInput::Reported { event: &event, answered: mount.tree.last_zxid() });
}

/// Queues a change of `/d/other`, whose replay delays those after it.
fn delay_replays(mount: &Mount) {
    mount.tree.set("/d/other", "2");
    report(mount, "/d/other", EventType::NodeDataChanged);
}

/// Replays the queued changes while a program creates a file, and returns the removed names.
async fn removed_while_creating(mount: Mount, path: &'static str) -> Vec<String> {
    let filesystem = mount.filesystem.clone();
    let program = async move { mount.create(path, libc::O_WRONLY | libc::O_EXCL).await.map(drop) };
    let program: Waiting<()> = Box::pin(async { program.await.unwrap() });
    let kernel = Recorder { program: Mutex::new(Some(program)), replayed: Mutex::default() };
    assert!(filesystem.replayer.replay(&kernel, &next_batch(&filesystem).unwrap()).await);
    assert!(kernel.program.lock().is_none(), "the program has run");
    removed(kernel)
}

#[tokio::test]
async fn the_deletion_of_a_file_spares_a_later_znode() {
    for (created, removed) in [("/d/file", &[][..]), ("/d/unrelated", &["file"])] {
        let (mount, _) = announcing().await;
        mount.inode("/d/file").await;
        delay_replays(&mount);
        mount.tree.delete("/d/file");
        report(&mount, "/d/file", EventType::NodeDeleted);
        assert_eq!(removed_while_creating(mount, created).await, removed);
    }
}

#[tokio::test]
async fn a_deletion_during_an_outage_spares_a_later_znode() {
    for (created, removed) in [("/d/file", &[][..]), ("/d/unrelated", &["file"])] {
        let (mount, filesystem) = announcing().await;
        mount.inode("/d/file").await;
        delay_replays(&mount);
        miss(&mount, &filesystem);
        mount.tree.delete("/d/file");
        assert_eq!(filesystem.replayer.compare().await, Ok(true));
        assert_eq!(removed_while_creating(mount, created).await, removed);
    }
}

#[tokio::test]
async fn the_removal_of_the_data_of_a_directory_spares_new_data() {
    for (created, removed) in [("/d/directory/@data", &[][..]), ("/d/unrelated", &["@data"])] {
        let (mount, _) = announcing().await;
        mount.inode("/d/directory").await;
        mount.tree.set("/d/directory", "1");
        mount.inode("/d/directory/@data").await;
        delay_replays(&mount);
        mount.tree.clear("/d/directory");
        report(&mount, "/d/directory", EventType::NodeDataChanged);
        assert_eq!(removed_while_creating(mount, created).await, removed);
    }
}

#[tokio::test]
async fn a_deletion_removes_the_inode_that_a_late_answer_brings_but_not_a_later_znode() {
    for (is_recreated, expected) in [(false, Ok(())), (true, Err(Busy))] {
        let (mount, filesystem) = announcing().await;
        let parent = mount.inode("/d").await;
        let answer = filesystem.tree.fetch("/d/file", None).await.unwrap().unwrap();
        mount.tree.delete("/d/file");
        report(&mount, "/d/file", EventType::NodeDeleted);
        let program = async move {
            let fs = &mount.filesystem;
            let dentry = Dentry::new(parent, "file");
            if is_recreated {
                mount.create("/d/file", libc::O_WRONLY | libc::O_EXCL).await.unwrap();
            } else {
                fs.cache.lock().add_lookup(dentry, Shape::File, "/d/file", answer);
            }
            let mut view = fs.cache.lock();
            assert_eq!(fs.replayer.intents().remove(&mut view, dentry), expected);
            assert_eq!(view.inodes().find(parent, "file").is_some(), is_recreated);
        };
        let program = Mutex::new(Some(Box::pin(program) as Waiting<()>));
        let kernel = Recorder { program, replayed: Mutex::default() };
        assert!(filesystem.replayer.replay(&kernel, &next_batch(&filesystem).unwrap()).await);
        assert_eq!(removed(kernel), ["file"]);
    }
}

/// The file may live on under another name, so a write must not succeed without an effect.
#[tokio::test]
async fn a_rename_to_a_name_that_another_client_has_freed_does_not_remove_its_file() {
    let (mount, _) = announcing().await;
    let handle = mount.open("/d/file", libc::O_WRONLY).await.unwrap();
    mount.tree.delete("/d/file");
    report(&mount, "/d/file", EventType::NodeDeleted);
    mount.rename("/d/other", "/d/file").await.unwrap();
    let written = mount.write(handle, 0, "2").await;
    assert_eq!(written.and(mount.close(handle).await), Err(Errno::ESTALE));
}
