//! `znode access`: shows, sets and removes the rules of a closed ensemble.

use std::io::stdout;

use znodefs_client::recipe::lock_directory::is_lock_directory;
use znodefs_client::{Client, Operations};
use znodefs_common::subtree::gains::Gains;
use znodefs_wire::role::rule::{self, Hosts, Rule};
use znodefs_wire::role::{self, Role};
use znodefs_wire::{Permissions, path};

use super::ensemble::replicas::Replicas;
use crate::cli::arguments::parse_path;
use crate::cli::connector::{Connector, without_chroot};
use crate::cli::failure::{Failure, key_note, print_message};
use crate::cli::output::{print_line, print_table};
use crate::cli::setup::directory::roster_beside;
use crate::cli::tree::acl::{Found, PathError};
use crate::cli::tree::ancestry;
use crate::cli::tree::rules::{self, AclChange, RuleChange};

/// The maximum number of passes over a subtree in which other clients keep creating znodes.
const PASSES_MAX: usize = 20;

/// Show or set which hosts may read and write a directory
///
/// A rule applies to PATH and everything below it, down to the next rule. Within that subtree, the
/// servers admit only the rule's hosts and the administrators. No chmod, rename or import can
/// change that. File modes only control the local users of each host.
///
/// Only an administrator sets rules, and only while all members of the ensemble are reachable and
/// can enforce them. If the command is interrupted, run it again to complete it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
HOSTS is a list of groups (see 'znode ensemble add --group'), separated by commas. 'writers' stands
for the hosts that were added with --write, and 'all' for every host. Neither includes a service.

Examples:
  znode access /db --read db --write deploy     create /db if needed, and set or replace its rule
  znode access /cron --read all --write writers
  znode access                                  list all rules
  znode access /db/password                     show the rule that applies there
  znode access /db --remove")]
#[command(group = clap::ArgGroup::new("change").multiple(true).requires("path"))]
pub struct AccessCommand {
    /// Top of the subtree
    #[arg(value_parser = parse_path)]
    path: Option<String>,
    /// Hosts that may read and watch
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', group = "change")]
    read: Vec<Hosts>,
    /// Hosts that may also write and take locks
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', group = "change")]
    #[arg(value_parser = parse_writers)]
    write: Vec<Hosts>,
    /// Remove the rule; its znodes inherit the rule above, or without one keep their hosts as an
    /// ordinary ACL
    #[arg(long, group = "change", conflicts_with_all = ["read", "write"])]
    remove: bool,
    /// Print the changes without making them
    #[arg(short = 'n', long, requires = "change")]
    dry_run: bool,
    /// Also open private znodes to the new readers, or with --remove to the hosts of the rule above.
    /// Also set a rule on a single file in a directory that more hosts can read
    #[arg(long, requires = "change")]
    force: bool,
}

fn parse_writers(text: &str) -> Result<Hosts, &'static str> {
    match text.parse()? {
        Hosts::All => Err("a reader without a group never writes: name 'writers' and the groups"),
        hosts => Ok(hosts),
    }
}

fn failure((path, error): PathError) -> Failure {
    Failure::operation(&path, error, |_| None)
}

fn names(hosts: &[Hosts]) -> String {
    match hosts {
        [] => "-".into(),
        _ => hosts.iter().map(Hosts::to_string).collect::<Vec<_>>().join(","),
    }
}

fn print_rules(connector: &Connector<'_>, rules: &[Rule]) -> Result<(), Failure> {
    let row = |rule: &Rule| {
        [connector.path_in_chroot(&rule.top).into(), names(&rule.readers), names(&rule.writers)]
    };
    Ok(print_table(&mut stdout(), ["PATH", "READ", "WRITE"], rules.iter().map(row))?)
}

impl AccessCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let top = connector.path_from_root(self.path.as_deref().unwrap_or("/"));
        let rule = Rule::new(&top, self.read.clone(), self.write.clone());
        let work = async |client: &Client| match (&self.path, self.remove) {
            (None, _) => list(connector, client, &top).await,
            (_, true) => self.change(connector, client, RuleChange::Remove(&top)).await,
            _ if self.read.is_empty() && self.write.is_empty() => {
                show(connector, client, &top).await
            }
            _ => self.change(connector, client, RuleChange::Set(&rule)).await,
        };
        connector.with_root_session(work).await
    }

    async fn change(
        &self,
        connector: &Connector<'_>,
        client: &Client,
        goal: RuleChange<'_>,
    ) -> Result<(), Failure> {
        let top = goal.top();
        let shown = connector.path_in_chroot(top);
        check_administrator(client).await?;
        let nearest = check_place(client, top).await?;
        let exists = nearest.path == top;
        let mut objection = None;
        if let RuleChange::Set(rule) = goal {
            objection = self.check_top(client, &nearest, rule, shown).await?;
            check_members(connector).await?;
            warn_of_closed_ancestors(client, rule).await;
            warn_of_empty_groups(connector, rule);
        }
        let changes = if exists { goal.changes(client).await.map_err(failure)? } else { vec![] };
        if self.dry_run {
            if let Some(objection) = &objection {
                print_message(objection);
            }
            announce(&changes);
            let is_created = !exists && !self.remove;
            return self.print_changes(connector, is_created.then_some(shown), &changes);
        }
        // --force overrides both, so the user must see both.
        let objection = objection.map(|it| Failure::failed(format!("{it}; nothing was changed")));
        let opening = self.check_force(connector, &changes, "nothing was changed").err();
        Failure::last_of(objection.into_iter().chain(opening))?;
        announce(&changes);
        let count = match goal {
            RuleChange::Remove(_) if changes.is_empty() => {
                return say(format!("{shown} has no rule"));
            }
            RuleChange::Set(rule) if !exists => {
                rules::create(client, rule).await.map_err(failure)?;
                print_message(&format!("created the directory {shown}"));
                1 + self.finish(connector, client, &goal, changes).await?
            }
            _ => self.finish(connector, client, &goal, changes).await?,
        };
        let outcome = match goal {
            RuleChange::Set(rule) if rule.readers.is_empty() => {
                format!("read and write {}", names(&rule.writers))
            }
            RuleChange::Set(rule) => {
                format!("read {}, write {}", names(&rule.readers), names(&rule.writers))
            }
            RuleChange::Remove(_) => "removed the rule".into(),
        };
        say(format!("{shown}: {outcome}; znodes changed: {count}"))
    }

    /// Checks that a new rule would protect what the user probably means, and returns an objection that
    /// `--force` would override. `nearest` is the rule's top, or the nearest ancestor of that.
    async fn check_top(
        &self,
        client: &Client,
        nearest: &Found,
        rule: &Rule,
        shown: &str,
    ) -> Result<Option<String>, Failure> {
        if rule.top[nearest.path.len()..].contains('*') {
            return Err(Failure::failed(format!(
                "cannot create '{shown}': a rule has no wildcards, and covers the whole subtree of \
                 its path (name the directory)"
            )));
        }
        let is_file = nearest.stat.data_length > 0 && nearest.stat.num_children == 0;
        let is_new = nearest.path == rule.top && !rule::is_top(&nearest.acl, &rule.top);
        let Some(parent) = path::parent(&rule.top).filter(|_| is_file && is_new && !self.force)
        else {
            return Ok(None);
        };
        let mut directory = rules::nearest(client, parent).await.map_err(failure)?.acl;
        directory.retain(|entry| *entry != Role::Admin.acl(entry.permissions));
        Ok((!rule::covers(&rule.acl(), &directory, Permissions::READ)).then(|| {
            format!(
                "{shown} is a file, and more hosts could read an editor's copy of it in its directory \
                 (keep it in a directory that has the rule, or add --force)"
            )
        }))
    }

    /// Writes the ACLs, then scans again for znodes that were created meanwhile, until none is
    /// left. Returns the number of ACLs set.
    async fn finish(
        &self,
        connector: &Connector<'_>,
        client: &Client,
        goal: &RuleChange<'_>,
        mut changes: Vec<AclChange>,
    ) -> Result<usize, Failure> {
        const INCOMPLETE: &str = "the change is incomplete: repeat the command";
        let incomplete =
            |error| Failure::failed(format!("{}; {INCOMPLETE}", failure(error).message()));
        let mut count = 0;
        for _ in 0..PASSES_MAX {
            count += rules::write(client, changes).await.map_err(incomplete)?;
            changes = goal.changes(client).await.map_err(incomplete)?;
            if changes.is_empty() {
                return Ok(count);
            }
            self.check_force(connector, &changes, INCOMPLETE)?;
        }
        Err(Failure::failed(format!("other clients keep changing ACLs; {INCOMPLETE}")))
    }

    /// Lists the private znodes to which hosts would gain access. Fails if there is one, unless
    /// `--force` is given.
    fn check_force(
        &self,
        connector: &Connector<'_>,
        changes: &[AclChange],
        outcome: &str,
    ) -> Result<(), Failure> {
        let mut gains = Gains::default();
        for change in changes.iter().filter(|change| change.opens(&mut gains)) {
            say(format!("private: {}", connector.path_in_chroot(&change.old.path)))?;
        }
        if self.force || gains.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "new access to private znodes: {gains} (add --force to open them); {outcome}"
        )))
    }

    fn print_changes(
        &self,
        connector: &Connector<'_>,
        created: Option<&str>,
        changes: &[AclChange],
    ) -> Result<(), Failure> {
        created.iter().try_for_each(|path| say(format!("create {path}")))?;
        let mut gains = Gains::default();
        for change in changes {
            let verb = if change.opens(&mut gains) { "open" } else { "change" };
            say(format!("{verb} {}", connector.path_in_chroot(&change.old.path)))?;
        }
        if !self.force && !gains.is_empty() {
            print_message("opening private znodes needs --force");
        }
        Ok(())
    }
}

/// Says whose access changes.
fn announce(changes: &[AclChange]) {
    let differences =
        ["new access", "access that ends"].into_iter().zip(rules::differences(changes));
    for (what, list) in differences.filter(|(_, list)| !list.is_empty()) {
        print_message(&format!("{what}: {list}"));
    }
    let demoted = rules::demoted_groups(changes);
    if !demoted.is_empty() {
        print_message(&format!(
            "warning: without a rule, the hosts of {} can no longer write or lock there, unless \
             they were added with --write",
            names(&demoted)
        ));
    }
}

/// Warns of groups in a rule that have no hosts. That needs the host list of `znode ensemble init`,
/// so it does nothing without that directory.
fn warn_of_empty_groups(connector: &Connector<'_>, rule: &Rule) {
    let Some(roster) = connector.options.files.tls_cert.as_deref().and_then(roster_beside) else {
        return;
    };
    for hosts in rule.readers.iter().chain(&rule.writers) {
        if let Hosts::Group(group) = hosts
            && !roster.admitted().any(|host| host.identity.groups.contains(group))
        {
            print_message(&format!(
                "warning: the group {hosts} has no hosts (check the spelling with 'znode ensemble \
                 hosts')"
            ));
        }
    }
}

fn say(text: String) -> Result<(), Failure> {
    Ok(print_line(&mut stdout(), text)?)
}

async fn list(connector: &Connector<'_>, client: &Client, top: &str) -> Result<(), Failure> {
    let (mut found, unreadable) = rules::find(client, top).await.map_err(failure)?;
    let above = Rule::of(&rules::nearest(client, top).await.map_err(failure)?.acl);
    found.splice(..0, above.filter(|rule| rule.top != top));
    print_rules(connector, &found)?;
    for rule in &found {
        warn_of_closed_ancestors(client, rule).await;
    }
    if !unreadable.is_empty() {
        let count = unreadable.len();
        print_message(&format!(
            "znodes that this host may not read, and that may have rules: {count}"
        ));
    }
    Ok(())
}

async fn show(connector: &Connector<'_>, client: &Client, path: &str) -> Result<(), Failure> {
    match Rule::of(&rules::nearest(client, path).await.map_err(failure)?.acl) {
        Some(rule) => print_rules(connector, &[rule]),
        None => say(format!("{}: no rule, so modes decide", connector.path_in_chroot(path))),
    }
}

async fn check_administrator(client: &Client) -> Result<(), Failure> {
    let identities = client.who_am_i().await.map_err(|error| failure(("/".into(), error)))?;
    let has = |scheme| identities.iter().any(|identity| identity.scheme == scheme);
    if !has(role::SCHEME) {
        return Err(Failure::failed(
            "rules need znoded with ssl.roles=true, as 'znode ensemble init' sets it up (elsewhere, \
             use 'znode acl')",
        ));
    }
    if !has("super") {
        return Err(Failure::failed(format!(
            "not permitted: only an administrator changes rules (set ZNODE_CONFIG to the \
             client.conf of 'znode ensemble init'){}",
            key_note()
        )));
    }
    Ok(())
}

/// Returns the znode `top`, or its nearest ancestor. Fails if it cannot carry an access rule, because
/// it is reserved or ends with a session.
async fn check_place(client: &Client, top: &str) -> Result<Found, Failure> {
    if rules::is_exempt(top) {
        return Err(Failure::failed(format!("{top} is reserved, and cannot have a rule")));
    }
    let found = rules::nearest(client, top).await.map_err(failure)?;
    let is_lock = is_lock_directory(client, &found.path, &found.stat, Some(&found.acl)).await;
    let is_lock = is_lock.map_err(|error| failure((found.path.clone(), error)))?;
    if is_lock || found.stat.ephemeral_owner.0 != 0 {
        let path = found.path;
        return Err(Failure::failed(format!("{path} ends with a session (name its directory)")));
    }
    Ok(found)
}

/// Fails unless every member confirms that it knows rules. Any voter may lead next, and each member
/// tells the leader the groups of its own clients.
async fn check_members(connector: &Connector<'_>) -> Result<(), Failure> {
    let refusal = |member: String, fix: &str| {
        Failure::failed(format!("{member} could not enforce the rule ({fix}); nothing was changed"))
    };
    let servers = without_chroot(connector.servers);
    Replicas::with(&Connector { servers: &servers, ..*connector }, async |replicas| {
        let mut ids = replicas.members.iter().map(|member| member.server_id);
        if let Some(id) = ids.find(|id| !replicas.serving.contains_key(id)) {
            let fix = "start it, or remove it with 'znode reconfig'";
            return Err(refusal(replicas.describe_missing(id), fix));
        }
        for replica in replicas.serving.values() {
            if !replica.knows_rules().await? {
                return Err(refusal(replica.to_string(), "upgrade it, and set ssl.roles=true"));
            }
        }
        Ok(())
    })
    .await
}

async fn warn_of_closed_ancestors(client: &Client, rule: &Rule) {
    for ancestor in path::parent(&rule.top).into_iter().flat_map(ancestry) {
        if let Ok((acl, _)) = client.get_acl(ancestor).await
            && !rule::covers(&acl, &rule.acl(), Permissions::READ)
        {
            return print_message(&format!(
                "warning: {ancestor} may be closed to some of these hosts, whose mounts then cannot \
                 reach {} (services need no access to it)",
                rule.top
            ));
        }
    }
}
