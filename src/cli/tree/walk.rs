//! Walks a subtree in depth-first order, parents before children, with pipelined requests.

use std::future::Future;
use std::pin::Pin;

use znodefs::client::{Client, Error, Operations};
use znodefs::{ErrorCode, Stat, path};

use crate::cli::failure::{Failure, no_node_hint, print_message};

/// The greatest number of requests in flight.
const WINDOW: usize = 500;

type ChildrenRequest = Pin<Box<dyn Future<Output = Result<(Vec<String>, Stat), Error>> + Send>>;

/// A znode of the walk.
pub struct Visit {
    pub path: String,
    pub stat: Stat,
    /// Levels below the top znode.
    pub depth: usize,
    /// No sibling follows.
    pub is_last: bool,
}

pub struct TreeWalk<'a> {
    client: &'a Client,
    /// Children are not visited below this many levels.
    depth_max: usize,
    /// Znodes to visit, the next one last.
    stack: Vec<PendingVisit>,
    /// The top znode has been visited.
    started: bool,
}

struct PendingVisit {
    path: String,
    depth: usize,
    is_last: bool,
    /// The request in flight.
    listing: Option<ChildrenRequest>,
}

impl<'a> TreeWalk<'a> {
    pub fn new(client: &'a Client, path: &str) -> TreeWalk<'a> {
        TreeWalk::with_depth(client, path, usize::MAX)
    }

    /// Visits only `depth_max` levels below `path`.
    pub fn with_depth(client: &'a Client, path: &str, depth_max: usize) -> TreeWalk<'a> {
        let top = PendingVisit { path: path.to_string(), depth: 0, is_last: true, listing: None };
        TreeWalk { client, depth_max, stack: vec![top], started: false }
    }

    /// Returns the next znode; `None` at the end. Skips znodes that are deleted during the walk.
    pub async fn next(&mut self) -> Result<Option<Visit>, (String, Error)> {
        loop {
            self.send_requests();
            let Some(PendingVisit { path, depth, is_last, listing: Some(listing) }) =
                self.stack.pop()
            else {
                return Ok(None);
            };
            match listing.await {
                Ok((mut names, stat)) => {
                    self.started = true;
                    if depth == self.depth_max {
                        names.clear();
                    }
                    names.sort_unstable_by(|a, b| b.cmp(a));
                    self.stack.extend(names.iter().enumerate().map(|(index, name)| PendingVisit {
                        path: path::join(&path, name),
                        depth: depth + 1,
                        is_last: index == 0,
                        listing: None,
                    }));
                    return Ok(Some(Visit { path, stat, depth, is_last }));
                }
                Err(error) if self.started && error.code() == Some(ErrorCode::NoNode) => {}
                Err(error) => return Err((path, error)),
            }
        }
    }

    /// Like [`next`](Self::next), but continues after unreadable znodes. Keeps the last such
    /// failure in `unreadable`, which sets the exit code, and prints the earlier ones.
    pub async fn next_readable(
        &mut self,
        unreadable: &mut Result<(), Failure>,
    ) -> Result<Option<Visit>, Failure> {
        loop {
            let (path, error) = match self.next().await {
                Ok(visit) => return Ok(visit),
                Err(failed) => failed,
            };
            let is_unreadable = error.code() == Some(ErrorCode::NoAuth);
            let failure = Failure::operation(&path, error, |code| no_node_hint(&path, code));
            if !is_unreadable {
                return Err(failure);
            }
            if let Err(earlier) = std::mem::replace(unreadable, Err(failure)) {
                print_message(earlier.message());
            }
        }
    }

    /// Refills the window if the next znode has not been requested yet.
    fn send_requests(&mut self) {
        if matches!(self.stack.last(), Some(PendingVisit { listing: None, .. })) {
            for entry in self.stack.iter_mut().rev().take(WINDOW) {
                if entry.listing.is_none() {
                    let listing = self.client.get_children(&entry.path, false);
                    entry.listing = Some(Box::pin(listing));
                }
            }
        }
    }
}
