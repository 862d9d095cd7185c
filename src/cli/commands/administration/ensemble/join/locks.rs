//! Finds the locks of this host's mounts that a new key with fewer rights could not take. The older
//! key lists them, since the new one may not see them.

use std::path::Path;

use znodefs_client::{Client, Operations};
use znodefs_wire::ErrorCode;
use znodefs_wire::role::Role;

use super::admission::trial_directory;
use crate::cli::connector::Given;
use crate::cli::failure::{Failure, print_message};
use crate::cli::setup::authority::Identity;
use crate::cli::setup::bundle::Bundle;
use crate::cli::setup::install::{Installation, write_for_trial};
use crate::cli::tree::locks::{self, Claim};
use crate::cli::tree::pipeline;

/// Names these locks. Call it while the older key is still installed.
pub(super) async fn warn_of_lost_rights(
    given: &Given,
    bundle: &Bundle,
    installation: &Installation<'_>,
) {
    let new = &bundle.identity;
    let may_have_more_rights = |old: &&Identity| {
        old.role != new.role || old.groups.iter().any(|group| !new.groups.contains(group))
    };
    let Some(old) = installation.old_identity().filter(may_have_more_rights) else { return };
    for mountpoint in installation.mounts() {
        let top = installation.subtree_of(&mountpoint);
        match find(given, bundle, old, &mountpoint, &top).await {
            Ok(lost) => lost.iter().for_each(|claim| warn(&mountpoint, claim, new)),
            Err(failure) => print_message(&format!(
                "warning: cannot check the locks of {mountpoint} against the new key: {}",
                failure.message()
            )),
        }
    }
}

fn warn(mountpoint: &str, claim: &Claim, new: &Identity) {
    // The servers let such a host delete nothing, so only the end of its session frees the lock.
    let cannot_release = new.role == Role::Reader && new.groups.is_empty();
    let then = if cannot_release { ", and then restart the mount" } else { "" };
    let owner = claim.owner.as_deref().unwrap_or("a program");
    let state = if claim.holds { "holds" } else { "waits for" };
    print_message(&format!(
        "warning: the new key may not take the lock {}, which {owner} {state} on {mountpoint} (stop \
         that program{then})",
        claim.path
    ));
}

async fn find(
    given: &Given,
    bundle: &Bundle,
    old: &Identity,
    mountpoint: &str,
    top: &str,
) -> Result<Vec<Claim>, Failure> {
    let file = Path::new(mountpoint).join("@status/session");
    // A dead mount has no locks to keep.
    let Ok(status) = std::fs::read_to_string(file) else { return Ok(Vec::new()) };
    let (trial, servers) = (trial_directory()?, bundle.members.servers(bundle.client_port));
    let settings = |identity: &Identity, name: &str| {
        given.only(&write_for_trial(
            &trial.path().join(name),
            &bundle.authority,
            identity,
            &servers,
        )?)
    };
    let list = async |client: &Client| {
        let found = locks::find(client, top).await;
        found.map_err(|(path, error)| Failure::operation(&path, error, |_| None))
    };
    let mut claims = settings(old, "old")?.connector().with_root_session(list).await?.claims;
    claims.retain(|claim| status.split_whitespace().any(|word| word == claim.session.to_string()));

    let try_each = async |client: &Client| {
        let mut lost = Vec::new();
        // The servers check the version after the permissions, so this deletes nothing.
        let delete = |claim: &Claim| client.delete(&claim.znode, Some(i32::MIN));
        let tried = pipeline(claims, delete, |claim, reply| {
            match reply {
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => lost.push(claim),
                Err(error) if error.code().is_none() => return Err(error),
                _ => {}
            }
            Ok(())
        });
        tried.await.map_err(|error| Failure::failed(error.to_string()))?;
        Ok(lost)
    };
    settings(&bundle.identity, "new")?.connector().with_root_session(try_each).await
}
