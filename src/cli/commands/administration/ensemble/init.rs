//! `znode ensemble init`: creates the administrator's directory of a new ensemble.

use std::path::PathBuf;

use znodefs_wire::role::Role;

use super::administrator::{Lifetime, say, say_join};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::shell_word;
use crate::cli::setup::authority::{Authority, Claims, first_generation};
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;
use crate::cli::setup::roster::{Ports, Roster};

/// Create the certificates and settings of a new, closed ensemble
///
/// Works offline. DIR gets the certificate authority, a client.conf for the administrator, and a
/// bundle for each replica. Keep it private, and back it up.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  znode ensemble init prod zk1 zk2 zk3
  ssh root@zk1 znode ensemble join - < prod/zk1.bundle      and zk2, zk3
  ZNODE_CONFIG=prod/client.conf znode ensemble status
  ZNODE_CONFIG=prod/client.conf znode access /shared --read all --write writers")]
pub struct InitCommand {
    /// Directory to create
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Names or addresses by which all hosts reach the replicas; usually three or five
    #[arg(value_name = "HOST", required = true)]
    replicas: Vec<HostName>,
    /// Further name of all replicas, such as that of a load balancer or a Service (repeatable)
    #[arg(long = "alias", value_name = "NAME", value_delimiter = ',')]
    aliases: Vec<HostName>,
    /// Limit the tree to this size (maxTreeBytes); 0 for no limit
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u64).range(..=1 << 30))]
    max_tree_mib: u64,
    #[command(flatten)]
    ports: Ports,
    #[command(flatten)]
    lifetime: Lifetime,
}

impl InitCommand {
    pub fn run(self) -> Result<(), Failure> {
        let authority = Authority::generate(machine::now())?;
        let generation = first_generation(machine::now());
        let issue = |name, role| {
            let claims = Claims { name, role, groups: &[], aliases: &self.aliases, generation };
            authority.issue(claims, self.lifetime.validity())
        };
        let administrator = "admin".parse().map_err(Failure::failed)?;
        let mut identities = vec![issue(&administrator, Role::Admin)?];
        for name in &self.replicas {
            identities.push(issue(name, Role::Replica)?);
        }
        let mut roster = Roster::new(self.ports, identities)?;
        roster.tree_bytes_max = Some(self.max_tree_mib << 20);
        let directory = Directory::create(&self.directory, authority, roster)?;
        if self.replicas.len() < 3 {
            print_message("warning: an ensemble needs three replicas to survive the loss of one");
        }
        let shown = self.directory.display();
        say(format!("created {shown}: keep it private, and back it up. Start all replicas:"))?;
        self.replicas.iter().try_for_each(|name| say_join(&directory, name))?;
        let [shown, settings] = [self.directory.clone(), self.directory.join("client.conf")]
            .map(|path| shell_word(&path.to_string_lossy()));
        say("Create a directory that hosts share. Without a rule, mode 600 excludes other hosts:")?;
        say(format!("  ZNODE_CONFIG={settings} znode access /shared --read all --write writers"))?;
        say("Add each host, with --write if it changes files:")?;
        say(format!("  znode ensemble add {shown} HOST --write"))?;
        let mut names = [&administrator].into_iter().chain(&self.replicas);
        names.try_for_each(|name| self.lifetime.say_expiry(&directory, name))
    }
}
