//! The users for whom root installs keys: their mounts, and what would let others get at them.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};
use znodefs_client::config_file::USERS_DIRECTORY;
use znodefs_common::root_path::{self, RootPath};

use super::mount_settings::MountSettings;
use super::place::ETC;
use super::settings::CLIENT_FILE;
use crate::cli::failure::Failure;

/// The kernel and NFS show every unmapped user with this ID.
const NOBODY: u32 = 65_534;
/// The IDs of systemd's `DynamicUser=`. Some static users have them too, so the description counts.
const DYNAMIC_IDS: RangeInclusive<u32> = 61_184..=65_519;

/// Returns the directory of a user's key.
pub fn directory(id: Uid) -> PathBuf {
    Path::new(USERS_DIRECTORY).join(id.to_string())
}

/// Returns the mounts that are set up with a user's key, whether or not they run.
pub fn mounts(id: Uid) -> Result<Vec<MountSettings>, Failure> {
    let mut mounts = MountSettings::all_in(&Path::new("/").join(ETC))?;
    mounts.retain(|mount| mount.source == Some(directory(id).join(CLIENT_FILE)));
    Ok(mounts)
}

/// Returns why other programs can get the ID of a user, and with it the key.
pub fn shared_id(user: &User) -> Option<String> {
    let (name, id) = (&user.name, user.uid.as_raw());
    let reason = if id == NOBODY || name == "nobody" {
        "many unrelated programs run as that user"
    } else if DYNAMIC_IDS.contains(&id) && user.gecos.as_bytes() == b"Dynamic User" {
        "systemd gives the ID of a DynamicUser= to other services later"
    } else {
        return None;
    };
    Some(format!(
        "other programs can use the key of the user {name}: {reason} (create a user for the service, \
         with 'useradd --system')"
    ))
}

/// Returns why another user than root can change where a mountpoint leads.
pub fn changeable_path(mountpoint: &Path) -> Option<String> {
    let reason = match root_path::resolve(mountpoint) {
        Ok(RootPath { open_directory, .. }) => {
            format!("users other than root can change {}", open_directory?.display())
        }
        Err(error) => error.to_string(),
    };
    Some(format!(
        "the mountpoint {} is not safe: {reason} (choose a path that only root can change, such as \
         one in /run)",
        mountpoint.display()
    ))
}

/// Returns the `client.conf` in a user's home, if there is one.
pub fn own_config(user: &User) -> Option<PathBuf> {
    Some(user.dir.join(".config/znodefs").join(CLIENT_FILE)).filter(|file| file.exists())
}
