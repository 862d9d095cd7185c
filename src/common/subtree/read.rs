//! Reads the data and ACLs of a subtree in the order of a [`TreeWalk`], with pipelined requests.

use std::collections::VecDeque;

use bytes::Bytes;
use znodefs_client::{Client, Error, Operations, PendingResponse, ReplyFuture};
use znodefs_file_view::metadata;
use znodefs_wire::{Acl, ErrorCode, Stat};

use super::walk::TreeWalk;
use super::{WINDOW, is_reserved};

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

type DataReply = ReplyFuture<PendingResponse, (Option<Bytes>, Stat)>;

struct PendingRead {
    path: String,
    length: usize,
    data: Option<DataReply>,
    acl: ReplyFuture<PendingResponse, (Vec<Acl>, Stat)>,
}

pub struct TreeReader<'a> {
    client: &'a Client,
    top: &'a str,
    walk: TreeWalk<'a>,
    needs_data: Box<dyn Fn(&str) -> bool + Send + Sync + 'a>,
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
        let needs_data = Box::new(|_: &str| true);
        TreeReader { client, top, walk, needs_data, sent: VecDeque::new(), sent_bytes: 0 }
    }

    /// Returns the znodes that `needs_data` rejects with empty data, unless it is null.
    pub fn data_only_of(self, needs_data: impl Fn(&str) -> bool + Send + Sync + 'a) -> Self {
        TreeReader { needs_data: Box::new(needs_data), ..self }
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
                let is_read = length == 0 || (self.needs_data)(&visit.path);
                let data = is_read.then(|| self.client.get_data(&visit.path, false));
                let acl = self.client.get_acl(&visit.path);
                self.sent_bytes += length;
                self.sent.push_back(PendingRead { path: visit.path, length, data, acl });
            }
            let Some(PendingRead { path, length, data, acl }) = self.sent.pop_front() else {
                return Ok(None);
            };
            self.sent_bytes -= length;
            let acl = acl.await;
            let data = match data {
                Some(data) => data.await,
                None => {
                    acl.as_ref().map(|(_, stat)| (Some(Bytes::new()), *stat)).map_err(Error::clone)
                }
            };
            match (data, acl) {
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
