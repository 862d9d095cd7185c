//! The load generator: clients of the Rust library that each keep many requests in flight. The
//! requests are those of the ZooKeeper paper: reads and writes of 1 KiB.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use znodefs::CreateMode;
use znodefs::acl::Acl;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs::wire::Request;
use znodefs_tests::deadline::pause;

use crate::compare::now;
use crate::tls::Certificates;

/// The znodes that clients read and write.
const PATHS: usize = 100;
const DATA: Bytes = Bytes::from_static(&[b'x'; 1024]);

/// How many requests are in flight.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The clients of each server.
    clients: usize,
    /// The requests that a client has in flight.
    window: usize,
}

impl Load {
    pub const DEFAULT: Load = Load { clients: 4, window: 64 };
    pub const HEAVY: Load = Load { clients: 10, window: 100 };
}

/// Successful requests so far.
#[derive(Default)]
pub struct Counts {
    pub reads: AtomicU64,
    pub writes: AtomicU64,
}

/// Running clients.
pub struct Workload {
    pub counts: Arc<Counts>,
    stops: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

/// Returns options for clients that survive the failures of servers.
pub fn options() -> ClientOptions {
    ClientOptions {
        session_timeout: Duration::from_secs(30),
        connect_timeout: Some(Duration::from_secs(60)),
        renew_session: true,
        ..ClientOptions::default()
    }
}

fn path(number: usize) -> String {
    format!("/load/{}", number % PATHS)
}

/// Creates the znodes of the load.
pub async fn prepare(servers: &str) -> Result<()> {
    let client = Client::connect(&servers.parse()?, options()).await?;
    if client.exists("/load", false).await?.is_none() {
        client.create("/load", None, Acl::open(), CreateMode::Persistent).await?;
        for number in 0..PATHS {
            let create =
                client.create(&path(number), Some(DATA), Acl::open(), CreateMode::Persistent);
            create.await?;
        }
    }
    Ok(client.close().await?)
}

impl Workload {
    /// Starts clients of these servers, each of which may be a list.
    pub fn start(
        runtime: &Runtime,
        servers: &[String],
        tls: Option<&Certificates>,
        load: Load,
        reads_percent: u64,
    ) -> Result<Workload> {
        let (counts, stops) = (Arc::new(Counts::default()), Arc::new(AtomicBool::new(false)));
        let connect = |number: usize| {
            let servers = servers[number % servers.len()].parse()?;
            let options = ClientOptions { tls: tls.map(|tls| tls.client(number)), ..options() };
            anyhow::Ok(runtime.block_on(Client::connect(&servers, options))?)
        };
        let connected: Result<Vec<Client>> =
            (0..load.clients * servers.len()).map(connect).collect();
        let start = |client| {
            let (counts, stops) = (Arc::clone(&counts), Arc::clone(&stops));
            runtime.spawn(
                async move { send(client, load.window, reads_percent, &counts, &stops).await },
            )
        };
        let clients = connected?.into_iter().map(start).collect();
        Ok(Workload { counts, stops, clients })
    }

    /// Returns the number of successful requests.
    pub fn count(&self) -> u64 {
        self.counts.reads.load(Ordering::Relaxed) + self.counts.writes.load(Ordering::Relaxed)
    }

    /// Returns the successful requests per second.
    pub fn rate(&self, duration: Duration) -> f64 {
        let (start, before): (Instant, u64) = (now(), self.count());
        pause(duration);
        (self.count() - before) as f64 / start.elapsed().as_secs_f64()
    }

    /// Stops the clients.
    pub fn stop(self, runtime: &Runtime) {
        self.stops.store(true, Ordering::Relaxed);
        for client in self.clients {
            // A panic was already reported.
            let _ = runtime.block_on(client);
        }
    }
}

async fn send(
    client: Client,
    window: usize,
    reads_percent: u64,
    counts: &Counts,
    stops: &AtomicBool,
) {
    let mut in_flight = VecDeque::with_capacity(window);
    let mut number = 0;
    while !stops.load(Ordering::Relaxed) {
        while in_flight.len() < window {
            number += 1;
            let path = path(number);
            // Spreads the reads evenly.
            let is_read = (number as u64 * 37) % 100 < reads_percent;
            let request = match is_read {
                true => Request::GetData { path: &path, watch: false },
                false => Request::SetData { path: &path, data: Some(DATA), version: -1 },
            };
            in_flight.push_back((is_read, client.submit(&request)));
        }
        for (is_read, pending) in in_flight.drain(..window / 2) {
            if pending.await.is_ok() {
                let count = if is_read { &counts.reads } else { &counts.writes };
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
    for (_, pending) in in_flight {
        let _ = pending.await;
    }
    // Otherwise the session expires.
    let _ = client.close().await;
}
