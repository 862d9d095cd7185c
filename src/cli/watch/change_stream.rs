//! The client's [`Changes`] in a session of their own, with messages about outages.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use znodefs_client::recipe::{Changes, WatchItem};
use znodefs_client::{Client, Delivery, Error};
use znodefs_wire::{ErrorCode, Zxid};

use super::watched_tree::TreeChange;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};

pub enum StreamItem {
    Change(TreeChange),
    /// All znodes that existed when the watch was set, at this transaction, have been reported.
    Ready(Zxid),
}

pub struct ChangeStream {
    pub client: Client,
    path: String,
    changes: Changes,
}

impl Drop for ChangeStream {
    /// Ends the watch with its session. Before 3.9, ZooKeeper logs a removal as an error.
    fn drop(&mut self) {
        drop(self.client.close());
    }
}

impl ChangeStream {
    /// Sets the watch and starts to read the existing znodes.
    pub async fn start(
        connector: &Connector<'_>,
        path: &str,
        is_recursive: bool,
    ) -> Result<ChangeStream, Failure> {
        let client = connector.open_without_chroot_check(|_: Delivery<'_>| {}, true).await?;
        let changes =
            if is_recursive { client.watch_subtree(path).await } else { client.watch(path).await };
        let changes = changes.map_err(|error| {
            Failure::operation(path, error, |code| {
                let is_old = code == ErrorCode::Unimplemented;
                is_old.then(|| "'znode watch' requires ZooKeeper 3.6 or newer".into())
            })
        })?;
        Ok(ChangeStream { client, path: path.into(), changes: changes.unbounded() })
    }

    /// Waits for the next item. Cancel-safe.
    pub async fn next(&mut self) -> Result<StreamItem, Failure> {
        loop {
            let item = self.changes.next().await.unwrap_or(Err(Error::Closed));
            let message = match item.map_err(|error| self.failure(error))? {
                WatchItem::Change { kind, path, zxid, .. } => {
                    return Ok(StreamItem::Change(TreeChange { kind, path, zxid }));
                }
                WatchItem::Ready(zxid) => return Ok(StreamItem::Ready(zxid)),
                WatchItem::Disconnected => "connection lost; reconnecting".into(),
                WatchItem::CaughtUp { outage, is_new_session, changes, .. } => {
                    let seconds = outage.as_secs_f64();
                    let session = if is_new_session { " with a new session" } else { "" };
                    let changes = match changes {
                        0 => "no changes".to_string(),
                        1 => "1 change".to_string(),
                        changes => format!("{changes} changes"),
                    };
                    format!(
                        "reconnected after {seconds:.1} s{session}; {changes} during the outage"
                    )
                }
                _ => continue,
            };
            print_message(&format!("{}: {message}", self.path));
        }
    }

    /// Returns the next item if it is available without waiting.
    pub fn try_next(&mut self) -> Result<Option<StreamItem>, Failure> {
        match pin!(self.next()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(item) => item.map(Some),
            Poll::Pending => Ok(None),
        }
    }

    fn failure(&self, error: Error) -> Failure {
        let top = &self.path;
        match &error {
            Error::AuthFailed { .. } => Failure::failed(format!("{top}: authentication failed")),
            Error::Closed => Failure::failed(format!("{top}: session closed")),
            Error::Service { path, .. } => Failure::operation(path, error.clone(), |_| None),
            _ => Failure::operation(top, error, |_| None),
        }
    }
}
