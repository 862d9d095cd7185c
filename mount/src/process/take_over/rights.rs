//! Checks the permissions of a successor that lacks one of its predecessor's identities. Servers
//! accept any `digest` password, so a mistyped password shows up only as missing permissions.

use anyhow::{Context, Result, bail};
use znodefs_client::{Client, Operations};
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_wire::{ErrorCode, Request, Response};

use super::probe::ProbeSession;
use crate::process::session::unreadable_root;

/// A version for a `delete` that only tests the permission: servers check the ACL first, and then
/// reject the version.
const WRONG_VERSION: i32 = -2;

/// Fails unless a server confirms that the successor may read the root.
pub(super) async fn check_root(probe: Option<&ProbeSession>) -> Result<()> {
    let probe = probe.context(
        "the credentials have changed, and no server can check them (keep the old ones until the \
         outage has ended)",
    )?;
    // Use `getACL`, since ZooKeeper before 3.9 checks no permission for `exists`.
    probe.client.get_acl("/").await.map_err(|error| unreadable_root(&probe.client, &error))?;
    Ok(())
}

/// Fails if the new credentials may not delete a lock of the resumed session. Changes no znode.
pub(super) async fn check_locks(client: &Client) -> Result<()> {
    let listed = client.submit_unfollowed(&Request::GetEphemerals { prefix_path: "/" }, true);
    let Response::Names(mut paths) = listed.await?.response else {
        bail!("malformed response from server");
    };
    paths.retain(|path| !path.starts_with(MARKER_PREFIX));
    let try_deletion = |path: &String| {
        client.submit_unfollowed(&Request::Delete { path, version: WRONG_VERSION }, true)
    };
    let replies: Vec<_> = paths.iter().map(try_deletion).collect();
    for (path, reply) in paths.iter().zip(replies) {
        match reply.await {
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => bail!(
                "the new credentials may not delete {path:?}, which the mount holds (check them, \
                 or release it first)"
            ),
            Err(error) if error.code().is_none() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}
