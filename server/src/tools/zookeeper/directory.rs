//! Finds the files of an Apache ZooKeeper server.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::SystemTime;

use znodefs_client::text_file;
use znodefs_common::properties;
use znodefs_wire::{Epoch, Zxid};

use super::snapshot;
use super::stream::RecordStream;
use crate::data_dir::location::{Location, require_configuration};
use crate::error::tool::ToolError;
use crate::persistence::directories::{APACHE_DIRECTORY_NAME, is_same};
use crate::tools::report::progress::Progress;

/// A snapshot or log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DataFile {
    /// The zxid in the name: the last one of a snapshot, the first one of a log.
    pub zxid: Zxid,
    pub path: PathBuf,
    /// Length in bytes.
    pub length: u64,
    modified: Option<SystemTime>,
}

impl DataFile {
    /// Finds a single file.
    pub(crate) fn open(path: &Path) -> Result<DataFile, ToolError> {
        let metadata = fs::metadata(path).map_err(|error| {
            ToolError::DataDirectory(format!("cannot read {}: {error}", path.display()))
        })?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let digits = name.split('.').nth(1).unwrap_or_default();
        let zxid = u64::from_str_radix(digits, 16).unwrap_or(i64::MAX as u64);
        Ok(DataFile {
            zxid: Zxid(zxid as i64),
            path: path.to_owned(),
            length: metadata.len(),
            modified: metadata.modified().ok(),
        })
    }

    pub(crate) fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}

/// The files of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerFiles {
    pub data_dir: PathBuf,
    /// The dataLogDir, if the logs have a separate directory.
    pub log_dir: Option<PathBuf>,
    /// Newest first.
    pub snapshots: Vec<DataFile>,
    /// Oldest first.
    pub logs: Vec<DataFile>,
    /// Only members of an ensemble have epochs.
    pub accepted: Option<Epoch>,
    pub current: Option<Epoch>,
    pub my_id: Option<u64>,
}

impl ServerFiles {
    /// Finds the files named by `path`: a dataDir, the directory `version-2` inside it, or a
    /// zoo.cfg.
    pub(crate) fn find(path: &Path, log_dir: Option<&Path>) -> Result<ServerFiles, ToolError> {
        if path.exists() && !path.is_dir() {
            require_configuration(path)?;
            let (data_dir, configured) = configured_directories(path).map_err(ToolError::Usage)?;
            return ServerFiles::read(data_dir, log_dir.map(Path::to_owned).or(configured));
        }
        let location = Location::named(path)?;
        let is_inner = path.file_name().is_some_and(|name| name == APACHE_DIRECTORY_NAME);
        let data_dir = match path.parent() {
            Some(parent) if is_inner => parent.to_owned(),
            _ => location.data_dir,
        };
        ServerFiles::read(data_dir, log_dir.map(Path::to_owned))
    }

    /// Takes a snapshot for the only file of a standalone server. Its name may lack the zxid, so the
    /// newest one in its contents counts.
    pub(crate) fn of_snapshot(path: &Path) -> Result<ServerFiles, ToolError> {
        let file = DataFile::open(path)?;
        let progress = Progress::bytes("reading", Some(file.length));
        let read = RecordStream::open(path, &progress)
            .and_then(|stream| snapshot::read(stream, Zxid::ZERO))
            .map_err(|error| ToolError::DataDirectory(error.to_string()))?;
        Ok(ServerFiles {
            data_dir: path.to_owned(),
            log_dir: None,
            snapshots: vec![DataFile { zxid: read.newest, ..file }],
            logs: Vec::new(),
            accepted: None,
            current: None,
            my_id: None,
        })
    }

    fn read(data_dir: PathBuf, log_dir: Option<PathBuf>) -> Result<ServerFiles, ToolError> {
        let log_dir = log_dir.filter(|log_dir| !is_same(log_dir, &data_dir));
        let inner = data_dir.join(APACHE_DIRECTORY_NAME);
        let mut snapshots = snapshots_in(&data_dir)?;
        snapshots.reverse();
        let log_path = log_dir.as_ref().map(|log_dir| log_dir.join(APACHE_DIRECTORY_NAME));
        let logs = list(log_path.as_ref().unwrap_or(&inner), "log.", &[])?;
        let epoch = |name| Ok::<_, ToolError>(number(&inner.join(name))?.map(Epoch));
        Ok(ServerFiles {
            accepted: epoch("acceptedEpoch")?,
            current: epoch("currentEpoch")?,
            my_id: number(&data_dir.join("myid"))?,
            data_dir,
            log_dir,
            snapshots,
            logs,
        })
    }

    /// Returns whether the user has named a snapshot in place of a directory.
    pub(crate) fn is_single_snapshot(&self) -> bool {
        self.data_dir.is_file()
    }

    /// Fails if a file was written, added or removed since the files were found.
    pub(crate) fn check_unchanged(&self) -> Result<(), ToolError> {
        if self.is_single_snapshot()
            || ServerFiles::read(self.data_dir.clone(), self.log_dir.clone())? == *self
        {
            return Ok(());
        }
        let shown = self.data_dir.display();
        Err(ToolError::DataDirectory(format!(
            "{shown} has changed while it was being read: stop the ZooKeeper server first"
        )))
    }

    /// Returns the highest epoch that the server has seen.
    pub(crate) fn epoch(&self) -> Epoch {
        self.accepted.max(self.current).unwrap_or_default()
    }
}

/// Returns the dataDir and the dataLogDir of a `zoo.cfg`. It need not be one that `znoded` accepts.
pub(super) fn configured_directories(file: &Path) -> Result<(PathBuf, Option<PathBuf>), String> {
    let shown = file.display().to_string();
    let bytes = text_file::read(file)
        .map_err(|error| format!("cannot read configuration file {shown}: {error}"))?;
    let all =
        properties::parse(&shown, &text_file::decode(&bytes)).map_err(|error| error.to_string())?;
    let directory = |key| properties::value(&all, key).map(PathBuf::from);
    let data_dir = directory("dataDir").ok_or_else(|| {
        format!("{shown}: missing key dataDir: expected the zoo.cfg of a ZooKeeper server")
    })?;
    Ok((data_dir, directory("dataLogDir")))
}

/// Returns the logs with contents in a dataDir or dataLogDir, oldest first; none after an error.
pub(super) fn logs_in(directory: &Path) -> Vec<DataFile> {
    let mut logs = list(&directory.join(APACHE_DIRECTORY_NAME), "log.", &[]).unwrap_or_default();
    logs.retain(|file| file.length > 0);
    logs
}

fn snapshots_in(data_dir: &Path) -> Result<Vec<DataFile>, ToolError> {
    list(&data_dir.join(APACHE_DIRECTORY_NAME), "snapshot.", &["gz", "snappy"])
}

/// Lists the files with a prefix and a hexadecimal zxid, sorted by zxid.
fn list(directory: &Path, prefix: &str, compressions: &[&str]) -> Result<Vec<DataFile>, ToolError> {
    let failed = |error| {
        let shown = directory.display();
        ToolError::DataDirectory(format!(
            "cannot read {shown}: {error}; expected the dataDir of a ZooKeeper server"
        ))
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(prefix) else { continue };
        let digits = match rest.split_once('.') {
            None => rest,
            Some((digits, compression)) if compressions.contains(&compression) => digits,
            // Temporary files.
            Some(_) => continue,
        };
        if u64::from_str_radix(digits, 16).is_ok() {
            found.push(DataFile::open(&entry.path())?);
        }
    }
    found.sort();
    Ok(found)
}

/// Reads a file that contains a decimal number; `None` if it does not exist.
fn number<T: FromStr>(path: &Path) -> Result<Option<T>, ToolError> {
    let invalid = |reason: String| {
        ToolError::DataDirectory(format!("cannot read {}: {reason}", path.display()))
    };
    match text_file::read(path).map(|bytes| text_file::decode(&bytes)) {
        Ok(text) => text.trim().parse().map(Some).map_err(|_| {
            invalid(format!("expected a number, found '{}'", text.trim().escape_debug()))
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(error.to_string())),
    }
}
