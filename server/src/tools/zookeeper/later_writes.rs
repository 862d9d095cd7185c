//! Notices at the start of a replica that Apache ZooKeeper has been used in its directories since
//! an import or export, and has changes that the replica lacks.
//!
//! Refusing to start by mistake causes an outage. So the replica refuses only if all of these
//! conditions are proven, and starts if anything cannot be read or decided:
//!
//! - **A client has changed a permanent znode outside `/zookeeper`.** Sessions, ephemeral znodes,
//!   containers and TTLs also change on a server that was started by accident.
//! - **The replica lacks the change.** Its log has only transactions of `znoded`, so it lacks every
//!   one of ZooKeeper after the start of that log. For an earlier one, the tree must prove it. This
//!   check uses no clock.
//! - **The change is later than the replica's last transaction.** Otherwise the replica only warns.
//!   Without a transaction after the newest snapshot, the time of that file counts, so an import
//!   that has left transactions out on purpose still starts.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use tracing::warn;
use znodefs_core::codec;
use znodefs_core::tree::{DataTree, OwnerKind, ZOOKEEPER_PATH};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::{SessionId, Zxid, path};

use super::directory::{DataFile, logs_in};
use super::log;
use super::state::needed;
use crate::base::shell::shell_word;
use crate::config::ServerConfig;
use crate::history::changes::changed_path;
use crate::persistence::directories::{APACHE_DIRECTORY_NAME, is_same};
use crate::persistence::disk::file::DIRECTORY_NAME;
use crate::persistence::{Storage, StorageError};
use crate::tools::report::timestamp;

/// Limits how long ZooKeeper's logs delay a start.
const READ_BYTES_MAX: u64 = 1 << 30;

/// A change in ZooKeeper's log that the replica lacks.
struct MissingChange {
    zxid: Zxid,
    time_ms: i64,
    /// `None` unless that log has the creation of the znode.
    is_permanent: Option<bool>,
}

/// Collects the latest missing change of each znode.
struct Comparison<'a> {
    tree: &'a DataTree,
    /// The transaction before the replica's log.
    log_base: Zxid,
    /// Whether the znodes that ZooKeeper has created are permanent.
    created: HashMap<String, bool>,
    missing: HashMap<String, MissingChange>,
}

/// Fails if the replica would serve an outdated tree. `tree` is at least its newest valid snapshot.
pub(crate) fn check(
    config: &ServerConfig,
    storage: &Storage,
    tree: &DataTree,
) -> Result<(), StorageError> {
    let mut directories = vec![config.data_dir.as_path()];
    directories.extend(config.data_log_dir.as_deref().filter(|log| !is_same(log, directories[0])));
    let logs: Vec<_> = directories.iter().map(|directory| logs_in(directory)).collect();
    if logs.iter().all(Vec::is_empty) {
        return Ok(());
    }
    let Some((log_base, snapshot)) = storage.log_base_and_snapshot() else { return Ok(()) };
    let snapshot_ms = snapshot.as_ref().map_or(0, |(_, file)| modified_ms(file));

    let mut comparison = Comparison::new(tree, log_base);
    for file in logs.iter().flat_map(|logs| worth_reading(logs, log_base, snapshot_ms)) {
        log::read_valid(&file.path, |txn| comparison.add(&txn));
    }
    if comparison.missing.is_empty() {
        return Ok(());
    }

    let mut own_ms = 0;
    let replayed =
        storage.replay_after(snapshot.map_or(log_base, |(zxid, _)| zxid), |_, payload| {
            let txn = codec::decode::<Txn>(payload)?;
            own_ms = own_ms.max(txn.time_ms);
            comparison.add_own(&txn);
            Ok(())
        });
    let Some((path, latest)) = comparison.latest() else { return Ok(()) };
    let written_ms = if own_ms > 0 { own_ms } else { snapshot_ms };

    let log_dir = directories.iter().rfind(|directory| !logs_in(directory).is_empty());
    let finding = format!(
        "Apache ZooKeeper has changes in {} that this replica lacks, such as transaction {} on {}",
        log_dir.unwrap_or(&directories[0]).display(),
        latest.zxid,
        path.escape_debug()
    );
    let choices = choices(config, &directories);
    if replayed.is_ok() && written_ms > 0 && latest.time_ms > written_ms {
        return Err(StorageError::ApacheIsNewer { finding, choices });
    }
    warn!(
        "{finding}; starting, since the replica has written later. Once it is stopped, {choices}"
    );
    Ok(())
}

/// Returns the time of a file's last write; the end of time if it is unknown.
fn modified_ms(file: &Path) -> i64 {
    let time = file.metadata().and_then(|metadata| metadata.modified()).ok();
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since.and_then(|since| i64::try_from(since.as_millis()).ok()).unwrap_or(i64::MAX)
}

/// Returns the logs that reach beyond `log_base` or were written after the snapshot, oldest first.
fn worth_reading(logs: &[DataFile], log_base: Zxid, snapshot_ms: i64) -> &[DataFile] {
    let older = logs.iter().take_while(|file| modified_ms(&file.path) < snapshot_ms).count();
    let first = older.min(logs.len() - needed(logs, log_base).len());
    let mut length = 0;
    let affordable = logs[first..].iter().rev().take_while(|file| {
        length = file.length.saturating_add(length);
        length <= READ_BYTES_MAX
    });
    &logs[logs.len() - affordable.count()..]
}

/// Returns the commands that keep the data of either server.
fn choices(config: &ServerConfig, directories: &[&Path]) -> String {
    let stamp = timestamp::for_names(timestamp::now_ms());
    let word = |path: &Path| shell_word(&std::path::absolute(path).unwrap_or_else(|_| path.into()));
    let set_aside = |name: &str| {
        let all = directories.iter().map(|directory| directory.join(name));
        let moves = all.filter(|old| old.exists()).map(|old: PathBuf| {
            let new = old.with_file_name(format!("{name}.before-{stamp}"));
            format!("mv {} {}", word(&old), word(&new))
        });
        moves.collect::<Vec<_>>().join(" && ")
    };

    // Only that file says where ZooKeeper has its snapshots and its logs.
    let replace = format!(
        "`{}`, then `znoded import --id {} ZOO_CFG {}` with ZooKeeper's own zoo.cfg as ZOO_CFG",
        set_aside(DIRECTORY_NAME),
        config.server_id,
        word(directories[0])
    );
    let others = if config.members.len() > 1 {
        "; make the same choice on every member, each with its own --id and paths"
    } else {
        ""
    };
    format!(
        "if ZooKeeper still runs, as in a rehearsal, leave its files alone and move \
         {DIRECTORY_NAME} to a dataDir or dataLogDir that is not shared; otherwise, to keep \
         ZooKeeper's data run {replace}; to keep the replica's data run `{}`{others}",
        set_aside(APACHE_DIRECTORY_NAME),
    )
}

impl<'a> Comparison<'a> {
    fn new(tree: &'a DataTree, log_base: Zxid) -> Comparison<'a> {
        Comparison { tree, log_base, created: HashMap::new(), missing: HashMap::new() }
    }

    /// Adds the next transaction of ZooKeeper.
    fn add(&mut self, txn: &Txn) {
        for (path, change) in changes(txn) {
            let created = creates_permanent(change);
            let is_permanent = created.or_else(|| self.created.get(path).copied());
            if let Some(created) = created {
                self.created.insert(path.to_owned(), created);
            } else if matches!(change, TxnChange::Delete { .. }) {
                self.created.remove(path);
            }

            let counts = txn.session_id != SessionId(0)
                && is_permanent != Some(false)
                && !path::is_within(path, ZOOKEEPER_PATH);
            if counts && self.lacks(txn.zxid, path, change) {
                let missing = MissingChange { zxid: txn.zxid, time_ms: txn.time_ms, is_permanent };
                self.missing.insert(path.to_owned(), missing);
            }
        }
    }

    /// Adds a transaction of the replica, which may have created a znode before an export.
    fn add_own(&mut self, txn: &Txn) {
        for (path, change) in changes(txn) {
            if let Some(created) = creates_permanent(change)
                && let Some(missing) = self.missing.get_mut(path)
            {
                missing.is_permanent = Some(created && missing.is_permanent != Some(false));
            }
        }
    }

    /// Returns whether the replica certainly lacks a change. Each change leaves a number in its
    /// znode or in an ancestor, and later changes only raise it.
    fn lacks(&self, zxid: Zxid, path: &str, change: &TxnChange) -> bool {
        if zxid > self.log_base {
            return true;
        }
        let Some(stat) = self.tree.node(path).map(|node| node.stat()) else {
            let ends = path.rmatch_indices('/').map(|(end, _)| end.max(1));
            let mut ancestors = ends.filter_map(|end| self.tree.node(path.get(..end)?));
            return ancestors.next().is_some_and(|ancestor| ancestor.stat().pzxid < zxid);
        };
        match change {
            TxnChange::Create { .. } | TxnChange::Delete { .. } => stat.czxid < zxid,
            TxnChange::SetData { .. } => stat.mzxid < zxid,
            TxnChange::SetAcl { aversion, .. } => stat.czxid < zxid && stat.aversion < *aversion,
            TxnChange::Check => false,
        }
    }

    /// Returns the latest missing change of a znode that is known to be permanent.
    fn latest(&self) -> Option<(&String, &MissingChange)> {
        let in_tree = |path| self.tree.node(path).map(|node| node.kind() == OwnerKind::Persistent);
        let permanent = self.missing.iter().filter(|(path, missing)| {
            missing.is_permanent.or_else(|| in_tree(path.as_str())) == Some(true)
        });
        permanent.max_by_key(|(path, missing)| (missing.time_ms, missing.zxid, *path))
    }
}

/// Returns the changes of a transaction with their paths.
fn changes(txn: &Txn) -> impl Iterator<Item = (&str, &TxnChange)> {
    let all = match &txn.body {
        TxnBody::Change(change) => std::slice::from_ref(change),
        TxnBody::Multi(changes) => changes,
        TxnBody::Error(_)
        | TxnBody::MultiError(_)
        | TxnBody::CreateSession { .. }
        | TxnBody::CloseSession { .. }
        | TxnBody::Reconfig { .. } => &[],
    };
    all.iter().filter_map(|change| Some((changed_path(change)?, change)))
}

/// Returns `None` for anything but a creation.
fn creates_permanent(change: &TxnChange) -> Option<bool> {
    let TxnChange::Create { ephemeral_owner, .. } = change else { return None };
    Some(OwnerKind::from_stored(*ephemeral_owner) == OwnerKind::Persistent)
}

#[cfg(test)]
mod tests {
    use znodefs_core::txn::TxnOrigin;
    use znodefs_wire::Acl;

    use super::*;

    fn create(path: &str, kind: OwnerKind) -> TxnChange {
        TxnChange::Create {
            path: path.into(),
            data: None,
            acl: Acl::open().into(),
            ephemeral_owner: kind.to_stored(),
            parent_child_counter: 1,
            with_stat: false,
        }
    }

    fn set(path: &str) -> TxnChange {
        TxnChange::SetData { path: path.into(), data: None, version: 1 }
    }

    fn txn(zxid: i64, change: TxnChange) -> Txn {
        let origin = TxnOrigin::default();
        let body = TxnBody::Change(change);
        Txn { zxid: Zxid(zxid), session_id: SessionId(7), xid: 0, origin, time_ms: zxid, body }
    }

    /// Returns whether ZooKeeper's `later` changes count, after a history that both have.
    fn counts(log_base: i64, later: &[TxnChange]) -> bool {
        let shared = [
            create("/kept", OwnerKind::Persistent),
            create("/gone", OwnerKind::Persistent),
            create("/gone/child", OwnerKind::Persistent),
            set("/gone/child"),
            TxnChange::Delete { path: "/gone/child".into() },
            TxnChange::Delete { path: "/gone".into() },
            create("/owned", OwnerKind::Ephemeral(SessionId(7))),
            set("/kept"),
        ];
        let all = (1..).zip(shared.iter().chain(later).cloned());
        let txns: Vec<Txn> = all.map(|(zxid, change)| txn(zxid, change)).collect();
        let mut tree = DataTree::new(0);
        for txn in &txns[..shared.len()] {
            tree.apply(txn, &mut |_| {});
        }
        let mut comparison = Comparison::new(&tree, Zxid(log_base));
        for txn in &txns {
            comparison.add(txn);
        }
        comparison.latest().is_some()
    }

    #[test]
    fn only_missing_changes_of_permanent_znodes_count() {
        let acl = Acl::open().into();
        let permanent = [
            create("/new", OwnerKind::Persistent),
            set("/kept"),
            TxnChange::Delete { path: "/kept".into() },
            TxnChange::SetAcl { path: "/kept".into(), acl, aversion: 1 },
        ];
        let harmless = [
            create("/zookeeper/marker", OwnerKind::Persistent),
            create("/container", OwnerKind::Container),
            create("/lease", OwnerKind::Ttl { ttl_ms: 1000 }),
            set("/lease"),
            set("/owned"),
            set("/unknown"),
            TxnChange::Delete { path: "/owned".into() },
        ];
        // The replica's log begins at the import, or has been purged since.
        for log_base in [8, 1 << 40] {
            assert!(!counts(log_base, &harmless));
            for change in &permanent {
                assert!(counts(log_base, std::slice::from_ref(change)), "{change:?}");
            }
        }
    }
}
