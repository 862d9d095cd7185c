//! Walks and deletes subtrees with pipelined requests.

pub mod remove;
pub mod walk;

use std::collections::VecDeque;

use crate::Client;
pub use crate::path::ancestry;
use crate::wire::filter::MARKER_PREFIX;

/// The greatest number of znodes with requests in flight.
pub const WINDOW: usize = 500;

/// Returns whether a znode is one that a mount sets with each of its changes.
pub fn is_marker(client: &Client, znode: &str) -> bool {
    client.chroot().is_none() && znode.starts_with(MARKER_PREFIX)
}

/// Returns whether an absolute path is that of a *pin*: an empty znode with which a mount keeps an
/// ACL in use on Apache ZooKeeper. A pin has that ACL, so it may be unreadable.
pub fn is_acl_pin(path: &str) -> bool {
    let name = path.strip_prefix(MARKER_PREFIX);
    name.is_some_and(|name| name.starts_with("acl-") || name.contains("-acl-"))
}

/// Returns the path that servers and backups have for a path below `chroot`.
pub fn absolute(chroot: Option<&str>, path: &str) -> String {
    match chroot {
        Some(chroot) if path == "/" => chroot.into(),
        _ => [chroot.unwrap_or_default(), path].concat(),
    }
}

/// Sends a request for each item, [`WINDOW`] at a time, and passes the results on in order until
/// `receive` fails.
pub async fn pipeline<T, F: Future, E>(
    items: impl IntoIterator<Item = T>,
    mut send: impl FnMut(&T) -> F,
    mut receive: impl FnMut(T, F::Output) -> Result<(), E>,
) -> Result<(), E> {
    let mut items = items.into_iter();
    let mut sent = VecDeque::new();
    loop {
        let room = WINDOW - sent.len();
        sent.extend(items.by_ref().take(room).map(|item| (send(&item), item)));
        let Some((reply, item)) = sent.pop_front() else { return Ok(()) };
        receive(item, reply.await)?;
    }
}
