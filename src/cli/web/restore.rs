//! The calls that restore a subtree to its state before a change, as `znode undo` does without
//! `--prune`. The console keeps no state between [`preview`] and [`restore`]. The latter plans the
//! undo again, and continues only if the [`fingerprint`] matches the changes that the user has
//! seen.

use std::hash::{DefaultHasher, Hash, Hasher};

use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use znodefs_client::Client;
use znodefs_common::history::{Extent, Moment, is_bookkeeping, parse_zxid};
use znodefs_common::subtree::{Change, Plan};
use znodefs_wire::{Zxid, path};

use super::changes::require_consent;
use super::history::{abridged, valid_path};
use super::problem::{Problem, harms_json};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::history::History;
use crate::cli::tree::harm::{self, Harm, Step};
use crate::cli::tree::import::failure;
use crate::cli::tree::undo::{Goal, Skip, Undo};

/// The number of changes, and of skipped znodes, that a preview lists.
const LISTED_MAX: usize = 500;
/// The number of changes whose harms are checked at once.
const CHECKS_IN_FLIGHT: usize = 32;

/// A subtree as it was before a transaction.
#[derive(Deserialize)]
pub struct Version {
    path: String,
    before: String,
}

#[derive(Deserialize)]
pub struct Restoration {
    #[serde(flatten)]
    version: Version,
    /// That of the preview.
    fingerprint: String,
    #[serde(default)]
    accepted: Vec<String>,
}

/// Returns what a restoration would change and skip.
pub async fn preview(
    client: &Client,
    connector: &Connector<'_>,
    version: &Version,
) -> Result<Value, Problem> {
    let describe = async |root: &Client, undo: &Undo<'_>, harms: Vec<Harm>| {
        let Undo { plan, skipped, .. } = undo;
        let transactions = undo.check(root).await?;
        let mut changes = Vec::new();
        // What is overwritten must not be cut off behind what is only created.
        let (created, overwritten): (Vec<_>, Vec<_>) =
            plan.changes.iter().partition(|(_, change)| matches!(change, Change::Create(_)));
        let unlisted = overwritten.len().saturating_sub(LISTED_MAX);
        let unlisted =
            (unlisted > 0).then(|| format!("{unlisted} more existing znodes are overwritten"));
        for (path, change) in overwritten.into_iter().chain(created).take(LISTED_MAX) {
            changes.push(json!({
                "action": change.verb(),
                "path": connector.path_in_chroot(path),
                "differences": abridged(undo.differences(change)?),
            }));
            // Large values take a while to compare, and all calls share one task.
            tokio::task::yield_now().await;
        }
        let skips = skipped.iter().take(LISTED_MAX).map(|(path, skip)| {
            let reason = if *skip == Skip::Newer { "it is newer".into() } else { skip.to_string() };
            json!({ "path": connector.path_in_chroot(path), "reason": reason })
        });
        let warnings = [plan.widening(), plan.exposure(), unlisted].into_iter().flatten();
        Ok(json!({
            "changes": changes,
            "changeCount": plan.changes.len(),
            "skips": skips.collect::<Value>(),
            "skipCount": skipped.len(),
            "transactions": transactions,
            "warnings": warnings.collect::<Value>(),
            "harms": harms_json(&harms),
            "fingerprint": fingerprint(plan)?,
            "reverse": undo.reverse(connector, &version.path),
        }))
    };
    with_plan(client, connector, version, describe).await
}

/// Returns the command that reverses the restoration.
pub async fn restore(
    client: &Client,
    connector: &Connector<'_>,
    restoration: &Restoration,
) -> Result<String, Problem> {
    let Restoration { version, fingerprint: seen, accepted } = restoration;
    let apply = async |root: &Client, undo: &Undo<'_>, harms: Vec<Harm>| {
        if fingerprint(&undo.plan)? != *seen {
            let message = format!("{}: changed by another client meanwhile", version.path);
            return Err(Problem::new(StatusCode::CONFLICT, message));
        }
        require_consent(&harms, accepted)?;
        let reverse = undo.reverse(connector, &version.path);
        let incomplete =
            format!("it may be half restored: repeat it, or reverse it with {reverse}");
        undo.apply(root, &incomplete).await?;
        Ok(reverse)
    };
    with_plan(client, connector, version, apply).await
}

/// Plans the undo, and runs `work` with it, with its harms, and with a client that has no chroot.
async fn with_plan<T>(
    client: &Client,
    connector: &Connector<'_>,
    Version { path, before }: &Version,
    work: impl AsyncFnOnce(&Client, &Undo<'_>, Vec<Harm>) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let path = valid_path(path)?;
    let before = parse_zxid(before).map_err(Problem::invalid)?;
    let top = connector.path_from_root(&path);
    if is_bookkeeping(&top) {
        return Err(Problem::invalid(format!("{top} belongs to the servers or the mounts")));
    }
    let at = Moment::Zxid(Zxid(before.0.saturating_sub(1)));
    let past = History::new(connector).state(&path, at, Extent::ForUndo).await?;
    if past.znodes.is_empty() {
        return Err(Problem::invalid(format!("{path}: did not exist before transaction {before}")));
    }
    let goal = Goal::new(&top, &past)?;

    let in_session = async |root: &Client| {
        let mut undo = Undo::plan(root, &goal, false).await?;
        let mut harms = harms_of(client, connector, &undo.plan).await?;
        // The objection becomes a question to the user.
        harms.extend(undo.plan.objection().map(Harm::NewAccess));
        undo.plan.is_forced = true;
        Ok(work(root, &undo, harms).await)
    };
    connector.with_root_session(in_session).await?
}

/// Returns the harms that the same changes would have in the other dialogs.
async fn harms_of(
    client: &Client,
    connector: &Connector<'_>,
    plan: &Plan<'_>,
) -> Result<Vec<Harm>, Failure> {
    let load = |value| plan.archive.load(value).map_err(|error| failure(plan.archive, error));
    let is_new = |znode: &str| matches!(plan.changes.get(znode), Some(Change::Create(_)));
    let checks = plan.changes.iter().map(|(znode, change)| async move {
        let path = connector.path_in_chroot(znode);
        match change {
            Change::Create(new) if !path::parent(znode).is_some_and(is_new) => {
                let data = load(new.data)?;
                harm::check(client, connector, Step::Create { path, data: data.as_deref() }).await
            }
            Change::Update { data: Some(data), .. } => {
                let data = load(data.new)?;
                harm::check(client, connector, Step::Write { path, data: data.as_deref() }).await
            }
            _ => Ok(Vec::new()),
        }
    });
    let mut harms: Vec<Harm> = stream::iter(checks).buffered(CHECKS_IN_FLIGHT).try_concat().await?;
    harms.sort_by_cached_key(Harm::id);
    harms.dedup();
    Ok(harms)
}

/// Returns a hash of the changes, and of the values and versions that they replace.
fn fingerprint(plan: &Plan<'_>) -> Result<String, Failure> {
    let mut hasher = DefaultHasher::new();
    for (path, change) in &plan.changes {
        (path, change.verb()).hash(&mut hasher);
        let Change::Update { data, acl } = change else { continue };
        if let Some(data) = data {
            let old = plan.archive.load(data.old).map_err(|error| failure(plan.archive, error))?;
            (old, data.version).hash(&mut hasher);
        }
        acl.as_ref().map(|acl| (&acl.old, &acl.new, acl.version)).hash(&mut hasher);
    }
    Ok(format!("{:016x}", hasher.finish()))
}
