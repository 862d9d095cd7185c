//! Reads the data and ACLs of a subtree in the order of a [`TreeWalk`], with pipelined requests.

use std::collections::VecDeque;

use bytes::Bytes;

use super::walk::TreeWalk;
use super::{WINDOW, is_reserved};
use crate::client::{Client, Error, Operations, PendingResponse, ReplyFuture};
use crate::{Acl, ErrorCode, Stat, metadata};

/// The number of bytes of data in flight above which no more is requested.
const WINDOW_BYTES: usize = 8 << 20;

pub struct Znode {
    pub path: String,
    pub data: Option<Bytes>,
    pub acl: Vec<Acl>,
    /// The stat of the data, with the version of the ACL.
    pub stat: Stat,
}

impl Znode {
    pub fn is_ephemeral(&self) -> bool {
        self.stat.ephemeral_owner.0 != 0
    }

    /// Returns whether it is a lock with a time to live, and has nothing else that is worth keeping.
    pub fn is_empty_ttl_lock(&self) -> bool {
        self.stat.data_length == 0
            && self.stat.num_children == 0
            && metadata::has_ttl_lock_mark(&self.acl)
    }
}

struct PendingRead {
    path: String,
    length: usize,
    data: ReplyFuture<PendingResponse, (Option<Bytes>, Stat)>,
    acl: ReplyFuture<PendingResponse, (Vec<Acl>, Stat)>,
}

pub struct TreeReader<'a> {
    client: &'a Client,
    top: &'a str,
    walk: TreeWalk<'a>,
    sent: VecDeque<PendingRead>,
    sent_bytes: usize,
}

impl<'a> TreeReader<'a> {
    /// Reads `top` and the descendants that `is_wanted` accepts, except the servers' own. Sees all
    /// changes that were acknowledged before.
    pub fn new(
        client: &'a Client,
        top: &'a str,
        is_wanted: impl Fn(&str) -> bool + Send + Sync + 'a,
    ) -> TreeReader<'a> {
        drop(client.sync(top));
        let walk = TreeWalk::new(client, top);
        let walk = walk.only(move |path| !is_reserved(client, top, path) && is_wanted(path));
        TreeReader { client, top, walk, sent: VecDeque::new(), sent_bytes: 0 }
    }

    /// Returns the next znode; `None` at the end. Skips descendants that are deleted meanwhile. An
    /// error may come before znodes that precede the failed one; reading can continue after it.
    pub async fn next(&mut self) -> Result<Option<Znode>, (String, Error)> {
        loop {
            while self.sent.len() < WINDOW
                && self.sent_bytes < WINDOW_BYTES
                && let Some(visit) = self.walk.next().await?
            {
                let length = usize::try_from(visit.stat.data_length).unwrap_or(0);
                let data = self.client.get_data(&visit.path, false);
                let acl = self.client.get_acl(&visit.path);
                self.sent_bytes += length;
                self.sent.push_back(PendingRead { path: visit.path, length, data, acl });
            }
            let Some(PendingRead { path, length, data, acl }) = self.sent.pop_front() else {
                return Ok(None);
            };
            self.sent_bytes -= length;
            match (data.await, acl.await) {
                (Ok((data, stat)), Ok((acl, Stat { aversion, .. }))) => {
                    return Ok(Some(Znode { path, data, acl, stat: Stat { aversion, ..stat } }));
                }
                (Err(error), _) | (_, Err(error)) => {
                    if path == self.top || error.code() != Some(ErrorCode::NoNode) {
                        return Err((path, error));
                    }
                }
            }
        }
    }
}
