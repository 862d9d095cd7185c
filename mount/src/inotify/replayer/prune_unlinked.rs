//! Makes the kernel evict removed files. Recent kernels withhold `IN_DELETE_SELF` while they cache
//! another dentry of the file, such as `lock@eph` after `rm lock`.
//!
//! Pruning skips a dentry that a program is using, and no request signals the end of that use:
//! `RELEASE` comes too early, and `O_PATH` causes no `RELEASE` at all. Invalidating the dentry
//! instead could drop a new file of the same name. So the pruning is retried. If all remaining
//! files are open, it pauses until one of them is closed.

use std::collections::BTreeSet;
use std::time::Duration;

use znodefs_client::Operations;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::cache::inode_table::InodeTable;
use znodefs_mount_core::kernel::InodeNo;

use crate::cache::Cache;
use crate::kernel::Kernel;
use crate::tree::Tree;

/// The delay before the first pruning, within which the kernel evicts most removed files on its
/// own.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

fn needs_pruning(inodes: &InodeTable, number: InodeNo) -> bool {
    inodes.get(number).is_some_and(|inode| !inode.is_live() && !inode.shape.is_directory())
        && !inodes.is_retired(number)
}

/// Prunes removed files until the future is dropped.
pub(super) async fn prune(kernel: &dyn Kernel, cache: &Cache, tree: &Tree) {
    // After a take-over, the inode table may already contain removed files.
    let mut files: BTreeSet<InodeNo> =
        cache.inodes().iter().filter(|inode| !inode.is_live()).map(|inode| inode.number).collect();
    let mut pause = PAUSE_MIN;
    loop {
        let is_open = |number: &InodeNo| cache.inodes().get(*number).is_some_and(Inode::is_open);
        let can_rest = files.is_empty() || pause == PAUSE_MAX && files.iter().all(is_open);
        tokio::select! {
            biased;
            () = cache.file_removed() => {
                pause = PAUSE_MIN;
                tree.sleep(pause).await;
            }
            () = async { tree.sleep(pause).await }, if !can_rest => {
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
        files.append(&mut cache.take_removed_files());
        files.retain(|number| needs_pruning(&cache.inodes(), *number));
        if !files.is_empty() && !kernel.prune(files.iter().copied().collect()).await {
            files.clear();
        }
    }
}
