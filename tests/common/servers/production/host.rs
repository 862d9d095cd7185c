//! A client machine: its identity, its mounts, its shells and its link to the replicas.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use super::ADMIN;
use super::files::{Files, Identity};
use crate::shell::SERVICE_USER;
use crate::{Mount, Proxy, Ran, Shell, binary};

/// A machine with a certificate of its own.
pub struct Host {
    name: String,
    identity: Identity,
    home: PathBuf,
    programs: PathBuf,
    replicas: Vec<String>,
    gateways: String,
    links: OnceLock<Vec<Proxy>>,
}

impl Host {
    pub(super) fn new(name: &str, files: &Files, gateways: String) -> Host {
        let host = Host {
            name: name.into(),
            identity: files.identity(name),
            home: files.home(name),
            programs: files.programs(),
            replicas: (1..=3).map(|id| files.address(id)).collect(),
            gateways,
            links: OnceLock::new(),
        };
        for path in [&host.home, &host.identity.certificate] {
            chown(path, Some(host.user()), Some(host.user())).expect("a test that runs as root");
        }
        host
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The administrator is root, to read the files of replicas too.
    fn user(&self) -> u32 {
        if self.name == ADMIN { 0 } else { SERVICE_USER }
    }

    /// Returns a local directory that its programs may write.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Returns the file with its certificate and key.
    pub fn certificate(&self) -> &Path {
        &self.identity.certificate
    }

    /// Returns a proxy for each replica. Only mounts and shells that are created after the first call
    /// use them.
    pub fn links(&self) -> &[Proxy] {
        self.links.get_or_init(|| self.replicas.iter().map(|one| Proxy::beside(one)).collect())
    }

    /// Sets the round-trip time of its [links](Host::links).
    pub fn delay(&self, round_trip: Duration) {
        self.links().iter().for_each(|link| link.delay(round_trip));
    }

    /// Returns its connect string.
    pub fn servers(&self) -> String {
        match self.links.get() {
            Some(links) => links.iter().map(Proxy::address).collect::<Vec<_>>().join(","),
            None => self.replicas.join(","),
        }
    }

    /// Returns the value of `-o` for its mounts, which earlier releases accept too.
    pub fn mount_options(&self) -> String {
        // A superuser's mount is for root only.
        let shared = if self.name() == super::ADMIN { "" } else { "allow_other," };
        format!(
            "{shared}tls_ca={},tls_cert={},credentials={}",
            self.identity.authority.display(),
            self.identity.certificate.display(),
            self.identity.credentials.display()
        )
    }

    /// Mounts the tree as root. The mount's shell is like [`Host::shell`].
    pub fn mount(&self, arguments: &[&str]) -> Mount {
        self.mount_by(&binary("znode-mount"), "", arguments)
    }

    /// Like [`Host::mount`], with any build of `znode-mount`, and a chroot unless that is empty.
    pub fn mount_by(&self, program: &Path, chroot: &str, arguments: &[&str]) -> Mount {
        let options = self.mount_options();
        let source = format!("{}{chroot}", self.servers());
        let mount =
            Mount::by_program(program, &[&["-o", &options], arguments, &[&source]].concat());
        mount.settling(&self.gateways).with_shell(|shell| self.equip(shell))
    }

    /// Returns a shell of the service user in [`Host::home`], whose `znode` has the host's identity.
    pub fn shell(&self) -> Shell {
        self.equip(Shell::new(&self.home))
    }

    fn equip(&self, shell: Shell) -> Shell {
        let path = std::env::var("PATH").unwrap_or_default();
        shell
            .user(self.user())
            .variable("HOME", self.home.display())
            .variable("PATH", format!("{}:{path}", self.programs.display()))
            .variable("ZNODE_SERVERS", self.servers())
            .variable("ZNODE_TLS_CA", self.identity.authority.display())
            .variable("ZNODE_TLS_CERT", self.identity.certificate.display())
    }

    /// Runs a bash script in [`Host::shell`].
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        self.shell().sh(script)
    }
}
