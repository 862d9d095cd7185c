//! Finds, sets and removes rules ([`znodefs_wire::role::rule`]). The client must have no chroot.

use znodefs_client::{Client, Error, Operations};
use znodefs_common::subtree::gains::{Gains, READ_AND_WRITE};
use znodefs_file_view::metadata;
use znodefs_wire::role::rule::{self, Hosts, LOCKS_PATH, Rule};
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, path};

use super::acl::{AclBatch, Found, PathError};
use super::{ancestry, if_exists, pipeline};

/// Returns whether a znode belongs to the servers or to all mounts, so that no rule applies to it.
pub fn is_exempt(path: &str) -> bool {
    let of_mounts = path::parent(LOCKS_PATH).unwrap_or(LOCKS_PATH);
    path::is_within(path, "/zookeeper") || path::is_within(path, of_mounts)
}

/// Returns a znode or, if it is missing, its nearest ancestor.
pub async fn nearest(client: &Client, path: &str) -> Result<Found, PathError> {
    drop(client.sync(path));
    let mut path = path;
    loop {
        match (client.get_acl(path).await, path::parent(path)) {
            (Ok((acl, stat)), _) => return Ok(Found { path: path.into(), acl, stat }),
            (Err(error), Some(parent)) if error.code() == Some(ErrorCode::NoNode) => path = parent,
            (Err(error), _) => return Err((path.into(), error)),
        }
    }
}

/// Returns a hint for a refused change, if a rule applies at its path.
pub async fn hint(client: &Client, path: &str) -> Option<String> {
    let Rule { top, .. } = Rule::of(&nearest(client, path).await.ok()?.acl)?;
    Some(format!("the rule of {top} decides who has access here: see 'znode access'"))
}

/// Returns the rules at and below `top`, and the znodes that the client may not search.
pub async fn find(client: &Client, top: &str) -> Result<(Vec<Rule>, Vec<String>), PathError> {
    let mut batch = AclBatch::new(client);
    let mut znodes = batch.read_subtree(top).await?;
    znodes.retain(|znode| rule::is_top(&znode.acl, &znode.path));
    let rules = znodes.iter().filter_map(|znode| Rule::of(&znode.acl)).collect();
    Ok((rules, batch.refused.into_keys().collect()))
}

/// The change of an access rule that `znode access` applies to a subtree.
pub enum RuleChange<'a> {
    Set(&'a Rule),
    /// Removes the rule at this path. Its znodes inherit the rule above or, without one, keep the
    /// same hosts in a plain ACL.
    Remove(&'a str),
}

/// A znode whose ACL must change.
pub struct AclChange {
    pub old: Found,
    new: Vec<Acl>,
    /// The permissions that no host may gain without the user's consent.
    guarded: Permissions,
}

impl AclChange {
    /// Records in `gains` the new access that needs `--force`, and returns whether there is any.
    pub fn opens(&self, gains: &mut Gains) -> bool {
        gains.add(&self.old.path, &self.old.acl, &self.new, self.guarded)
    }
}

/// Returns the access that begins with these changes, and the access that ends.
pub fn differences(changes: &[AclChange]) -> [Gains; 2] {
    let [mut gained, mut lost] = [Gains::default(), Gains::default()];
    for AclChange { old, new, .. } in changes {
        gained.add(&old.path, &old.acl, new, READ_AND_WRITE);
        // An ordinary ACL may grant `world` more than the roles allow.
        if rule::is_ruled(&old.acl) {
            lost.add(&old.path, new, &old.acl, READ_AND_WRITE);
        }
    }
    [gained, lost]
}

/// Returns the groups that lose write access because their rule is removed and none above replaces
/// it. Without a rule, only hosts with the role writer may write.
pub fn demoted_groups(changes: &[AclChange]) -> Vec<Hosts> {
    let released = changes.iter().find(|change| !rule::is_ruled(&change.new));
    let writers = released.and_then(|change| Rule::of(&change.old.acl)).map(|rule| rule.writers);
    writers.into_iter().flatten().filter(|hosts| matches!(hosts, Hosts::Group(_))).collect()
}

impl RuleChange<'_> {
    pub fn top(&self) -> &str {
        match self {
            RuleChange::Set(rule) => &rule.top,
            RuleChange::Remove(top) => top,
        }
    }

    /// Returns the ACL changes that an existing subtree still needs, parents first. Skips subtrees
    /// that have their own rule.
    pub async fn changes(&self, client: &Client) -> Result<Vec<AclChange>, PathError> {
        let top = self.top();
        let ruled = match (self, path::parent(top)) {
            (RuleChange::Set(rule), _) => Some(rule.acl()),
            (RuleChange::Remove(_), Some(parent)) => {
                Rule::of(&nearest(client, parent).await?.acl).map(|rule| rule.acl())
            }
            (RuleChange::Remove(_), None) => None,
        };
        let mut changes = Vec::new();
        let mut other_top: Option<String> = None;
        for znode in AclBatch::new(client).read_subtree(top).await? {
            if znode.path != top && rule::is_top(&znode.acl, &znode.path) {
                other_top.take_if(|other| !path::is_within(&znode.path, other));
                other_top.get_or_insert_with(|| znode.path.clone());
            }
            let is_of_other =
                other_top.as_ref().is_some_and(|other| path::is_within(&znode.path, other));
            if !is_of_other && !is_exempt(&znode.path) {
                changes.extend(self.change(znode, ruled.as_deref()));
            }
        }
        Ok(changes)
    }

    fn change(&self, old: Found, ruled: Option<&[Acl]>) -> Option<AclChange> {
        let is_removal = matches!(self, RuleChange::Remove(_));
        let is_done = match ruled {
            _ if is_removal => rule::top_of(&old.acl).is_none_or(|top| top != self.top()),
            Some(ruled) => rule::applied(ruled, &old.acl) == rule::applied(&old.acl, &old.acl),
            None => true,
        };
        if is_done {
            return None;
        }
        let plain: Vec<Acl> =
            old.acl.iter().filter(|entry| !metadata::is_entry(entry)).cloned().collect();
        let own = metadata::keeping(&plain, &old.acl, &old.stat);
        let is_directory = old.stat.num_children > 0 || old.stat.data_length == 0;
        let new = match ruled {
            Some(ruled) => metadata::with_rule(ruled, &own, is_directory),
            None => rule::released(&own),
        };
        let guarded = match rule::top_of(&old.acl) {
            _ if is_removal => READ_AND_WRITE,
            // A command that names the hosts means to replace those of the rule at its path, but
            // not what an interrupted removal has left of a rule further down.
            Some(top) if path::is_within(self.top(), &top) => Permissions::default(),
            _ => Permissions::READ,
        };
        Some(AclChange { old, new, guarded })
    }
}

/// Creates the top of a rule with its missing parents, unless another client is first.
pub async fn create(client: &Client, rule: &Rule) -> Result<(), PathError> {
    let missing: Vec<&str> = ancestry(&rule.top).take_while(|path| *path != "/").collect();
    for path in missing.into_iter().rev() {
        let acl = if path == rule.top { rule.acl() } else { Acl::open() };
        match client.create(path, None, acl, CreateMode::Persistent).await {
            Err(error) if error.code() != Some(ErrorCode::NodeExists) => {
                return Err((path.into(), error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Sets the ACLs, and returns how many it has set. Skips znodes that have changed meanwhile.
/// An ACL that is too long for a request fails only after all others are set.
pub async fn write(client: &Client, changes: Vec<AclChange>) -> Result<usize, PathError> {
    let set = |AclChange { old, new, .. }: &AclChange| {
        let acl = [&new[..], &[rule::override_entry()]].concat();
        client.set_acl(&old.path, acl, Some(old.stat.aversion))
    };
    let (mut count, mut too_long) = (0, None);
    pipeline(changes, set, |change, reply| match if_exists(reply) {
        Err(error @ Error::RequestTooLarge { .. }) => {
            too_long.get_or_insert((change.old.path, error));
            Ok(())
        }
        Err(error) if error.code() != Some(ErrorCode::BadVersion) => Err((change.old.path, error)),
        set => {
            count += usize::from(matches!(set, Ok(Some(_))));
            Ok(())
        }
    })
    .await?;
    too_long.map_or(Ok(count), Err)
}
