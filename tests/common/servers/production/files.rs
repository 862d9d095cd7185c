//! The certificates and settings of the replicas and hosts.

use std::path::PathBuf;

use super::{ADMIN, READER, WRITERS};
use crate::server::write_private;
use crate::{Authority, Directory, free_port};

/// The files of all hosts.
pub(super) struct Files {
    directory: Directory,
    ports: [u16; 3],
}

/// The files with which a host connects.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub authority: PathBuf,
    /// The certificate with its key.
    pub certificate: PathBuf,
    pub credentials: PathBuf,
}

fn host_of(id: u8) -> String {
    format!("127.0.0.{}", 10 + id)
}

impl Files {
    pub(super) fn generate(directory: Directory) -> Files {
        let files = Files { directory, ports: [(); 3].map(|()| free_port()) };
        let authority = Authority::new("production");
        let mut hosts = vec![(ADMIN.to_string(), "admin"), (READER.to_string(), "reader")];
        hosts.extend(WRITERS.map(|name| (name.to_string(), "writer")));
        hosts.extend((1..=3).map(|id| (host_of(id), "replica")));
        for (name, role) in hosts {
            let identity = files.identity(&name);
            std::fs::write(identity.authority, authority.pem()).expect("a file");
            write_private(&identity.certificate, &authority.key_store_of_role(&name, &name, role));
            write_private(&identity.credentials, &format!("x509:CN={name}\n"));
        }
        files
    }

    pub(super) fn identity(&self, host: &str) -> Identity {
        let directory = self.directory.subdirectory(&format!("{host}/etc/znodefs"));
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
        format!("{}:{}", host_of(id), self.ports[0])
    }

    pub(super) fn line(&self, id: u8) -> String {
        format!("server.{id}={}:{}:{}", host_of(id), self.ports[1], self.ports[2])
    }

    /// Returns a replica's `zoo.cfg` without `dataDir` and the server lines.
    pub(super) fn settings(&self, id: u8) -> String {
        let host = host_of(id);
        let identity = self.identity(&host);
        format!(
            "secureClientPort={port}\nsecureClientPortAddress={host}\nclient.certReload=true\n\
             ssl.keyStore.location={key}\nssl.trustStore.location={trust}\nsslQuorum=true\n\
             ssl.quorum.keyStore.location={key}\nssl.quorum.trustStore.location={trust}\n\
             ssl.roles=true\n\
             reconfigEnabled=true\nstandaloneEnabled=false\n",
            port = self.ports[0],
            key = identity.certificate.display(),
            trust = identity.authority.display(),
        )
    }
}
