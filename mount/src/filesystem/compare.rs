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
use znodefs::client::{Error, Operations};
use znodefs::{ErrorCode, Stat, Zxid, path};

use super::Filesystem;
use crate::service::errno;
use crate::view::announced::{AnnouncedKind, Child, Missed};
use crate::view::inode_table::Znode;
use crate::view::journal::Moment;

/// The number of directories to compare concurrently.
const DIRECTORIES_AT_ONCE: usize = 8;

/// The number of concurrent requests per directory.
const WINDOW: usize = 128;

/// The maximum number of children of a directory that is listed only to remember their names.
const SURVEY_NAMES_MAX: usize = 1 << 16;

/// The maximum number of children whose types are requested too.
const SURVEY_KINDS_MAX: usize = 1 << 12;

/// How long to wait when the replay queue is full.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

impl Filesystem {
    /// Compares everything that was reported with the servers. Returns false if more changes were
    /// missed meanwhile.
    pub(crate) async fn compare(self: &Arc<Self>) -> Result<bool, Errno> {
        let Some(missed) = self.view.lock().announced.missed() else { return Ok(true) };
        self.compare_root(missed.reported_up_to).await?;
        let directories = self.view.lock().announced.directories();
        let count = directories.len();
        let mut comparing = JoinSet::new();
        for directory in directories {
            if comparing.len() >= DIRECTORIES_AT_ONCE {
                finished(comparing.join_next().await)?;
            }
            let filesystem = self.clone();
            comparing.spawn(async move { filesystem.compare_directory(&directory, missed).await });
        }
        while !comparing.is_empty() {
            finished(comparing.join_next().await)?;
        }
        tracing::info!(directories = count, "searched for missed changes");
        Ok(self.view.lock().announced.caught_up(missed))
    }

    /// The root's data is not an entry of any other directory.
    async fn compare_root(&self, reported_up_to: Zxid) -> Result<(), Errno> {
        match self.stat_if_any("/").await? {
            Some(stat) if stat.mzxid > reported_up_to => {
                self.hand_to_replay("/", reported_up_to).await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn compare_directory(&self, directory: &str, missed: Missed) -> Result<(), Errno> {
        let reported_up_to = missed.reported_up_to;
        // A deleted directory is reported by its parent.
        let Some(stat) = self.stat_if_any(directory).await? else { return Ok(()) };
        let Some((known, is_complete)) = self.view.lock().announced.names(directory) else {
            return Ok(());
        };
        let names: Vec<Box<str>> = if stat.pzxid > reported_up_to {
            let listed = match self.znodes.get_children(directory, false).await {
                Ok((names, _)) => names,
                Err(Error::Service { code: ErrorCode::NoNode, .. }) => return Ok(()),
                // An unreadable directory has no names that a local program has seen.
                Err(Error::Service { code: ErrorCode::NoAuth, .. }) => Vec::new(),
                Err(error) => return Err(errno::from_service(&error)),
            };
            let listed: BTreeSet<Box<str>> = listed.into_iter().map(Box::from).collect();
            for name in known.iter().filter(|name| !listed.contains(*name)) {
                self.hand_to_replay(&path::join(directory, name), reported_up_to).await;
            }
            listed.into_iter().collect()
        } else {
            known
        };
        for window in names.chunks(WINDOW) {
            let asked: Vec<_> = window
                .iter()
                .map(|name| {
                    let znode = path::join(directory, name);
                    let stat = self.znodes.stat(&znode, false);
                    (znode, stat)
                })
                .collect();
            for (znode, stat) in asked {
                let stat = if_any(stat.await)?;
                let reported = self.view.lock().announced.child(&znode);
                if differs(reported, stat.as_ref(), reported_up_to, is_complete) {
                    self.hand_to_replay(&znode, reported_up_to).await;
                }
            }
        }
        Ok(())
    }

    async fn stat_if_any(&self, znode: &str) -> Result<Option<Stat>, Errno> {
        if_any(self.znodes.stat(znode, false).await)
    }

    async fn hand_to_replay(&self, znode: &str, reported_up_to: Zxid) {
        loop {
            let noted = self.view.lock().note_compared(znode, reported_up_to);
            self.wake_replayer();
            if noted {
                return;
            }
            self.clock.sleep(ROOM_PAUSE).await;
        }
    }

    /// Lists the children of a directory that the kernel holds, so that later deletions can be
    /// detected with their types. Returns false if they changed meanwhile.
    pub(crate) async fn survey(&self, directory: &Arc<str>) -> bool {
        let begun = self.asking();
        let Ok(children) = self.children_to_remember(directory, begun).await else { return true };
        if self.view.lock().has_changed(begun, directory) {
            return false;
        }
        if let Some(children) = children {
            self.view.lock().announced.surveyed(directory, children);
        }
        true
    }

    /// Schedules another listing of a directory that changed while it was being listed.
    pub(crate) fn survey_again(&self, directory: &Arc<str>) {
        self.view.lock().announced.survey_failed(directory);
        self.wake_replayer();
    }

    /// Lists a directory for a survey. Returns `None` if it does not exist, has too many children,
    /// or changes while their types are being requested.
    async fn children_to_remember(
        &self,
        directory: &str,
        begun: Moment,
    ) -> Result<Option<Vec<(String, Child)>>, Errno> {
        let Some(stat) = self.stat_if_any(directory).await? else { return Ok(None) };
        if usize::try_from(stat.num_children).is_ok_and(|count| count > SURVEY_NAMES_MAX) {
            return Ok(None);
        }
        let listed = self.znodes.get_children(directory, false).await;
        let (names, _) = listed.map_err(|error| errno::from_service(&error))?;
        let asks_kinds = names.len() <= SURVEY_KINDS_MAX;
        let mut children: Vec<_> = names.into_iter().map(|name| (name, Child::default())).collect();
        if asks_kinds {
            for window in children.chunks_mut(WINDOW) {
                if self.view.lock().has_changed(begun, directory) {
                    return Ok(None);
                }
                self.find_children(directory, window).await?;
            }
        }
        Ok(Some(children))
    }

    async fn find_children(
        &self,
        directory: &str,
        children: &mut [(String, Child)],
    ) -> Result<(), Errno> {
        let stats: Vec<_> = children
            .iter()
            .map(|(name, _)| {
                let znode = path::join(directory, name);
                let stat = self.znodes.stat(&znode, false);
                (znode, stat)
            })
            .collect();
        let mut ambiguous = Vec::new();
        for (index, (znode, stat)) in stats.into_iter().enumerate() {
            let Some(stat) = if_any(stat.await)? else { continue };
            let mut seen = Znode { stat, acl: [].into(), null_data: None };
            if stat.data_length > 0 {
                seen.null_data = Some(false);
            }
            if seen.is_ambiguous() {
                ambiguous.push((index, seen, self.znodes.get_data(&znode, false)));
            } else {
                let kind = AnnouncedKind::of(seen.view(None).is_directory());
                children[index].1 = Child::new(&stat, kind);
            }
        }
        for (index, seen, data) in ambiguous {
            let kind = match data.await {
                Ok((data, _)) => AnnouncedKind::of(data.is_none()),
                Err(Error::Service { .. }) => AnnouncedKind::Unknown,
                Err(error) => return Err(errno::from_service(&error)),
            };
            children[index].1 = Child::new(&seen.stat, kind);
        }
        Ok(())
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

fn if_any(stat: Result<Stat, Error>) -> Result<Option<Stat>, Errno> {
    match stat {
        Ok(stat) => Ok(Some(stat)),
        Err(Error::Service { code: ErrorCode::NoNode, .. }) => Ok(None),
        // The znode exists but is not readable.
        Err(Error::Service { code: ErrorCode::NoAuth, .. }) => Ok(Some(Stat::default())),
        Err(error) => Err(errno::from_service(&error)),
    }
}

/// Returns the result of a task that has compared a directory.
fn finished(
    joined: Option<Result<Result<(), Errno>, tokio::task::JoinError>>,
) -> Result<(), Errno> {
    match joined {
        Some(Ok(result)) => result,
        // This happens only at shutdown.
        Some(Err(_)) => Err(Errno::EIO),
        None => Ok(()),
    }
}
