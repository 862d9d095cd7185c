//! Finds the replicas of an ensemble by their IDs, when a query needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;
use znodefs_client::{Client, ClientOptions, format_address};
use znodefs_common::history::{Query, Record};

use super::answer::Answer;
use crate::cli::connector::{self, Connector, without_chroot};
use crate::cli::ensemble_status::addresses::candidates;
use crate::cli::ensemble_status::{read_members, server_id};
use crate::cli::failure::Failure;

/// How long to wait for a replica that may be down, while another one answers.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

pub struct Replicas<'a> {
    connector: Connector<'a>,
    /// The addresses of those that have answered.
    found: BTreeMap<u8, String>,
    /// The attempts to reach all others, once the search has begun.
    search: Option<JoinSet<Option<(u8, String)>>>,
}

/// Opens a session on exactly this server.
async fn open(address: String, options: ClientOptions) -> Option<Client> {
    Client::connect(&address.parse().ok()?, options).await.ok()
}

impl<'a> Replicas<'a> {
    pub fn new(connector: &Connector<'a>) -> Replicas<'a> {
        Replicas { connector: *connector, found: BTreeMap::new(), search: None }
    }

    /// Opens a session, without a chroot, on a replica that is not among `asked`, and returns it with
    /// its ID. Fails only if not even the first one answers.
    pub async fn next(&mut self, asked: &[u8]) -> Result<Option<(u8, Client)>, Failure> {
        if asked.is_empty() {
            let client = self.open_any().await?;
            return Ok(Some((server_id(&client).0 as u8, client)));
        }
        while let Some(id) = self.find(|id| !asked.contains(&id)).await {
            if let Some(client) = self.open(id).await {
                return Ok(Some((id, client)));
            }
        }
        Ok(None)
    }

    /// Returns the answer of one replica; nothing if it is down.
    pub async fn ask(&mut self, id: u8, query: &Query) -> Vec<Record> {
        self.find(|found| found == id).await;
        let Some(client) = self.open(id).await else { return Vec::new() };
        let answer = Answer::new(&client, query).all().await;
        connector::close(&client).await;
        answer.map_or(Vec::new(), |(records, _)| records)
    }

    async fn open_any(&self) -> Result<Client, Failure> {
        let servers = &without_chroot(self.connector.servers);
        Connector { servers, ..self.connector }.open_for_reads().await
    }

    /// Forgets a replica that no longer answers.
    async fn open(&mut self, id: u8) -> Option<Client> {
        let address = self.found.remove(&id)?;
        let client = open(address.clone(), self.options()?).await?;
        self.found.insert(id, address);
        Some(client)
    }

    fn options(&self) -> Option<ClientOptions> {
        let options = self.connector.client_options().ok()?;
        let connect_timeout = options.connect_timeout.map(|time| time.min(CONNECT_TIME_MAX));
        Some(ClientOptions { only_reads: true, connect_timeout, ..options })
    }

    /// Waits until a wanted replica has answered, or all attempts have ended.
    async fn find(&mut self, is_wanted: impl Fn(u8) -> bool) -> Option<u8> {
        if self.search.is_none() {
            self.search = Some(self.begin_search().await);
        }
        loop {
            if let Some(id) = self.found.keys().copied().find(|id| is_wanted(*id)) {
                return Some(id);
            }
            self.found.extend(self.search.as_mut()?.join_next().await?.ok().flatten());
        }
    }

    async fn begin_search(&self) -> JoinSet<Option<(u8, String)>> {
        let given = self.connector.servers.servers.iter();
        let mut addresses: BTreeSet<_> =
            given.map(|(host, port)| format_address(host, *port)).collect();
        if let Ok(client) = self.open_any().await {
            let members = read_members(&client).await.unwrap_or_default();
            connector::close(&client).await;
            for member in &members {
                addresses.extend(candidates(&self.connector, member, &members).await);
            }
        }

        let identify = |address: String| {
            let options = self.options();
            async move {
                let client = open(address.clone(), options?).await?;
                let id = server_id(&client).0 as u8;
                connector::close(&client).await;
                Some((id, address))
            }
        };
        addresses.into_iter().map(identify).collect()
    }
}
