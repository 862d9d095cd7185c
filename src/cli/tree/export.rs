//! Turns a subtree into the lines of its [`text`].

use znodefs::client::Client;
use znodefs::recipe::lock_directory::{HOLDER, is_lock_directory};
use znodefs::{metadata, path};

use super::acl::is_masked;
use super::read::{TreeReader, Znode};
use super::text;
use crate::cli::failure::Failure;

/// What an export has left out.
#[derive(Default)]
pub struct Omissions {
    pub ephemerals: usize,
    /// The number of symbolic links that are files in a text without ACLs.
    pub links: usize,
}

/// Passes the lines of the subtree `top` to `write`, one znode at a time. After a failure the last
/// line is missing, so the text cannot be imported.
pub async fn export(
    client: &Client,
    top: &str,
    has_acls: bool,
    mut write: impl FnMut(&[String]) -> Result<(), Failure>,
) -> Result<Omissions, Failure> {
    let mut links = 0;
    let visit = |znode: Znode| {
        if has_acls && is_masked(&znode.acl) {
            return Err(Failure::failed(format!(
                "{}: the ACL is shown without its password hashes (authenticate as a user with the \
                 permission 'a', or use --no-acl)",
                znode.path
            )));
        }
        if znode.path == top {
            write(&[text::header(has_acls).into()])?;
        }
        let path = znode.path.strip_prefix(top.trim_end_matches('/')).unwrap_or_default();
        links += usize::from(!has_acls && metadata::is_link(&znode.acl));
        write(&text::format_block(path, znode.data.as_deref(), has_acls.then_some(&znode.acl)))
    };
    let ephemerals = read_lasting(client, top, visit).await?;
    write(&[text::END.into()])?;
    Ok(Omissions { ephemerals, links })
}

/// Visits the znodes that outlast their sessions, each with the ACL for a copy. Returns the number
/// of the others: ephemeral znodes, locks with a TTL, and lock directories with their files.
pub async fn read_lasting(
    client: &Client,
    top: &str,
    mut visit: impl FnMut(Znode) -> Result<(), Failure>,
) -> Result<usize, Failure> {
    let mut reader = TreeReader::new(client, top, |_| true);
    let mut ephemerals = 0;
    let mut lock: Option<String> = None;
    let failure = |(path, error): (String, _)| Failure::operation(&path, error, |_| None);
    while let Some(znode) = reader.next().await.map_err(failure)? {
        if lock.as_ref().is_some_and(|lock| path::is_within(&znode.path, lock)) {
            ephemerals += usize::from(path::name(&znode.path) != HOLDER);
            continue;
        }
        let is_lock = is_lock_directory(client, &znode.path, &znode.stat, Some(&znode.acl)).await;
        let is_lock = is_lock.map_err(|error| failure((znode.path.clone(), error)))?;
        if !is_lock && !znode.is_ephemeral() && !znode.is_empty_ttl_lock() {
            visit(Znode { acl: metadata::for_copy(&znode.acl, &znode.stat), ..znode })?;
        } else if znode.path == top {
            return Err(Failure::failed(format!(
                "{top}: ephemeral znodes are not copied or exported"
            )));
        } else {
            ephemerals += 1;
            lock = is_lock.then_some(znode.path);
        }
    }
    Ok(ephemerals)
}
