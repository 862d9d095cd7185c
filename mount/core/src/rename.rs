//! Builds the operations that make up a rename as a single multi. No I/O.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use znodefs_wire::lock::directory::{VERSION, is_marked};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{
    Acl, CreateMode, FRAME_LENGTH_MAX_DEFAULT, Request, Response, SessionId, Stat, Zxid, path,
};

use crate::metadata::{Created, Dated, Expiry, Metadata, Times, nanoseconds};
use crate::znode::Znode;

/// The maximum number of znodes to move.
pub const ZNODES_MAX: usize = 1000;

/// The maximum length of the operations that move several znodes in bytes, whatever the servers
/// accept. The rest of the frame is for headers and the chroot. One file may fill a whole request.
pub const LENGTH_MAX: usize = FRAME_LENGTH_MAX_DEFAULT - 4096;

/// A znode to be moved.
#[derive(Clone, Debug)]
pub struct MovedZnode {
    pub path: String,
    pub data: Option<Bytes>,
    pub stat: Stat,
    /// See [`Dated`].
    pub rounding: Duration,
    pub acl: Vec<Acl>,
}

impl MovedZnode {
    pub fn is_directory(&self) -> bool {
        let null_data = Some(self.data.is_none());
        Znode { stat: self.stat, null_data, ..Znode::default() }.shape(None).is_directory()
    }

    /// Returns the metadata to store with the new znode, so that the rename preserves the file's
    /// times. The new znode will have this version and cversion. `now` is the mtime that it would
    /// show without stored times, in nanoseconds since 1970.
    pub fn metadata(&self, version: i32, cversion: i32, now: i128) -> Metadata {
        /// Times not older than this are not stored, so that files published with a rename need no
        /// metadata.
        const AGE_MAX: i128 = 2_000_000_000;
        let metadata = Metadata::of(&self.acl);
        let dated = Dated { stat: self.stat, rounding: self.rounding };
        let (modified, accessed) = metadata.times(dated, self.is_directory());
        let modified = nanoseconds(modified);
        let accessed = nanoseconds(accessed);
        // Times set by a program are always stored: rsync and make compare them exactly.
        let is_set = metadata.times.is_some_and(|times| times.version == self.stat.version);
        let is_new = |time: i128| !is_set && (time - now).abs() < AGE_MAX;
        let times = Times { modified, accessed, version, cversion };
        let times = (!is_new(modified) || !is_new(accessed)).then_some(times);

        // A rename resets the version to 0, at which `created=open` would make a finished empty
        // file look as if it were still being written.
        let created = match metadata.created {
            _ if self.stat.data_length > 0 || self.is_directory() => None,
            created @ (None | Some(Created::Open)) if self.stat.version == 0 => created,
            _ => Some(Created::Empty),
        };
        // Without a stored expiry, the znode that a rename creates has no TTL.
        let has_ttl_lock_mark = metadata.has_ttl_lock_mark && metadata.expiry.is_some();
        Metadata { times, created, has_ttl_lock_mark, interim: None, ..metadata }
    }
}

/// The session and time of a rename.
#[derive(Clone, Copy, Debug)]
pub struct Renamer {
    /// The mount's session.
    pub session: SessionId,
    /// The time of the rename in nanoseconds since 1970; `None` if no times are stored.
    pub now: Option<i128>,
}

/// Why a rename cannot be a single multi. A copy is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAtomic {
    /// Too many znodes or bytes.
    TooLarge,
    /// An ephemeral znode of another session, which cannot be created here.
    OthersEphemeral,
}

/// An operation of a rename.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenameOperation {
    Create {
        path: String,
        data: Option<Bytes>,
        acl: Vec<Acl>,
        ephemeral: bool,
    },
    /// Creates a container, which a later [`RenameOperation::Set`] brings to version 1, as a lock
    /// directory requires.
    CreateLockDirectory {
        path: String,
        acl: Vec<Acl>,
    },
    /// Sets a znode's data, on condition of its version.
    Set {
        path: String,
        data: Option<Bytes>,
        version: i32,
    },
    /// Deletes a znode with this version.
    Delete {
        path: String,
        version: i32,
    },
}

impl RenameOperation {
    pub fn request(&self) -> Request<'_> {
        match self {
            RenameOperation::Create { path, data, acl, ephemeral } => {
                let (mode, ttl_ms) = match Metadata::of(acl).expiry {
                    _ if *ephemeral => (CreateMode::Ephemeral, 0),
                    Some(Expiry::TimeToLive { milliseconds }) => {
                        (CreateMode::PersistentWithTtl, milliseconds)
                    }
                    Some(Expiry::Container) => (CreateMode::Container, 0),
                    None => (CreateMode::Persistent, 0),
                };
                Request::Create(CreateRequest::new(path, data.clone(), acl.clone(), mode, ttl_ms))
            }
            RenameOperation::CreateLockDirectory { path, acl } => Request::Create(
                CreateRequest::new(path, None, acl.clone(), CreateMode::Container, 0),
            ),
            RenameOperation::Set { path, data, version } => {
                Request::SetData { path, data: data.clone(), version: *version }
            }
            RenameOperation::Delete { path, version } => {
                Request::Delete { path, version: *version }
            }
        }
    }

    /// Returns whether the znode remains the same and gets other data.
    pub fn is_set(&self) -> bool {
        matches!(self, RenameOperation::Set { .. })
    }

    pub fn path(&self) -> &str {
        match self {
            RenameOperation::Create { path, .. }
            | RenameOperation::CreateLockDirectory { path, .. }
            | RenameOperation::Set { path, .. }
            | RenameOperation::Delete { path, .. } => path,
        }
    }

    /// Returns an upper estimate of the operation's length in a request.
    fn length(&self) -> usize {
        /// The bytes for the header and the length fields of one operation.
        const OVERHEAD: usize = 64;
        let (data, acl): (&Option<Bytes>, &[Acl]) = match self {
            RenameOperation::Create { data, acl, .. } => (data, acl),
            RenameOperation::CreateLockDirectory { acl, .. } => (&None, acl),
            RenameOperation::Set { data, .. } => (data, &[]),
            RenameOperation::Delete { .. } => (&None, &[]),
        };
        let acl: usize = acl.iter().map(|acl| 12 + acl.scheme.len() + acl.id.len()).sum();
        OVERHEAD + self.path().len() + data.as_ref().map_or(0, Bytes::len) + acl
    }
}

/// The stats of the znodes that a rename has created or set, by path. After a lost reply, some or all
/// are missing.
pub type NewStats = HashMap<String, Stat>;

/// Moves a subtree. `sources` contains parents before their children. `replaced` is the stat of an
/// empty directory at the new path, or of a file that cannot be replaced by setting its data.
pub fn move_subtree(
    sources: &[MovedZnode],
    to: &str,
    replaced: Option<&Stat>,
    renamer: Renamer,
) -> Result<Vec<RenameOperation>, NotAtomic> {
    let Some(root) = sources.first() else { return Ok(Vec::new()) };
    if sources.len() > ZNODES_MAX {
        return Err(NotAtomic::TooLarge);
    }

    let mut operations = Vec::with_capacity(2 * sources.len() + 1);
    if let Some(replaced) = replaced {
        operations
            .push(RenameOperation::Delete { path: to.to_string(), version: replaced.version });
    }

    // Count the children of each znode, since that number becomes the cversion of its copy.
    let mut children: HashMap<&str, i32> = HashMap::new();
    for source in &sources[1..] {
        *children.entry(path::parent(&source.path).unwrap_or_default()).or_default() += 1;
    }
    for source in sources {
        let children = children.get(source.path.as_str()).copied().unwrap_or(0);
        operations.push(RenameOperation::Create {
            path: format!("{to}{}", &source.path[root.path.len()..]),
            // Give a directory with empty data null data instead. The new znode has never had
            // children, so it would otherwise appear as a file.
            data: source.data.clone().filter(|data| !data.is_empty() || !source.is_directory()),
            acl: match renamer.now {
                Some(now) => source.metadata(0, children, now).stored_in(&source.acl),
                None => source.acl.clone(),
            },
            ephemeral: is_ephemeral(&source.stat, renamer.session)?,
        });
    }

    if is_marked(&root.stat, &root.acl) {
        let top = &mut operations[usize::from(replaced.is_some())];
        if let RenameOperation::Create { acl, .. } = top {
            *top = RenameOperation::CreateLockDirectory { path: to.into(), acl: acl.clone() };
        }
        operations.push(RenameOperation::Set { path: to.into(), data: None, version: 0 });
    }

    // Delete children before their parents.
    for source in sources.iter().rev() {
        let path = source.path.clone();
        let version = source.stat.version;
        operations.push(RenameOperation::Delete { path, version });
    }
    if sources.len() == 1 { Ok(operations) } else { fits(operations) }
}

/// Replaces a file. The target remains the same znode with its ACL and gets the source's data,
/// unless exactly one of them is ephemeral.
pub fn replace_file(
    source: &MovedZnode,
    to: &str,
    target: &Stat,
    renamer: Renamer,
) -> Result<Vec<RenameOperation>, NotAtomic> {
    if source.stat.ephemeral_owner != target.ephemeral_owner {
        return move_subtree(std::slice::from_ref(source), to, Some(target), renamer);
    }
    Ok(vec![
        RenameOperation::Set { path: to.to_string(), data: source.data.clone(), version: -1 },
        RenameOperation::Delete { path: source.path.clone(), version: source.stat.version },
    ])
}

/// Exchanges the data of two files.
pub fn exchange_files(
    first: &MovedZnode,
    second: &MovedZnode,
) -> Result<Vec<RenameOperation>, NotAtomic> {
    let set = |target: &MovedZnode, source: &MovedZnode| RenameOperation::Set {
        path: target.path.clone(),
        data: source.data.clone(),
        version: target.stat.version,
    };
    fits(vec![set(first, second), set(second, first)])
}

fn is_ephemeral(stat: &Stat, session: SessionId) -> Result<bool, NotAtomic> {
    match stat.ephemeral_owner {
        SessionId(0) => Ok(false),
        owner if owner == session => Ok(true),
        _ => Err(NotAtomic::OthersEphemeral),
    }
}

fn fits(operations: Vec<RenameOperation>) -> Result<Vec<RenameOperation>, NotAtomic> {
    let length: usize = operations.iter().map(RenameOperation::length).sum();
    if length > LENGTH_MAX { Err(NotAtomic::TooLarge) } else { Ok(operations) }
}

/// Returns the ACL of each created znode by path.
pub fn new_acls(operations: &[RenameOperation]) -> impl Iterator<Item = (&str, &[Acl])> {
    operations.iter().filter_map(|operation| match operation {
        RenameOperation::Create { path, acl, .. }
        | RenameOperation::CreateLockDirectory { path, acl } => {
            Some((path.as_str(), acl.as_slice()))
        }
        _ => None,
    })
}

/// Returns the new stat of each znode created or set by this transaction. ZooKeeper returns only
/// the paths of znodes created in a multi, and a lost reply has no results, so these stats contain
/// only what is certain.
pub fn new_stats(operations: &[RenameOperation], records: &[Response], zxid: Zxid) -> NewStats {
    let pairs = operations.iter().zip(records.iter().chain(std::iter::repeat(&Response::Empty)));
    let stats = pairs.filter_map(|(operation, record)| {
        let stat = match (operation, record) {
            (_, Response::Created { stat, .. } | Response::Stat(stat)) => *stat,
            (RenameOperation::Create { data, .. }, _) => Stat {
                czxid: zxid,
                mzxid: zxid,
                pzxid: zxid,
                data_length: data.as_ref().map_or(0, |data| data.len() as i32),
                ..Stat::default()
            },
            (RenameOperation::CreateLockDirectory { .. }, _) => {
                let new = Stat { czxid: zxid, mzxid: zxid, pzxid: zxid, ..Stat::default() };
                Stat { version: VERSION, cversion: 1, num_children: 1, ..new }
            }
            _ => return None,
        };
        Some((operation.path().to_string(), stat))
    });
    stats.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: SessionId = SessionId(7);
    const US: Renamer = Renamer { session: OURS, now: Some(0) };

    fn source(path: &str, version: i32) -> MovedZnode {
        let stat = Stat { version, ..Stat::default() };
        let data = Some(Bytes::from(path.to_string()));
        MovedZnode { path: path.into(), data, stat, rounding: Duration::ZERO, acl: Acl::open() }
    }

    fn words(operations: &[RenameOperation]) -> Vec<String> {
        let word = |operation: &RenameOperation| match operation {
            RenameOperation::Create { path, ephemeral: true, .. } => format!("create -e {path}"),
            RenameOperation::Create { path, .. } => format!("create {path}"),
            RenameOperation::CreateLockDirectory { path, .. } => format!("create -c {path}"),
            RenameOperation::Set { path, version, .. } => format!("set {path} {version}"),
            RenameOperation::Delete { path, version } => format!("delete {path} {version}"),
        };
        operations.iter().map(word).collect()
    }

    #[test]
    fn a_subtree_is_created_from_the_top_and_deleted_from_the_bottom() {
        let sources = [source("/a", 1), source("/a/b", 2), source("/a/b/c", 3)];
        let operations = move_subtree(&sources, "/x/y", None, US).unwrap();
        assert_eq!(
            words(&operations),
            [
                "create /x/y",
                "create /x/y/b",
                "create /x/y/b/c",
                "delete /a/b/c 3",
                "delete /a/b 2",
                "delete /a 1"
            ]
        );
    }

    #[test]
    fn a_rename_changes_no_times() {
        let mut sources = [source("/a", 1), source("/a/b", 2)];
        for source in &mut sources {
            source.stat = Stat { mtime: 7000, version: 4, cversion: 9, ..source.stat };
            source.stat.data_length = 1;
        }
        sources[0].stat.num_children = 1;
        let operations = move_subtree(&sources, "/x", None, US).unwrap();
        let acls: Vec<_> = new_acls(&operations).collect();
        let new = |cversion| Stat { mtime: 9000, cversion, ..Stat::default() };
        let times = |index: usize, stat, is_directory| {
            let (modified, _) = Metadata::of(acls[index].1).times(&stat, is_directory);
            nanoseconds(modified)
        };
        assert_eq!(times(0, new(1), true), 7_000_009_000);
        assert_eq!(times(1, new(0), false), 7_000_000_000);
    }

    #[test]
    fn a_replaced_directory_is_deleted_first() {
        let replaced = Stat { version: 9, ..Stat::default() };
        let operations = move_subtree(&[source("/a", 1)], "/b", Some(&replaced), US).unwrap();
        assert_eq!(words(&operations), ["delete /b 9", "create /b", "delete /a 1"]);
    }

    #[test]
    fn a_replaced_file_stays_the_same_znode() {
        let operations = replace_file(&source("/a", 1), "/b", &Stat::default(), US).unwrap();
        assert_eq!(words(&operations), ["set /b -1", "delete /a 1"]);
    }

    #[test]
    fn own_ephemerals_stay_ephemeral_and_others_are_not_moved() {
        let mut moved = source("/a", 1);
        moved.stat.ephemeral_owner = OURS;
        let operations = move_subtree(std::slice::from_ref(&moved), "/b", None, US).unwrap();
        assert_eq!(words(&operations), ["create -e /b", "delete /a 1"]);
        let over = replace_file(&moved, "/b", &Stat::default(), US).unwrap();
        assert_eq!(words(&over), ["delete /b 0", "create -e /b", "delete /a 1"]);
        moved.stat.ephemeral_owner = SessionId(8);
        assert_eq!(move_subtree(&[moved], "/b", None, US), Err(NotAtomic::OthersEphemeral));
    }

    #[test]
    fn moves_too_large_for_one_multi_are_rejected() {
        let mut large = source("/a", 1);
        large.data = Some(Bytes::from(vec![0; LENGTH_MAX]));
        assert!(
            move_subtree(std::slice::from_ref(&large), "/b", None, US).is_ok(),
            "the servers decide"
        );
        let with_child = [large, source("/a/b", 1)];
        assert_eq!(move_subtree(&with_child, "/b", None, US), Err(NotAtomic::TooLarge));
        let many = vec![source("/a", 1); ZNODES_MAX + 1];
        assert_eq!(move_subtree(&many, "/b", None, US), Err(NotAtomic::TooLarge));
    }

    #[test]
    fn new_stats_include_created_and_set_znodes() {
        let operations = replace_file(&source("/a", 1), "/b", &Stat::default(), US).unwrap();
        let stat = Stat { version: 3, ..Stat::default() };
        let stats = new_stats(&operations, &[Response::Stat(stat), Response::Empty], Zxid(5));
        assert_eq!(stats, HashMap::from([("/b".to_string(), stat)]));
        let operations = move_subtree(&[source("/a", 1)], "/b", None, US).unwrap();
        let records = [Response::Path("/b".into()), Response::Empty];
        let stats = new_stats(&operations, &records, Zxid(5));
        assert_eq!((stats["/b"].czxid, stats["/b"].version), (Zxid(5), 0));
    }
}
