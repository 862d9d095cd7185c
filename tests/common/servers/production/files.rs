//! The certificates and settings of the replicas and hosts, as `znode ensemble init` and `join`
//! write them. `prod` is in the administrator's home.

use std::path::PathBuf;

use super::{ADMIN, READER, WRITERS};
use crate::server::write_private;
use crate::{Directory, Shell, binary, free_port};

/// The files of all hosts.
pub(super) struct Files {
    directory: Directory,
    client_port: u16,
}

/// The files with which a host connects.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub authority: PathBuf,
    /// The certificate with its key.
    pub certificate: PathBuf,
    /// Makes the subject an owner for mounts of releases without roles.
    pub credentials: PathBuf,
}

fn host_of(id: u8) -> String {
    format!("127.0.0.{}", 10 + id)
}

impl Files {
    pub(super) fn generate(directory: Directory) -> Files {
        let files = Files { directory, client_port: free_port() };
        let replicas = [1, 2, 3].map(host_of).join(" ");
        let writers = WRITERS.join(" ");
        let script = format!(
            r#"set -e
            "$ZNODE" ensemble init prod {replicas} --client-port {} --quorum-port {} --election-port {}
            for host in {writers}; do "$ZNODE" ensemble add prod $host --write; done
            "$ZNODE" ensemble add prod {READER}
            for host in {replicas} {writers} {READER}; do
                "$ZNODE" ensemble join --root "$ROOT/$host" prod/$host.bundle
            done"#,
            files.client_port,
            free_port(),
            free_port()
        );
        files.administer(&script);
        WRITERS.into_iter().chain([ADMIN, READER]).for_each(|name| files.write_credentials(name));
        files
    }

    pub(super) fn add_host(&self, name: &str, options: &str) {
        self.administer(&format!(
            r#""$ZNODE" ensemble add prod {name} {options} &&
            "$ZNODE" ensemble join --root "$ROOT/{name}" prod/{name}.bundle"#
        ));
        self.write_credentials(name);
    }

    fn administer(&self, script: &str) {
        let shell = Shell::new(&self.home(ADMIN)).variable("ROOT", self.directory.display());
        shell.variable("ZNODE", binary("znode").display()).sh(script).ok();
    }

    fn write_credentials(&self, name: &str) {
        write_private(&self.identity(name).credentials, &format!("x509:CN={name}\n"));
    }

    fn configuration(&self, host: &str) -> PathBuf {
        match host {
            ADMIN => self.home(ADMIN).join("prod"),
            _ => self.directory.join(host).join("etc/znodefs"),
        }
    }

    pub(super) fn identity(&self, host: &str) -> Identity {
        let directory = self.configuration(host);
        Identity {
            authority: directory.join("ca.pem"),
            certificate: directory.join("host.pem"),
            credentials: directory.join("credentials"),
        }
    }

    pub(super) fn home(&self, host: &str) -> PathBuf {
        self.directory.subdirectory(&format!("{host}/home"))
    }

    pub(super) fn programs(&self) -> PathBuf {
        self.directory.subdirectory("bin")
    }

    /// Returns `HOST:PORT` of a replica for clients.
    pub(super) fn address(&self, id: u8) -> String {
        format!("{}:{}", host_of(id), self.client_port)
    }

    pub(super) fn line(&self, id: u8) -> String {
        self.zoo_cfg(id, |line| line.starts_with(&format!("server.{id}="))).trim_end().into()
    }

    /// Returns a replica's `zoo.cfg` without the lines that [`Ensemble`](crate::Ensemble) writes.
    pub(super) fn settings(&self, id: u8) -> String {
        self.zoo_cfg(id, |line| {
            !["server.", "dataDir", "4lw."].iter().any(|key| line.starts_with(key))
        })
    }

    fn zoo_cfg(&self, id: u8, is_wanted: impl Fn(&&str) -> bool) -> String {
        let text = std::fs::read_to_string(self.configuration(&host_of(id)).join("zoo.cfg"));
        text.expect("a joined replica").split_inclusive('\n').filter(is_wanted).collect()
    }
}
