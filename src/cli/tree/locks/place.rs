//! Checks that `znode lock` or `znode elect` may create contenders below a path. Below a file, a
//! contender would turn it into a directory, whose `flock` excludes no other host. Below a `mkdir`
//! lock, it would not wait for that lock's holder.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use znodefs::client::{Client, Error, Operations};
use znodefs::recipe::lock_directory::is_marked;
use znodefs::wire::role::rule::LOCKS_PATH;
use znodefs::wire::{Request, Response};
use znodefs::{Acl, ErrorCode, Stat, metadata};

use crate::cli::tree::{ancestry, if_exists};

/// What a znode is to the users of mounts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    File,
    /// An ephemeral znode, a lock directory or a lock with a TTL.
    Lock,
    /// A directory, or what may be an idle queue. kazoo creates its queues with empty data.
    Parent,
}

pub(super) struct Found {
    pub acl: Vec<Acl>,
    pub stat: Stat,
    is_null: bool,
}

impl Found {
    /// Reads a znode's ACL and stat, and whether its data is null. The requests are sent before the
    /// future is polled.
    pub(super) fn read(
        client: &Client,
        path: &str,
    ) -> impl Future<Output = Result<Option<Found>, Error>> + use<> {
        let (data, acl) = (client.get_data(path, false), client.get_acl(path));
        async {
            let both = if_exists(data.await)?.zip(if_exists(acl.await)?);
            Ok(both.map(|((data, _), (acl, stat))| Found { acl, stat, is_null: data.is_none() }))
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let Found { acl, stat, is_null } = self;
        if stat.ephemeral_owner.0 != 0 || is_marked(stat, acl) || metadata::has_ttl_lock_mark(acl) {
            return Usage::Lock;
        }
        let was_parent = stat.cversion != 0 || stat.num_children > 0;
        let is_written = stat.data_length > 0 || stat.version > 0 || self.is_of_mount();
        if is_written && !was_parent && !is_null { Usage::File } else { Usage::Parent }
    }

    fn is_of_mount(&self) -> bool {
        self.acl.iter().any(metadata::is_entry)
    }
}

/// Returns whether a process holds the `flock` of a file. Sends its request at once.
fn is_flocked(client: &Client, file: &str) -> impl Future<Output = bool> + use<> {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let file = [client.chroot().unwrap_or_default(), file].concat();
    let path = &format!("{LOCKS_PATH}/{}", utf8_percent_encode(&file, ENCODED));
    let reply = client.submit_absolute(&Request::Exists { path, watch: false });
    async {
        matches!(reply.await.map(|it| it.response), Ok(Response::Stat(it)) if it.num_children > 0)
    }
}

/// Returns why a path must not become a queue, if so.
pub async fn objection(client: &Client, queue: &str) -> Result<Option<String>, Error> {
    let ask = |znode| (znode, Found::read(client, znode), is_flocked(client, znode));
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
