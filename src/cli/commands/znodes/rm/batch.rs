//! Deletes a list of znodes or subtrees with pipelined requests, in the order and with the results
//! of deleting one at a time.
//!
//! A lost connection leaves many deletions in doubt instead of one. So each batch first reads the
//! identities of its znodes. A retry can then complete the deletions without deleting a newer znode
//! of the same name.

use std::collections::HashSet;

use tokio::task::JoinSet;
use znodefs_client::recipe::subtree::WINDOW;
use znodefs_client::{Client, Error, Operations};
use znodefs_wire::{ErrorCode, OpCode, Stat};

use crate::cli::tree::ancestry;
use crate::cli::tree::remove::remove_subtree;
use crate::cli::tree::walk::TreeWalk;

/// The size of the largest subtree that is pipelined with other paths. A larger one fills a
/// pipeline by itself.
const SMALL_SUBTREE_MAX: usize = 50;

/// The result for a path. An error comes with the znode that has caused it.
pub type Removed = Result<(), (String, Error)>;

/// A path, and what it named before its deletion was sent.
struct Target<'a> {
    path: &'a str,
    before: Result<Option<Stat>, Error>,
    /// The znodes to delete, children first. `None` if it cannot be pipelined with others.
    znodes: Option<Vec<String>>,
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
            for run in
                targets.chunk_by(|target, next| target.znodes.is_some() && next.znodes.is_some())
            {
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
        let mut walks = JoinSet::new();
        for (path, stat) in paths.iter().zip(stats) {
            let before = stat.await;
            let has_no_children = match &before {
                Ok(stat) => stat.is_none_or(|stat| stat.num_children == 0),
                Err(_) => false,
            };
            let is_one_znode = has_no_children || !self.recursive;
            if let Ok(Some(stat)) = before
                && !is_one_znode
                && (stat.num_children as usize) < SMALL_SUBTREE_MAX
            {
                let index = targets.len();
                let client = self.client.clone();
                let top = path.clone();
                walks.spawn(async move { (index, read_small_subtree(&client, &top).await) });
            }
            targets.push(Target { path, before, znodes: is_one_znode.then(|| vec![path.clone()]) });
        }

        for (index, znodes) in walks.join_all().await {
            targets[index].znodes = znodes;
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
        let send = |target: &Target<'_>| {
            let znodes = target.znodes.iter().flatten();
            Vec::from_iter(znodes.map(|znode| self.client.delete(znode, self.version)))
        };
        let sent = Vec::from_iter(targets.iter().map(send));

        let mut was_interrupted = false;
        for (target, replies) in targets.iter().zip(sent) {
            let is_subtree = replies.len() > 1;
            let mut removed = Ok(());
            let mut loss = None;
            for (znode, reply) in target.znodes.iter().flatten().zip(replies) {
                match reply.await {
                    Err(error) if is_subtree && error.code() == Some(ErrorCode::NoNode) => {}
                    Err(error) => {
                        loss = loss.or_else(|| error.is_outcome_unknown().then(|| error.clone()));
                        removed = removed.and(Err((znode.clone(), error)));
                    }
                    Ok(()) => {}
                }
            }

            // Without -r, it may have overtaken the repeated deletions of its children.
            let tries_again = (self.recursive || was_interrupted)
                && matches!(&removed, Err((_, error)) if error.code() == Some(ErrorCode::NotEmpty));
            let is_interrupted = loss.is_some();
            report(match loss {
                Some(loss) if was_interrupted => self.complete(target, loss).await,
                _ if tries_again => self.remove(target.path).await,
                _ => removed,
            });
            was_interrupted |= is_interrupted;
        }
    }

    /// Completes a deletion whose reply was lost. Returns `loss` if its outcome stays unknown.
    async fn complete(&self, Target { path, before, .. }: &Target<'_>, loss: Error) -> Removed {
        let synced = self.client.sync(path);
        let now = self.client.exists(path, false);
        let error = match (before, synced.await.and(now.await)) {
            (Ok(Some(before)), Ok(Some(now))) if now.czxid == before.czxid => {
                return self.remove(path).await;
            }
            (Ok(Some(_)), Ok(None)) => return Ok(()),
            (Ok(None), Ok(None)) => {
                let code = ErrorCode::NoNode;
                let operation = OpCode::Delete;
                Error::Service { code, operation, path: path.to_string() }
            }
            _ => loss,
        };
        Err((path.to_string(), error))
    }
}

/// Returns the znodes of a subtree, children first. Returns `None` if it is large, cannot be read, or
/// has a top that may not be deleted, and so keeps its children.
async fn read_small_subtree(client: &Client, top: &str) -> Option<Vec<String>> {
    // The servers check the version after the permissions, so this deletes nothing.
    let probe = client.delete(top, Some(i32::MIN));
    let mut walk = TreeWalk::new(client, top);
    let mut znodes = Vec::new();
    while let Some(visit) = walk.next().await.ok()? {
        znodes.push(visit.path);
        if znodes.len() > SMALL_SUBTREE_MAX {
            return None;
        }
    }
    znodes.reverse();
    probe.await.is_err_and(|error| error.code() == Some(ErrorCode::BadVersion)).then_some(znodes)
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
