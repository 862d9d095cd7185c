//! Breaks one lock: deletes the znodes of those who hold it at the first look, and nothing else.
//!
//! A contender's name is never used again. The next holder of a `mkdir` lock has the same path, so
//! that deletion is conditional. The client must have no chroot.

use znodefs::client::{Client, Error, Operations};
use znodefs::recipe::lock_directory::HOLDER;
use znodefs::wire::{Request, condition};
use znodefs::{ErrorCode, metadata, path};

use super::place::{Found, queue_of_file};
use super::{Claim, LockKind, in_order, read_claims};
use crate::cli::tree::if_exists;

/// How often to try, while a holder changes the files in its lock directory.
const ATTEMPTS_MAX: usize = 10;

/// Returns the holders of exactly this lock.
pub async fn holders(client: &Client, lock: &str) -> Result<Vec<Claim>, Error> {
    // Curator's queue `locks` tells which lease of a semaphore still waits.
    let semaphore = lock.strip_suffix("/leases").map(|parent| format!("{parent}/locks"));
    let queues = [lock.into(), queue_of_file(None, lock)].into_iter().chain(semaphore);
    drop(client.sync(lock));
    let listings: Vec<_> =
        queues.map(|queue| (client.get_children(&queue, false), queue)).collect();
    let found = Found::read(client, lock).await?;

    let mut candidates = Vec::new();
    for (listing, queue) in listings {
        let (names, _) = if_exists(listing.await)?.unwrap_or_default();
        let (contenders, holders) = in_order(names.iter());
        candidates.extend(contenders.iter().take(holders).map(|one| path::join(&queue, one.name)));
    }
    candidates.push(path::join(lock, HOLDER));
    // Without a mount's mark, an ephemeral znode may as well be the registration of a service.
    if found.as_ref().is_some_and(|found| metadata::holder(&found.acl).is_some()) {
        candidates.push(lock.into());
    }

    let mut claims = read_claims(client, candidates).await.map_err(|(_, error)| error)?;
    let created = found.as_ref().map(|found| found.stat.czxid);
    claims.retain(|claim| claim.holds && claim.path == lock && claim.session.0 != 0);
    claims.retain(|claim| is_contender(claim) || Some(claim.czxid) == created);
    claims.extend(found.and_then(|found| ttl_lock(lock, &found)));
    Ok(claims)
}

fn is_contender(claim: &Claim) -> bool {
    matches!(claim.kind, LockKind::File | LockKind::Queue)
}

/// Returns the claim of `mkdir NAME@ttl=…`, which has no session.
fn ttl_lock(lock: &str, found: &Found) -> Option<Claim> {
    let kind = if found.is_null { LockKind::Directory } else { LockKind::Exclusive };
    metadata::has_ttl_lock_mark(&found.acl).then(|| Claim::holder(lock, lock, kind, &found.stat))
}

/// Ends a claim. Returns false if it has ended by itself.
pub async fn end(client: &Client, claim: &Claim) -> Result<bool, Error> {
    if is_contender(claim) {
        return Ok(if_exists(client.delete(&claim.znode, None).await)?.is_some());
    }

    // Apache ZooKeeper has no conditions. There, the znode with the holder's name stands in for one.
    let guards = [condition::path(&claim.path, claim.czxid), metadata::holder_path(claim.czxid)];
    let (mut guards, mut attempts) = (&guards[..], 0);
    loop {
        let listed = if_exists(client.get_children(&claim.path, false).await)?;
        let Some((names, _)) = listed.filter(|(_, stat)| stat.czxid == claim.czxid) else {
            return Ok(false);
        };
        // Only the files of a lock directory end with their lock.
        let files = names.iter().filter(|_| path::name(&claim.znode) == HOLDER);
        let files: Vec<_> = files.map(|name| path::join(&claim.path, name)).collect();

        let check = guards.first().map(|path| Request::Check { path, version: -1 });
        let deletions =
            files.iter().chain([&claim.path]).map(|path| Request::Delete { path, version: -1 });
        attempts += 1;
        match client.multi(check.into_iter().chain(deletions).collect()).await {
            Ok(_) => return Ok(true),
            Err(Error::MultiFailed { code: condition::UNMET, .. }) => return Ok(false),
            Err(Error::MultiFailed { index: 0, code: ErrorCode::NoNode, .. })
                if !guards.is_empty() =>
            {
                guards = &guards[1..]
            }
            Err(Error::MultiFailed { code: ErrorCode::NoNode | ErrorCode::NotEmpty, .. })
                if attempts < ATTEMPTS_MAX => {}
            Err(error) => return Err(error),
        }
    }
}
