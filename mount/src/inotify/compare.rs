//! Searches for missed changes: compares what was reported to local programs with the servers, one
//! directory at a time, and replays the differences. ZooKeeper does not repeat missed events of
//! persistent watches after a reconnection.
//!
//! Requests are pipelined in windows, so that memory remains bounded on both sides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use tokio::task::JoinSet;
use znodefs::ErrorCode::{NoAuth, NoNode};
use znodefs::client::Operations;
use znodefs::{Stat, Zxid, path};

use super::replayer::Replayer;
use crate::cache::Moment;
use crate::events::announced::{AnnouncedKind, Child, KINDS_MAX};
use crate::failure::{Result, Unless};
use crate::tree::filter::probe_all;

/// The number of directories to compare concurrently.
const DIRECTORIES_AT_ONCE: usize = 8;

/// The number of concurrent requests per directory.
const WINDOW: usize = 128;

/// The number of znodes that a server with a filtered watch is asked to describe at once.
const DESCRIBED_WINDOW: usize = 1024;

/// The maximum number of children of a directory that is listed only to remember their names.
const SURVEY_NAMES_MAX: i32 = 1 << 16;

/// How long to wait when the replay queue is full.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

impl Replayer {
    /// Compares everything that was reported with the servers. Returns false if more changes were
    /// missed meanwhile.
    pub(crate) async fn compare(self: &Arc<Self>) -> Result<bool> {
        let Some(missed) = self.cache.announcer().announced().missed() else { return Ok(true) };
        let reported_up_to = missed.reported_up_to;
        // The root's data is not an entry of any other directory.
        if self.tree.probe("/").await?.is_some_and(|stat| stat.mzxid > reported_up_to) {
            self.hand_to_replay("/", reported_up_to).await;
        }
        // If these were deleted meanwhile, neither a listing nor the reported state names them.
        let unreported = self.cache.lock().unreported();
        for znode in unreported {
            self.hand_to_replay(&znode, reported_up_to).await;
        }
        let directories = self.cache.announcer().announced().directories();
        let count = directories.len();
        let mut directories = directories.into_iter();
        let mut comparing = JoinSet::new();
        loop {
            for directory in directories.by_ref().take(DIRECTORIES_AT_ONCE - comparing.len()) {
                let this = self.clone();
                comparing
                    .spawn(async move { this.compare_directory(&directory, reported_up_to).await });
            }
            let Some(compared) = comparing.join_next().await else { break };
            // A task fails only at shutdown.
            compared.map_err(|_| Errno::EIO)??;
        }
        tracing::info!(directories = count, "searched for missed changes");
        Ok(self.cache.announcer().announced_mut().caught_up(missed))
    }

    async fn compare_directory(&self, directory: &str, reported_up_to: Zxid) -> Result<()> {
        // A deleted directory is reported by its parent.
        let Some(stat) = self.followed.probe(directory).await? else { return Ok(()) };
        let Some((mut names, is_complete)) = self.cache.announcer().announced().names(directory)
        else {
            return Ok(());
        };
        if stat.pzxid > reported_up_to || self.cache.announcer().announced().may_be_restored() {
            let listed = self.tree.get_children(directory, false).await.unless(NoAuth);
            let Some(listed) = listed.unless(NoNode)? else { return Ok(()) };
            // An unreadable directory has no names that a local program has seen.
            let listed: BTreeSet<_> =
                listed.unwrap_or_default().0.into_iter().map(Box::from).collect();
            for name in names.iter().filter(|name| !listed.contains(*name)) {
                self.hand_to_replay(&path::join(directory, name), reported_up_to).await;
            }
            names = listed.into_iter().collect();
        }
        for window in names.chunks(self.window()) {
            let paths: Vec<_> = window.iter().map(|name| path::join(directory, name)).collect();
            let paths: Vec<_> = paths.iter().map(String::as_str).collect();
            for (stat, znode) in probe_all(&self.tree, &paths).await?.into_iter().zip(paths) {
                let reported = self.cache.announcer().announced().child(znode);
                // The replay of an older change will alter what was reported.
                let is_pending = self.cache.announcer().changes().is_pending(znode);
                if is_pending || differs(reported, stat.as_ref(), reported_up_to, is_complete) {
                    self.hand_to_replay(znode, reported_up_to).await;
                }
            }
        }
        Ok(())
    }

    fn window(&self) -> usize {
        if self.tree.service().is_filtered() { DESCRIBED_WINDOW } else { WINDOW }
    }

    async fn hand_to_replay(&self, znode: &str, reported_up_to: Zxid) {
        loop {
            let has_room = self.cache.announcer().note_compared(znode, reported_up_to);
            self.cache.wake_replayer();
            if has_room {
                return;
            }
            self.tree.sleep(ROOM_PAUSE).await;
        }
    }

    /// Lists the children of a directory that the kernel holds, so that later deletions can be
    /// detected with their types. Returns false if they changed meanwhile.
    pub(crate) async fn survey(&self, directory: &str) -> bool {
        let begun = self.cache.moment();
        let Ok(children) = self.children_to_remember(directory, begun).await else { return true };
        let mut view = self.cache.lock();
        let is_unchanged = !view.answers().has_changed(begun, directory);
        if let Some(children) = children.filter(|_| is_unchanged) {
            view.announcer_mut().announced_mut().surveyed(directory, children);
        }
        is_unchanged
    }

    /// Lists a directory for a survey. Returns `None` if it does not exist, has too many children,
    /// or changes while their types are being requested.
    async fn children_to_remember(
        &self,
        directory: &str,
        begun: Moment,
    ) -> Result<Option<Vec<(String, Child)>>> {
        let found = self.reader.fetch(directory, None).await?;
        if found.is_none_or(|found| found.stat.num_children > SURVEY_NAMES_MAX) {
            return Ok(None);
        }
        let (names, _) = self.reader.names(directory).await?;
        let asks_kinds = names.len() <= KINDS_MAX;
        let mut children: Vec<_> = names.into_iter().map(|name| (name, Child::default())).collect();
        for window in children.chunks_mut(self.window()).filter(|_| asks_kinds) {
            if self.cache.answers().has_changed(begun, directory) {
                return Ok(None);
            }
            let znodes: Vec<_> =
                window.iter().map(|(name, _)| path::join(directory, name)).collect();
            for ((_, child), znode) in
                window.iter_mut().zip(self.reader.kinds(directory, &znodes).await?)
            {
                let Some(znode) = znode else { continue };
                let kind = AnnouncedKind::of(znode.shape(None));
                *child = Child::new(
                    &znode.stat,
                    if znode.is_ambiguous() { AnnouncedKind::Unknown } else { kind },
                );
            }
        }
        Ok(Some(children))
    }
}

/// Returns whether a znode differs from its reported state.
fn differs(
    reported: Option<Child>,
    now: Option<&Stat>,
    reported_up_to: Zxid,
    is_complete: bool,
) -> bool {
    match (reported, now) {
        (Some(reported), Some(now)) => {
            reported.was_replaced(now, reported_up_to)
                || reported.was_set(now, reported_up_to)
                || reported.kind == AnnouncedKind::File && now.num_children > 0
        }
        (Some(_), None) => true,
        (None, Some(now)) => {
            is_complete || now.czxid > reported_up_to || now.mzxid > reported_up_to
        }
        (None, None) => false,
    }
}
