//! Clients that write one value after the other, and the times of their acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use znodefs::CreateMode;
use znodefs::acl::Acl;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs_tests::wait_until;

use crate::failover::etcd::EtcdClient;
use crate::failover::now;

const LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub enum Protocol {
    ZooKeeper,
    Etcd,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connected,
    Writing,
    Stopped,
}

enum Writer {
    ZooKeeper(Client),
    Etcd(EtcdClient),
}

pub struct Writers {
    phase: watch::Sender<Phase>,
    times: Arc<Mutex<Vec<Instant>>>,
    failures: Arc<AtomicUsize>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Connects `count` clients, which do not write yet.
    pub fn connect(
        runtime: &Runtime,
        protocol: Protocol,
        servers: &[String],
        count: usize,
    ) -> Writers {
        let (phase, times) =
            (watch::Sender::new(Phase::Connected), Arc::<Mutex<Vec<_>>>::default());
        let failures = Arc::<AtomicUsize>::default();
        let start = |number: usize| {
            let failures = Arc::clone(&failures);
            let mut writer = runtime.block_on(Writer::connect(protocol, servers, number));
            let (mut phase, times) = (phase.subscribe(), Arc::clone(&times));
            runtime.spawn(async move {
                let _ = phase.wait_for(|phase| *phase != Phase::Connected).await;
                while *phase.borrow() == Phase::Writing {
                    if writer.write().await {
                        times.lock().push(now());
                    } else {
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                }
                if let Writer::ZooKeeper(client) = writer {
                    // Otherwise the session expires.
                    let _ = client.close().await;
                }
            })
        };
        let tasks = (0..count).map(start).collect();
        Writers { phase, times, failures, tasks }
    }

    pub fn start(&self) {
        self.phase.send_replace(Phase::Writing);
    }

    /// Returns the number of writes that have failed so far.
    pub fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// Waits for `count` further acknowledgements.
    pub fn wait_for(&self, count: usize) {
        let wanted = self.times.lock().len() + count;
        wait_until("writes flow", LIMIT, || self.times.lock().len() >= wanted);
    }

    /// Stops the clients, and returns the longest time without an acknowledgement since `moment`.
    pub fn stop(self, runtime: &Runtime, moment: Instant) -> Duration {
        self.phase.send_replace(Phase::Stopped);
        for task in self.tasks {
            runtime.block_on(task).expect("a writer that does not panic");
        }
        let mut times = std::mem::take(&mut *self.times.lock());
        times.retain(|time| *time > moment);
        times.push(moment);
        times.sort();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

impl Writer {
    async fn connect(protocol: Protocol, servers: &[String], number: usize) -> Writer {
        if let Protocol::Etcd = protocol {
            return Writer::Etcd(EtcdClient::new(&servers[number % servers.len()]));
        }
        let servers = servers.join(",").parse().expect("a connect string");
        let options = ClientOptions {
            session_timeout: Duration::from_secs(30),
            connect_timeout: Some(LIMIT),
            ..ClientOptions::default()
        };
        Writer::ZooKeeper(Client::connect(&servers, options).await.expect("a session"))
    }

    /// Returns whether the write was acknowledged.
    async fn write(&mut self) -> bool {
        match self {
            Writer::ZooKeeper(client) => {
                let data = Some(Bytes::from_static(&[7; 100]));
                let mode = CreateMode::PersistentSequential;
                client.create("/bench-", data, Acl::open(), mode).await.is_ok()
            }
            Writer::Etcd(client) => client.put().await,
        }
    }
}
