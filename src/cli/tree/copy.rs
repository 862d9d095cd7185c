//! Copies and moves a subtree, as an export and an import would. Neither is atomic, but a move
//! deletes only the versions that it has copied.

use znodefs_client::{Client, Error, Operations};
use znodefs_common::subtree::{Archive, Change, Entry, Existing, Plan, absolute};
use znodefs_wire::role::rule::{self, Rule};
use znodefs_wire::{Acl, ErrorCode, Request, path};

use super::acl::is_masked;
use super::export::read_lasting;
use super::harm::{self, Harm, Step};
use super::import::{failure, write};
use super::read::Znode;
use super::{if_exists, pipeline};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

#[must_use]
pub enum Outcome {
    Done,
    /// Nothing was changed, because the user has not accepted all of these.
    Harms(Vec<Harm>),
}

/// Copies the subtree `from` to the new znode `to`, without ephemeral znodes. With `moves`, it
/// must have none, and is deleted afterwards. The rules in it come along. `accepted` has the
/// [IDs](Harm::id) of the harms that the user accepts.
pub async fn copy(
    client: &Client,
    connector: &Connector<'_>,
    from: &str,
    to: &str,
    moves: bool,
    accepted: &[String],
) -> Result<Outcome, Failure> {
    if path::is_within(to, from) {
        return Err(Failure::failed(format!("{to}: the target is {from} itself or below it")));
    }
    if moves {
        check_deletable(client, from).await?;
    }
    let mut archive = Archive::new(to);
    let mut sources = Vec::new();
    let [source, target] = [from, to].map(|path| absolute(client.chroot(), path));
    let add = |Znode { path, data, acl, stat }, counter| {
        if is_masked(&acl) {
            return Err(Failure::failed(format!(
                "{path}: the ACL is shown without its password hashes (authenticate as a user with \
                 the permission 'a')"
            )));
        }
        let data = archive.store(data.as_deref()).map_err(|error| failure(&archive, error))?;
        let acl = with_moved_rule(acl, &source, &target);
        archive.entries.insert(
            format!("{to}{}", &path[from.len()..]),
            Entry { counter, ..Entry::new(data, acl) },
        );
        sources.push((path, stat.version));
        Ok(())
    };
    let ephemerals = read_lasting(client, from, add).await?;
    if moves && ephemerals > 0 {
        return Err(Failure::failed(format!(
            "{from}: not moved: ephemeral znodes or locks of other clients are below it: {ephemerals}"
        )));
    }
    let plan = Plan::compare(client, &archive, Existing::Keep, || {}).await;
    let mut plan = plan.map_err(|error| failure(&archive, error))?;
    if !matches!(plan.changes.get(to), Some(Change::Create { .. })) {
        return Err(Failure::failed(format!("{to}: {}", ErrorCode::NodeExists)));
    }
    let data = archive.entries.get(to).map(|top| archive.load(top.data)).transpose();
    let data = data.map_err(|error| failure(&archive, error))?.flatten();
    let creation = Step::Create { path: to, data: data.as_deref() };
    let mut harms = harm::check(client, connector, creation).await?;
    harms.extend(plan.objection().map(Harm::NewAccess));
    if moves {
        harms.extend(harm::check(client, connector, Step::Remove(from)).await?);
    }
    if !harm::are_accepted(&harms, accepted) {
        return Ok(Outcome::Harms(harms));
    }
    plan.is_forced = true;
    let incomplete = format!("the copy {to} is incomplete: delete it");
    write(client, &plan, &incomplete, || {}).await?;
    if !moves {
        return Ok(Outcome::Done);
    }
    let delete = |(path, version): &(String, i32)| client.delete(path, Some(*version));
    pipeline(sources.into_iter().rev(), delete, |(path, _), reply| {
        if_exists(reply).map(drop).map_err(|error| {
            let cause = Failure::operation(&path, error, |_| None);
            Failure::failed(format!("copied to {to}, but not all deleted: {}", cause.message()))
        })
    })
    .await?;
    Ok(Outcome::Done)
}

/// Rewrites the path in an ACL's `rule:TOP` entry for a copy to `to`, if `TOP` is at or below
/// `from`.
fn with_moved_rule(acl: Vec<Acl>, from: &str, to: &str) -> Vec<Acl> {
    let Some(mut moved) = Rule::of(&acl).filter(|rule| path::is_within(&rule.top, from)) else {
        return acl;
    };
    moved.top.replace_range(..from.len(), to);
    rule::applied(&moved.acl(), &acl)
}

/// Asks with a transaction that cannot succeed whether a znode could be deleted without children.
async fn check_deletable(client: &Client, path: &str) -> Result<(), Failure> {
    let delete = Request::Delete { path, version: -1 };
    match client.multi(vec![delete, Request::Check { path, version: -1 }]).await {
        Ok(_) | Err(Error::MultiFailed { index: 1.., .. }) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::NotEmpty) => Ok(()),
        Err(error) => Err(Failure::operation(path, error, |_| None)),
    }
}
