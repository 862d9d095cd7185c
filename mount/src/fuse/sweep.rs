//! Runs the [sweeps](znodefs_mount_core::view::sweeps). A sweep evicts unused entries first from
//! the server's watch filter, then from the cached replies, and then from the kernel. This order
//! ensures that all three keep what programs have used since the last sweep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::yield_now;
use znodefs_client::Operations;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::limit::Limit;
use znodefs_wire::filter::FOLLOWED_MAX;

use crate::inotify::replayer::DentryUse;
use crate::ops::{Filesystem, lookup};

/// The minimum time between two sweeps, and the interval for polling whether FORGETs still arrive.
const PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The number of inodes after which pruning waits for their FORGETs, and its polling interval.
/// While FORGETs are queued, the kernel sends up to 16 batches of them, of any size, before the
/// next request of a program (`fuse_dev_do_read`). A long queue would thus delay programs.
const BACKLOG_MAX: usize = 1024;
const BACKLOG_PAUSE: Duration = Duration::from_millis(3);

/// How many rounds of subscriptions a sweep waits for when it rebuilds the watch filter.
const ROUNDS: Limit = Limit::new(3, 1);

type Directories = BTreeSet<Arc<str>>;

/// The followed directories after the watch filter was last rebuilt, and the number of requests
/// sent by then. If neither has changed, the next sweep keeps the filter.
#[derive(Default, PartialEq)]
struct Renewal {
    followed: Directories,
    requests_sent: u64,
}

/// Requests a sweep every `cache_time`. Never returns.
pub(crate) async fn schedule(fs: Arc<Filesystem>) {
    loop {
        let time = fs.cache.lock().budget().time;
        fs.tree.sleep(time).await;
        fs.cache.lock().sweeper().schedule();
    }
}

/// Runs each sweep that is requested. Never returns.
pub(crate) async fn run(fs: Arc<Filesystem>) {
    let mut last = Renewal::default();
    let mut logged = Vec::new();
    loop {
        fs.cache.sweep_due().await;
        fs.cache.lock().sweeper().begin();

        let problems = super::problems::of_cache(&fs);
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            tracing::warn!("{problem}");
        }
        logged = problems;

        // Evict nothing during an outage: stat(2) is then served from the cached inodes.
        if fs.tree.is_connected() && !fs.tree.service().is_read_only() {
            sweep(&fs, &mut last).await;
        }
        fs.tree.sleep(PAUSE).await;
    }
}

async fn sweep(fs: &Filesystem, last: &mut Renewal) {
    match renew_filter(fs, last).await {
        Some(followed) => *last = Renewal { followed, requests_sent: fs.tree.requests_sent() },
        None => fs.cache.lock().sweeper().trim(None),
    }

    while fs.cache.lock().sweeper().free() {
        yield_now().await;
    }
    let time = fs.cache.lock().budget().time;
    fs.prefetcher.trim(time);

    prune(fs).await;
    if let Some(kernel) = fs.cache.kernel() {
        kernel.return_memory().await;
    }
    drop_changed_directories(fs).await;
}

/// Evicts the inodes of directories that the kernel has forgotten and whose znodes have changed. An
/// inode stays if the next LOOKUP would otherwise show its znode as a file.
async fn drop_changed_directories(fs: &Filesystem) {
    let number = |inode: &Inode| inode.is_changed_and_forgotten().then_some(inode.number);
    let mut changed: Vec<_> = fs.cache.inodes().iter().filter_map(number).collect();
    // Sort for a deterministic simulation: the order of the inode table differs between runs.
    changed.sort_unstable();
    let slice = fs.cache.lock().budget().slice();
    for numbers in changed.chunks(slice) {
        // If its attributes cannot be fetched, a directory's inode stays until the next sweep.
        join_all(numbers.iter().map(|number| lookup::getattr(fs, *number))).await;
        for number in numbers {
            // A count of 0 only evicts the inode if it is unused.
            fs.forget(*number, 0);
        }
    }
}

/// Returns the znodes that the filter must follow.
fn needed(fs: &Filesystem) -> Directories {
    let mut held = fs.cache.lock().sweeper().held_directories();
    held.extend(fs.watched_paths());
    held.extend(fs.tree.stale().into_iter().flat_map(|stale| stale.directories()));
    held
}

/// Rebuilds the watch filter with only the directories in use, and evicts the cached replies about
/// all others. Returns the followed directories, or `None` if the filter is unchanged.
async fn renew_filter(fs: &Filesystem, last: &Renewal) -> Option<Directories> {
    let has_overflowed = fs.tree.service().has_filter_overflowed();
    if !has_overflowed && !fs.tree.service().is_filtered() {
        return None;
    }
    let wanted = needed(fs);
    if wanted.len() >= FOLLOWED_MAX {
        return None;
    }
    if !has_overflowed
        && *last == (Renewal { followed: wanted, requests_sent: fs.tree.requests_sent() })
    {
        return None;
    }

    fs.tree.begin_filter_renewal().await.ok()?;
    let mut followed = Directories::new();
    let follow = |followed: &mut Directories, wanted: Directories| {
        let new: Vec<_> = wanted.difference(followed).cloned().collect();
        followed.extend(new.iter().cloned());
        fs.tree.follow(&new)
    };
    // Another host may run `mv d e` just before our subscription to `d` arrives. The rename's event
    // then precedes the reply, and the next round follows `e`. Programs keep adding directories, so
    // the final subscription is not awaited.
    for _ in 0..ROUNDS.get() {
        follow(&mut followed, needed(fs)).await;
    }

    let ended = {
        let view = &mut fs.cache.lock();
        drop(follow(&mut followed, view.sweeper().held_directories()));
        view.sweeper().trim(Some(&followed));
        fs.tree.end_filter_renewal()
    };
    fs.prefetcher.filter_renewed();
    if ended.await.is_ok() && has_overflowed {
        fs.cache.lock().want_attribute_events();
    }
    Some(followed)
}

/// Makes the kernel forget every inode that no program uses, if it can.
pub(crate) async fn prune(fs: &Filesystem) {
    let Some(kernel) = fs.cache.kernel() else { return };
    let gone = fs.cache.lock().sweeper().begin_pruning();

    // First the negative dentries, one directory at a time.
    let mut first = InodeNo(0);
    loop {
        let Some(directory) = fs.cache.lock().sweeper().next_with_absent(first) else { break };
        let _turn = fs.replayer.take_turn(directory, DentryUse::Drop).await;
        let names = fs.cache.lock().sweeper().take_absent(directory);
        kernel.drop_absent_names(directory, names).await;
        first = directory;
    }

    // Then the inodes, in batches.
    let can_prune = kernel.prune(gone).await;
    let mut cursor = None;
    let mut backlog = 0;
    let mut has_more = can_prune;
    while has_more {
        let inodes = fs.cache.lock().prunable(&mut cursor);
        backlog += inodes.len();
        has_more = kernel.prune(inodes).await && cursor.is_some();
        if backlog >= BACKLOG_MAX {
            wait_for_forgets(fs, BACKLOG_PAUSE).await;
            backlog = 0;
        }
    }

    wait_for_forgets(fs, POLL_PAUSE).await;
    fs.cache.lock().sweeper().end_pruning(can_prune);
}

/// Waits until the inode table has not shrunk during one `pause`. FORGETs arrive asynchronously, and
/// none comes for an inode that is in use.
async fn wait_for_forgets(fs: &Filesystem, pause: Duration) {
    let count = || fs.cache.inodes().count();
    let mut before = usize::MAX;
    while count() < before {
        before = count();
        fs.tree.sleep(pause).await;
    }
}
