//! The names and ports of a demo, and the text of its files.

use std::ops::RangeInclusive;
use std::path::Path;

use znodefs_wire::acl::digest_id;

use crate::cli::failure::Failure;
use crate::cli::output::shell_word;

/// The IDs of the replicas.
pub const REPLICAS: [u16; 3] = [1, 2, 3];
/// The names of the mountpoints.
pub const MOUNTS: [&str; 2] = ["a", "b"];

/// Consecutive ports: three for clients, three for transactions, and three for elections.
#[derive(Clone, Copy)]
pub struct Ports {
    first: u16,
}

impl Ports {
    const COUNT: u16 = 9;
    pub const FIRST_MAX: u16 = u16::MAX - (Ports::COUNT - 1);

    pub fn starting_at(first: u16) -> Ports {
        assert!(first <= Ports::FIRST_MAX, "the command line checks the port");
        Ports { first }
    }

    pub fn all(self) -> RangeInclusive<u16> {
        self.first..=self.first + (Ports::COUNT - 1)
    }

    fn client(self, id: u16) -> u16 {
        self.first + (id - 1)
    }

    pub fn client_address(self, id: u16) -> String {
        format!("127.0.0.1:{}", self.client(id))
    }

    /// Returns the connect string of all replicas.
    pub fn servers(self) -> String {
        REPLICAS.map(|id| self.client_address(id)).join(",")
    }

    fn server_line(self, id: u16) -> String {
        let quorum = self.client(id) + 3;
        let election = self.client(id) + 6;
        format!("server.{id}=127.0.0.1:{quorum}:{election};{}\n", self.client_address(id))
    }
}

/// The `client.conf` of the superuser, and the file with its password.
pub const ADMIN_CONFIG: &str = "admin.conf";
pub const ADMIN_SECRET: &str = "admin.secret";

/// The file with the secret that keeps other users from posing as a replica.
pub const QUORUM_SECRET: &str = "quorum.secret";

pub fn password() -> Result<String, Failure> {
    let mut random = [0; 16];
    openssl::rand::rand_bytes(&mut random)
        .map_err(|error| Failure::failed(format!("cannot generate a password: {error}")))?;
    Ok(hex::encode(random))
}

pub struct Superuser {
    user_and_password: String,
}

impl Superuser {
    pub fn generate() -> Result<Superuser, Failure> {
        Ok(Superuser { user_and_password: format!("super:{}", password()?) })
    }

    /// Returns the text of [`ADMIN_SECRET`].
    pub fn credential(&self) -> String {
        format!("digest:{}\n", self.user_and_password)
    }
}

/// Returns the text of [`ADMIN_CONFIG`].
pub fn admin_configuration(ports: Ports) -> String {
    format!("servers={}\ncredentials={ADMIN_SECRET}\n", ports.servers())
}

/// Returns the name of a replica's dataDir, and of its other files without their endings.
pub fn replica_name(id: u16) -> String {
    format!("replica{id}")
}

/// Returns the `zoo.cfg` of a replica that runs in the directory of the demo.
pub fn configuration(id: u16, ports: Ports, superuser: &Superuser, is_open: bool) -> String {
    format!(
        "dataDir={}\n4lw.commands.whitelist=*\nextendedTypesEnabled=true\nclientPortOwnerOnly={}\n\
         quorum.secretFile={QUORUM_SECRET}\nsuperDigest={}\n{}",
        replica_name(id),
        !is_open,
        digest_id(&superuser.user_and_password),
        REPLICAS.map(|member| ports.server_line(member)).concat()
    )
}

/// Returns the script that prepares a shell for the demo.
pub fn environment(directory: &Path, programs: &Path, ports: Ports) -> String {
    format!(
        "cd {}\nunset ZNODE_CONFIG\nexport ZNODE_SERVERS={}\nexport PATH={}:\"$PATH\"\n",
        shell_word(&directory.to_string_lossy()),
        ports.servers(),
        shell_word(&programs.to_string_lossy())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replicas_use_each_port_once_up_to_the_highest() {
        let ports = Ports::starting_at(Ports::FIRST_MAX);
        let text = configuration(1, ports, &Superuser::generate().unwrap(), false);
        assert_eq!(ports.all(), 65527..=65535);
        for port in ports.all() {
            assert_eq!(text.matches(&format!(":{port}")).count(), 1, "{text}");
        }
    }
}
