//! Writes the files of a bundle on its host, after checking that they replace nothing of another
//! ensemble or host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nix::unistd::User;
use znodefs_client::ConnectString;
use znodefs_client::config_file::USERS_DIRECTORY;
use znodefs_common::connection::MOUNT_CERTIFICATE_FILE;
use znodefs_wire::role::{Role, revocation};

use super::authority::Identity;
use super::bundle::Bundle;
use super::files::{self, PRIVATE, PUBLIC, cannot};
use super::machine;
use super::mount_settings::MountSettings;
use super::place::{ETC, Place};
use super::settings::{self, AUTHORITY_FILE, CLIENT_FILE, IDENTITY_FILE, REPLICA_FILE};
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;

const FOREIGN: &str = "belongs to another ensemble";

/// Returns the error for a bundle whose list of replicas is older than this host's.
pub fn old_members(etc: &Path) -> Failure {
    Failure::failed(format!(
        "cannot join: the bundle has an older list of replicas than this host (use the newest \
         bundle; 'znode ensemble revoke DIR --again' updates an older directory; {}); nothing was \
         changed",
        rejoin_instructions(etc)
    ))
}

/// Returns the instructions for rejoining the real ensemble after a recovery drill. Mounts must be
/// stopped, not taken over, since they have seen transactions that this ensemble lacks.
fn rejoin_instructions(etc: &Path) -> String {
    let etc = shell_word(&etc.to_string_lossy());
    format!(
        "to return from a drill, stop this host's mounts, run \
         'rm {etc}/{{{AUTHORITY_FILE},{IDENTITY_FILE},{CLIENT_FILE}}}', and join again with --mount"
    )
}

/// What an earlier `join` has left on a host.
pub struct Installed {
    pub etc: PathBuf,
    pub identity: Option<Identity>,
    pub servers: Option<ConnectString>,
    members_version: Option<i64>,
}

impl Installed {
    pub fn read(etc: PathBuf) -> Result<Installed, Failure> {
        let client = files::read(&etc.join(CLIENT_FILE))?.unwrap_or_default();
        let identity = files::read_lossy(&etc.join(IDENTITY_FILE))?;
        Ok(Installed {
            etc,
            identity: identity.and_then(|pem| pem.try_into().ok()),
            servers: settings::listed_servers(&client),
            members_version: settings::members_version(&client),
        })
    }
}

/// Writes the files with which an identity connects into a new directory, and returns the path of
/// their `client.conf`.
pub fn write_for_trial(
    directory: &Path,
    authority: &str,
    identity: &Identity,
    servers: &ConnectString,
) -> Result<PathBuf, Failure> {
    files::create_directory(directory, 0o700)?;
    let client = settings::client(None, servers);
    for (name, text) in
        [(AUTHORITY_FILE, authority), (IDENTITY_FILE, &identity.pem), (CLIENT_FILE, &client)]
    {
        files::write(&directory.join(name), text, PRIVATE, None)?;
    }
    Ok(directory.join(CLIENT_FILE))
}

/// A bundle that may be installed.
pub struct Installation<'a> {
    bundle: &'a Bundle,
    place: &'a Place,
    /// The directory of the key and its settings.
    pub etc: PathBuf,
    /// The directory of the settings of mounts. Those in a home are read only by `join`.
    units: PathBuf,
    pub data: PathBuf,
    installed: Installed,
}

impl Installation<'_> {
    /// Checks that the bundle may replace the files below `root`, and changes none. If the
    /// installed key `is_revoked`, any other key may replace it.
    pub fn check<'a>(
        bundle: &'a Bundle,
        place: &'a Place,
        root: &Path,
        installed: Installed,
        is_revoked: bool,
    ) -> Result<Installation<'a>, Failure> {
        let data = root.join("var/lib/znodefs");
        let etc = installed.etc.clone();
        let units = if let Place::Home(home) = place { home.clone() } else { root.join(ETC) };
        let installation = Installation { bundle, place, etc, units, data, installed };
        let has_joined = installation.is_marked(&installation.etc)?;
        installation.check_identity(has_joined, is_revoked)?;
        let Installed { servers, members_version, .. } = &installation.installed;
        let offered = bundle.members.servers(bundle.client_port).servers;
        if *members_version > bundle.members_version
            && servers.as_ref().is_some_and(|known| known.servers != offered)
        {
            return Err(old_members(&installation.etc));
        }
        if let Some(id) = bundle.server_id {
            installation.check_replica(id, has_joined)?;
        }
        Ok(installation)
    }

    pub fn client_file(&self) -> PathBuf {
        self.etc.join(CLIENT_FILE)
    }

    /// Returns the key that was installed before this bundle.
    pub fn old_identity(&self) -> Option<&Identity> {
        self.installed.identity.as_ref()
    }

    pub fn replica_file(&self) -> PathBuf {
        self.etc.join(REPLICA_FILE)
    }

    /// Returns whether a directory has the certificate of the bundle's authority. Fails if it has
    /// only another one.
    fn is_marked(&self, directory: &Path) -> Result<bool, Failure> {
        let path = directory.join(AUTHORITY_FILE);
        match files::read_lossy(&path)? {
            Some(text) if text.replace('\r', "").contains(self.bundle.authority.trim()) => Ok(true),
            Some(_) if directory == self.etc => Err(Failure::failed(format!(
                "{}; {}",
                conflicting_file(directory, FOREIGN).message(),
                rejoin_instructions(directory)
            ))),
            Some(_) => Err(conflicting_file(directory, FOREIGN)),
            None => Ok(false),
        }
    }

    /// Comes before the other files, so that an interrupted installation can be repeated.
    fn mark(&self, directory: &Path, owner: Option<&User>) -> Result<(), Failure> {
        if self.is_marked(directory)? {
            return Ok(());
        }
        files::write(&directory.join(AUTHORITY_FILE), &self.bundle.authority, PUBLIC, owner)
    }

    fn old_replica_settings(&self) -> Result<Option<String>, Failure> {
        Ok(files::read(&self.replica_file())?.filter(|text| !settings::is_packaged(text)))
    }

    fn check_identity(&self, has_joined: bool, is_revoked: bool) -> Result<(), Failure> {
        let path = self.etc.join(IDENTITY_FILE);
        for file in [&path, &self.client_file()] {
            if !has_joined && file.exists() {
                return Err(conflicting_file(file, FOREIGN));
            }
        }
        let Some(old) = &self.installed.identity else { return Ok(()) };
        let new = &self.bundle.identity;
        if old.name != new.name && [old.role, new.role] == [Role::Service; 2] {
            // A team replaces its key by one with another name.
            let has_ended = is_revoked || old.validity.end < machine::now();
            return if has_ended { Ok(()) } else { self.check_groups(old) };
        }
        if old.name != new.name || (old.role == Role::Replica && new.role != old.role) {
            let mut reason = format!("belongs to the {} {}", old.role.name(), old.name);
            if new.role == Role::Service && matches!(self.place, Place::Machine) {
                reason += "; --user installs a service beside it";
            }
            return Err(conflicting_file(&path, &reason));
        }
        let age = |identity: &Identity| (identity.generation, identity.validity.start);
        if age(old) <= age(new) || is_revoked {
            return Ok(());
        }
        if old.key_id != new.key_id {
            Err(conflicting_file(&path, "has a newer key than this bundle"))
        } else if old.validity.end < machine::now() {
            Ok(())
        } else {
            Err(conflicting_file(&path, "has a newer certificate than this bundle"))
        }
    }

    /// Fails if the bundle would take a group away from a running mount, which reads the key again at
    /// its next connection.
    fn check_groups(&self, old: &Identity) -> Result<(), Failure> {
        let new = &self.bundle.identity;
        let lost = old.groups.iter().find(|group| !new.groups.contains(group));
        let (Some(group), Some(mountpoint)) = (lost, self.mounts().pop()) else { return Ok(()) };
        let other = match self.place {
            Place::Home(_) => "another XDG_CONFIG_HOME",
            _ => "another --user",
        };
        Err(Failure::failed(format!(
            "cannot join: the mount on {mountpoint} uses the key {}, and {} lacks its group {} \
             (unmount it first, or use {other}); nothing was changed",
            old.name,
            new.name,
            group.as_str()
        )))
    }

    fn check_replica(&self, id: u8, has_joined: bool) -> Result<(), Failure> {
        let old = self.old_replica_settings()?;
        if old.as_ref().is_some_and(|text| !(has_joined && settings::has_roles(text))) {
            return Err(conflicting_file(&self.replica_file(), FOREIGN));
        }
        if !self.is_marked(&self.data)? && old.is_none() && self.has_data()? {
            return Err(conflicting_file(&self.data, "has the data of another ensemble"));
        }
        match files::read(&self.data.join("myid"))? {
            Some(old) if old.trim().parse() != Ok(id) => {
                let reason = format!("has the myid of another replica than server.{id}");
                Err(conflicting_file(&self.data, &reason))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the replica has belonged to an ensemble, or has been restored.
    pub fn has_tree(&self) -> Result<bool, Failure> {
        let configured = self.old_replica_settings()?.and_then(|text| settings::data_dir(&text));
        Ok(configured.as_ref().unwrap_or(&self.data).join("znodefs-1/identity").exists())
    }

    fn has_data(&self) -> Result<bool, Failure> {
        if !self.data.exists() {
            return Ok(false);
        }
        let entries = std::fs::read_dir(&self.data).map_err(cannot("read", &self.data))?;
        let mut names = entries.flatten().map(|entry| entry.file_name());
        Ok(names.any(|name| name != "lost+found" && !name.to_string_lossy().starts_with('.')))
    }

    /// Writes the files. `owner` gets the key and the data. Returns whether running mounts must be
    /// reloaded: they pick up a renewed certificate by themselves, but not other servers, keys,
    /// roles or groups.
    pub fn write(&self, owner: Option<&User>) -> Result<bool, Failure> {
        let Bundle { identity, members, client_port, server_id, .. } = self.bundle;
        let old = self.installed.identity.as_ref();
        let changes_role = old.is_some_and(|old| old.role != identity.role);
        let changes_claims =
            old.is_some_and(|old| old.groups != identity.groups || old.key_id != identity.key_id);
        files::create_directory(&self.etc, 0o755)?;
        self.mark(&self.etc, None)?;
        let identity_file = self.etc.join(IDENTITY_FILE);
        if changes_role && identity.role.is_superuser() {
            // A service that shares the old key must not become a superuser.
            files::remove(&identity_file)?;
        }
        files::write(&identity_file, &identity.pem, PRIVATE, owner)?;
        if let Place::User(user) = self.place {
            files::grant_read(&identity_file, user)?;
        }
        if self.bundle.for_mounts.is_some() || self.mount_certificate().exists() {
            self.write_mount_certificate()?;
        }
        let old = files::read(&self.client_file())?;
        let new = settings::client(old.as_deref(), &members.servers(*client_port));
        let new = settings::with_members_version(new, self.bundle.members_version);
        files::write(&self.client_file(), &new, PUBLIC, None)?;
        if let Some(id) = server_id {
            self.write_replica(*id, owner)?;
        }
        Ok(changes_role || changes_claims || old.is_some_and(|old| old != new))
    }

    fn write_replica(&self, id: u8, owner: Option<&User>) -> Result<(), Failure> {
        files::create_directory(&self.data, 0o700)?;
        if let Some(user) = owner {
            std::os::unix::fs::chown(&self.data, Some(user.uid.into()), Some(user.gid.into()))
                .map_err(cannot("set the owner of", &self.data))?;
        }
        self.mark(&self.data, owner)?;
        files::write(&self.data.join("myid"), &format!("{id}\n"), PUBLIC, owner)?;
        self.add_revocations(owner)?;
        let old = self.old_replica_settings()?;
        let new = settings::replica(old.as_deref(), self.bundle, &self.etc, &self.data);
        files::write(&self.replica_file(), &new, PUBLIC, None)
    }

    /// Merges the bundle's revocations into the dataDir's file. Existing entries stay, since the
    /// bundle may come from an outdated copy of the administrator's directory.
    fn add_revocations(&self, owner: Option<&User>) -> Result<(), Failure> {
        let path = self.data.join(revocation::FILE_NAME);
        let old = files::read(&path)?.unwrap_or_default();
        let new = self.bundle.revocations.iter().flatten().map(String::as_str);
        let lines: BTreeSet<String> =
            old.lines().chain(new).map(|line| format!("{line}\n")).collect();
        if lines.is_empty() {
            return Ok(());
        }
        files::write(&path, &String::from_iter(lines), PUBLIC, owner)
    }

    /// Returns the `SOURCE` in the settings of a unit that uses the installed files.
    fn source(&self) -> Option<PathBuf> {
        matches!(self.place, Place::User(_)).then(|| self.client_file())
    }

    /// Returns the running mounts whose settings use the installed files, each by the path that its
    /// settings have. The kernel knows it by the path behind root's links.
    pub fn mounts(&self) -> Vec<String> {
        let running = machine::mountpoints();
        let all = MountSettings::all_in(&self.units).unwrap_or_default().into_iter();
        let own = all.filter(|mount| mount.source == self.source());
        let own = own.filter(|mount| running.iter().any(|path| mount.leads_to(Path::new(path))));
        own.map(|mount| mount.mountpoint.to_string_lossy().into_owned()).collect()
    }

    /// Returns the directory of the tree that one of the [`mounts`](Self::mounts) shows.
    pub fn subtree_of(&self, mountpoint: &str) -> String {
        let text = files::read_lossy(&self.mount_file(&machine::unit_instance(mountpoint)));
        let text = text.ok().flatten().unwrap_or_default();
        settings::chroot_in(Some(settings::mount_options(&text))).unwrap_or("/").into()
    }

    /// Returns those of the [`mounts`](Self::mounts) that have no server.
    pub fn disconnected_mounts(&self) -> Vec<String> {
        self.mounts().into_iter().filter(|mountpoint| !machine::is_connected(mountpoint)).collect()
    }

    fn mount_file(&self, instance: &str) -> PathBuf {
        self.units.join(format!("mount-{instance}.conf"))
    }

    /// Checks that an instance of `znode-mount@.service` would mount this ensemble.
    pub fn check_mount(&self, instance: &str, mountpoint: &Path) -> Result<(), Failure> {
        let path = self.mount_file(instance);
        if self.bundle.identity.role.is_superuser() && self.bundle.for_mounts.is_none() {
            return Err(Failure::failed(
                "cannot join: this bundle of 0.3 has no certificate for mounts, and their users must \
                 not be superusers (run 'znode ensemble renew', and use the new bundle)",
            ));
        }
        let is_empty = || mountpoint.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        let is_of_other_key = |source: Option<&Path>| match self.source() {
            Some(own) => source != Some(&own),
            None => source.is_some_and(|it| it.to_string_lossy().contains(USERS_DIRECTORY)),
        };
        match files::read(&path)? {
            Some(text) if is_of_other_key(source_in(&text)) => {
                Err(conflicting_file(&path, "mounts with another key"))
            }
            Some(text) if source_in(&text).is_some() && !self.is_marked(&self.etc)? => {
                Err(conflicting_file(&path, FOREIGN))
            }
            None if mountpoint.exists() && !is_empty() => {
                Err(conflicting_file(mountpoint, "is not an empty directory"))
            }
            _ => Ok(()),
        }
    }

    /// Creates the mountpoint and its settings. Existing settings change only if the
    /// [`mount_options`](Self::mount_options) are other ones.
    pub fn write_mount(
        &self,
        instance: &str,
        mountpoint: &Path,
        options: &str,
    ) -> Result<(), Failure> {
        let path = self.mount_file(instance);
        let old = files::read(&path)?;
        match &old {
            None => files::create_directory(mountpoint, 0o755)?,
            Some(text) if settings::mount_options(text) == options => return Ok(()),
            Some(_) => {}
        }
        let mut new = settings::mount(old.as_deref(), options);
        if let Some(source) = self.source() {
            new = settings::with_source(&new, &source);
        }
        files::write(&path, &new, PUBLIC, None)
    }

    /// Returns the options of a mount. It keeps its subtree and its further options, unless they are
    /// given.
    pub fn mount_options(
        &self,
        instance: &str,
        subtree: Option<&str>,
        further: Option<&str>,
    ) -> Result<String, Failure> {
        let old = files::read(&self.mount_file(instance))?;
        let old = old.as_deref().map(settings::mount_options);
        Ok(settings::changed_options(old, &self.own_options(), subtree, further))
    }

    /// Returns the options that every new mount gets. Its users must not act as a superuser.
    fn own_options(&self) -> String {
        match (self.place, &self.bundle.for_mounts) {
            (Place::Home(_), _) => "rw".into(),
            (Place::User(user), _) => format!("allow_user={},gid={}", user.uid, user.gid),
            (Place::Machine, None) => "allow_other".into(),
            (Place::Machine, Some(_)) => format!(
                "allow_other,tls_cert={},tls_key={}",
                self.mount_certificate().display(),
                self.etc.join(IDENTITY_FILE).display()
            ),
        }
    }

    fn mount_certificate(&self) -> PathBuf {
        self.etc.join(MOUNT_CERTIFICATE_FILE)
    }

    fn write_mount_certificate(&self) -> Result<(), Failure> {
        let Bundle { identity, for_mounts, .. } = self.bundle;
        let certificate = match for_mounts {
            // A bundle that 0.3 has renewed must not make the mounts superusers.
            None if identity.role.is_superuser() => return Ok(()),
            _ => for_mounts.as_ref().unwrap_or(identity).certificate_pem()?,
        };
        files::write(&self.mount_certificate(), &certificate, PUBLIC, None)
    }
}

fn source_in(settings: &str) -> Option<&Path> {
    settings::of_mount(settings, "SOURCE").map(Path::new)
}

fn conflicting_file(path: &Path, reason: &str) -> Failure {
    Failure::failed(format!(
        "cannot join: {} {reason} (if it is obsolete, stop the programs that use it and move it \
         away)",
        path.display()
    ))
}
