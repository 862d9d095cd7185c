//! Lists the files `mount-INSTANCE.conf`, one for each mount that is set up on this machine.

use std::path::{Path, PathBuf};

use znodefs_common::root_path;

use super::files::{self, cannot};
use super::{machine, settings};
use crate::cli::failure::Failure;

pub struct MountSettings {
    pub file: PathBuf,
    /// The instance of `znode-mount@.service`.
    pub instance: String,
    pub mountpoint: PathBuf,
    /// The `client.conf` that it names instead of the host's.
    pub source: Option<PathBuf>,
}

impl MountSettings {
    /// Returns the settings in a directory, whether or not their mounts run.
    pub fn all_in(directory: &Path) -> Result<Vec<MountSettings>, Failure> {
        let mut all = Vec::new();
        if !directory.exists() {
            return Ok(all);
        }
        for entry in directory.read_dir().map_err(cannot("read", directory))? {
            let file = entry.map_err(cannot("read", directory))?.path();
            let name = file.file_name().and_then(|name| name.to_str());
            let instance = name.and_then(|name| name.strip_prefix("mount-")?.strip_suffix(".conf"));
            let Some(instance) = instance.map(String::from) else { continue };
            let Ok(Some(text)) = files::read_lossy(&file) else { continue };
            let source = settings::of_mount(&text, "SOURCE").map(PathBuf::from);
            let mountpoint = machine::unit_path(&instance);
            all.push(MountSettings { file, instance, mountpoint, source });
        }
        all.sort_by(|one, other| one.instance.cmp(&other.instance));
        Ok(all)
    }

    /// Returns whether its mountpoint is this canonical path, or leads there through links of root.
    pub fn leads_to(&self, path: &Path) -> bool {
        root_path::resolve(&self.mountpoint).is_ok_and(|resolved| resolved.path == path)
    }
}
