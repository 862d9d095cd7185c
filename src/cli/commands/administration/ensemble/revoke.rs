//! `znode ensemble revoke`: revokes all keys of a host, or all but its newest.

mod sessions;

use std::path::PathBuf;

use bytes::Bytes;
use znodefs_client::{Client, Error, Operations};
use znodefs_wire::role::REVOKED_PATH;
use znodefs_wire::role::revocation::{entry_data, issuer_in, subject_entry};
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, path};

use super::administrator::{read_members, say, warn_of_unlisted};
use super::replicas::Replicas;
use crate::cli::connector::{Connector, Given, Settings, without_chroot};
use crate::cli::failure::{Failure, print_message};
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;
use crate::cli::setup::roster::{Host, Roster, has_name, name_of};
use crate::cli::tree::pipeline;

/// Attempts to create a znode while the connection keeps failing.
const ATTEMPTS: usize = 3;

/// Cut a host off, and wait until its locks are free
///
/// Revokes all keys that were ever issued for this name, including those that DIR does not list.
/// You can add the name again later. The command needs a quorum, and refuses to revoke a voting
/// replica or the last administrator. It connects as the administrator in DIR; --servers adds
/// addresses to try.
///
/// The replicas reject the keys at once. The host's sessions end after their timeout, so that its jobs
/// stop before others get their locks. The command waits for that, for about the longest session
/// timeout that the replicas allow, and then warns of any session that is left.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode ensemble revoke prod web2
  znode ensemble revoke prod web1 --older      after 'add --new-key' and 'join'")]
pub struct RevokeCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Host to revoke
    #[arg(required_unless_present = "again")]
    host: Option<HostName>,
    /// Revoke no new host, but synchronize the revocations between DIR and the ensemble, and update
    /// the members in DIR. Use this after either was restored from an older backup
    #[arg(long, conflicts_with = "host")]
    again: bool,
    /// Keep the host's newest key in DIR, and revoke the older ones. Fails if a session still uses one
    #[arg(long, requires = "host", conflicts_with = "again")]
    older: bool,
    /// Revoke the older keys although sessions may still use them
    #[arg(long, requires = "older")]
    force: bool,
}

impl RevokeCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        let mut directory = Directory::open(&self.directory)?;
        let published = if let Some(name) = self.host.as_ref().filter(|_| self.older) {
            let revoked = revoke_older(&mut directory, &given, name, self.force).await;
            let published = revoked.map_err(|failure| {
                let reason = failure.message();
                Failure::failed(format!("cannot revoke the older key of {name}: {reason}"))
            })?;
            say(format!("revoked the older key of {name}"))?;
            published
        } else if let Some(name) = &self.host {
            let is_listed = directory.roster.named(name).is_ok();
            let published = revoke(&mut directory, &given, name).await?;
            if !is_listed {
                print_message(&format!(
                    "warning: the directory does not list {name}, so check the spelling; all keys of \
                     that name are barred"
                ));
            }
            published
        } else {
            let published = publish(&mut directory, &given, None).await?;
            say("the ensemble has all revocations")?;
            published
        };
        warn_of_unlisted(&directory);
        // Other commands need not wait too.
        drop(directory);
        published.await_end_of_sessions().await
    }
}

/// Entries that the ensemble has just added to its revocations.
#[must_use]
pub struct Published {
    settings: Settings,
    entries: Vec<String>,
}

impl Published {
    /// Waits until each replica rejects the keys, and until their sessions have ended. A member that
    /// is down gets the revocations before it serves again.
    pub async fn await_end_of_sessions(self) -> Result<(), Failure> {
        let wait = async |replicas: &Replicas| sessions::await_end(replicas, &self.entries).await;
        // The revocations are committed, whether or not the replicas answer now.
        if let Err(Failure::Failed(reason)) = with_replicas(&self.settings, wait).await {
            print_message(&format!("warning: cannot wait for the key's sessions: {reason}"));
        }
        Ok(())
    }
}

async fn with_replicas<T>(
    settings: &Settings,
    work: impl AsyncFnOnce(&Replicas) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let servers = without_chroot(settings.connector().servers);
    Replicas::with(&Connector { servers: &servers, ..settings.connector() }, work).await
}

pub async fn revoke(
    directory: &mut Directory,
    given: &Given,
    name: &HostName,
) -> Result<Published, Failure> {
    let acted_as = directory.roster.administrator()?.identity.name.clone();
    // Another administrator must revoke this one.
    directory.roster.revoke(name, machine::now());
    let failed =
        |failure: Failure| Failure::failed(format!("cannot revoke {name}: {}", failure.message()));
    let published = publish(directory, given, Some(name)).await.map_err(failed)?;
    if acted_as == *name {
        let next = &directory.roster.administrator()?.identity.name;
        print_message(&format!("the directory now acts as {next}"));
    }
    say(format!("revoked {name}"))?;
    Ok(published)
}

async fn revoke_older(
    directory: &mut Directory,
    given: &Given,
    name: &HostName,
    force: bool,
) -> Result<Published, Failure> {
    let generation = directory.roster.named(name)?.identity.generation;
    if directory.roster.keys_of(name).len() < 2 {
        return Err(Failure::failed(
            "the directory lists no older key that is still valid (see 'znode ensemble add \
             --new-key')",
        ));
    }
    if !force {
        let settings = given.only(&directory.save_client_config()?)?;
        let entries = [subject_entry(&name.subject(), generation)];
        let check = async |replicas: &Replicas| sessions::require_none(replicas, &entries).await;
        with_replicas(&settings, check).await?;
    }
    directory.roster.revoke_below(name, generation, machine::now());
    publish(directory, given, None).await
}

/// Sends the revocations to the ensemble, and only then saves the host list, so that it never shows
/// a host as revoked that still has access.
async fn publish(
    directory: &mut Directory,
    given: &Given,
    name: Option<&HostName>,
) -> Result<Published, Failure> {
    let settings = given.only(&directory.save_client_config()?)?;
    let send = async |client: &Client| send(client, &mut directory.roster, name).await;
    let entries = settings.connector().with_root_session(send).await?;
    directory.save()?;
    Ok(Published { settings, entries })
}

/// Returns the entries that the ensemble lacked.
async fn send(
    client: &Client,
    roster: &mut Roster,
    name: Option<&HostName>,
) -> Result<Vec<String>, Failure> {
    let now = machine::now();
    roster.set_members(read_members(client).await?, now);
    check_voters(roster, name)?;
    create(client, REVOKED_PATH, None).await?;
    let issuer = roster.administrator()?.identity.issuer.clone();
    let listed = entries(client, &issuer).await;
    let [known, foreign] =
        listed.map_err(|error| Failure::operation(REVOKED_PATH, error, |_| None))?;
    roster.learn(&known.iter().map(String::as_str).collect(), now);
    if let Some(name) = name {
        // A key that this directory does not know may have a later generation.
        roster.revoke(name, now);
        while foreign.contains(&subject_entry(&name.subject(), roster.generation(name))) {
            roster.revoke(name, now);
        }
    }
    let mut created = Vec::new();
    for (entry, name) in roster.revocations().filter(|(entry, _)| !known.contains(entry)) {
        let data = entry_data(name, &issuer);
        create(client, &path::join(REVOKED_PATH, &entry), Some(data.into())).await?;
        created.push(entry);
    }
    Ok(created)
}

/// Returns the ensemble's revocations that apply to an issuer, and those of other authorities.
async fn entries(client: &Client, issuer: &str) -> Result<[Vec<String>; 2], Error> {
    let (names, _) = client.get_children(REVOKED_PATH, false).await?;
    let [mut own, mut foreign] = [Vec::new(), Vec::new()];
    let read = |name: &String| client.get_data(&path::join(REVOKED_PATH, name), false);
    pipeline(names, read, |name, reply| {
        reply.map(|(data, _)| match data.as_deref().and_then(issuer_in) {
            Some(named) if named != issuer => foreign.push(name),
            _ => own.push(name),
        })
    })
    .await?;
    Ok([own, foreign])
}

fn check_voters(roster: &Roster, name: Option<&HostName>) -> Result<(), Failure> {
    for member in roster.members.0.iter().filter(|member| member.votes()) {
        let id = member.server_id;
        let host = name_of(member);
        let has_revoked_key = |host: &Host| host.is(member) && host.revoked_at.is_some();
        if name.is_some_and(|name| has_name(member, name))
            || roster.hosts.iter().any(has_revoked_key)
        {
            return Err(Failure::failed(format!(
                "{host} is a voter (replace it with 'znode ensemble add --replica --replace {host}', or \
                 first run 'znode reconfig --remove {id}')"
            )));
        }

        // Without hostname verification, a host may vote under another address.
        let has_id =
            |host: &&Host| Some(&host.identity.name) == name && host.server_id == Some(id.byte());
        if let Some(namesake) = roster.hosts.iter().find(has_id)
            && roster.unlisted().any(|unlisted| unlisted == member)
        {
            return Err(Failure::failed(format!(
                "{} has the ID of the voter {host} (if they are different machines, first run 'znode \
                 ensemble revoke DIR --again' and 'znode ensemble add DIR {host} --replica')",
                namesake.identity.name
            )));
        }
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
