//! `znode ensemble revoke`: bars a host's key from the ensemble.

use std::path::PathBuf;

use bytes::Bytes;
use znodefs::client::{Client, Operations};
use znodefs::wire::role::REVOKED_PATH;
use znodefs::{Acl, CreateMode, ErrorCode, Permissions, path};

use super::administrator::{read_members, say};
use crate::cli::connector::Given;
use crate::cli::failure::Failure;
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;
use crate::cli::setup::roster::Roster;

/// Attempts to create a znode while the connection keeps failing.
const ATTEMPTS: usize = 3;

/// Cut a host off, end its sessions and free its locks
///
/// Revokes the host's key for good; the name can be added again. Needs a quorum. Refuses a voting
/// replica and the last administrator. Uses the identity of DIR, and its servers besides --servers.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  znode ensemble revoke prod web2")]
pub struct RevokeCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Host to revoke
    #[arg(required_unless_present = "again")]
    host: Option<HostName>,
    /// Only repeat all earlier revocations, for an ensemble that was restored from an older backup
    #[arg(long, conflicts_with = "host")]
    again: bool,
}

impl RevokeCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        let mut directory = Directory::open(&self.directory)?;
        if let Some(name) = &self.host {
            return revoke(&mut directory, &given, name).await;
        }
        publish(&mut directory, &given).await?;
        say("the ensemble has all revocations")
    }
}

pub async fn revoke(
    directory: &mut Directory,
    given: &Given,
    name: &HostName,
) -> Result<(), Failure> {
    directory.roster.named(name)?.revoked_at.get_or_insert(machine::now());
    let published = publish(directory, given).await;
    published.map_err(|failure| {
        Failure::failed(format!("cannot revoke {name}: {}", failure.message()))
    })?;
    say(format!("revoked {name}"))
}

/// Saves the roster only after the ensemble has its revocations, so that it never lists a host as
/// revoked that still has access.
async fn publish(directory: &mut Directory, given: &Given) -> Result<(), Failure> {
    let settings = given.only(&directory.save_client_config()?)?;
    let send = async |client: &Client| send(client, &mut directory.roster).await;
    settings.connector().with_root_session(send).await?;
    directory.save()
}

async fn send(client: &Client, roster: &mut Roster) -> Result<(), Failure> {
    roster.members = read_members(client).await?;
    let revoked = || roster.hosts.iter().filter(|host| host.revoked_at.is_some());
    if let Some(voter) = revoked().find(|host| roster.votes(host)) {
        return Err(Failure::failed(format!(
            "{} is a voter (replace it with 'znode ensemble add --replica', or \
             first run 'znode reconfig --remove {}')",
            voter.identity.name,
            voter.server_id.unwrap_or_default()
        )));
    }
    create(client, REVOKED_PATH, None).await?;
    let listed = client.get_children(REVOKED_PATH, false).await;
    let (known, _) = listed.map_err(|error| Failure::operation(REVOKED_PATH, error, |_| None))?;
    for host in revoked().filter(|host| !known.contains(&host.identity.key_id)) {
        let name = host.identity.name.to_string();
        create(client, &path::join(REVOKED_PATH, &host.identity.key_id), Some(name.into())).await?;
    }
    Ok(())
}

/// Creates a znode unless it exists.
async fn create(client: &Client, path: &str, data: Option<Bytes>) -> Result<(), Failure> {
    let mut attempts = 1;
    loop {
        let acl = vec![Acl::world(Permissions::READ)];
        match client.create(path, data.clone(), acl, CreateMode::Persistent).await {
            Err(error) if error.is_outage() && attempts < ATTEMPTS => attempts += 1,
            Err(error) if error.code() != Some(ErrorCode::NodeExists) => {
                return Err(Failure::operation(path, error, |_| None));
            }
            _ => return Ok(()),
        }
    }
}
