//! What ends between the moments when a mount saves its state and its successor loads it.

use std::time::Duration;

use znodefs::recipe::LockMode;

use super::comparison::Recorder;
use super::*;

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
        let caller = Caller { thread: std::process::id(), ..ROOT_USER };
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
