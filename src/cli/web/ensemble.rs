//! Queries the servers once a second, as `znode top` does, and keeps the samples for the graphs.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior};
use znodefs_client::Operations;

use super::session::Session;
use crate::cli::connector::Connector;
use crate::cli::ensemble_status::rates::RateMeter;
use crate::cli::ensemble_status::{EnsembleStatus, LeaderAddress, ServerStatus, lag};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often to look for new members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// The number of samples in the graphs.
const HISTORY_LENGTH: usize = 180;

#[derive(Default)]
pub struct Monitor {
    latest: RefCell<Latest>,
}

#[derive(Default)]
struct Latest {
    ensemble: EnsembleStatus,
    /// Requests per second by address.
    requests: HashMap<String, u64>,
    /// The oldest first.
    history: VecDeque<Sample>,
}

/// A point of each graph; `None` if unknown.
#[derive(Serialize)]
struct Sample {
    /// Seconds since the start.
    time: f64,
    requests: Option<u64>,
    writes: Option<u64>,
    /// The duration of a `sync`, which goes to the leader and back, in milliseconds.
    latency: Option<f64>,
    sessions: Option<u64>,
    connections: u64,
}

impl Monitor {
    pub async fn run(&self, connector: &Connector<'_>, session: &Session) -> ! {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let started = Instant::now();
        let mut meter = RateMeter::default();
        let mut measured = started;
        let mut next_search = started;
        let mut known = EnsembleStatus::query(connector).await;
        loop {
            ticks.tick().await;
            let mut ensemble = known.query_again(connector.tls).await;
            // Without a leader a search finds no members, and the missing ones would be forgotten.
            if Instant::now() >= next_search && has_quorum(&ensemble) {
                next_search = Instant::now() + SEARCH_INTERVAL;
                let found = EnsembleStatus::query(connector).await;
                if has_quorum(&found) {
                    known = found;
                    ensemble = known.query_again(connector.tls).await;
                }
            }
            let now = Instant::now();
            let seconds = (now - std::mem::replace(&mut measured, now)).as_secs_f64();
            let rates = meter.measure(&ensemble, seconds.max(0.001));
            let servers = || ensemble.servers.values();
            let sample = Sample {
                time: (now - started).as_secs_f64(),
                requests: (!rates.requests.is_empty()).then(|| rates.requests.values().sum()),
                writes: ensemble.leader_zxid().map(|_| rates.writes),
                latency: latency(session).await,
                sessions: servers().filter_map(|server| number(server, "zk_global_sessions")).max(),
                connections: servers().filter_map(|server| number(server, "Connections")).sum(),
            };
            let mut latest = self.latest.borrow_mut();
            if latest.history.len() == HISTORY_LENGTH {
                latest.history.pop_front();
            }
            latest.history.push_back(sample);
            (latest.ensemble, latest.requests) = (ensemble, rates.requests);
        }
    }

    /// Returns the servers of the last sample.
    pub fn latest(&self) -> Option<EnsembleStatus> {
        let Latest { ensemble, history, .. } = &*self.latest.borrow();
        (!history.is_empty()).then(|| ensemble.clone())
    }

    /// Returns what every page shows of the ensemble; null before the first sample.
    pub fn health(&self) -> Value {
        let Latest { ensemble, history, .. } = &*self.latest.borrow();
        let with = |is_wanted: fn(&ServerStatus) -> bool| -> Vec<&String> {
            let servers = ensemble.servers.iter().filter(|(_, server)| is_wanted(server));
            servers.map(|(address, _)| address).collect()
        };
        let health = json!({
            "quorum": has_quorum(ensemble),
            "servers": ensemble.servers.len(),
            "missing": with(ServerStatus::is_missing),
            "waiting": with(|server| !server.is_missing() && !is_serving(server)),
            "warnings": ensemble.warnings().count(),
        });
        if history.is_empty() { Value::Null } else { health }
    }

    pub fn report(&self) -> Value {
        let Latest { ensemble, requests, history } = &*self.latest.borrow();
        let servers = ensemble.servers.iter().map(|(address, server)| {
            json!({
                "address": address,
                "id": number(server, "zk_server_id"),
                "role": server.values.get("Mode"),
                "leads": ensemble.leader() == LeaderAddress::At(address),
                "zxid": server.values.get("Zxid"),
                "lag": lag(ensemble.leader_zxid(), server.zxid()),
                "requests": requests.get(address),
                "outstanding": number(server, "Outstanding"),
                "connections": number(server, "Connections"),
                "znodes": number(server, "Node count"),
                "answeredAfter": server.answered_after.as_secs_f64() * 1e3,
                "missing": server.is_missing(),
                "trouble": server.trouble,
                "warning": ensemble.warning(server),
                "version": server.version(),
            })
        });
        json!({ "servers": servers.collect::<Value>(), "history": history })
    }
}

/// Returns the duration of a `sync` in milliseconds, unless it exceeds the time between samples.
async fn latency(session: &Session) -> Option<f64> {
    let started = Instant::now();
    let sync = session.while_connected(async |client| client.sync("/").await);
    tokio::time::timeout(INTERVAL, sync).await.ok()??.ok()?;
    Some(started.elapsed().as_secs_f64() * 1e3)
}

fn number(server: &ServerStatus, key: &str) -> Option<u64> {
    server.get(key).parse().ok()
}

fn has_quorum(ensemble: &EnsembleStatus) -> bool {
    ensemble.leader() != LeaderAddress::None
}

fn is_serving(server: &ServerStatus) -> bool {
    server.trouble.is_none() && server.role() != "read-only"
}
