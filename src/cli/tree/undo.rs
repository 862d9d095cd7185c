//! Restores the earlier values of a subtree: [`Undo::plan`] finds the changes, and leaves out those
//! that could do harm; [`Undo::apply`] makes them, unless the znodes have changed since. The client
//! must have no chroot.

mod caution;
mod report;

use std::collections::{BTreeMap, HashMap, HashSet};

use znodefs_client::recipe::lock_directory::is_marked;
use znodefs_client::{Client, Operations};
use znodefs_common::history::{Lifetime, PastZnode, is_bookkeeping};
use znodefs_common::subtree::counter::counter_of;
use znodefs_common::subtree::{
    Archive, Change, Entry, Existing, Original, Plan, Value, Writer, is_masked,
};
use znodefs_file_view::metadata;
use znodefs_wire::role::rule;
use znodefs_wire::{CreateMode, Zxid, path};

use super::ancestry;
use super::import::failure;
use crate::cli::failure::Failure;
use crate::cli::history::Past;
pub use caution::Skip;

/// A subtree of the past, as the goal of an undo.
pub struct Goal<'a> {
    archive: Archive<'a>,
    past: &'a Past,
    /// The znodes that were locks, or had a TTL.
    passing: HashSet<&'a str>,
}

impl<'a> Goal<'a> {
    pub fn new(top: &str, past: &'a Past) -> Result<Goal<'a>, Failure> {
        let mut archive = Archive::in_memory(top);
        let mut passing = HashSet::new();
        for znode in &past.znodes {
            let PastZnode { path, acl, stat, lifetime, .. } = znode;
            if *lifetime == Lifetime::Ephemeral {
                return Err(Failure::failed(format!(
                    "{path}: it was ephemeral, so it cannot return"
                )));
            }
            if matches!(lifetime, Lifetime::Ttl { .. }) || is_marked(stat, acl) {
                passing.insert(path.as_str());
            }
            match archive.ancestors.iter_mut().find(|(ancestor, _)| ancestor == path) {
                Some((_, ancestor)) => *ancestor = entry(znode, 0),
                None => drop(archive.entries.insert(path.clone(), entry(znode, counter_of(stat)))),
            }
        }
        if archive.entries.is_empty() {
            archive.ancestors.clear();
        }
        Ok(Goal { archive, past, passing })
    }
}

fn entry(znode: &PastZnode, counter: i32) -> Entry<'_> {
    let (mode, ttl_ms) = match znode.lifetime {
        Lifetime::Container => (CreateMode::Container, 0),
        Lifetime::Ttl { ttl_ms } => (CreateMode::PersistentWithTtl, ttl_ms),
        Lifetime::Permanent | Lifetime::Ephemeral => (CreateMode::Persistent, 0),
    };
    let original = Some(Original { czxid: znode.stat.czxid, mode, ttl_ms, counter });
    let data = znode.data.as_deref().map_or(Value::Null, Value::Borrowed);
    Entry { original, ..Entry::new(data, metadata::for_copy(&znode.acl, &znode.stat)) }
}

pub struct Undo<'a> {
    pub plan: Plan<'a>,
    /// The znodes that differ, and stay as they are; after [`Skip::Access`] and
    /// [`Skip::ChangedRule`], only their ACLs do.
    pub skipped: BTreeMap<String, Skip>,
    /// The transaction whose tree has the values that the undo replaces.
    pub before: Zxid,
}

impl<'a> Undo<'a> {
    /// With `prune`, it also deletes the znodes that are newer.
    pub async fn plan(
        client: &Client,
        goal: &'a Goal<'a>,
        prune: bool,
    ) -> Result<Undo<'a>, Failure> {
        let (archive, top) = (&goal.archive, &goal.archive.top);
        client.sync(top).await.map_err(|error| Failure::operation(top, error, |_| None))?;
        let compared_from = client.last_zxid();
        let plan = Plan::compare(client, archive, Existing::Prune, || {}).await;
        let mut plan = plan.map_err(|error| failure(archive, error))?;
        let before = client.last_zxid();

        let mut skipped = BTreeMap::new();
        skipped.extend(plan.locks.iter().chain(&plan.occupied).map(|it| (it.clone(), Skip::Held)));
        if prune {
            skipped.extend(plan.rules.iter().map(|it| (it.clone(), Skip::Rule)));
        }
        let unreadable =
            plan.unreadable.iter().filter(|it| prune || archive.entries.contains_key(*it));
        skipped.extend(unreadable.map(|it| (it.clone(), Skip::Unreadable)));

        let mut changes = std::mem::take(&mut plan.changes);
        // The queues of locks are no part of the past.
        changes.retain(|znode, _| !is_bookkeeping(znode));
        let mut kept_acls = Vec::new();
        // The directories below which nothing returns. Nothing is deleted there either, or a renamed
        // file would be left with neither name.
        let mut barred = HashMap::new();
        if !prune {
            barred.extend(plan.replaced_directories.iter().map(|it| (it.clone(), Skip::Newer)));
        }
        for (znode, change) in &mut changes {
            let is_replaced = plan.replaced_directories.contains(znode);
            if !is_replaced && let Some(kept) = goal.take_acl(znode, change) {
                kept_acls.push(znode.clone());
                if kept != Skip::Access {
                    barred.insert(znode.clone(), kept);
                }
            }
            let writes = !matches!(change, Change::Update { data: None, .. });
            let inherited = ancestry(znode).find_map(|it| barred.get(it)).filter(|_| writes);
            let skip = goal.judge(znode, change, prune).or(inherited.copied());
            skipped.extend(skip.map(|skip| (znode.clone(), skip)));
        }
        skip_open_in_private(client, &changes, &mut skipped).await?;
        skip_dependents(top, &changes, &mut skipped);
        changes.retain(|znode, change| {
            !skipped.contains_key(znode)
                && !matches!(change, Change::Update { data: None, acl: None })
        });
        for znode in &plan.changed_rules {
            skipped.entry(znode.clone()).or_insert(Skip::ChangedRule);
        }
        for znode in kept_acls {
            skipped.entry(znode).or_insert(Skip::Access);
        }
        plan.changes = changes;
        plan.pin(compared_from);
        Ok(Undo { plan, skipped, before })
    }

    /// Finds out whether the servers would accept the changes. Returns the number of transactions.
    pub async fn check(&self, client: &Client) -> Result<usize, Failure> {
        let checked = Writer::new(client).check(&self.plan).await;
        Ok(checked.map_err(|error| failure(self.plan.archive, error))?.transactions())
    }

    /// `incomplete` ends the message of a failure after some changes.
    pub async fn apply(&self, client: &Client, incomplete: &str) -> Result<(), Failure> {
        super::import::write(client, &self.plan, incomplete, || {}).await
    }
}

impl Goal<'_> {
    /// Takes an ACL out of a change unless it narrows the access. Returns what that means, if it is
    /// worth telling.
    fn take_acl(&self, znode: &str, change: &mut Change<'_>) -> Option<Skip> {
        let Change::Update { acl, .. } = change else { return None };
        let is_directory = matches!(self.archive.entries.get(znode)?.data, Value::Null);
        // The rule would not cover the znodes that are newer.
        if acl.take_if(|it| !rule::is_ruled(&it.old) && rule::is_ruled(&it.new)).is_some() {
            return Some(Skip::RemovedRule);
        }
        let kept = acl.take_if(|it| !caution::narrows(&it.old, &it.new, is_directory))?;
        if caution::exposes(&kept.old, &kept.new) {
            return Some(Skip::Exposed);
        }
        caution::differs(&kept.old, &kept.new, is_directory).then_some(Skip::Access)
    }

    /// Returns why a change must not be made.
    fn judge(&self, znode: &str, change: &Change<'_>, prune: bool) -> Option<Skip> {
        let top = &self.archive.top;
        match change {
            Change::Update { data: None, acl: None } => return None,
            Change::Delete(_) | Change::Recreate(..) if !prune => return Some(Skip::Newer),
            Change::Create(new) | Change::Recreate(_, new) if is_masked(&new.acl) => {
                return Some(Skip::Masked);
            }
            _ if path::is_within(top, znode) => return None,
            _ => {}
        }

        let mut below_top = ancestry(znode).take_while(|ancestor| ancestor != top);
        let is_empty_directory = matches!(change, Change::Delete(old) if old.is_empty_directory);
        if self.passing.contains(znode) {
            Some(Skip::Passing)
        } else if is_empty_directory || below_top.any(caution::is_named_like_lock) {
            Some(Skip::Lock)
        } else {
            self.past.locked.contains(znode).then_some(Skip::Keys)
        }
    }
}

/// Skips the creation of znodes that others could read in a directory that has become private.
async fn skip_open_in_private(
    client: &Client,
    changes: &BTreeMap<String, Change<'_>>,
    skipped: &mut BTreeMap<String, Skip>,
) -> Result<(), Failure> {
    let mut acls = HashMap::new();
    for (znode, change) in changes {
        let (Change::Create(new) | Change::Recreate(_, new)) = change else { continue };
        let is_old = |parent: &&str| !matches!(changes.get(*parent), Some(Change::Create(_)));
        let Some(parent) = path::parent(znode).filter(is_old) else { continue };
        if !acls.contains_key(parent) {
            let found = client.get_acl(parent).await;
            acls.insert(
                parent,
                found.map_err(|error| Failure::operation(parent, error, |_| None))?.0,
            );
        }
        if caution::opens_directory(&acls[parent], &new.acl) {
            skipped.entry(znode.clone()).or_insert(Skip::Private);
        }
    }
    Ok(())
}

/// Skips the changes that need a skipped one, and the creation of directories that would stay empty.
fn skip_dependents(
    top: &str,
    changes: &BTreeMap<String, Change<'_>>,
    skipped: &mut BTreeMap<String, Skip>,
) {
    let is_creation = |znode: &str| matches!(changes.get(znode), Some(Change::Create(_)));
    for (znode, change) in changes {
        let parent = path::parent(znode).filter(|parent| is_creation(parent));
        if let (Change::Create(_), Some(skip)) = (change, parent.and_then(|it| skipped.get(it))) {
            skipped.insert(znode.clone(), *skip);
        }
    }

    // Children come before their parents.
    let (mut filled, mut staying) = (HashSet::new(), HashSet::new());
    for (znode, change) in changes.iter().rev() {
        let skip = match change {
            Change::Create(new) if matches!(new.data, Value::Null) => {
                (!filled.contains(&**znode) && !path::is_within(top, znode)).then_some(Skip::Lock)
            }
            Change::Delete(_) | Change::Recreate(..) => {
                staying.contains(&**znode).then_some(Skip::NotEmpty)
            }
            _ => None,
        };
        if let Some(skip) = skip {
            skipped.entry(znode.clone()).or_insert(skip);
        }
        let parents = if skipped.contains_key(znode) { &mut staying } else { &mut filled };
        parents.extend(path::parent(znode));
    }
}
