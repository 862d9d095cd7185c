//! Turns a subtree into the lines of its [`text`].

use std::collections::HashSet;

use znodefs_client::recipe::lock_directory::{HOLDER, is_lock_directory};
use znodefs_client::{Client, Error, Operations};
use znodefs_common::history::{Lifetime, PastZnode};
use znodefs_common::subtree::counter::{counter_of, number_in};
use znodefs_file_view::metadata;
use znodefs_wire::{Acl, Stat, path};

use super::acl::is_masked;
use super::if_exists;
use super::privacy::{acl_above, is_public};
use super::read::{TreeReader, Znode};
use super::text;
use crate::cli::failure::Failure;

pub enum Source {
    Present,
    /// Parents first, and without ephemeral descendants.
    Past(Vec<PastZnode>),
}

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
    source: Source,
    top: &str,
    has_acls: bool,
    mut write: impl FnMut(&[String]) -> Result<(), Failure>,
) -> Result<Omissions, Failure> {
    let mut links = 0;
    let mut private = HashSet::<String>::new();
    if has_acls && let Some(parent) = path::parent(top) {
        let above = acl_above(client, top).await;
        if !is_public(&above.map_err(|error| Failure::operation(top, error, |_| None))?) {
            private.insert(parent.into());
        }
    }
    let visit = |znode: Znode, counter| {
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
        let acl = has_acls.then_some(&znode.acl[..]);
        let mut lines = text::format_block(path, znode.data.as_deref(), acl);
        // Without the line, an import would make the znode as private as its directory.
        let is_in_private = path::parent(&znode.path).is_some_and(|it| private.contains(it));
        if has_acls && is_in_private && znode.acl == Acl::open() {
            lines.splice(1..1, text::format_acl(&znode.acl));
        }
        if znode.stat.num_children > 0 && !is_public(&znode.acl) {
            private.insert(znode.path.clone());
        }
        lines.extend(text::format_counter(counter));
        write(&lines)
    };
    let ephemerals = match source {
        Source::Present => read_lasting(client, top, visit).await?,
        Source::Past(znodes) => visit_past(znodes, visit)?,
    };
    write(&[text::END.into()])?;
    Ok(Omissions { ephemerals, links })
}

/// Visits the znodes that outlast their sessions, each with the ACL and the counter for a copy. Returns the number
/// of the others: ephemeral znodes, locks with a TTL, and lock directories with their files.
pub async fn read_lasting(
    client: &Client,
    top: &str,
    mut visit: impl FnMut(Znode, i32) -> Result<(), Failure>,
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
            let counter = counter_for_copy(client, &znode).await;
            let counter = counter.map_err(|error| failure((znode.path.clone(), error)))?;
            visit(Znode { acl: metadata::for_copy(&znode.acl, &znode.stat), ..znode }, counter)?;
        } else if znode.path == top {
            return Err(ephemeral_top(top));
        } else {
            ephemerals += 1;
            lock = is_lock.then_some(znode.path);
        }
    }
    Ok(ephemerals)
}

/// Like [`read_lasting`], for a subtree of the past.
fn visit_past(
    znodes: Vec<PastZnode>,
    mut visit: impl FnMut(Znode, i32) -> Result<(), Failure>,
) -> Result<usize, Failure> {
    let numbered = znodes.iter().filter(|znode| number_in(path::name(&znode.path)).is_some());
    let queues: HashSet<String> =
        numbered.filter_map(|it| path::parent(&it.path)).map(String::from).collect();
    for PastZnode { path, data, acl, stat, lifetime } in znodes {
        if lifetime == Lifetime::Ephemeral {
            return Err(ephemeral_top(&path));
        }
        let is_kept = has_gaps(&stat) && (stat.num_children == 0 || queues.contains(&path));
        let counter = if is_kept { counter_of(&stat) } else { 0 };
        visit(Znode { path, data, acl: metadata::for_copy(&acl, &stat), stat }, counter)?;
    }
    Ok(0)
}

fn ephemeral_top(top: &str) -> Failure {
    Failure::failed(format!("{top}: ephemeral znodes are not copied or exported"))
}

/// Returns whether the children of a znode do not imply its counter.
fn has_gaps(stat: &Stat) -> bool {
    counter_of(stat) > stat.num_children
}

/// Returns the counter of a znode that may be a queue, if it [has gaps](has_gaps); otherwise 0. The
/// counters of other directories would only clutter the differences between two exports.
async fn counter_for_copy(client: &Client, znode: &Znode) -> Result<i32, Error> {
    let counter = counter_of(&znode.stat);
    if !has_gaps(&znode.stat) {
        return Ok(0);
    }
    if znode.stat.num_children == 0 {
        return Ok(counter);
    }
    let (names, _) = if_exists(client.get_children(&znode.path, false).await)?.unwrap_or_default();
    Ok(if names.iter().any(|name| number_in(name).is_some()) { counter } else { 0 })
}
