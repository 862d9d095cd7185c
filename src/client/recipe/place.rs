//! Checks that a lock or an election may create contenders below a path. Below a file, a
//! contender would turn it into a directory, whose `flock` excludes no other host. Below a `mkdir`
//! lock, it would not wait for that lock's holder.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::lock_directory::is_marked;
use super::subtree::{absolute, ancestry};
use crate::acl::metadata_entry::{has_ttl_lock_mark, is_entry};
use crate::wire::role::rule::LOCKS_PATH;
use crate::wire::{Request, Response};
use crate::{Acl, Client, Error, ErrorCode, Operations, Stat, if_exists};

/// What a znode is to the users of mounts.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Usage {
    File,
    /// An ephemeral znode, a lock directory or a lock with a TTL.
    Lock,
    /// A directory, or what may be an idle queue. kazoo creates its queues with empty data.
    Parent,
}

pub struct Found {
    pub acl: Vec<Acl>,
    pub stat: Stat,
    pub is_null: bool,
}

impl Found {
    /// Reads a znode's ACL and stat, and whether its data is null. The requests are sent before the
    /// future is polled.
    pub fn read<S: Operations>(
        client: &S,
        path: &str,
    ) -> impl Future<Output = Result<Option<Found>, Error>> + use<S> {
        let data = client.get_data(path, false);
        let acl = client.get_acl(path);
        async {
            let both = if_exists(data.await)?.zip(if_exists(acl.await)?);
            Ok(both.map(|((data, _), (acl, stat))| Found { acl, stat, is_null: data.is_none() }))
        }
    }

    pub fn usage(&self) -> Usage {
        let Found { acl, stat, is_null } = self;
        if stat.ephemeral_owner.0 != 0 || is_marked(stat, acl) || has_ttl_lock_mark(acl) {
            return Usage::Lock;
        }
        let was_parent = stat.cversion != 0 || stat.num_children > 0;
        let is_written = stat.data_length > 0 || stat.version > 0 || self.is_of_mount();
        if is_written && !was_parent && !is_null { Usage::File } else { Usage::Parent }
    }

    fn is_of_mount(&self) -> bool {
        self.acl.iter().any(is_entry)
    }
}

/// Returns the absolute path of the queue for a file's `flock`. Its name is the file's
/// percent-encoded path from the real root.
pub fn queue_of_file(chroot: Option<&str>, file: &str) -> String {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    format!("{LOCKS_PATH}/{}", utf8_percent_encode(&absolute(chroot, file), ENCODED))
}

/// Returns whether a process holds the `flock` of a file. Sends its request at once.
fn is_flocked(client: &Client, file: &str) -> impl Future<Output = bool> + use<> {
    let path = &queue_of_file(client.chroot(), file);
    let reply = client.submit_absolute(&Request::Exists { path, watch: false });
    async {
        matches!(reply.await.map(|reply| reply.response), Ok(Response::Stat(stat)) if stat.num_children > 0)
    }
}

/// Returns why a path must not become a queue, if so. `service` is a wrapper of `client`.
pub(super) async fn objection(
    service: &impl Operations,
    client: &Client,
    queue: &str,
) -> Result<Option<String>, Error> {
    let ask = |znode| (znode, Found::read(service, znode), is_flocked(client, znode));
    let asked: Vec<_> = ancestry(queue).filter(|znode| *znode != "/").map(ask).collect();
    for (znode, found, is_flocked) in asked {
        let found = match found.await {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => break,
            Err(error) => return Err(error),
        };
        let is_file = match found.usage() {
            Usage::Lock => {
                return Ok(Some(format!(
                    "{znode} is ephemeral or a mkdir lock, which cannot hold a queue (take it with \
                     mkdir on a mount, or choose another path)"
                )));
            }
            // Applications keep queues below znodes with data.
            Usage::File => znode == queue || found.stat.data_length == 0,
            Usage::Parent => false,
        };
        return Ok((is_file || found.stat.num_children == 0 && is_flocked.await).then(|| {
            format!(
                "{znode} is a file, which a queue would turn into a directory (lock it with flock \
                 on a mount, or choose another path)"
            )
        }));
    }
    Ok(None)
}
