//! Makes the [sweeps] in which what no program uses leaves the server's
//! filter, the cached answers and the kernel, in this order. So each of them keeps what programs
//! have used since the last sweep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::yield_now;
use znodefs::client::Operations;
use znodefs::wire::filter::FOLLOWED_MAX;

use crate::cache::Inode;
use crate::ops::{Filesystem, lookup};
use crate::options::limit::Limit;

/// The least time between two sweeps, and the time between two looks at the kernel's progress.
const PAUSE: Duration = Duration::from_millis(100);
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// How often a renewal waits for the directories that it follows.
const ROUNDS: Limit = Limit::new(3, 1);

type Directories = BTreeSet<Arc<str>>;

/// What the filter has followed after its last renewal, and the number of requests by then.
#[derive(Default, PartialEq)]
struct Renewal(Directories, u64);

/// Requests the regular sweeps until it is dropped.
pub(crate) async fn schedule(fs: Arc<Filesystem>) {
    loop {
        let time = fs.cache.lock().budget().time;
        fs.tree.sleep(time).await;
        fs.cache.lock().sweeper().schedule();
    }
}

/// Makes the requested sweeps until it is dropped.
pub(crate) async fn run(fs: Arc<Filesystem>) {
    let (mut last, mut logged) = (Renewal::default(), Vec::new());
    loop {
        fs.cache.sweep_due().await;
        fs.cache.lock().sweeper().begin();
        let problems = super::problems::of_cache(&fs);
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            tracing::warn!("{problem}");
        }
        logged = problems;
        // During an outage, the inodes answer stat(2).
        if fs.tree.is_connected() && !fs.tree.service().is_read_only() {
            sweep(&fs, &mut last).await;
        }
        fs.tree.sleep(PAUSE).await;
    }
}

async fn sweep(fs: &Filesystem, last: &mut Renewal) {
    match renew_filter(fs, last).await {
        Some(followed) => *last = Renewal(followed, fs.tree.requests_sent()),
        None => fs.cache.lock().sweeper().trim(None),
    }
    while fs.cache.lock().sweeper().free() {
        yield_now().await;
    }
    let time = fs.cache.lock().budget().time;
    fs.prefetcher.trim(time);
    prune(fs).await;
    drop_changed_directories(fs).await;
}

/// Drops the forgotten directories that have changed, unless they would come back as files.
async fn drop_changed_directories(fs: &Filesystem) {
    let number = |inode: &Inode| inode.is_changed_and_forgotten().then_some(inode.number);
    let mut changed: Vec<_> = fs.cache.inodes().iter().filter_map(number).collect();
    // The order of the table differs between runs.
    changed.sort_unstable();
    let slice = fs.cache.lock().budget().slice();
    for numbers in changed.chunks(slice) {
        // After a failure, the directory stays until the next sweep.
        join_all(numbers.iter().map(|number| lookup::getattr(fs, *number))).await;
        numbers.iter().for_each(|number| fs.forget(*number, 0));
    }
}

/// Returns the znodes that the filter must follow.
fn needed(fs: &Filesystem) -> Directories {
    let mut held = fs.cache.lock().sweeper().held_directories();
    held.extend(fs.locks.registry().held_paths().map(Arc::from));
    held.extend(fs.tree.stale().into_iter().flat_map(|stale| stale.directories()));
    held
}

/// Makes the filter follow only what is needed, and trims the cached answers to that. Returns
/// `None` if the filter stays as it is.
async fn renew_filter(fs: &Filesystem, last: &Renewal) -> Option<Directories> {
    let has_overflowed = fs.tree.service().has_filter_overflowed();
    let is_possible = has_overflowed || fs.tree.service().is_filtered();
    let wanted = is_possible.then(|| needed(fs)).filter(|wanted| wanted.len() < FOLLOWED_MAX)?;
    if !has_overflowed && Renewal(wanted, fs.tree.requests_sent()) == *last {
        return None;
    }
    fs.tree.begin_filter_renewal().await.ok()?;
    let mut followed = Directories::new();
    let follow = |followed: &mut Directories, wanted: Directories| {
        let new: Vec<_> = wanted.difference(followed).cloned().collect();
        followed.extend(new.iter().cloned());
        fs.tree.follow(&new)
    };
    // A rename can overtake such a request. Its event then precedes the reply, and the next round
    // follows the new path. Programs go on adding directories, so the last round does not wait.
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
pub(super) async fn prune(fs: &Filesystem) {
    let Some(kernel) = fs.cache.kernel() else { return };
    let gone = fs.cache.lock().sweeper().begin_pruning();
    let mut first = 0;
    loop {
        let Some((directory, names)) = fs.cache.lock().sweeper().take_absent(first) else {
            break;
        };
        kernel.drop_absent_names(directory, names).await;
        first = directory;
    }
    let can_prune = kernel.prune(gone).await;
    let mut cursor = None;
    let mut has_more = can_prune;
    while has_more {
        let inodes = fs.cache.lock().prunable(&mut cursor);
        has_more = kernel.prune(inodes).await && cursor.is_some();
    }
    // The kernel sends its forgets as requests.
    let count = || fs.cache.inodes().len();
    let mut before = usize::MAX;
    while count() < before {
        before = count();
        fs.tree.sleep(LOOK_PAUSE).await;
    }
    fs.cache.lock().sweeper().end_pruning(can_prune);
    kernel.return_memory().await;
}
