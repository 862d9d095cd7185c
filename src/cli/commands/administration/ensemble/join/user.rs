//! Checks that a key which `join --user` installs stays with that user.

use std::path::Path;

use nix::unistd::User;

use crate::cli::failure::{Failure, print_message};
use crate::cli::setup::users;

/// Refuses a new user or mountpoint that is not safe. An existing one only gets a warning, since its
/// key must still be renewed and replaced.
pub(super) fn check(user: &User, has_key: bool, mountpoint: Option<&Path>) -> Result<(), Failure> {
    let existing = users::mounts(user.uid)?;
    let new = mountpoint.filter(|path| existing.iter().all(|mount| mount.mountpoint != *path));
    let shared_id = users::shared_id(user);
    let refusal = shared_id.clone().filter(|_| !has_key);
    if let Some(reason) = refusal.or_else(|| users::changeable_path(new?)) {
        return Err(Failure::failed(format!("cannot join: {reason}; nothing was changed")));
    }

    let paths = existing.iter().filter_map(|mount| users::changeable_path(&mount.mountpoint));
    let at_home = users::own_config(user).map(|file| {
        let (file, name) = (file.display(), &user.name);
        format!(
            "the programs of {name} use {file} instead of this key (remove it if it is obsolete)"
        )
    });
    for warning in shared_id.into_iter().chain(paths).chain(at_home) {
        print_message(&format!("warning: {warning}"));
    }
    Ok(())
}
