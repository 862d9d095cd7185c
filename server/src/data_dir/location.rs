//! Finds a replica's directories from a dataDir or a configuration file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use znodefs_client::text_file;

use super::holder::holder;
use crate::config::ServerConfig;
use crate::data_dir::file_type::FileType;
use crate::error::tool::ToolError;
use crate::persistence::directories::{apache_data, is_same};
use crate::persistence::disk::file::DIRECTORY_NAME;
use crate::persistence::files::{CONFIGURATION_NAME, PASSWORD_KEY_NAME};
use crate::persistence::log::location;
use crate::persistence::{Disk, Disks, FileDisk};

/// A replica's directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub data_dir: PathBuf,
    /// The dataLogDir, if the log has a separate directory.
    pub log_dir: Option<PathBuf>,
    /// The replica's ID, if read from a configuration.
    pub replica_id: Option<u64>,
    /// Whether it takes part in elections, if read from a configuration.
    pub is_member: Option<bool>,
    /// Whether it was read from a configuration with `ssl.roles`.
    pub is_closed: bool,
}

impl Location {
    /// Finds the data named by `path`: a dataDir, the directory inside it, or a zoo.cfg. Without
    /// `log_dir`, uses the dataLogDir of the configuration or of the replica's last start.
    pub(crate) fn find(path: &Path, log_dir: Option<&Path>) -> Result<Location, ToolError> {
        let mut location = Location::named(path)?;
        if let Some(log_dir) = log_dir {
            location.log_dir = Some(log_dir.to_owned());
        } else if location.log_dir.is_none() {
            location.log_dir = recorded_log_dir(&location)?;
        }
        location.log_dir.take_if(|log_dir| is_same(log_dir, &location.data_dir));
        let data_path = location.data_path();
        if let Err(error) = std::fs::read_dir(&data_path) {
            return Err(unreadable(&location.data_dir, &data_path, &error));
        }
        let log = location.log_path();
        if let Err(error) = std::fs::read_dir(&log) {
            return Err(ToolError::DataDirectory(format!(
                "cannot read the transaction log in {}: {error} (is its file system mounted?)",
                log.display()
            )));
        }
        Ok(location)
    }

    /// Like [`Location::find`], but accepts a directory without data.
    pub(crate) fn named(path: &Path) -> Result<Location, ToolError> {
        let standalone = |data_dir: &Path| Location {
            data_dir: data_dir.to_owned(),
            log_dir: None,
            replica_id: None,
            is_member: None,
            is_closed: false,
        };
        match std::fs::metadata(path) {
            Ok(metadata) if !metadata.is_dir() => {
                require_configuration(path)?;
                let config = ServerConfig::load(path)
                    .map_err(|error| ToolError::Usage(error.to_string()))?
                    .config;
                Ok(Location::of(&config))
            }
            Ok(_) => {
                let is_inner = path.file_name().is_some_and(|name| name == DIRECTORY_NAME);
                Ok(standalone(path.parent().filter(|_| is_inner).unwrap_or(path)))
            }
            Err(error) => {
                let path = znodefs_wire::escape::without_password(&path.to_string_lossy());
                let message = format!(
                    "cannot read {path}: {error}; expected a dataDir or a configuration file"
                );
                Err(ToolError::DataDirectory(message))
            }
        }
    }

    pub(crate) fn of(config: &ServerConfig) -> Location {
        Location {
            is_closed: config.authentication.has_roles(),
            is_member: Some(config.is_member()),
            data_dir: config.data_dir.clone(),
            log_dir: config.data_log_dir.clone(),
            replica_id: Some(u64::from(config.server_id.0)),
        }
    }

    /// Returns the directory of identity, epochs and snapshots.
    pub(crate) fn data_path(&self) -> PathBuf {
        self.data_dir.join(DIRECTORY_NAME)
    }

    /// Returns the directory of the log.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.log_dir.as_ref().unwrap_or(&self.data_dir).join(DIRECTORY_NAME)
    }

    /// Opens the directories for reading, without locks.
    pub(crate) fn read_only(&self) -> Disks {
        Disks {
            data: Arc::new(FileDisk::read_only(self.data_path())),
            log: Arc::new(FileDisk::read_only(self.log_path())),
        }
    }

    /// Opens the directories and locks them until the disks are dropped.
    pub(crate) fn locked(&self) -> Result<Disks, ToolError> {
        let data: Arc<dyn Disk> = Arc::new(FileDisk::open(&self.data_dir)?);
        let log = match &self.log_dir {
            Some(log_dir) => Arc::new(FileDisk::open(log_dir)?),
            None => Arc::clone(&data),
        };
        Ok(Disks { data, log })
    }

    /// Returns the contents of the file `myid`, if it can be read.
    pub(crate) fn my_id(&self) -> Option<String> {
        my_id_in(&self.data_dir)
    }

    /// Returns whether the files are those of a member of an ensemble. Members may count from 0,
    /// which is also the ID of a standalone replica.
    pub(crate) fn holds_member(&self, replica_id: u64) -> bool {
        let has = |name| self.data_path().join(name).exists();
        // Every replica that has served has the key, and every such member its configuration.
        let by_id =
            !has(PASSWORD_KEY_NAME) && (replica_id != 0 || self.my_id() == Some("0".into()));
        has(CONFIGURATION_NAME) || self.is_member.unwrap_or(by_id)
    }

    /// Returns the ID of the process that uses the data.
    pub(crate) fn holder(&self) -> Option<String> {
        holder(&self.data_path()).or_else(|| holder(&self.log_path()))
    }

    /// Formats the location as command-line arguments.
    pub(crate) fn as_arguments(&self) -> String {
        let data_dir = self.data_dir.display();
        match &self.log_dir {
            Some(log_dir) => format!("--log-dir {} {data_dir}", log_dir.display()),
            None => data_dir.to_string(),
        }
    }
}

/// Returns the first line of the file `myid`, which is the one that servers read.
pub(crate) fn my_id_in(data_dir: &Path) -> Option<String> {
    let text = text_file::decode(&text_file::read(data_dir.join("myid")).ok()?);
    Some(text.lines().next().unwrap_or_default().trim().to_owned())
}

/// Fails for a file that is known to be something else than a configuration.
pub(crate) fn require_configuration(file: &Path) -> Result<(), ToolError> {
    require_content(file).map_err(ToolError::Usage)?;
    // Looking into a pipe would consume it.
    let found = file.is_file().then(|| FileType::of(file).ok()).flatten();
    found.and_then(|found| found.explanation(file)).map_or(Ok(()), |why| Err(ToolError::Usage(why)))
}

/// Fails for an empty file, which a failed `znoded backup DIR - > FILE` leaves behind.
pub(crate) fn require_content(file: &Path) -> Result<(), String> {
    if file.metadata().is_ok_and(|found| found.is_file() && found.len() == 0) {
        Err(format!("{}: the file is empty", file.display()))
    } else {
        Ok(())
    }
}

/// Opens the directory of a file; returns it with the file's name.
pub(crate) fn open_parent(path: &Path) -> (Arc<dyn Disk>, String) {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    (Arc::new(FileDisk::read_only(directory.unwrap_or(Path::new(".")))), name)
}

/// Returns the dataLogDir of the replica's last start, if it had one.
fn recorded_log_dir(location: &Location) -> Result<Option<PathBuf>, ToolError> {
    let place = location::read(&FileDisk::read_only(location.data_path()));
    let place = place.map_err(|error| ToolError::DataDirectory(error.to_string()))?;
    Ok(place.and_then(|place| Some(Path::new(&place.directory).parent()?.to_owned())))
}

fn unreadable(directory: &Path, data_path: &Path, error: &std::io::Error) -> ToolError {
    let shown = directory.display();
    let message = match apache_data(directory) {
        _ if error.kind() != std::io::ErrorKind::NotFound => {
            format!(
                "cannot read {}: {error}; run this command as the owner of the directory",
                data_path.display()
            )
        }
        Ok(Some(apache)) => format!(
            "{shown} contains no znodefs data, but {} contains Apache ZooKeeper data: create a replica \
             from it with `znoded import`",
            apache.display()
        ),
        _ => format!("{shown} contains no znodefs data: missing directory {DIRECTORY_NAME}"),
    };
    ToolError::DataDirectory(message)
}
