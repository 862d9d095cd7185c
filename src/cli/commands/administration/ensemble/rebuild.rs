//! `znode ensemble rebuild`: names the machines that take the place of lost replicas.

use std::path::PathBuf;

use znodefs_wire::role::Role;

use super::administrator::{Lifetime, say};
use crate::cli::connector::Given;
use crate::cli::ensemble_status::{EnsembleStatus, LeaderAddress};
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;

/// Create bundles for a new set of replicas, after the ensemble has lost its data
///
/// Works offline. Revokes the replicas that are not named, and puts the new list into all bundles.
/// Replicas that keep their names need only 'join --restore'. To replace one replica of a working
/// ensemble, use 'add --replica --replace'.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  znode ensemble rebuild prod zk5 zk6 zk7
  cat prod/zk5.bundle BACKUP | ssh root@zk5 znode ensemble join --restore - -      and zk6, zk7
  ssh root@web1 znode ensemble join - < prod/web1.bundle                           and all others")]
pub struct RebuildCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Names or addresses of all replicas from now on
    #[arg(value_name = "HOST", required = true)]
    replicas: Vec<HostName>,
    #[command(flatten)]
    lifetime: Lifetime,
}

impl RebuildCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        let mut directory = Directory::open(&self.directory)?;
        let before = directory.roster.members.clone();
        let settings = given.only(&directory.save_client_config()?)?;
        for name in &self.replicas {
            if directory.roster.find_admitted(name).is_none() {
                directory.issue(name, Role::Replica, &[], self.lifetime.validity())?;
            }
        }
        directory.roster.replace_replicas(&self.replicas, machine::now())?;
        if directory.roster.members != before
            && EnsembleStatus::query(&settings.connector()).await.leader() != LeaderAddress::None
        {
            return Err(Failure::failed(
                "the ensemble still has a leader (replace a replica with 'znode ensemble add \
                 --replica --replace', or stop all of them first; for a drill, use 'init' with another \
                 directory); nothing was changed",
            ));
        }
        directory.save()?;
        say("Restore the same backup on each replica, then repeat 'join' on all other hosts:")?;
        self.replicas.iter().try_for_each(|name| {
            let bundle = shell_word(&directory.bundle_path(name).to_string_lossy());
            say(format!(
                "  cat {bundle} BACKUP | ssh root@{name} znode ensemble join --restore - -"
            ))
        })?;
        self.replicas.iter().try_for_each(|name| self.lifetime.say_expiry(&directory, name))
    }
}
