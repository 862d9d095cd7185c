//! Where `join` installs a bundle: for the whole machine, for one of its users, or in a home.

use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, User, access};
use znodefs_client::config_file::{USERS_DIRECTORY, home_directory};
use znodefs_wire::role::Role;

use super::bundle::Bundle;
use super::settings::CLIENT_FILE;
use crate::cli::failure::Failure;

/// The directory of the machine's settings, below its root.
pub const ETC: &str = "etc/znodefs";

pub enum Place {
    /// The key of the machine, whose mounts are for all users.
    Machine,
    /// A key that root installs and mounts for this user alone.
    User(User),
    /// A key that an ordinary user keeps in this directory, and mounts without root.
    Home(PathBuf),
}

impl Place {
    /// Chooses the place. `is_live` is false if the files go below another root.
    pub fn of(bundle: &Bundle, user: Option<&str>, is_live: bool) -> Result<Place, Failure> {
        let Some(name) = user else {
            let etc = Path::new("/").join(ETC);
            let nearest = etc.ancestors().find(|directory| directory.exists()).unwrap_or(&etc);
            let is_closed = is_live && access(nearest, AccessFlags::W_OK).is_err();
            let home = home_directory().filter(|_| is_closed && bundle.server_id.is_none());
            let Some(home) = home else { return Ok(Place::Machine) };
            let is_first_key = !home.join(CLIENT_FILE).exists();
            if bundle.identity.role != Role::Service
                && is_first_key
                && etc.join(CLIENT_FILE).exists()
            {
                return Err(Failure::failed(format!(
                    "cannot join: this host has a key in {}, which only root can replace (use \
                     sudo; or --root DIR for a second key); nothing was changed",
                    etc.display()
                )));
            }
            return Ok(Place::Home(home));
        };
        let identity = &bundle.identity;
        if identity.role != Role::Service {
            return Err(Failure::failed(format!(
                "cannot join: --user is for a service, but this is the bundle of the {} {} (see \
                 'znode ensemble add --service')",
                identity.role.name(),
                identity.name
            )));
        }
        match User::from_name(name) {
            Ok(Some(user)) if !user.uid.is_root() => Ok(Place::User(user)),
            Ok(Some(_)) => Err(Failure::usage("--user must name another user than root")),
            Ok(None) => Err(Failure::usage(format!("no such user: '{name}'"))),
            Err(error) => {
                Err(Failure::failed(format!("cannot look up the user '{name}': {error}")))
            }
        }
    }

    /// Returns the directory of the key and its `client.conf`.
    pub fn directory(&self, root: &Path) -> PathBuf {
        match self {
            Place::Machine => root.join(ETC),
            Place::User(user) => root.join(&USERS_DIRECTORY[1..]).join(user.uid.to_string()),
            Place::Home(directory) => directory.clone(),
        }
    }
}
