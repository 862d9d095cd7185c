//! Deletes a list of znodes with pipelined requests, and with the results of deleting one at a time.
//!
//! A lost connection leaves many deletions in doubt instead of one. To complete the others without
//! deleting a successor of the same name, each batch first reads which znodes it means.

use std::collections::HashSet;

use znodefs::client::{Client, Error, Operations};
use znodefs::recipe::subtree::WINDOW;
use znodefs::wire::OpCode;
use znodefs::{ErrorCode, Stat};

use crate::cli::tree::ancestry;
use crate::cli::tree::remove::remove_subtree;

/// The result for a path. An error comes with the znode that has caused it.
pub type Removed = Result<(), (String, Error)>;

/// A path, and what it named before its deletion was sent.
struct Target<'a> {
    path: &'a str,
    before: Result<Option<Stat>, Error>,
}

pub struct Remover<'a> {
    pub client: &'a Client,
    pub recursive: bool,
    pub version: Option<i32>,
    /// Gets the number of znodes deleted and found in a subtree.
    pub progress: fn(usize, usize),
}

impl Remover<'_> {
    /// Deletes the znodes in order, and passes on the result of each.
    pub async fn remove_all(&self, mut paths: &[String], mut report: impl FnMut(Removed)) {
        while !paths.is_empty() {
            let batch;
            (batch, paths) = paths.split_at(batch_length(paths));
            if let [path] = batch {
                report(self.remove(path).await);
                continue;
            }

            let targets = self.read_targets(batch).await;
            let is_single = |target: &Target<'_>| {
                let has_children = matches!(target.before, Ok(Some(stat)) if stat.num_children > 0);
                !(self.recursive && (has_children || target.before.is_err()))
            };
            for run in targets.chunk_by(|one, next| is_single(one) && is_single(next)) {
                match run {
                    [target] => report(self.remove(target.path).await),
                    _ => self.remove_pipelined(run, &mut report).await,
                }
            }
        }
    }

    async fn read_targets<'p>(&self, paths: &'p [String]) -> Vec<Target<'p>> {
        let stats = Vec::from_iter(paths.iter().map(|path| self.client.exists(path, false)));
        let mut targets = Vec::with_capacity(paths.len());
        for (path, stat) in paths.iter().zip(stats) {
            targets.push(Target { path, before: stat.await });
        }
        targets
    }

    async fn remove(&self, path: &str) -> Removed {
        if self.recursive {
            return remove_subtree(self.client, path, self.progress).await;
        }
        self.client.delete(path, self.version).await.map_err(|error| (path.into(), error))
    }

    async fn remove_pipelined(&self, targets: &[Target<'_>], report: &mut impl FnMut(Removed)) {
        let delete = |target: &Target<'_>| self.client.delete(target.path, self.version);
        let replies = Vec::from_iter(targets.iter().map(delete));
        let mut was_interrupted = false;
        for (target, reply) in targets.iter().zip(replies) {
            let Err(error) = reply.await else {
                report(Ok(()));
                continue;
            };
            let is_in_doubt = error.is_outcome_unknown();
            // After an interruption, it may have overtaken the deletions of its children.
            let tries_again = self.recursive || was_interrupted;
            report(if is_in_doubt && was_interrupted {
                self.complete(target, error).await
            } else if tries_again && error.code() == Some(ErrorCode::NotEmpty) {
                self.remove(target.path).await
            } else {
                Err((target.path.into(), error))
            });
            was_interrupted |= is_in_doubt;
        }
    }

    /// Completes a deletion whose reply was lost. Returns `loss` if its outcome stays unknown.
    async fn complete(&self, Target { path, before }: &Target<'_>, loss: Error) -> Removed {
        let (synced, now) = (self.client.sync(path), self.client.exists(path, false));
        let error = match (before, synced.await.and(now.await)) {
            (Ok(Some(before)), Ok(Some(now))) if now.czxid == before.czxid => {
                return self.remove(path).await;
            }
            (Ok(Some(_)), Ok(None)) => return Ok(()),
            (Ok(None), Ok(None)) => {
                let (code, operation) = (ErrorCode::NoNode, OpCode::Delete);
                Error::Service { code, operation, path: path.to_string() }
            }
            _ => loss,
        };
        Err((path.to_string(), error))
    }
}

/// Returns how many paths form the next batch. It ends before a path that an earlier deletion in it
/// would decide: the same path again, or a descendant.
fn batch_length(paths: &[String]) -> usize {
    let mut earlier = HashSet::new();
    let mut length = 0;
    for path in paths.iter().take(WINDOW) {
        if ancestry(path).any(|ancestor| earlier.contains(ancestor)) {
            break;
        }
        earlier.insert(path.as_str());
        length += 1;
    }
    length
}
