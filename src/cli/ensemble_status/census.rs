//! The clients of all servers, the busiest first. Servers only count requests, so a rate is the
//! difference between two lists.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use znodefs_client::{Client, ClientOptions};
use znodefs_wire::SessionId;

use super::EnsembleStatus;
use super::connections::{self, Connection, ListError};
use crate::cli::connector::{self, Connector};
use crate::cli::failure::Failure;

/// The pause before another session is opened on a server that has given no list.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub const HEADINGS: [&str; 7] =
    ["HOST", "ADDRESS", "SESSION", "REPLICA", "REQ/S", "WATCHES", "EPHEMERALS"];

/// Keeps a session on each server that lists its clients.
pub struct Census {
    options: ClientOptions,
    sources: BTreeMap<String, Source>,
}

#[derive(Debug, Default)]
pub struct ClientList {
    pub rows: Vec<ClientRow>,
    /// A message for each server of which only `cons` is known.
    pub partial: Vec<String>,
    /// A message for each server whose clients are unknown.
    pub missing: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct ClientRow {
    #[serde(flatten)]
    pub connection: Connection,
    replica: String,
    /// Unknown in a server's first list.
    requests_per_second: Option<u64>,
}

/// One server.
#[derive(Default)]
struct Source {
    client: Option<Client>,
    failure: Option<(Instant, ListError)>,
    /// The time of the previous list, and its counts of requests.
    counted_at: Option<Instant>,
    counts: HashMap<(SessionId, SocketAddr), u64>,
}

impl Census {
    pub fn new(connector: &Connector<'_>) -> Result<Census, Failure> {
        let options = connector.client_options()?;
        let options = ClientOptions { read_only: true, renew_session: true, ..options };
        Ok(Census { options, sources: BTreeMap::new() })
    }

    /// Asks all serving servers at once. Rates refer to the time since the last call.
    pub async fn take(&mut self, ensemble: &EnsembleStatus) -> ClientList {
        let mut all = ClientList::default();
        let mut asking = JoinSet::new();
        let mut known = std::mem::take(&mut self.sources);
        for (address, server) in &ensemble.servers {
            if let Some(trouble) = &server.trouble {
                all.missing.push(format!("{address}: clients not listed: {trouble}"));
                continue;
            }
            let mut source = known.remove(address).unwrap_or_default();
            let address = address.clone();
            let options = self.options.clone();
            asking.spawn(async move { (source.take(&address, options).await, address, source) });
        }

        for (list, address, source) in asking.join_all().await {
            all.rows.extend(list.rows);
            all.partial.extend(list.partial);
            all.missing.extend(list.missing);
            self.sources.insert(address, source);
        }

        all.rows.sort_unstable_by_key(|ClientRow { connection, requests_per_second, .. }| {
            (Reverse((*requests_per_second, connection.requests)), connection.session)
        });
        all.partial.sort();
        all.missing.sort();
        all
    }

    pub async fn close(self) {
        for client in self.sources.into_values().filter_map(|source| source.client) {
            connector::close(&client).await;
        }
    }
}

impl Source {
    async fn take(&mut self, address: &str, options: ClientOptions) -> ClientList {
        let mut list = ClientList::default();
        let tls = options.tls.clone();
        match self.list(address, options).await {
            Ok(connections) => list.rows = self.with_rates(address, connections),
            Err(error) => match connections::cons(address, tls.as_ref()).await {
                Ok(connections) => {
                    list.rows = self.with_rates(address, connections);
                    let unknown = "hosts, watches and ephemeral znodes are unknown";
                    list.partial.push(format!("{address}: {unknown}: {error}"));
                }
                Err(cons) => {
                    list.missing.push(format!("{address}: clients not listed: {error}; {cons}"))
                }
            },
        }
        list
    }

    /// Returns the superuser's list without the session that asks for it.
    async fn list(
        &mut self,
        address: &str,
        options: ClientOptions,
    ) -> Result<Vec<Connection>, ListError> {
        if let Some((failed_at, error)) = &self.failure
            && failed_at.elapsed() < RETRY_INTERVAL
        {
            return Err(error.clone());
        }

        let limit = options.connect_timeout.unwrap_or(options.session_timeout);
        let listed = async {
            let client = match self.client.take() {
                Some(client) => client,
                None => connections::open(address, options).await?,
            };
            let late = |_| ListError::Failed("no list in time (raise --connect-timeout)".into());
            let mut all = timeout(limit, connections::list(&client)).await.map_err(late)??;
            all.retain(|connection| connection.session != client.session_id());
            self.client = Some(client);
            Ok::<_, ListError>(all)
        };
        listed.await.inspect_err(|error| self.failure = Some((Instant::now(), error.clone())))
    }

    fn with_rates(&mut self, replica: &str, connections: Vec<Connection>) -> Vec<ClientRow> {
        let period = self.counted_at.replace(Instant::now()).map(|earlier| earlier.elapsed());
        let earlier = std::mem::take(&mut self.counts);
        let row = |connection: Connection| {
            let key = (connection.session, connection.address);
            self.counts.insert(key, connection.requests);
            let count = connection.requests.saturating_sub(earlier.get(&key).copied().unwrap_or(0));
            let rate = period.map(|period| (count as f64 / period.as_secs_f64()).round() as u64);
            ClientRow { connection, replica: replica.into(), requests_per_second: rate }
        };
        connections.into_iter().map(row).collect()
    }
}

impl ClientRow {
    /// Returns the text below each of the [`HEADINGS`], not yet escaped.
    pub fn cells(&self) -> [String; 7] {
        let Connection { host, address, session, watches, ephemerals, .. } = &self.connection;
        let [rate, watches, ephemerals] = [self.requests_per_second, *watches, *ephemerals]
            .map(|number| number.map_or("-".into(), |number| number.to_string()));
        let host = host.as_deref().unwrap_or("-").into();
        let replica = self.replica.clone();
        [host, address.to_string(), session.to_string(), replica, rate, watches, ephemerals]
    }
}
