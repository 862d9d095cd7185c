//! The znodes that end before their session: with the open file that created them (`@fd`) or with a
//! process (`@pid=N`). All of them are ephemeral, so the servers delete them if the mount dies.

use std::collections::HashMap;

use znodefs::client::{Error, Operations};
use znodefs::path::is_within;
use znodefs::{ErrorCode, SessionId, Stat, Zxid};

use crate::failure::Failure;
use crate::tree::Tree;

/// The time between attempts during an outage.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// Identifies an entry of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct LifetimeId(u64);

/// A znode to be deleted, unless it was replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Doomed {
    pub path: String,
    /// The session that owned it.
    pub session: SessionId,
    /// Distinguishes it from a later znode with the same path. `None` if the reply to its creation
    /// was lost.
    pub czxid: Option<Zxid>,
}

impl Doomed {
    /// Returns whether a znode with this stat is the one to delete.
    pub(crate) fn is(&self, found: &Stat) -> bool {
        found.ephemeral_owner == self.session && self.czxid.is_none_or(|own| own == found.czxid)
    }

    /// Deletes the znode unless it was deleted or replaced. The server can only check the version
    /// of the data, so a znode that is recreated at the same moment is deleted too.
    pub(crate) async fn delete(&self, tree: &Tree) {
        // The kernel did not request this deletion, so its event must count as remote to notify
        // local programs. Only requests below the chroot are recognized as our own.
        let (path, tree) =
            (format!("{}{}", tree.service().chroot(), self.path), tree.at_real_root());
        // It is deleted together with its session.
        while tree.session_id() == self.session {
            let result = match tree.stat(&path, false).await {
                Ok(found) if self.is(&found) => tree.remove(&path, Some(found.version)).await,
                found => found.map(drop).map_err(Failure::from),
            };
            match result {
                Ok(()) | Err(Failure::Server(Error::SessionExpired | Error::Closed)) => return,
                Err(Failure::Server(error)) if error.is_outage() => tree.sleep(PAUSE).await,
                Err(failure) if failure.code() == Some(ErrorCode::BadVersion) => {}
                Err(failure) if failure.code() == Some(ErrorCode::NoNode) => return,
                Err(failure) => {
                    return tracing::error!(
                        %path, "cannot delete expired znode: {failure}; it remains until this mount ends"
                    );
                }
            }
        }
    }
}

/// The znodes that this mount must delete.
#[derive(Debug, Default)]
pub(crate) struct LifetimeTable {
    last: u64,
    znodes: HashMap<LifetimeId, Doomed>,
    /// The entries that end with an open file.
    of_handles: HashMap<u64, LifetimeId>,
}

impl LifetimeTable {
    /// Adds a new ephemeral znode. Entries of earlier sessions are removed, since their znodes no
    /// longer exist.
    pub(crate) fn begin(&mut self, path: &str, stat: &Stat) -> LifetimeId {
        let session = stat.ephemeral_owner;
        self.znodes.retain(|_, znode| znode.session == session);
        self.of_handles.retain(|_, id| self.znodes.contains_key(id));
        self.last += 1;
        let id = LifetimeId(self.last);
        let czxid = Some(stat.czxid);
        self.znodes.insert(id, Doomed { path: path.to_string(), session, czxid });
        id
    }

    /// Ends the znode with this open file at the latest.
    pub(crate) fn bind(&mut self, id: LifetimeId, handle: u64) {
        if self.znodes.contains_key(&id) {
            self.of_handles.insert(handle, id);
        }
    }

    /// Removes an entry whose time has come. Returns `None` if it has already ended.
    pub(crate) fn end(&mut self, id: LifetimeId) -> Option<Doomed> {
        self.znodes.remove(&id)
    }

    /// Removes the entry of a closed file.
    pub(crate) fn closed(&mut self, handle: u64) -> Option<Doomed> {
        let id = self.of_handles.remove(&handle)?;
        self.end(id)
    }

    /// Moves the entries at and below `from` after a rename that created their znodes again.
    /// `created` maps paths to the new stats, except for those whose replies were lost.
    pub(crate) fn moved(&mut self, from: &str, to: &str, created: &HashMap<String, Stat>) {
        for znode in self.znodes.values_mut().filter(|znode| is_within(&znode.path, from)) {
            let path = format!("{to}{}", &znode.path[from.len()..]);
            znode.czxid = created.get(&path).map(|stat| stat.czxid);
            znode.path = path;
        }
    }

    /// Removes the entry of a znode that this mount has deleted.
    pub(crate) fn deleted(&mut self, path: &str) {
        self.znodes.retain(|_, znode| znode.path != path);
        self.of_handles.retain(|_, id| self.znodes.contains_key(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: SessionId = SessionId(1);

    fn stat(czxid: i64, session: SessionId) -> Stat {
        Stat { czxid: Zxid(czxid), ephemeral_owner: session, ..Stat::default() }
    }

    fn doomed(path: &str, czxid: i64) -> Option<Doomed> {
        Some(Doomed { path: path.into(), session: OURS, czxid: Some(Zxid(czxid)) })
    }

    #[test]
    fn a_znode_ends_once_with_its_file_or_process() {
        let mut table = LifetimeTable::default();
        let both = table.begin("/a", &stat(5, OURS));
        table.bind(both, 7);
        assert_eq!(table.closed(8), None);
        assert_eq!(table.closed(7), doomed("/a", 5));
        assert_eq!(table.end(both), None);
        let other = table.begin("/b", &stat(6, OURS));
        table.bind(other, 9);
        assert_eq!(table.end(other), doomed("/b", 6));
        assert_eq!(table.closed(9), None);
        assert!(table.znodes.is_empty());
    }

    #[test]
    fn a_replacement_of_the_znode_is_not_deleted() {
        let own = doomed("/a", 5).unwrap();
        assert!(own.is(&stat(5, OURS)));
        assert!(!own.is(&stat(6, OURS)), "recreated by us");
        assert!(!own.is(&stat(6, SessionId(2))), "recreated by another session");
        assert!(!own.is(&stat(6, SessionId(0))), "recreated as persistent");
        let unknown = Doomed { czxid: None, ..own };
        assert!(unknown.is(&stat(6, OURS)) && !unknown.is(&stat(6, SessionId(2))));
    }

    #[test]
    fn a_rename_keeps_lifetimes() {
        let mut table = LifetimeTable::default();
        let one = table.begin("/d/one", &stat(5, OURS));
        let two = table.begin("/dd/two", &stat(6, OURS));
        let created = HashMap::from([("/e/one".to_string(), stat(9, OURS))]);
        table.moved("/d", "/e", &created);
        assert_eq!(table.end(one), doomed("/e/one", 9));
        assert_eq!(table.end(two), doomed("/dd/two", 6));
    }

    #[test]
    fn znodes_of_earlier_sessions_are_forgotten() {
        let mut table = LifetimeTable::default();
        let old = table.begin("/a", &stat(5, OURS));
        table.bind(old, 7);
        table.begin("/a", &stat(8, SessionId(2)));
        assert_eq!((table.end(old), table.closed(7), table.znodes.len()), (None, None, 1));
    }

    #[test]
    fn a_znode_deleted_by_the_user_is_forgotten() {
        let mut table = LifetimeTable::default();
        let id = table.begin("/a", &stat(5, OURS));
        table.deleted("/a");
        assert_eq!(table.end(id), None);
    }
}
