//! Searches for missed changes: compares the announced state with the servers, and replays the
//! differences. ZooKeeper does not resend missed events of persistent watches after a reconnection.
//!
//! Only one window of requests is in flight at a time, across all directories. This bounds the
//! memory of both the mount and the server, and a program's request never waits for more than one
//! window.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use futures_util::future::OptionFuture;
use znodefs_client::Operations;
use znodefs_mount_core::events::announced::{AnnouncedKind, Child, KINDS_MAX};
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::view::comparison::DirectoryQuestions;
use znodefs_mount_core::view::replays::ReplayProgress;
use znodefs_wire::ErrorCode::{NoAuth, NoNode};
use znodefs_wire::{Stat, Zxid, path};

use super::replayer::Replayer;
use crate::failure::{Result, Unless, require};
use crate::tree::NO_WATCH;

/// The number of directories to list concurrently.
const DIRECTORIES_AT_ONCE: Limit = Limit::new(8, 1);

/// The number of znodes to compare at once.
const COMPARED_AT_ONCE: Limit = Limit::new(1024, 2);

/// A comparison first waits for this multiple of its first request's latency, up to `DELAY_MAX`.
/// After an election all mounts reconnect at once, and the requests of programs go first.
const DELAY_FACTOR: u32 = 8;
const DELAY_MAX: Duration = Duration::from_secs(4);

/// The number of concurrent requests of a survey.
const WINDOW: Limit = Limit::new(128, 1);

/// The number of znodes that a server with a filtered watch is asked to describe at once.
const DESCRIBED_WINDOW: Limit = Limit::new(1024, 2);

/// How long to wait when the replay queue is full.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

impl Replayer {
    /// Compares the announced state with the servers. Returns false if more changes were missed
    /// meanwhile.
    pub(crate) async fn compare(self: &Arc<Self>) -> Result<bool> {
        let Some(missed) = self.cache.lock().missed() else { return Ok(true) };
        let reported_up_to = missed.reported_up_to;

        let begun = self.tree.now();
        let was_connected = self.tree.is_connected();
        // The root has no parent whose comparison would cover its data.
        if self.tree.probe("/").await?.is_some_and(|stat| stat.mzxid > reported_up_to) {
            self.hand_to_replay("/", reported_up_to).await;
        }
        // Skip the delay if the request has waited through an outage: its latency then says nothing
        // about the load.
        if was_connected && self.cache.lock().missed() == Some(missed) {
            self.tree.sleep(DELAY_MAX.min((self.tree.now() - begun) * DELAY_FACTOR)).await;
        }

        // A program runs `mv t n`, and the reply is lost. Until its call has ended, the rename would
        // look like another host's. The limit is for a call that itself waits for this comparison.
        tokio::select! {
            biased;
            () = self.tree.settle_lost_replies() => {}
            () = async { self.tree.sleep(DELAY_MAX).await } => {}
        }

        // Programs have seen these unannounced znodes. If one was deleted meanwhile, it is in
        // neither a listing nor the announced state.
        for znode in self.unreported().await {
            self.hand_to_replay(&znode, reported_up_to).await;
        }
        let directories = self.cache.lock().announced_directories();
        for window in directories.chunks(COMPARED_AT_ONCE.get()) {
            self.compare_directories(window, reported_up_to).await?;
        }
        tracing::info!(directories = directories.len(), "searched for missed changes");
        Ok(self.cache.lock().comparison_ended(missed))
    }

    /// Returns the znodes that programs may have seen although they are not announced.
    async fn unreported(&self) -> BTreeSet<Arc<str>> {
        let mut znodes = BTreeSet::new();
        let mut cursor = None;
        loop {
            znodes.extend(self.cache.lock().unreported(&mut cursor));
            if cursor.is_none() {
                return znodes;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Compares the entries of these directories with the announced state, and queues the
    /// differences.
    async fn compare_directories(
        &self,
        directories: &[Arc<str>],
        reported_up_to: Zxid,
    ) -> Result<()> {
        let paths: Vec<&str> = directories.iter().map(|directory| &**directory).collect();
        let stats = self.followed.follow_and_probe(&paths).await?;
        // The comparison of its parent finds a deleted directory.
        let existing: Vec<_> =
            paths.iter().zip(stats).filter_map(|(path, stat)| Some((*path, stat?))).collect();
        let existing = self.compare_closed(existing, reported_up_to).await?;

        let mut due = Vec::new();
        for window in existing.chunks(DIRECTORIES_AT_ONCE.get()) {
            let list = |&(directory, stat)| self.compare_names(directory, stat, reported_up_to);
            // Collect first, so that all requests of the window are sent before the first await.
            for children in window.iter().map(list).collect::<Vec<_>>() {
                due.extend(children.await?);
            }
            if due.len() >= COMPARED_AT_ONCE.get() {
                self.compare_children(std::mem::take(&mut due), reported_up_to).await?;
            }
        }
        self.compare_children(due, reported_up_to).await
    }

    /// Records the directories that the mount may not read, compares those that have become
    /// readable again, and returns all others.
    async fn compare_closed<'a>(
        &self,
        directories: Vec<(&'a str, Stat)>,
        reported_up_to: Zxid,
    ) -> Result<Vec<(&'a str, Stat)>> {
        let mut others = Vec::new();
        for (directory, stat) in directories {
            let closed_after = self.cache.lock().closed_directories().closed_after(directory);
            // An unreadable znode has an all-zero stat, but so may a readable one that was never
            // changed.
            if stat == Stat::default()
                && self.tree.exists(directory, NO_WATCH).await.unless(NoAuth)?.is_none()
            {
                self.cache
                    .lock()
                    .closed_directories()
                    .close_with_entries(directory, reported_up_to);
            } else if let Some(up_to) = closed_after.map(|after| after.min(reported_up_to)) {
                let children = self.compare_names(directory, stat, up_to).await?;
                self.compare_children(children, up_to).await?;
                self.cache.lock().closed_directories().compared(directory);
            } else {
                others.push((directory, stat));
            }
        }
        Ok(others)
    }

    /// Queues the deleted children of a directory. Returns the other children that may differ, each
    /// with whether the directory was fully surveyed. The first requests are sent before the future
    /// is polled.
    fn compare_names(
        &self,
        directory: &str,
        stat: Stat,
        reported_up_to: Zxid,
    ) -> impl Future<Output = Result<Vec<(String, bool)>>> {
        let DirectoryQuestions { is_complete, needs_listing, needs_changed_children } =
            self.cache.lock().directory_probed(directory, &stat, reported_up_to);
        let list = move || {
            let reported = self.cache.lock().announced_names(directory);
            (reported, self.tree.get_children(directory, NO_WATCH))
        };
        let listing = needs_listing.then(list);
        let changed =
            needs_changed_children.then(|| self.tree.changed_children(directory, reported_up_to));

        async move {
            let Some(is_complete) = is_complete else { return Ok(Vec::new()) };
            let changed = OptionFuture::from(changed).await.flatten();
            // Without a complete survey, list the directory: entries that are not on record may
            // have changed too.
            let listing = listing.or_else(|| (!is_complete && changed.is_none()).then(list));
            let mut listed = None;
            if let Some((reported, listing)) = listing {
                match listing.await.unless(NoAuth).unless(NoNode) {
                    Ok(None) => return Ok(Vec::new()),
                    Ok(Some(listing)) => {
                        // An unreadable directory has no names that a local program has seen.
                        let (names, _) = listing.unwrap_or_default();
                        let names = BTreeSet::from_iter(names);
                        for name in reported.iter().filter(|name| !names.contains(*name)) {
                            self.hand_to_replay(&path::join(directory, name), reported_up_to).await;
                        }
                        listed = Some(names);
                    }
                    // The listing exceeds the size limit of a reply, so a retry would fail too.
                    Err(failure) if failure.errno() == Errno::EFBIG => {}
                    Err(failure) => return Err(failure),
                }
            }

            let names = self.cache.lock().children_to_compare(directory, listed, changed);
            Ok(names.iter().map(|name| (path::join(directory, name), is_complete)).collect())
        }
    }

    /// Reads the stats of these znodes, and queues those that differ from their announced state.
    /// The flag says whether the znode's directory was fully surveyed.
    async fn compare_children(
        &self,
        children: Vec<(String, bool)>,
        reported_up_to: Zxid,
    ) -> Result<()> {
        for window in children.chunks(COMPARED_AT_ONCE.get()) {
            let paths: Vec<_> = window.iter().map(|(znode, _)| znode.as_str()).collect();
            let stats = self.tree.probe_all(&paths).await?;
            for ((znode, is_complete), stat) in window.iter().zip(stats) {
                let is_due = self.cache.lock().child_probed(
                    znode,
                    stat.as_ref(),
                    reported_up_to,
                    *is_complete,
                );
                if is_due {
                    self.hand_to_replay(znode, reported_up_to).await;
                }
            }
        }
        Ok(())
    }

    fn window(&self) -> usize {
        if self.tree.service().is_filtered() { DESCRIBED_WINDOW.get() } else { WINDOW.get() }
    }

    /// Queues a difference for its replay. Waits while the queue is full.
    async fn hand_to_replay(&self, znode: &str, reported_up_to: Zxid) {
        loop {
            let has_room = self.cache.lock().difference_found(znode, reported_up_to);
            self.cache.wake_replayer();
            if has_room {
                return;
            }
            self.tree.sleep(ROOM_PAUSE).await;
        }
    }

    /// Lists the children of a directory that the kernel holds, so that later deletions can be
    /// detected with their types. A survey that an outage interrupts is retried.
    pub(crate) async fn survey(&self, directory: &str) {
        let Some(ticket) = self.cache.lock().begin_survey(directory) else { return };
        let names = match self.names_to_remember(directory).await {
            Ok(names) => names,
            Err(failure) => {
                let is_too_large = failure.errno() == Errno::EFBIG;
                let failed = ReplayProgress::SurveyFailed { directory, ticket, is_too_large };
                return self.cache.lock().advance(failed);
            }
        };
        let is_current = self.cache.lock().surveyed(directory, ticket, &names);
        if is_current
            && names.len() <= KINDS_MAX.get()
            && let Ok(children) = self.classify(directory, names).await
        {
            self.cache.lock().advance(ReplayProgress::Classified(directory, children));
        }
    }

    /// Lists a directory for a survey. Fails with `EFBIG` if its names do not fit into the budget.
    async fn names_to_remember(&self, directory: &str) -> Result<Vec<String>> {
        let found = self.reader.fetch(directory, None).await?.ok_or(Errno::ENOENT)?;
        let names = found.stat.num_children.max(0) as usize;
        require(self.cache.lock().sweeper().may_survey(directory, names), Errno::EFBIG)?;
        let (names, _) = self.reader.names(directory).await?;
        Ok(names)
    }

    /// Returns the zxids and file types of these children, without those that were deleted
    /// meanwhile.
    async fn classify(&self, directory: &str, names: Vec<String>) -> Result<Vec<(String, Child)>> {
        let mut children = Vec::with_capacity(names.len());
        for window in names.chunks(self.window()) {
            let paths: Vec<_> = window.iter().map(|name| path::join(directory, name)).collect();
            let found = self.reader.kinds(directory, &paths).await?;
            for ((name, path), znode) in window.iter().zip(&paths).zip(found) {
                let Some(znode) = znode else { continue };
                if znode.acl.is_empty() {
                    let as_of = self.tree.service().last_zxid();
                    self.cache.lock().found_unreadable(path, as_of);
                }
                let kind = if znode.is_ambiguous() {
                    AnnouncedKind::Unknown
                } else {
                    AnnouncedKind::of(znode.shape(None))
                };
                children.push((name.clone(), Child::new(&znode.stat, kind)));
            }
        }
        Ok(children)
    }

    /// Lists a directory to find which of its unreadable entries were deleted. If the connection is
    /// lost, the next comparison finds them.
    pub(super) async fn check_unreadable(&self, directory: &str) {
        if let Ok((names, stat)) = self.tree.get_children(directory, NO_WATCH).await {
            self.cache.lock().queue_hidden_deletions(directory, &names, stat.pzxid);
        }
    }
}
