//! Breaks one lock: deletes the znodes of the holders that the first read finds, and nothing else.
//!
//! A contender's name is never used again. The next holder of a `mkdir` lock has the same path, so
//! that deletion is conditional. The client must have no chroot.
//!
//! A holder needs a moment to notice the loss and kill its job. So the client replaces the holder's
//! znode with an ephemeral *stand-in*, which blocks both waiters and new callers until the client's
//! session ends.

use znodefs_client::recipe::contender::Contender;
use znodefs_client::recipe::holder_name;
use znodefs_client::recipe::lock_directory::HOLDER;
use znodefs_client::{Client, Error, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, Request, condition, path};

use super::place::{Found, queue_of_file};
use super::{Claim, LockKind, in_order, may_persist, read_claims};
use crate::cli::failure::print_message;
use crate::cli::tree::{if_exists, pipeline};

/// How often to try, while a holder changes the files in its lock directory.
const ATTEMPTS_MAX: usize = 10;

/// The result of an attempt to end a claim.
pub enum Ending {
    Broken,
    /// Broken, and a stand-in holds the lock. End the session after `HANDOVER_DELAY`.
    Replaced,
    /// The claim had ended by itself.
    Released,
    /// The lock's directory has this child, which would outlast the holder. Nothing was deleted.
    Contains(String),
}

/// The holders of one lock.
pub struct Holders {
    pub breakable: Vec<Claim>,
    /// The znodes of the contenders that hold the lock without a session, and are never deleted.
    pub persistent: Vec<String>,
}

/// Returns the holders of exactly this lock.
pub async fn holders(client: &Client, lock: &str) -> Result<Holders, Error> {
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
        let holders = in_order(names.iter()).into_iter().filter(|(_, holds)| *holds);
        candidates.extend(holders.map(|(holder, _)| path::join(&queue, holder.name)));
    }
    candidates.push(path::join(lock, HOLDER));
    // Without a mount's mark, an ephemeral znode may as well be the registration of a service.
    if found.as_ref().is_some_and(|found| metadata::holder(&found.acl).is_some()) {
        candidates.push(lock.into());
    }

    let mut claims = read_claims(client, candidates).await.map_err(|(_, error)| error)?;
    let created = found.as_ref().map(|found| found.stat.czxid);
    claims.retain(|claim| claim.holds && claim.path == lock);
    let persistent = claims.extract_if(.., |claim| claim.session.0 == 0);
    let persistent =
        persistent.map(|claim| claim.znode).filter(|znode| may_persist(znode)).collect();
    claims.retain(|claim| is_contender(claim) || Some(claim.czxid) == created);
    claims.extend(found.and_then(|found| ttl_lock(lock, &found)));
    // A file under `flock` stays, even if it was created like a lock file, as `cp` does.
    if claims.iter().any(is_contender) {
        claims.retain(is_contender);
    }
    Ok(Holders { breakable: claims, persistent })
}

fn is_contender(claim: &Claim) -> bool {
    matches!(claim.kind, LockKind::File | LockKind::Queue)
}

/// Returns the claim of `mkdir NAME@ttl=…`, which has no session. `cp` sets the same mark, so a file
/// with data does not count.
fn ttl_lock(lock: &str, found: &Found) -> Option<Claim> {
    let kind = if found.is_null { LockKind::Directory } else { LockKind::Exclusive };
    let is_lock = metadata::has_ttl_lock_mark(&found.acl) && found.stat.data_length == 0;
    is_lock.then(|| Claim::holder(lock, lock, kind, &found.stat))
}

/// Ends a claim.
pub async fn end(client: &Client, claim: &Claim) -> Result<Ending, Error> {
    if is_contender(claim) {
        return end_contender(client, claim).await;
    }

    // Apache ZooKeeper has no conditions. There, the znode with the holder's name stands in for one.
    let guards = [condition::path(&claim.path, claim.czxid), metadata::holder_path(claim.czxid)];
    let mut guards = &guards[..];
    let mut attempts = 0;
    loop {
        let listed = if_exists(client.get_children(&claim.path, false).await)?;
        let Some((names, _)) = listed.filter(|(_, stat)| stat.czxid == claim.czxid) else {
            return Ok(Ending::Released);
        };
        let files: Vec<_> = names.iter().map(|name| path::join(&claim.path, name)).collect();
        if let Some(file) = foreign_file(client, claim, &files).await? {
            return Ok(Ending::Contains(path::name(&file).into()));
        }

        let check = guards.first().map(|path| Request::Check { path, version: -1 });
        let deletions =
            files.iter().chain([&claim.path]).map(|path| Request::Delete { path, version: -1 });
        attempts += 1;
        match client.multi(check.into_iter().chain(deletions).collect()).await {
            Ok(_) => return Ok(Ending::Broken),
            Err(Error::MultiFailed { code: condition::UNMET, .. }) => return Ok(Ending::Released),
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

async fn end_contender(client: &Client, claim: &Claim) -> Result<Ending, Error> {
    let name = path::name(&claim.znode);
    // Curator does not notice a loss, and would not wait for a stand-in.
    if Contender::parse(name).is_some() {
        let stand_in =
            path::join(path::parent(&claim.znode).unwrap_or("/"), &format!("broken-{name}"));
        let owner = Some(holder_name("znode locks --break".as_ref()).into());
        let acl = vec![Acl::world(Permissions::READ)];
        let create = CreateRequest::new(&stand_in, owner, acl, CreateMode::Ephemeral, 0);
        let delete = Request::Delete { path: &claim.znode, version: -1 };
        match client.multi(vec![delete, Request::Create(create)]).await {
            Ok(_) => return Ok(Ending::Replaced),
            Err(Error::MultiFailed { index: 1, code, .. }) => print_message(&format!(
                "{}: cannot keep the next holder waiting: {code}; the two may overlap for a moment",
                claim.path
            )),
            // The deletion alone reports the reason.
            Err(Error::MultiFailed { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let deleted = if_exists(client.delete(&claim.znode, None).await)?;
    Ok(deleted.map_or(Ending::Released, |_| Ending::Broken))
}

/// Returns one of the `files` that does not end with the holder's session.
async fn foreign_file(
    client: &Client,
    claim: &Claim,
    files: &[String],
) -> Result<Option<String>, Error> {
    let mut foreign = None;
    let read = |file: &String| client.exists(file, false);
    pipeline(files.to_vec(), read, |file, reply| {
        if reply?.is_some_and(|stat| claim.session.0 == 0 || stat.ephemeral_owner != claim.session)
        {
            foreign = Some(file);
        }
        Ok::<_, Error>(())
    })
    .await?;
    Ok(foreign)
}
