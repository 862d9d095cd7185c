//! Shows and checks the files of an Apache ZooKeeper server.

use std::path::Path;

use serde_json::json;
use znodefs_wire::Epoch;

use super::Inspection;
use crate::error::tool::ToolError;
use crate::persistence::directories::{APACHE_DIRECTORY_NAME, apache_data};
use crate::persistence::disk::file::DIRECTORY_NAME;
use crate::tools::rebuild::survey::TreeSize;
use crate::tools::report::progress::Progress;
use crate::tools::zookeeper::directory::{DataFile, ServerFiles};
use crate::tools::zookeeper::process::user_of;
use crate::tools::zookeeper::snapshot::ZooKeeperSnapshot;
use crate::tools::zookeeper::stream::{FileError, RecordStream};
use crate::tools::zookeeper::{log, snapshot, state};

/// Whether a directory belongs to a ZooKeeper server and contains no replica.
pub(crate) fn is_server(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == APACHE_DIRECTORY_NAME)
        || !path.join(DIRECTORY_NAME).exists() && matches!(apache_data(path), Ok(Some(_)))
}

impl Inspection<'_> {
    pub(super) fn zookeeper_directory(&mut self, path: &Path) -> Result<(), ToolError> {
        let files = ServerFiles::find(path, self.arguments.log_dir.as_deref())?;
        self.zookeeper_heading(&files)?;
        for file in &files.snapshots {
            self.zookeeper_snapshot_file(file)?;
        }
        for file in &files.logs {
            self.zookeeper_log_file(file, self.arguments.wants_txns())?;
        }
        let rebuilt = state::rebuild(&files, false);
        let (end, text) = match &rebuilt {
            Ok(rebuilt) => {
                let end = rebuilt.tree.last_applied();
                (
                    Some(end),
                    format!("no damage; last transaction {end}; `znoded import` can read it"),
                )
            }
            Err(error) => (None, error.to_string()),
        };
        self.problems += usize::from(rebuilt.is_err());
        self.out.item(
            || {
                let state = if end.is_some() { "whole" } else { "damaged" };
                let end = end.map(|end| end.to_string());
                json!({"kind": "verdict", "state": state, "end": end, "text": text})
            },
            || text.clone(),
        )?;
        match rebuilt {
            Ok(rebuilt) if self.arguments.tree => self.only_tree(&rebuilt.tree),
            _ => Ok(()),
        }
    }

    fn zookeeper_heading(&mut self, files: &ServerFiles) -> Result<(), ToolError> {
        let (shown, user) = (files.data_dir.display().to_string(), user_of(files));
        let number = |epoch: Option<Epoch>| epoch.map(|epoch| epoch.0);
        self.out.item(
            || {
                json!({
                    "kind": "directory", "path": shown, "format": "Apache ZooKeeper",
                    "used_by": user, "replica_id": files.my_id,
                    "accepted_epoch": number(files.accepted), "current_epoch": number(files.current),
                })
            },
            || {
                let usage = match user {
                    Some(process) => format!("in use by process {process}, files may change"),
                    None => "not in use".to_owned(),
                };
                let role = match (files.accepted, files.current) {
                    (Some(accepted), Some(current)) => {
                        let id = files.my_id.map_or_else(|| "?".to_owned(), |id| id.to_string());
                        format!(
                            "server {id} of an ensemble, acceptedEpoch {accepted}, currentEpoch {current}"
                        )
                    }
                    _ => "standalone server".to_owned(),
                };
                format!("{shown}: data of Apache ZooKeeper, {usage}\n{role}")
            },
        )
    }

    pub(super) fn zookeeper_snapshot(&mut self, path: &Path) -> Result<(), ToolError> {
        let file = DataFile::open(path)?;
        let Some(snapshot) = self.zookeeper_snapshot_file(&file)? else {
            self.problems += 1;
            return Ok(());
        };
        if self.arguments.tree { self.only_tree(&snapshot.tree) } else { Ok(()) }
    }

    /// Shows a snapshot and returns it if it is whole.
    fn zookeeper_snapshot_file(
        &mut self,
        file: &DataFile,
    ) -> Result<Option<ZooKeeperSnapshot>, ToolError> {
        let (name, length) = (file.name(), file.length);
        let progress = Progress::bytes("reading", Some(length));
        let read = RecordStream::open(&file.path, &progress)
            .and_then(|stream| snapshot::read(stream, file.zxid));
        drop(progress);
        let snapshot = match read {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.out.item(
                    || json!({"kind": "snapshot", "file": name, "length": length, "error": error.to_string()}),
                    || format!("{name}: {length} bytes, unusable: {error}"),
                )?;
                return Ok(None);
            }
        };
        let (zxid, newest, size) = (snapshot.zxid, snapshot.newest, TreeSize::of(&snapshot.tree));
        self.out.item(
            || {
                json!({
                    "kind": "snapshot", "file": name, "length": length, "zxid": zxid.to_string(),
                    "newest": newest.to_string(), "znodes": size.znodes,
                    "ephemerals": size.ephemerals, "sessions": size.sessions, "data_size": size.bytes,
                })
            },
            || {
                let fuzzy = if newest > zxid {
                    format!(" and some of those up to {newest}")
                } else {
                    String::new()
                };
                format!(
                    "{name}: {length} bytes, transactions up to {zxid}{fuzzy}: {} znodes ({} \
                     ephemeral), {} sessions, {} bytes of paths and values",
                    size.znodes, size.ephemerals, size.sessions, size.bytes
                )
            },
        )?;
        Ok(Some(snapshot))
    }

    pub(super) fn zookeeper_log(&mut self, path: &Path) -> Result<(), ToolError> {
        let file = DataFile::open(path)?;
        self.problems += usize::from(!self.zookeeper_log_file(&file, true)?);
        Ok(())
    }

    /// Shows a log, and returns whether it is whole.
    fn zookeeper_log_file(&mut self, file: &DataFile, with_txns: bool) -> Result<bool, ToolError> {
        let (name, length) = (file.name(), file.length);
        let progress = Progress::bytes("reading", Some(length));
        let summary = log::read(&file.path, &progress, |_, _| Ok(()));
        drop(progress);
        match &summary {
            Ok(found) => self.out.item(
                || {
                    json!({
                        "kind": "segment", "file": name, "length": length, "txns": found.count,
                        "first": found.first.to_string(), "last": found.last.to_string(),
                        "end": found.end, "torn": found.torn,
                    })
                },
                || {
                    let range = match found.count {
                        0 => "no transactions".to_owned(),
                        count => format!("{count} transactions, {} to {}", found.first, found.last),
                    };
                    let torn = match found.torn {
                        0 => String::new(),
                        torn => format!(", followed by {torn} bytes of an interrupted write"),
                    };
                    format!("{name}: {length} bytes, {range}; ends at byte {}{torn}", found.end)
                },
            )?,
            Err(error) => self.out.item(
                || json!({"kind": "segment", "file": name, "length": length, "error": error.to_string()}),
                || format!("{name}: {length} bytes: {error}"),
            )?,
        }
        if with_txns {
            self.zookeeper_txns(file)?;
        }
        Ok(summary.is_ok())
    }

    fn zookeeper_txns(&mut self, file: &DataFile) -> Result<(), ToolError> {
        let mut failed = Ok(());
        let read = log::read(&file.path, &Progress::bytes("reading", None), |_, logged| {
            if failed.is_ok() && self.arguments.includes(logged.txn.zxid) {
                failed = self.decoded_txn(&logged.txn, false);
            }
            Ok(())
        });
        match read {
            // Already shown.
            Ok(_) | Err(FileError::Damaged { .. }) => failed,
            Err(error) => Err(ToolError::DataDirectory(error.to_string())),
        }
    }
}
