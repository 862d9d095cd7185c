//! The recent deletions that a client was notified of, with `ssl.roles`. No I/O.
//!
//! install(1) deletes a file, recreates it with mode 0600, and makes it readable at the end. A
//! client that sets its watch again in between would get `NoAuth` and no watch. With this record,
//! the client gets `NoNode` instead, and `NodeCreated` once it may read the znode.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use znodefs_core::tree::WatchKind;
use znodefs_core::tree::read_request::ReadOutcome;
use znodefs_wire::{ErrorCode, Request};

const REMEMBERED_MAX: usize = 64;

/// The hashes of the paths, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Deletions(VecDeque<u64>);

impl Deletions {
    pub(crate) fn note(&mut self, path: &str) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(hash(path));
    }

    /// Turns `NoAuth` into `NoNode` if a client tries to watch a znode that it saw deleted, and
    /// that was recreated unreadable. Once a watch is set, further requests get `NoAuth`.
    pub(crate) fn hide_recreated<'r>(
        &mut self,
        request: &Request<'r>,
        outcome: &mut ReadOutcome<'r>,
    ) {
        let (path, watches_missing) = match *request {
            _ if self.0.is_empty() => return,
            Request::Exists { path, watch: true } => (path, true),
            Request::GetData { path, watch: true } => (path, false),
            _ => return,
        };
        let deleted = hash(path);
        if outcome.error == Some(ErrorCode::NoAuth) && self.0.contains(&deleted) {
            outcome.error = Some(ErrorCode::NoNode);
            outcome.watch = watches_missing.then_some((path, WatchKind::Data));
        }
        if outcome.watch.is_some() {
            self.0.retain(|it| *it != deleted);
        }
    }
}

fn hash(path: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish()
}
