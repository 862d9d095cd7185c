//! `znoded restore --path`: brings one subtree of a backup back into a running ensemble.

use znodefs_client::{Client, escape};
use znodefs_common::difference;
use znodefs_common::subtree::{Change, Existing, Plan, WriteError, absolute};
use znodefs_core::tree::{DataTree, ZOOKEEPER_PATH};
use znodefs_wire::{Acl, path, role};

use super::attempts::Attempts;
use super::contents::Contents;
use super::online::{has_scheme, permission_hint};
use super::summary::Summary;
use crate::error::tool::ToolError;
use crate::tools::report::say;

/// The subtree to restore. The client's chroot applies to the backup too.
pub(super) struct Subtree<'a> {
    pub backup: &'a DataTree,
    pub top: &'a str,
    pub replace: bool,
    pub force: bool,
    pub dry_run: bool,
}

/// Returns the subtree `top` of a backup, if it can be restored.
pub(super) async fn select<'a>(
    client: &Client,
    backup: &'a DataTree,
    chroot: Option<&str>,
    top: &str,
) -> Result<Contents<'a>, ToolError> {
    let source = absolute(chroot, top);
    if path::is_within(&source, ZOOKEEPER_PATH) {
        return Err(ToolError::Usage(format!(
            "cannot restore {source}: it belongs to the servers"
        )));
    }
    if backup.node(&source).is_none() {
        return Err(ToolError::Failed(format!(
            "the backup of transaction {} does not contain {source}: find a time at which it \
             existed with `znoded history`, and pass that to `znoded backup --to`",
            backup.last_applied()
        )));
    }
    let mut contents = Contents::of(backup, chroot, top);
    if contents.archive.entries.is_empty() {
        let reason = format!("cannot restore {source}: it ends with the sessions that use it");
        return Err(ToolError::Failed(reason));
    }
    // The root of another kind of ensemble would admit everyone, or none of the hosts.
    if let Some(root) = contents.archive.entries.get_mut("/")
        && client.chroot().is_none()
        && client.tls().is_some()
        && !has_roles(backup)
        && has_scheme(client, role::SCHEME).await?
    {
        root.resets_acl = false;
        if root.acl != Acl::open() {
            say!("/ keeps its ACL, since the backup is of an ensemble without roles");
        }
    }
    Ok(contents)
}

/// Returns whether a backup is of an ensemble with `ssl.roles`, which leaves this entry.
pub(super) fn has_roles(backup: &DataTree) -> bool {
    let node = backup.node(ZOOKEEPER_PATH);
    node.is_some_and(|node| node.acl().iter().any(|entry| entry.scheme == role::SCHEME))
}

impl Subtree<'_> {
    pub(super) async fn restore(&self, client: &Client) -> Result<(), ToolError> {
        let contents = select(client, self.backup, client.chroot(), self.top).await?;
        let existing = if self.replace { Existing::Prune } else { Existing::Keep };
        let mut summary = Summary::default();
        let incomplete = "the restore is incomplete: repeat it to continue";
        let plan = Attempts::retry(client, incomplete, async |attempts| {
            let mut plan = Plan::compare(client, &contents.archive, existing, || {}).await?;
            plan.is_forced = self.force;
            if !attempts.writer.has_written() {
                summary = Summary::of(&plan, &contents);
            }
            if self.dry_run {
                print_changes(&plan)?;
            }
            let checked = attempts.writer.check(&plan).await?;
            if !self.dry_run {
                attempts.apply(vec![checked]).await?;
            }
            Ok(plan)
        });
        let plan = plan.await?;
        self.summarize(&summary, contents.transients + plan.occupied.len());
        match plan.unreadable.first() {
            None => Ok(()),
            Some(first) => Err(ToolError::Failed(format!(
                "no permission to read {} znodes, such as {}: they and their descendants were left \
                 as they are{}",
                plan.unreadable.len(),
                escape::whole(first),
                permission_hint(client)
            ))),
        }
    }

    fn summarize(&self, summary: &Summary, skipped: usize) {
        let Summary { created, reset, deleted, left, .. } = *summary;
        say!(
            "{}: {} as of transaction {}: {created} created, {reset} reset, {deleted} deleted",
            self.top,
            if self.dry_run { "would be restored" } else { "restored" },
            self.backup.last_applied(),
        );
        if left > 0 {
            say!("znodes that are later or differ, and stay without --replace: {left}");
        }
        if skipped > 0 {
            say!("ephemeral znodes and locks, left as they are: {skipped}");
        }
        summary.print_warnings();
        for parent in &summary.reset_counters {
            let parent = escape::whole(parent);
            say!("sequential names may repeat below {parent}: its counter is too high to restore");
        }
    }
}

pub(super) fn print_changes(plan: &Plan<'_>) -> Result<(), WriteError> {
    for (path, change) in &plan.changes {
        say!("{} {}", change.verb(), escape::whole(path));
        let Change::Update { data, acl } = change else { continue };
        if let Some(acl) = acl {
            for line in &difference::of_acls(&acl.old, &acl.new) {
                say!("{line}");
            }
        }
        if let Some(data) = data {
            let old = plan.archive.load(data.old)?;
            let new = plan.archive.load(data.new)?;
            let lines = difference::of_values(old.as_deref(), new.as_deref());
            for line in &lines {
                say!("{line}");
            }
        }
    }
    Ok(())
}
