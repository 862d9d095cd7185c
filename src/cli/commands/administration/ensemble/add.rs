//! `znode ensemble add`: issues the bundle of another host, and gives a new replica its vote.

use std::path::PathBuf;
use std::time::Duration;

use znodefs_client::{Client, ConnectString};
use znodefs_wire::role::Role;
use znodefs_wire::role::rule::{GROUPS_MAX, Group};

use super::super::reconfig::ReconfigCommand;
use super::administrator::{
    Lifetime, read_members, say, say_join, say_join_of_service, warn_of_unlisted,
};
use super::revoke::revoke;
use crate::cli::arguments::parse_duration;
use crate::cli::connector::{Connector, Given, close};
use crate::cli::ensemble_status::server_id;
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;
use crate::cli::setup::roster::{Host, Roster, has_name, name_of};

/// Without a connection, only the members that were last stored are known.
const IF_OUTDATED: &str =
    "if it has left, run 'znode ensemble revoke DIR --again' and add it again";

/// Create the bundle of another host or of a service; without options, it may only read
///
/// Works offline, and changes no ACL. A new replica does not vote at first, so that a mistyped or
/// absent host never counts toward the quorum. Repeat the command after the host has joined to give
/// it a vote.
///
/// If DIR was restored from an older backup and lacks a member, adding that member gives it a new
/// key, and it keeps its vote. Adding groups to an existing host does not change the expiry of its
/// certificate, unless --valid-for is given. The host then sees only the history from that time on.
///
/// To replace a host's key, change its role or take a group away, use --new-key with all the options
/// that the host should have. Install the new bundle, and then run 'znode ensemble revoke --older'.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode ensemble add prod web1 --write
  ssh root@web1 znode ensemble join --mount /mnt/zk - < prod/web1.bundle

  znode ensemble add prod db1 --group db                    see 'znode access'
  znode ensemble add prod billing-1 --service --group billing
  znode ensemble add prod web1 --new-key --group db         make web1 a reader in the group db

  znode ensemble add prod zk4 --replica
  ssh root@zk4 znode ensemble join - < prod/zk4.bundle
  znode ensemble add prod zk4 --replica --replace zk3       give it the vote of zk3")]
pub struct AddCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Name of the host; its identity in ACLs is x509:CN=HOST
    host: HostName,
    /// Let the host change the tree and take locks
    #[arg(long, group = "role")]
    write: bool,
    /// Add the host to this group of the access rules (repeatable); to take a host out of a group,
    /// use --new-key
    #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
    groups: Vec<Group>,
    /// Issue a key for a service, which can access only what the rules grant to its groups
    #[arg(long, group = "role", requires = "groups")]
    service: bool,
    /// Make the host a superuser
    #[arg(long, group = "role")]
    admin: bool,
    /// Make the host a replica
    #[arg(long, group = "role")]
    replica: bool,
    /// Issue another key for an existing host or service; its older key stays valid until you revoke it
    #[arg(long, conflicts_with = "replica")]
    new_key: bool,
    /// Remove and revoke this replica when the new one gets its vote
    #[arg(long, value_name = "HOST", requires = "replica", conflicts_with_all = ["write", "admin", "service"])]
    replace: Option<HostName>,
    /// How long to wait for the new replica to catch up
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    wait: Duration,
    #[command(flatten)]
    lifetime: Lifetime,
}

impl AddCommand {
    pub async fn run(mut self, given: Given) -> Result<(), Failure> {
        self.groups.sort();
        self.groups.dedup();
        if self.groups.len() > GROUPS_MAX {
            return Err(Failure::usage(format!("a host can have at most {GROUPS_MAX} groups")));
        }
        let mut directory = Directory::open(&self.directory)?;
        self.add(&mut directory, given).await?;
        warn_of_unlisted(&directory);
        self.lifetime.say_expiry(&directory, &self.host)
    }

    async fn add(&self, directory: &mut Directory, given: Given) -> Result<(), Failure> {
        self.check_replace(&mut directory.roster)?;
        if self.new_key {
            return self.issue_new_key(directory);
        }
        let name = &self.host;
        let Some(host) = directory.roster.find_admitted(name).cloned() else {
            return self.issue(directory);
        };
        let role = host.identity.role.name();
        if host.identity.role != self.role() {
            return Err(Failure::failed(format!(
                "{name} has the role {role} (to change it, use --new-key, or revoke the host and add it again)"
            )));
        }
        if !self.groups.is_empty() && self.groups != host.identity.groups {
            return self.add_groups(directory);
        }
        let is_adopted = self.replica && directory.roster.adopt(name)?;
        directory.save()?;
        if self.replica && !is_adopted && (self.replace.is_some() || !directory.roster.votes(&host))
        {
            return self.give_vote(directory, given, &host).await;
        }
        let remedy = if self.replica { "revoke it first" } else { "use --new-key" };
        say(format!("the {role} {name} keeps its key; {remedy} for a new one. To reinstall it:"))?;
        say_join(directory, name)
    }

    fn role(&self) -> Role {
        match self {
            AddCommand { write: true, .. } => Role::Writer,
            AddCommand { service: true, .. } => Role::Service,
            AddCommand { admin: true, .. } => Role::Admin,
            AddCommand { replica: true, .. } => Role::Replica,
            _ => Role::Reader,
        }
    }

    /// Checks that `--replace` names another replica of the directory, or a stored member.
    fn check_replace(&self, roster: &mut Roster) -> Result<(), Failure> {
        let Some(name) = &self.replace else { return Ok(()) };
        if roster.unlisted().any(|member| has_name(member, &self.host)) {
            return Err(Failure::failed(format!(
                "{} is a stored member (leave out --replace; {IF_OUTDATED})",
                self.host
            )));
        }
        let is_member = roster.members.0.iter().any(|member| has_name(member, name));
        if !is_member && roster.named(name)?.server_id.is_none() {
            return Err(Failure::failed(format!("cannot replace {name}: it is not a replica")));
        }
        if *name == self.host {
            return Err(Failure::usage(format!(
                "cannot replace {name} by itself (a reinstalled replica joins with its bundle again)"
            )));
        }
        Ok(())
    }

    fn issue(&self, directory: &mut Directory) -> Result<(), Failure> {
        let role = self.role();
        directory.issue(&self.host, role, &self.groups, self.lifetime.validity())?;
        let is_adopted = self.replica && directory.roster.adopt(&self.host)?;
        directory.save()?;
        let then = match (self.replica, is_adopted) {
            (true, true) => &format!(" (it keeps the ID of a stored member; {IF_OUTDATED})"),
            (true, false) => ", then repeat this command to give it a vote",
            (false, _) => "",
        };
        say(format!("added the {} {}. Install its bundle{then}:", role.name(), self.host))?;
        if self.service {
            return say_join_of_service(directory, &self.host, " --mount DIR --path PATH");
        }
        say_join(directory, &self.host)
    }

    fn issue_new_key(&self, directory: &mut Directory) -> Result<(), Failure> {
        let (name, role) = (&self.host, self.role());
        let is_administrator = directory.roster.administrator()?.identity.name == *name;
        let old = directory.roster.named(name)?;
        let objection = match old.identity.role {
            _ if old.revoked_at.is_some() => Some("it is revoked (add it without --new-key)"),
            Role::Replica => Some("it is a replica (replace it with --replica --replace)"),
            _ if is_administrator => Some(
                "the directory acts as this administrator (add another one with --admin, and \
                 revoke this one)",
            ),
            // The two kinds of keys are installed in different places, and stored in different files.
            Role::Service => (!self.service).then_some("it is a service (add --service)"),
            _ => self.service.then_some("it is a host (give the service another name)"),
        };
        if let Some(reason) = objection {
            return Err(Failure::failed(format!("cannot give {name} a new key: {reason}")));
        }
        directory.issue_new_key(name, role, &self.groups, self.lifetime.validity())?;
        directory.save()?;
        let groups = match Vec::from_iter(self.groups.iter().map(Group::as_str)).join(",") {
            groups if groups.is_empty() => "no groups".into(),
            groups => format!("the groups {groups}"),
        };
        say(format!("{name} has a new key, with the role {} and {groups}.", role.name()))?;
        say("Install its bundle, and then revoke the older key:")?;
        say_join(directory, name)?;
        let path = shell_word(&directory.path().to_string_lossy());
        say(format!("  znode ensemble revoke {path} {name} --older"))
    }

    /// Reissues a host's certificate with more groups. It cannot drop one, since the old
    /// certificate stays valid.
    fn add_groups(&self, directory: &mut Directory) -> Result<(), Failure> {
        let name = &self.host;
        let identity = &mut directory.roster.named(name)?.identity;
        if let Some(left) = identity.groups.iter().find(|group| !self.groups.contains(group)) {
            return Err(Failure::failed(format!(
                "{name} has the group {} (name it too; to leave it, use --new-key)",
                left.as_str()
            )));
        }
        // The start of the certificate hides the earlier history of the new groups.
        let rest = self.lifetime.validity().start..identity.validity.end;
        let validity = self.lifetime.given().unwrap_or(rest);
        if validity.end < machine::now() {
            return Err(Failure::failed(format!(
                "the certificate of {name} has expired (add --valid-for to renew it)"
            )));
        }
        if self.lifetime.given().is_none() && identity.becomes_short_lived(&validity) {
            return Err(Failure::failed(format!(
                "the certificate of {name} expires so soon that a new one would count as \
                 short-lived (add --valid-for to renew it)"
            )));
        }
        identity.groups.clone_from(&self.groups);
        *identity = directory.authority.renew(identity, validity)?;
        directory.save()?;
        say(format!(
            "{name} has new groups, and will see only the history from now on. Install its bundle:"
        ))?;
        say_join(directory, name)
    }

    async fn give_vote(
        &self,
        directory: &mut Directory,
        mut given: Given,
        host: &Host,
    ) -> Result<(), Failure> {
        let name = &self.host;
        // A session on the new replica proves that it has this name and follows the leader.
        let servers = vec![(name.to_string(), directory.roster.ports.client)];
        let servers = ConnectString { servers, chroot: None };
        given.options.connect_timeout = self.wait;
        let settings = given.only(&directory.save_client_config()?)?;
        let connector = Connector { servers: &servers, ..settings.connector() };
        let no_vote =
            |reason: &str| Failure::failed(format!("cannot give {name} a vote: {reason}"));
        let client =
            Client::connect(&servers, connector.client_options()?).await.map_err(|error| {
                no_vote(&format!("{error} (install its bundle first, or revoke a mistyped host)"))
            })?;
        let changed = self.reconfigure(&connector, &client, directory, host).await;
        close(&client).await;
        changed.map_err(|failure| no_vote(failure.message()))?;
        directory.save()?;
        say(format!("{name} votes. All bundles list the new members: repeat 'join' on each host"))?;
        match &self.replace {
            Some(old) => revoke(directory, &given, old).await?.await_end_of_sessions().await,
            None => Ok(()),
        }
    }

    /// Changes the members, unless an interrupted command has done that.
    async fn reconfigure(
        &self,
        connector: &Connector<'_>,
        client: &Client,
        directory: &mut Directory,
        host: &Host,
    ) -> Result<(), Failure> {
        let roster = &mut directory.roster;
        roster.set_members(read_members(client).await?, machine::now());
        let leaving = self.replace.as_ref().map(|name| roster.leaving(name)).transpose();
        let leaving = leaving.map_err(Failure::failed)?.flatten();

        let voter = roster.as_voter(host).filter(|voter| voter.server_id == server_id(client));
        let voter =
            voter.ok_or_else(|| Failure::failed("it runs with another myid than its bundle's"))?;
        match roster.members.find(host.server_id) {
            None => {
                ReconfigCommand::adding(&voter, leaving, self.wait).send(connector, client).await?;
                roster.set_members(read_members(client).await?, machine::now());
                Ok(())
            }
            Some(member) if *member == voter && leaving.is_none() => Ok(()),
            Some(member) if !host.is(member) => Err(Failure::failed(format!(
                "server.{} is {}, which another copy of the directory has added (revoke {}, and \
                 add it again to give it a free ID)",
                member.server_id,
                name_of(member),
                self.host
            ))),
            Some(member) => Err(Failure::failed(format!(
                "server.{} is a member already (change members with 'znode reconfig')",
                member.server_id
            ))),
        }
    }
}
