//! `znode ensemble leave`: removes the key of a user from this host, with its mounts.

use std::path::Path;

use nix::unistd::{Uid, User, geteuid};
use rustix::mount::{UnmountFlags, unmount};
use znodefs_common::root_path;

use super::administrator::say;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::printable;
use crate::cli::setup::files::{self, cannot};
use crate::cli::setup::machine::{self, systemctl};
use crate::cli::setup::mount_settings::MountSettings;
use crate::cli::setup::users;

/// Where `prepare-mount` puts a hook for each unit.
const NEEDRESTART_HOOKS: &str = "/etc/needrestart/restart.d";

/// Remove a service's key from this host, and stop its mounts
///
/// Undoes 'znode ensemble join --user'. Run it as root before you delete the user, because the next
/// user with the same ID would get the key. The mountpoints stay sealed, so that a forgotten program
/// cannot write to the local disk there. The key itself stays valid until you revoke it, and so does a
/// mount that was started by hand or from /etc/fstab.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode ensemble leave --user billing
  znode ensemble leave --user 1001          the user is already deleted")]
pub struct LeaveCommand {
    /// Name or numeric ID of the user
    #[arg(long, value_name = "USER")]
    user: String,
}

impl LeaveCommand {
    pub fn run(self) -> Result<(), Failure> {
        if !geteuid().is_root() {
            return Err(Failure::failed(
                "cannot leave: only root can remove a user's key (use sudo)",
            ));
        }
        let user = User::from_name(&self.user).map_err(|error| {
            Failure::failed(format!("cannot look up the user '{}': {error}", self.user))
        })?;
        let id = user.as_ref().map(|user| user.uid);
        let id = id.or_else(|| self.user.parse().ok().map(Uid::from_raw));
        let id = id.ok_or_else(|| self.without_key("does not exist"))?;
        let (directory, mounts) = (users::directory(id), users::mounts(id)?);
        if !directory.exists() && mounts.is_empty() {
            return Err(self.without_key("has no key on this host"));
        }

        let has_units = machine::has_units();
        mounts.iter().try_for_each(|mount| remove(mount, has_units))?;
        if has_units {
            // The generator drops the mount units. The key must go even if that fails.
            let _ = systemctl(&["daemon-reload"]);
        }
        if directory.exists() {
            std::fs::remove_dir_all(&directory).map_err(cannot("remove", &directory))?;
        }
        if let Some(file) = user.as_ref().and_then(users::own_config) {
            print_message(&format!("warning: the user still has a key in {}", file.display()));
        }
        say(format!("removed the key in {}", directory.display()))
    }

    fn without_key(&self, reason: &str) -> Failure {
        Failure::failed(format!(
            "cannot leave: the user '{}' {reason} (for a deleted user, give its ID; {} has a \
             directory for each ID with a key)",
            self.user,
            znodefs_client::config_file::USERS_DIRECTORY
        ))
    }
}

/// Removes the settings last, so that a repeated command finds a mount that has not stopped.
fn remove(mount: &MountSettings, has_units: bool) -> Result<(), Failure> {
    let unit = format!("znode-mount@{}.service", mount.instance);
    if has_units {
        systemctl(&["disable", "--quiet", "--now", &unit])?;
    }
    // It was started by hand, or its process has died. The kernel refuses while a job has a lock there.
    for path in machine::mountpoints().iter().map(Path::new).filter(|path| mount.leads_to(path)) {
        unmount(path, UnmountFlags::NOFOLLOW).map_err(|error| {
            Failure::failed(format!(
                "cannot unmount {}: {error} (stop the programs that use it, and repeat this command); \
                 the key is still installed",
                path.display()
            ))
        })?;
    }
    for name in [unit.replace('\\', ""), unit] {
        let _ = std::fs::remove_file(Path::new(NEEDRESTART_HOOKS).join(name));
    }
    files::remove(&mount.file)?;
    // Root unmounts nothing to which a user's link leads.
    if !has_units && let Err(error) = root_path::resolve(&mount.mountpoint) {
        print_message(&format!(
            "warning: unmount {} yourself: {error}",
            mount.mountpoint.display()
        ));
        return Ok(());
    }
    say(printable(&format!("removed the mount on {}", mount.mountpoint.display())))
}
