//! The last deletions that a client of an ensemble with roles has heard of. No I/O.
//!
//! `install` deletes a file, creates it privately and opens it at the end. A client that sets its
//! watch again in between would get `NoAuth` and no watch. For this client the znode stays missing
//! instead, and `NodeCreated` follows when it may read it.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use znodefs::ErrorCode;
use znodefs::wire::Request;
use znodefs_core::tree::WatchKind;
use znodefs_core::tree::read_request::ReadOutcome;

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

    /// Turns the refusal of a watch on a deleted znode's successor into `NoNode`. Only until a
    /// watch is set: a client that asks again learns the truth.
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
