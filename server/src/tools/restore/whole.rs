//! `znoded restore --servers` without `--path`: makes the tree of a running ensemble, and then its
//! quotas, equal to a backup. It adds the backup's revocations, and removes none.

use znodefs_client::{Client, escape};
use znodefs_common::subtree::{Archive, Change, Existing, Plan, WriteError, ancestry, quota};
use znodefs_core::tree::{DataTree, QUOTA_PATH, check_quota_data};
use znodefs_wire::path;
use znodefs_wire::role::{REVOKED_PATH, is_default};

use super::attempts::Attempts;
use super::contents::Contents;
use super::online::{RestoreTarget, has_scheme};
use super::subtree::{print_changes, select};
use super::summary::Summary;
use crate::error::tool::ToolError;
use crate::tools::report::say;

pub(super) async fn restore(
    client: &Client,
    backup: &DataTree,
    target: &RestoreTarget,
    dry_run: bool,
) -> Result<(), ToolError> {
    // An empty chroot that the backup lacks takes the whole backup, which overwrites nothing.
    let chroot = client.chroot().filter(|chroot| target.replace || backup.node(chroot).is_some());
    let contents = select(client, backup, chroot, "/").await?;
    let tops = [QUOTA_PATH, REVOKED_PATH].into_iter();
    let tops = tops.filter(|top| client.chroot().is_none() && backup.node(top).is_some());
    let reserved: Result<Vec<_>, _> = tops.map(|top| reserved_subtree(backup, top)).collect();
    let reserved = reserved.map_err(|error| ToolError::Failed(error.to_string()))?;
    let archives: Vec<&Archive<'_>> = [&contents.archive].into_iter().chain(&reserved).collect();
    check_rights(client, &archives).await?;
    let mut summary = Summary::default();
    let incomplete = if chroot == client.chroot() {
        "the backup was restored only in part: retry with --replace"
    } else {
        "the backup was restored only in part: empty the chroot, and retry"
    };
    let ephemerals = Attempts::retry(client, incomplete, async |attempts| {
        let mut plans = Vec::new();
        for archive in &archives {
            plans.push(compare(client, archive, target).await?);
        }
        if !attempts.writer.has_written() {
            check_empty(&plans, target)?;
            summary = Summary::of(&plans[0], &contents);
        }
        let mut checked = Vec::new();
        for plan in &plans {
            if dry_run {
                print_changes(plan)?;
            }
            check_complete(plan)?;
            checked.push(attempts.writer.check(plan).await?);
        }
        if !dry_run {
            attempts.apply(checked).await?;
        }
        Ok(plans[0].ephemerals)
    });
    let ephemerals = ephemerals.await?;
    if dry_run {
        let Summary { created, reset, deleted, .. } = summary;
        say!(
            "{}: would be restored as of transaction {}: {created} created, {reset} reset, \
             {deleted} deleted",
            target.servers,
            backup.last_applied()
        );
        summary.print_warnings();
    } else {
        report(backup, target, &contents, &summary, ephemerals);
    }
    Ok(())
}

/// Prints what a restore has done. It has left `ephemerals` znodes of the tree as they are.
fn report(
    backup: &DataTree,
    target: &RestoreTarget,
    contents: &Contents<'_>,
    summary: &Summary,
    ephemerals: usize,
) {
    say!(
        "{}: created {} znodes as of transaction {} after deleting {}; dropped {} ephemeral \
         znodes; versions, times and zxids start over",
        target.servers,
        summary.created,
        backup.last_applied(),
        summary.deleted,
        contents.ephemerals
    );
    let existing = (contents.archive.entries.len() - 1).saturating_sub(summary.created);
    if existing > 0 {
        say!("znodes that existed, whose versions continue: {existing}; reset: {}", summary.reset);
    }
    if ephemerals > 0 {
        say!("ephemeral znodes and locks, left as they are: {ephemerals}");
    }
    summary.print_warnings();
    if !summary.reset_counters.is_empty() {
        say!(
            "sequential znodes are numbered from the start below {}: their counters were too high to restore",
            escape::whole(summary.reset_counters.join(", "))
        );
    }
}

fn reserved_subtree<'a>(backup: &'a DataTree, top: &str) -> Result<Archive<'a>, WriteError> {
    let mut archive = Contents::of(backup, None, top).archive;
    archive.ancestors.clear();
    for (path, entry) in &mut archive.entries {
        entry.original = None;
        entry.resets_acl = path != top;
    }
    repair_quotas(&mut archive)?;
    Ok(archive)
}

/// Old servers stored malformed quotas, which current ones reject. Keeps the limits that were in
/// effect, and leaves out quotas without a path.
fn repair_quotas(archive: &mut Archive<'_>) -> Result<(), WriteError> {
    let can_exist = |path: &str| check_quota_data(path, Some(b"")).is_ok();
    let mut entries = std::mem::take(&mut archive.entries);
    entries.retain(|path, _| ancestry(path).all(can_exist));
    for (path, entry) in &mut entries {
        let data = archive.load(entry.data)?;
        if check_quota_data(path, data.as_deref()).is_err() {
            let repaired = quota::Amounts::parse(&data.unwrap_or_default()).format();
            say!("{}: malformed quota, restored as {repaired}", escape::whole(path));
            entry.data = archive.store(Some(repaired.as_bytes()))?;
        }
    }
    archive.entries = entries;
    Ok(())
}

async fn compare<'a>(
    client: &Client,
    archive: &'a Archive<'a>,
    target: &RestoreTarget,
) -> Result<Plan<'a>, WriteError> {
    let existing = if archive.top == REVOKED_PATH { Existing::Keep } else { Existing::Renew };
    let mut plan = Plan::compare(client, archive, existing, || {}).await?;
    plan.is_forced = target.force;
    plan.changes.retain(|path, change| match change {
        // The servers count the usage of a quota.
        Change::Update { data, acl }
            if archive.top == QUOTA_PATH && path::name(path) == quota::USAGE =>
        {
            *data = None;
            acl.is_some()
        }
        // Another client has created it since the first attempt.
        Change::Delete(_) => target.replace,
        _ => true,
    });
    Ok(plan)
}

/// Fails if ACLs require the superuser.
async fn check_rights(client: &Client, archives: &[&Archive<'_>]) -> Result<(), ToolError> {
    let mut entries = archives.iter().flat_map(|archive| &archive.entries);
    let closed = entries.find(|(_, entry)| entry.resets_acl && !is_default(&entry.acl));
    let Some((path, _)) = closed else { return Ok(()) };
    if has_scheme(client, "super").await? {
        return Ok(());
    }
    Err(ToolError::Failed(format!(
        "nothing was changed: the backup contains access control lists ({}), which only the \
         superuser can restore: add --credentials with the user and password of \
         DigestAuthenticationProvider.superDigest, or use an administrator's certificate",
        escape::whole(path)
    )))
}

fn check_empty(plans: &[Plan<'_>], target: &RestoreTarget) -> Result<(), WriteError> {
    let found = plans.iter().filter(|plan| plan.archive.top != REVOKED_PATH).flat_map(Plan::found);
    let Some(first) = found.clone().min().filter(|_| !target.replace) else { return Ok(()) };
    let reason = format!(
        "{} already contains {} znodes ({first}, …): add --replace to delete them",
        target.servers,
        found.count()
    );
    Err(WriteError::Refused { path: first.clone(), reason })
}

/// Fails if the result would not be the backup.
fn check_complete(plan: &Plan<'_>) -> Result<(), WriteError> {
    if let Some(path) = plan.unreadable.first() {
        return Err(WriteError::refused(
            path,
            "cannot be read: retry with the superuser's credentials",
        ));
    }
    let reason = "an ephemeral znode or a lock is in its place: stop the applications";
    plan.occupied.first().map_or(Ok(()), |path| Err(WriteError::refused(path, reason)))
}
