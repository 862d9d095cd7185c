//! Rebuilds the tree of an Apache ZooKeeper server from a snapshot and the logs after it, as the
//! server itself does when it starts, but rejects what is damaged or incomplete.

use std::collections::BTreeSet;

use znodefs_core::tree::DataTree;
use znodefs_core::txn::{Txn, TxnBody, TxnChange, TxnOrigin};
use znodefs_wire::{Epoch, Zxid};

use super::digest;
use super::directory::{DataFile, ServerFiles};
use super::log;
use super::records::LoggedTxn;
use super::snapshot::{self, ZooKeeperSnapshot};
use super::stream::{FileError, RecordStream};
use crate::error::tool::ToolError;
use crate::persistence::log::format::may_follow;
use crate::tools::report::progress::Progress;

/// The state of a server.
pub(crate) struct RebuiltState {
    pub tree: DataTree,
    /// Number of transactions after the snapshot.
    pub replayed: u64,
    /// Whether the digest that the server had computed is that of the tree.
    pub is_verified: bool,
    /// Damage that was accepted.
    pub damage: Vec<String>,
}

/// A snapshot, and newer ones that are damaged.
struct NewestSnapshot {
    snapshot: ZooKeeperSnapshot,
    damaged: Vec<(Zxid, FileError)>,
}

/// Rebuilds the newest state. `accepts_damage` ends the history before the first damage instead of
/// failing.
pub(crate) fn rebuild(
    files: &ServerFiles,
    accepts_damage: bool,
) -> Result<RebuiltState, ToolError> {
    let length = files.snapshots.first().into_iter().chain(&files.logs).map(|file| file.length);
    let progress = Progress::bytes("reading", Some(length.sum()));
    let base = newest_snapshot(files, &progress)?;
    require_log(files, base.snapshot.newest)?;
    let mut damage = Vec::new();
    if files.is_single_snapshot() {
        damage.push(
            "a snapshot without its log lacks all later transactions, and can hold half of one"
                .into(),
        );
    }
    let mut accept = |reason: String, advice: &str| {
        if accepts_damage {
            damage.push(reason);
            Ok(())
        } else {
            Err(ToolError::DataDirectory(format!("{reason}; {advice}")))
        }
    };
    let mut replay = LogReplay::new(base);
    for file in needed(&files.logs, replay.last) {
        let read = log::read(&file.path, &progress, |_, logged| replay.apply(logged));
        if let Err(error) = read {
            accept(
                error.to_string(),
                "import the directory of another member, or add --accept-damage to import the \
                 transactions before the damage",
            )?;
            break;
        }
    }
    replay.check_complete()?;
    let is_verified = match replay.digest {
        Some((zxid, expected)) if zxid == replay.last_changed => {
            let found = digest::of_tree(&replay.tree);
            if found != expected {
                accept(
                    format!(
                        "the znodes as of transaction {} have the digest {found:x}, but the server \
                         recorded {expected:x}",
                        replay.last
                    ),
                    "import the directory of another member, or add --accept-damage",
                )?;
            }
            found == expected
        }
        _ => false,
    };
    for (zxid, error) in &replay.unseen {
        if !is_verified || *zxid > replay.last {
            let advice = "import the directory of another member, or add --accept-damage";
            let reason = format!("{error}, and the log does not contain transaction {zxid}");
            accept(reason, advice)?;
        }
    }
    let LogReplay { mut tree, replayed, .. } = replay;
    end_unknown_sessions(&mut tree);
    Ok(RebuiltState { tree, replayed, is_verified, damage })
}

/// Fails without a log, unless the user has named a snapshot that has a transaction. The newest
/// snapshot of a directory can be of any age, and the first one is empty.
fn require_log(files: &ServerFiles, newest: Zxid) -> Result<(), ToolError> {
    let shown = files.log_dir.as_ref().unwrap_or(&files.data_dir).display();
    let problem = if files.is_single_snapshot() {
        (newest == Zxid::ZERO).then(|| format!("{shown} has only the empty tree of a new server"))
    } else {
        let has_log = files.logs.iter().any(|log| log.length > 0);
        (!has_log).then(|| format!("no transaction log in {shown}"))
    };
    problem.map_or(Ok(()), |problem| {
        Err(ToolError::DataDirectory(format!(
            "{problem}; import the server's zoo.cfg, or its dataDir with --log-dir DATALOGDIR; if the \
             log is lost, import the directory of another member"
        )))
    })
}

/// Reads the newest snapshot that is whole. A server that is killed leaves incomplete ones.
fn newest_snapshot(files: &ServerFiles, progress: &Progress) -> Result<NewestSnapshot, ToolError> {
    let mut damaged = Vec::new();
    // ZooKeeper 3.4 writes no snapshot until its log is long. Its first epoch is 0 or 1.
    let is_first = |log: &DataFile| log.zxid.counter() == 1 && log.zxid.epoch() <= Epoch(1);
    if files.snapshots.is_empty() && files.logs.first().is_some_and(is_first) {
        let (zxid, without_acl) = (Zxid::ZERO, BTreeSet::new());
        let snapshot = ZooKeeperSnapshot {
            tree: DataTree::new(0),
            zxid,
            newest: zxid,
            digest: None,
            without_acl,
        };
        return Ok(NewestSnapshot { snapshot, damaged });
    }
    for file in &files.snapshots {
        let read = RecordStream::open(&file.path, progress)
            .and_then(|stream| snapshot::read(stream, file.zxid));
        match read {
            Ok(snapshot) => return Ok(NewestSnapshot { snapshot, damaged }),
            Err(error @ FileError::Read { .. }) => {
                return Err(ToolError::DataDirectory(error.to_string()));
            }
            Err(error) => damaged.push((file.zxid, error)),
        }
    }
    let shown = files.data_dir.display();
    Err(ToolError::DataDirectory(match damaged.first() {
        None => format!(
            "{shown} contains no snapshot, and no log that begins with the first transaction: \
             import the directory of another member, or add --log-dir DIR"
        ),
        Some((_, error)) => format!(
            "none of the {} snapshots in {shown} can be read; the newest: {error}; import the \
             directory of another member",
            damaged.len()
        ),
    }))
}

/// Returns the logs that contain transactions after `zxid`, oldest first.
pub(super) fn needed(logs: &[DataFile], zxid: Zxid) -> &[DataFile] {
    let older = logs.iter().take_while(|log| log.zxid.0 <= zxid.0.saturating_add(1)).count();
    &logs[older.saturating_sub(1)..]
}

/// A tree to which the transactions of the logs are applied.
struct LogReplay {
    tree: DataTree,
    /// The last transaction.
    last: Zxid,
    /// The last transaction that was not a failed request; these have no digest.
    last_changed: Zxid,
    /// The last transaction that the snapshot reflects in part.
    newest: Zxid,
    digest: Option<(Zxid, i64)>,
    replayed: u64,
    without_acl: BTreeSet<String>,
    /// Damaged snapshots whose last transaction has not been found in the log.
    unseen: Vec<(Zxid, FileError)>,
}

impl LogReplay {
    fn new(base: NewestSnapshot) -> LogReplay {
        let NewestSnapshot { snapshot, damaged } = base;
        LogReplay {
            tree: snapshot.tree,
            last: snapshot.zxid,
            last_changed: snapshot.zxid,
            newest: snapshot.newest,
            digest: snapshot.digest,
            replayed: 0,
            without_acl: snapshot.without_acl,
            unseen: damaged,
        }
    }

    /// Applies a transaction unless the snapshot contains it. Returns a reason if it is invalid.
    fn apply(&mut self, logged: LoggedTxn) -> Result<(), String> {
        let LoggedTxn { mut txn, digest } = logged;
        let zxid = txn.zxid;
        if zxid <= self.last && self.replayed == 0 {
            return Ok(());
        }
        if !may_follow(self.last, zxid) {
            return Err(format!("transaction {zxid} follows {}", self.last));
        }
        self.unseen.retain(|(unseen, _)| *unseen != zxid);
        if !matches!(txn.body, TxnBody::Error(_)) {
            self.last_changed = zxid;
            self.digest = digest.map(|digest| (zxid, digest));
        }
        // The members of the new ensemble are in its configuration files.
        if let TxnBody::Reconfig { .. } = txn.body {
            txn.body = TxnBody::Change(TxnChange::Check);
        }
        self.tree.apply(&txn, &mut |_| {});
        self.last = zxid;
        self.replayed += 1;
        Ok(())
    }

    /// Checks that the log has made the fuzzy snapshot consistent.
    fn check_complete(&self) -> Result<(), ToolError> {
        let advice = "import the directory of another member";
        if self.last < self.newest {
            return Err(ToolError::DataDirectory(format!(
                "the snapshot contains parts of transactions up to {}, but the log ends at {}; {advice}",
                self.newest, self.last
            )));
        }
        let is_unknown = |path: &&String| {
            self.tree.node(path.as_str()).is_some_and(|node| node.acl().is_empty())
        };
        match self.without_acl.iter().find(is_unknown) {
            None => Ok(()),
            Some(path) => Err(ToolError::DataDirectory(format!(
                "the ACL of {path} is missing in the snapshot and in the log; {advice}"
            ))),
        }
    }
}

/// Deletes ephemeral znodes whose session does not exist, as ZooKeeper does when it starts.
fn end_unknown_sessions(tree: &mut DataTree) {
    let owners: BTreeSet<_> = tree.sessions_with_ephemerals().collect();
    for session_id in owners {
        if tree.session_timeout_ms(session_id).is_none() {
            let body = TxnBody::CloseSession { ephemerals: Vec::new() };
            let (zxid, origin) = (tree.last_applied(), TxnOrigin::default());
            let txn = Txn { zxid, session_id, xid: 0, origin, time_ms: 0, body };
            tree.apply(&txn, &mut |_| {});
        }
    }
}
