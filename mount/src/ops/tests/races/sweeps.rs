//! A sweep that runs while remote changes are replayed.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::yield_now;
use znodefs_client::Operations;

use super::*;
use crate::fuse::sweep::prune;
use crate::ops::tests::comparison::{announcing, miss, next_batch};

/// A slow kernel that records when each call begins and ends.
#[derive(Clone, Default)]
struct SlowKernel(Arc<Mutex<Vec<&'static str>>>);

impl SlowKernel {
    fn call(&self, what: &'static str) -> Waiting<()> {
        let log = self.0.clone();
        Box::pin(async move {
            log.lock().push(what);
            for _ in 0..100 {
                yield_now().await;
            }
            log.lock().push(what);
        })
    }

    async fn wait_for_call(&self) {
        while self.0.lock().is_empty() {
            yield_now().await;
        }
    }
}

impl Kernel for SlowKernel {
    fn forget(&self, _: Forget) -> std::io::Result<()> {
        Ok(())
    }

    fn expire_names(&self, _: InodeNo, _: Vec<String>) -> Waiting<()> {
        Box::pin(async {})
    }

    fn drop_name(&self, _: InodeNo, _: &str) -> Waiting<()> {
        Box::pin(async {})
    }

    fn drop_absent_names(&self, _: InodeNo, _: Vec<String>) -> Waiting<()> {
        self.call("drop")
    }

    fn replay(&self, _: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        let call = self.call("replay");
        Box::pin(async {
            call.await;
            Ok(())
        })
    }
}

/// `/d/new` was looked up in vain, and another host creates it during a sweep.
#[tokio::test]
async fn no_dentry_is_dropped_while_the_helper_works_in_its_directory() {
    for order in [["drop", "drop", "replay", "replay"], ["replay", "replay", "drop", "drop"]] {
        let (mount, fs) = announcing().await;
        let kernel = SlowKernel::default();
        fs.cache.attach(Arc::new(kernel.clone()));
        assert_eq!(mount.walk("/d/new").await, Err(Errno::ENOENT));
        fs.tree.sleep(Duration::from_secs(1)).await;
        miss(&mount, &fs);
        mount.tree.create("/d/new", Some("1"));
        assert_eq!(fs.replayer.compare().await, Ok(true));
        let batch = next_batch(&fs).unwrap();
        let wait_unless_first = async |what| {
            if order[0] != what {
                kernel.wait_for_call().await;
            }
        };
        let sweep = async {
            wait_unless_first("drop").await;
            prune(&fs).await;
        };
        let replay = async {
            wait_unless_first("replay").await;
            assert!(fs.replayer.replay(&kernel, &batch).await);
        };
        tokio::join!(biased; sweep, replay);
        assert_eq!(*kernel.0.lock(), order);
    }
}
