//! The administrator's directory. The authority and the roster are its state; bundles and
//! `client.conf` are generated from them, so the next command completes the work of an interrupted
//! one.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};

use znodefs_wire::role::Role;
use znodefs_wire::role::rule::Group;

use super::authority::{Authority, Claims};
use super::files::{self, PRIVATE, cannot};
use super::host_name::HostName;
use super::machine;
use super::roster::Roster;
use super::settings::{self, AUTHORITY_FILE, CLIENT_FILE, IDENTITY_FILE};
use crate::cli::failure::Failure;
use crate::cli::output::format_json;

const KEY_FILE: &str = "ca.key";
const ROSTER_FILE: &str = "hosts.json";
const SERVICES_FILE: &str = "services.json";

/// The open directory. Other commands wait until it is dropped.
pub struct Directory {
    path: PathBuf,
    pub authority: Authority,
    pub roster: Roster,
    _lock: File,
}

impl Directory {
    /// Fills a missing or empty directory.
    pub fn create(path: &Path, authority: Authority, roster: Roster) -> Result<Directory, Failure> {
        files::create_directory(path, 0o700)?;
        let mut directory = Directory { path: path.into(), authority, roster, _lock: lock(path)? };
        if fs::read_dir(path).map_err(cannot("read", path))?.next().is_some() {
            return Err(Failure::failed(format!(
                "{} is not empty (choose another directory, or use 'znode ensemble add')",
                path.display()
            )));
        }
        files::set_mode(path, 0o700)?;
        directory.write(KEY_FILE, &directory.authority.key_pem()?)?;
        directory.write(AUTHORITY_FILE, &directory.authority.certificate_pem()?)?;
        directory.save()?;
        Ok(directory)
    }

    pub fn open(path: &Path) -> Result<Directory, Failure> {
        let lock = lock(path)?;
        let invalid = |name: &str, reason: &str| {
            Failure::failed(format!("{}: {reason}", path.join(name).display()))
        };
        let read = |name| {
            let missing = "no such file (name the directory of 'znode ensemble init')";
            files::read(&path.join(name))?.ok_or_else(|| invalid(name, missing))
        };
        let mut roster =
            Roster::parse(&read(ROSTER_FILE)?).map_err(|reason| invalid(ROSTER_FILE, &reason))?;
        if let Some(json) = files::read(&path.join(SERVICES_FILE))? {
            roster.parse_services(&json).map_err(|reason| invalid(SERVICES_FILE, &reason))?;
        }
        let authority = Authority::from_pem(&read(KEY_FILE)?, &read(AUTHORITY_FILE)?)
            .ok_or_else(|| invalid(KEY_FILE, "not the private key of ca.pem"))?;
        Ok(Directory { path: path.into(), authority, roster, _lock: lock })
    }

    /// Adds a host with a new key to the roster.
    pub fn issue(
        &mut self,
        name: &HostName,
        role: Role,
        groups: &[Group],
        validity: Range<i64>,
    ) -> Result<(), Failure> {
        let replica = self.roster.hosts.iter().find(|host| host.server_id.is_some());
        let aliases = replica.map_or(&[][..], |host| &host.identity.aliases);
        let claims =
            Claims { name, role, groups, aliases, generation: self.roster.generation(name) };
        self.roster.add(self.authority.issue(claims, validity)?)
    }

    /// Gives a host that is not a replica a new key. Its other keys stay valid.
    pub fn issue_new_key(
        &mut self,
        name: &HostName,
        role: Role,
        groups: &[Group],
        validity: Range<i64>,
    ) -> Result<(), Failure> {
        let generation = self.roster.generation_of_new_key(name, machine::now());
        let claims = Claims { name, role, groups, aliases: &[], generation };
        self.roster.add_key(self.authority.issue(claims, validity)?);
        Ok(())
    }

    /// Writes the roster first, so that no bundle has a key that cannot be revoked.
    pub fn save(&mut self) -> Result<(), Failure> {
        self.roster.certify_mounts(&self.authority)?;
        self.write(ROSTER_FILE, &(format_json(&self.roster) + "\n"))?;
        let services = self.roster.services();
        if !services.is_empty() {
            self.write(SERVICES_FILE, &(format_json(&services) + "\n"))?;
        }
        let authority = self.authority.certificate_pem()?;
        for host in self.roster.admitted() {
            let bundle = self.roster.bundle(host, &authority).encode();
            files::write(&self.bundle_path(&host.identity.name), &bundle, PRIVATE, None)?;
        }
        for host in self.roster.hosts.iter().filter(|host| host.revoked_at.is_some()) {
            let path = self.bundle_path(&host.identity.name);
            if self.roster.find_admitted(&host.identity.name).is_none() && path.exists() {
                files::remove(&path)?;
            }
        }
        self.save_client_config().map(drop)
    }

    /// Writes the administrator's `client.conf` and identity, and returns the path of the former.
    pub fn save_client_config(&self) -> Result<PathBuf, Failure> {
        self.write(IDENTITY_FILE, &self.roster.administrator()?.identity.pem)?;
        let path = self.path.join(CLIENT_FILE);
        let servers = self.roster.members.servers(self.roster.ports.client);
        self.write(CLIENT_FILE, &settings::client(files::read(&path)?.as_deref(), &servers))?;
        Ok(path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn bundle_path(&self, name: &HostName) -> PathBuf {
        self.path.join(format!("{name}.bundle"))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        files::write(&self.path.join(name), text, PRIVATE, None)
    }
}

/// Returns the host list of `znode ensemble init`, if it is in the same directory as `file`.
pub fn roster_beside(file: &Path) -> Option<Roster> {
    let read = |name| files::read(&file.with_file_name(name)).ok().flatten();
    let mut roster = Roster::parse(&read(ROSTER_FILE)?).ok()?;
    read(SERVICES_FILE).map_or(Ok(()), |json| roster.parse_services(&json)).ok()?;
    Some(roster)
}

/// Returns the hosts and services that should have a mount, from the host list in the same directory
/// as `certificate`; none if there is no list.
pub fn clients_beside(certificate: Option<&Path>) -> Vec<String> {
    let Some(roster) = certificate.and_then(roster_beside) else { return Vec::new() };
    let clients = roster.admitted().filter(|host| !host.identity.role.is_superuser());
    let clients = clients.filter(|host| !host.identity.is_temporary());
    clients.map(|host| host.identity.name.to_string()).collect()
}

fn lock(path: &Path) -> Result<File, Failure> {
    let directory = File::open(path).map_err(cannot("open the directory", path))?;
    directory.lock().map_err(cannot("lock", path))?;
    Ok(directory)
}
