//! A replica with TLS for clients, and certificates for them.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::server::is_serving;
use crate::{Authority, Directory, Process, Ran, Shell, binary, free_port, wait_until};

/// How long the replica may take until it serves.
const LIMIT: Duration = Duration::from_secs(30);

/// A replica with a port for TLS and one without.
#[derive(Debug)]
pub struct SecureReplica {
    /// The replica.
    pub process: Process,
    /// The port without TLS.
    pub plain: u16,
    /// The port with TLS.
    pub secure: u16,
    /// Signs the certificates of the replica, for `localhost`, and of its clients.
    pub authority: Authority,
    /// Has `ca.pem`, `replica.pem` and the clients' certificates.
    pub directory: Directory,
}

impl SecureReplica {
    /// Starts it with these further settings.
    pub fn start(settings: &str) -> SecureReplica {
        let (directory, authority) = (Directory::new(), Authority::new("ours"));
        let (plain, secure) = (free_port(), free_port());
        std::fs::write(directory.join("ca.pem"), authority.pem()).expect("a file");
        let key_store = authority.key_store("replica", "localhost");
        std::fs::write(directory.join("replica.pem"), key_store).expect("a file");
        let text = format!(
            "dataDir={0}/data\nclientPort={plain}\nclientPortAddress=127.0.0.1\n\
             secureClientPort={secure}\nsecureClientPortAddress=127.0.0.1\n\
             ssl.keyStore.location={0}/replica.pem\nssl.trustStore.location={0}/ca.pem\n\
             4lw.commands.whitelist=*\n{settings}",
            directory.display()
        );
        std::fs::write(directory.join("zoo.cfg"), text).expect("a file");
        let mut command = Command::new(binary("znoded"));
        let process =
            Process::spawn(command.arg(directory.join("zoo.cfg")), &directory.join("log"));
        let mut replica = SecureReplica { process, plain, secure, authority, directory };
        wait_until("the replica serves", LIMIT, || is_serving(plain));
        assert!(replica.process.exit_status().is_none());
        replica
    }

    /// Writes the certificate of a client with its key; its subject is `CN=NAME`.
    pub fn client(&self, name: &str) -> PathBuf {
        let file = self.directory.join(format!("{name}.pem"));
        std::fs::write(&file, self.authority.key_store(name, name)).expect("a file");
        file
    }

    /// Runs `znode` with TLS and the certificate of `name`, if it is not empty.
    pub fn znode(&self, name: &str, arguments: &[&str]) -> Ran {
        let mut command = Command::new(binary("znode"));
        command.arg("-s").arg(format!("localhost:{}", self.secure));
        command.arg("--tls-ca").arg(self.directory.join("ca.pem"));
        if !name.is_empty() {
            command.arg("--tls-cert").arg(self.client(name));
        }
        Shell::new(&self.directory).run(command.args(arguments))
    }

    /// Runs a script in its directory, with the ports in `$PLAIN` and `$SECURE`.
    pub fn sh(&self, script: &str) -> Ran {
        let shell = Shell::new(&self.directory).variable("SECURE", self.secure.to_string());
        shell.variable("PLAIN", self.plain.to_string()).sh(script)
    }
}
