//! Keeps the list of locks up to date while a page shows it. The tree is read once; afterwards a
//! [`ChangeStream`] tells which znodes to look at.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::select_all;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use znodefs_client::{Client, Error, Operations};
use znodefs_wire::role::rule::LOCKS_PATH;
use znodefs_wire::{ErrorCode, path};

use super::clients::Hosts;
use super::problem::Problem;
use crate::cli::connector::{Connector, without_chroot};
use crate::cli::failure::Failure;
use crate::cli::tree::locks::{self, Claim, ClaimRow};
use crate::cli::tree::{is_reserved, pipeline};
use crate::cli::watch::change_stream::{ChangeStream, StreamItem};
use crate::cli::watch::watched_tree::{ChangeKind, TreeChange};

/// How long changes are collected before the claims are read again.
const INTERVAL: Duration = Duration::from_millis(200);
/// The time without a request after which the tree is no longer watched.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Tracker {
    asked: Notify,
    /// The claims by watched subtree; `None` while that is being searched.
    claims: RefCell<BTreeMap<String, Option<Vec<Claim>>>>,
    /// Why the last attempt has ended.
    problem: RefCell<Option<Problem>>,
}

impl Tracker {
    /// Returns the claims; null until the tree has been searched.
    pub fn report(&self, connector: &Connector<'_>, hosts: &Hosts) -> Result<Value, Problem> {
        self.asked.notify_one();
        let claims = self.claims.borrow();
        if claims.is_empty() || claims.values().any(Option::is_none) {
            return self.problem.borrow().clone().map_or(Ok(Value::Null), Err);
        }
        let top = connector.path_from_root("/");
        let claims = claims.values().flatten().flatten();
        let own = claims.filter(|claim| path::is_within(&claim.path, &top));
        let rows = own.map(|claim| claim.row(connector.path_in_chroot(&claim.path)));
        let rows =
            rows.map(|row| ClaimRow { host: hosts.get(&row.session).map(String::as_str), ..row });
        Ok(rows.map(|row| json!(row)).collect())
    }

    pub async fn run(&self, connector: &Connector<'_>) -> ! {
        let mut tops = vec![connector.path_from_root("/")];
        if !path::is_within(LOCKS_PATH, &tops[0]) {
            tops.push(LOCKS_PATH.into());
        }
        let servers = without_chroot(connector.servers);
        let connector = Connector { servers: &servers, ..*connector };
        loop {
            self.asked.notified().await;
            self.claims.replace(tops.iter().map(|top| (top.clone(), None)).collect());
            let followers = tops.iter().map(|top| Box::pin(self.follow(&connector, top)));
            let idle = async {
                while tokio::time::timeout(IDLE_TIMEOUT, self.asked.notified()).await.is_ok() {}
            };
            let problem = tokio::select! {
                (Err(failure), ..) = select_all(followers) => Some(failure.into()),
                () = idle => None,
            };
            self.claims.take();
            self.problem.replace(problem);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow(&self, connector: &Connector<'_>, top: &str) -> Result<!, Failure> {
        let mut stream = ChangeStream::start(connector, top, true).await?;
        let client = stream.client.clone();
        let mut candidates = Candidates::default();
        let mut is_ready = false;
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                item = stream.next() => match item? {
                    StreamItem::Change(change) if is_reserved(&client, top, &change.path) => {}
                    StreamItem::Change(change) => candidates.note(change),
                    StreamItem::Ready(_) => (is_ready, candidates.have_changed) = (true, true),
                },
                _ = ticks.tick(), if is_ready => {
                    match candidates.changed_claims(&client).await {
                        Ok(Some(mut claims)) => {
                            locks::add_owners(&mut claims, connector, &client).await;
                            self.claims.borrow_mut().insert(top.into(), Some(claims));
                        }
                        Ok(None) => {}
                        Err((_, error)) if error.is_outage() => {}
                        Err((path, error)) => return Err(Failure::operation(&path, error, |_| None)),
                    }
                    // Reading may take longer than the interval, and must not starve the stream.
                    ticks.reset();
                }
            }
        }
    }
}

/// The znodes that may be claims.
#[derive(Default)]
struct Candidates {
    /// Znodes whose stat has not been read since they were created or changed.
    unchecked: BTreeSet<String>,
    paths: BTreeSet<String>,
    /// The claims must be read again.
    have_changed: bool,
}

impl Candidates {
    fn note(&mut self, change: TreeChange) {
        self.have_changed |= self.paths.remove(&change.path);
        match change.kind {
            ChangeKind::Deleted => self.unchecked.remove(&change.path),
            _ => self.unchecked.insert(change.path),
        };
    }

    /// Returns the claims if they may have changed. Can be retried after a failure.
    async fn changed_claims(
        &mut self,
        client: &Client,
    ) -> Result<Option<Vec<Claim>>, (String, Error)> {
        let ask = |path: &&String| client.stat(path, false);
        pipeline(&self.unchecked, ask, |path, reply| match reply {
            Ok(stat) if znodefs_common::claims::may_be_claim(path, &stat) => {
                self.have_changed |= self.paths.insert(path.clone());
                Ok(())
            }
            Err(error) if !matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {
                Err((path.clone(), error))
            }
            _ => Ok(()),
        })
        .await?;
        self.unchecked.clear();
        if !self.have_changed {
            return Ok(None);
        }
        let claims = locks::read_claims(client, self.paths.iter().cloned().collect()).await?;
        self.have_changed = false;
        Ok(Some(claims))
    }
}
