//! `znoded restore --path`: brings one subtree of a backup back into a running ensemble.

use znodefs::client::Client;
use znodefs::subtree::{Change, Existing, Plan, WriteError};
use znodefs::{escape, path};
use znodefs_core::tree::{DataTree, ZOOKEEPER_PATH};

use super::attempts::Attempts;
use super::contents::{Contents, absolute};
use super::summary::Summary;
use crate::tools::error::ToolError;
use crate::tools::report::{difference, say};

/// The subtree to restore. The client's chroot applies to the backup too.
pub(super) struct Subtree<'a> {
    pub backup: &'a DataTree,
    pub top: &'a str,
    pub replace: bool,
    pub dry_run: bool,
}

/// Returns the subtree `top` of a backup, if it can be restored.
pub(super) fn select<'a>(
    backup: &'a DataTree,
    chroot: &str,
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
    let contents = Contents::of(backup, chroot, top);
    if contents.archive.entries.is_empty() {
        let reason = format!("cannot restore {source}: it ends with the sessions that use it");
        return Err(ToolError::Failed(reason));
    }
    Ok(contents)
}

impl Subtree<'_> {
    pub(super) async fn restore(&self, client: &Client) -> Result<(), ToolError> {
        let contents = select(self.backup, client.chroot().unwrap_or_default(), self.top)?;
        let existing = if self.replace { Existing::Prune } else { Existing::Keep };
        let mut summary = Summary::default();
        let incomplete = "the restore is incomplete: repeat it to continue";
        let plan = Attempts::repeat(client, incomplete, async |attempts| {
            let plan = Plan::compare(client, &contents.archive, existing, || {}).await?;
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
                 as they are (add --credentials)",
                plan.unreadable.len(),
                escape::whole(first)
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
        summary.print_locks();
        for parent in &summary.reset_counters {
            let parent = escape::whole(parent);
            say!("sequential names may repeat below {parent}: its counter is too high to restore");
        }
    }
}

fn print_changes(plan: &Plan<'_>) -> Result<(), WriteError> {
    for (path, change) in &plan.changes {
        let path = escape::whole(path);
        match change {
            Change::Create(_) => say!("create {path}"),
            Change::Delete(_) => say!("delete {path}"),
            Change::Recreate(..) => say!("replace {path}"),
            Change::Update { data, acl } => {
                say!("change {path}");
                let of_acl = acl.as_ref().map(|acl| difference::of_acls(&acl.old, &acl.new));
                let mut lines = of_acl.unwrap_or_default();
                if let Some(data) = data {
                    let old = plan.archive.load(data.old)?;
                    let new = plan.archive.load(data.new)?;
                    lines.extend(difference::of_values(old.as_deref(), new.as_deref()));
                }
                lines.iter().for_each(|line| say!("{line}"));
            }
        }
    }
    Ok(())
}
