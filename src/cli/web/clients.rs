//! Keeps the list of clients up to date while a page shows the busiest, or the host of a session.

use std::cell::{Ref, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ensemble::Monitor;
use crate::cli::connector::Connector;
use crate::cli::ensemble_status::census::{Census, ClientList};
use crate::cli::failure::Failure;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time without a request after which the sessions on the servers are closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const BUSIEST_MAX: usize = 10;

/// The name or address of each session's host.
pub type Hosts = HashMap<String, String>;

#[derive(Default)]
pub struct Tracker {
    asked: Notify,
    busiest: RefCell<Value>,
    hosts: RefCell<Hosts>,
}

impl Tracker {
    /// Returns null until the servers have answered.
    pub fn busiest(&self) -> Value {
        self.asked.notify_one();
        self.busiest.borrow().clone()
    }

    pub fn hosts(&self) -> Ref<'_, Hosts> {
        self.asked.notify_one();
        self.hosts.borrow()
    }

    pub async fn run(&self, connector: &Connector<'_>, monitor: &Monitor) -> Result<!, Failure> {
        loop {
            self.asked.notified().await;
            let mut census = Census::new(connector)?;
            loop {
                if let Some(ensemble) = monitor.latest() {
                    self.publish(census.take(&ensemble).await);
                }
                sleep(INTERVAL).await;
                if timeout(IDLE_TIMEOUT, self.asked.notified()).await.is_err() {
                    break;
                }
            }
            self.busiest.take();
            census.close().await;
        }
    }

    fn publish(&self, ClientList { rows, partial, missing }: ClientList) {
        let connections = rows.iter().map(|row| &row.connection);
        self.hosts.replace(
            connections
                .map(|connection| (connection.session.to_string(), connection.host_or_address()))
                .collect(),
        );
        let busiest = &rows[..rows.len().min(BUSIEST_MAX)];
        let notes = [missing, partial].concat();
        self.busiest.replace(json!({ "busiest": busiest, "total": rows.len(), "notes": notes }));
    }
}
