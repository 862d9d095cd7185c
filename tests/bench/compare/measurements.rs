//! The measurements that alternate between the systems, and those of a large tree.

use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use znodefs::CreateMode;
use znodefs::acl::Acl;
use znodefs::client::{Client, ClientOptions, Delivery, Operations};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs_tests::WireClient;
use znodefs_tests::deadline::pause;

use crate::compare::results::{Results, Unit};
use crate::compare::shapes::Shape;
use crate::compare::system::System;
use crate::compare::workload::{self, Load, Workload};
use crate::compare::{Settings, now};

/// The requests of each kind in a round of latencies.
const REQUESTS: usize = 200;
/// The sessions that are opened at the same time.
const AT_ONCE: usize = 64;
/// The znodes created by one request, and those of a directory.
const CREATED_AT_ONCE: usize = 100;
const DIRECTORY: usize = 1000;
/// The longest time to wait for an event.
const LIMIT: Duration = Duration::from_secs(30);

/// A measurement of a round.
#[derive(Clone, Copy, Debug)]
pub enum Measurement {
    Throughput,
    Latency,
    Writers,
    Sessions,
}

impl Measurement {
    pub const ALL: [Measurement; 4] = [
        Measurement::Throughput,
        Measurement::Latency,
        Measurement::Writers,
        Measurement::Sessions,
    ];

    pub fn run(
        self,
        runtime: &Runtime,
        settings: &Settings,
        system: &mut System,
        results: &mut Results,
    ) -> Result<()> {
        match self {
            Measurement::Throughput => {
                for &reads in &settings.reads {
                    let (rate, cpu_us) = throughput(
                        runtime,
                        system,
                        settings.load,
                        Shape::Paper(reads),
                        settings.duration,
                    )?;
                    results.add_throughput(system, reads, rate);
                    if matches!(reads, 0 | 100) {
                        let name =
                            format!("CPU time of the servers for each, with {reads} % reads");
                        results.add(system, &name, Unit::Microseconds, cpu_us);
                    }
                }
                Ok(())
            }
            // Its client has no TLS.
            Measurement::Latency if system.tls.is_some() => Ok(()),
            Measurement::Latency => latency(system, results),
            Measurement::Writers => [1, 8].into_iter().try_for_each(|count| {
                runtime.block_on(writers(count, settings.duration, system, results))
            }),
            Measurement::Sessions => runtime.block_on(sessions(settings.sessions, system, results)),
        }
    }
}

/// Returns the requests per second, and the servers' CPU time for each in microseconds.
pub fn throughput(
    runtime: &Runtime,
    system: &mut System,
    load: Load,
    shape: Shape,
    duration: Duration,
) -> Result<(f64, f64)> {
    let workload =
        Workload::start(runtime, &system.addresses(), system.tls.as_deref(), load, shape)?;
    // Until all clients are busy.
    pause(duration / 5);
    let (time, count) = (system.cpu_time()?, workload.count());
    let rate = workload.rate(duration);
    let (time, count) = (system.cpu_time()? - time, workload.count() - count);
    workload.stop(runtime);
    Ok((rate, time.as_secs_f64() * 1e6 / count as f64))
}

/// Warms up the JVMs: runs the load until the throughput stops growing.
pub fn warm_up(runtime: &Runtime, system: &mut System) -> Result<()> {
    runtime.block_on(workload::prepare(&system.ensemble.connect_string()))?;
    let (mut best, mut rounds_without_growth) = (0.0, 0);
    while system.is_java && rounds_without_growth < 3 {
        let (rate, _) =
            throughput(runtime, system, Load::DEFAULT, Shape::Paper(70), Duration::from_secs(2))?;
        eprintln!("warming up {}: {rate:.0} requests/s", system.name);
        rounds_without_growth = if rate > best * 1.05 { 0 } else { rounds_without_growth + 1 };
        best = rate.max(best);
    }
    Ok(())
}

/// Measures single requests to a follower, one after the other.
fn latency(system: &System, results: &mut Results) -> Result<()> {
    let address = &system.addresses()[usize::from(system.follower()) - 1];
    let mut client = WireClient::connect(address);
    let data = Some(Bytes::from_static(&[b'x'; 100]));
    let paths: Vec<String> = (0..REQUESTS).map(|number| format!("/latency-{number}")).collect();
    for name in ["create", "setData", "getData", "delete"] {
        let mut times = Vec::with_capacity(REQUESTS);
        for path in &paths {
            let (data, version) = (data.clone(), -1);
            let request = match name {
                "create" => {
                    let mode = CreateMode::Persistent;
                    Request::Create(CreateRequest::new(path, data, Acl::open(), mode, 0))
                }
                "setData" => Request::SetData { path, data, version },
                "getData" => Request::GetData { path, watch: false },
                _ => Request::Delete { path, version },
            };
            let start = now();
            client.try_call(&request)?.with_context(|| format!("{name} {path}"))?;
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        times.sort_by(f64::total_cmp);
        results.add(system, &format!("{name}, median"), Unit::Milliseconds, times[REQUESTS / 2]);
        if name == "setData" {
            let slow = times[REQUESTS * 99 / 100];
            results.add(system, &format!("{name}, 99th percentile"), Unit::Milliseconds, slow);
        }
    }
    Ok(())
}

/// Measures clients of all servers that each wait for the reply to a write before the next one.
async fn writers(
    count: usize,
    duration: Duration,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let (mut writing, end) = (JoinSet::new(), now() + duration);
    for server in system.addresses().iter().cycle().take(count) {
        let tls = system.tls.as_ref().map(|tls| tls.client(0));
        let client =
            Client::connect(&server.parse()?, ClientOptions { tls, ..workload::options() }).await?;
        let path = format!("/writer-{}", client.session_id());
        client.create(&path, None, Acl::open(), CreateMode::Ephemeral).await?;
        writing.spawn(async move {
            let mut times = Vec::new();
            while times.is_empty() || now() < end {
                let start = now();
                client.set_data(&path, Some(Bytes::from_static(&[b'x'; 100])), None).await?;
                times.push(start.elapsed().as_secs_f64() * 1e3);
            }
            client.close().await?;
            anyhow::Ok(times)
        });
    }
    let mut times = writing.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    times.sort_by(f64::total_cmp);
    for (name, percent) in [("median", 50), ("99th percentile", 99)] {
        let time = times[times.len() * percent / 100];
        results.add(
            system,
            &format!("setData, {count} at a time, {name}"),
            Unit::Milliseconds,
            time,
        );
    }
    Ok(())
}

/// Opens sessions, and notifies all of them of one change.
async fn sessions(count: usize, system: &System, results: &mut Results) -> Result<()> {
    let servers = system.addresses();
    let (sender, events) = channel();
    let (mut opening, mut clients) = (JoinSet::new(), Vec::with_capacity(count));
    let start = now();
    for number in 0..count {
        if number >= AT_ONCE {
            clients.push(opening.join_next().await.context("a session")???);
        }
        let (servers, sender) = (servers[number % servers.len()].parse()?, sender.clone());
        let tls = system.tls.as_ref().map(|tls| tls.client(number));
        opening.spawn(async move {
            let tell = move |delivery: Delivery<'_>| {
                if matches!(delivery, Delivery::Event(_)) {
                    // The receiver outlives the clients.
                    let _ = sender.send(now());
                }
            };
            Client::connect_with_sink(&servers, ClientOptions { tls, ..workload::options() }, tell)
                .await
        });
    }
    while let Some(client) = opening.join_next().await {
        clients.push(client??);
    }
    let rate = count as f64 / start.elapsed().as_secs_f64();
    results.add(system, &format!("sessions opened, {AT_ONCE} at a time"), Unit::PerSecond, rate);
    for _ in 0..3 {
        notify(&clients, &events, system, results).await?;
    }
    let closed: Vec<_> = clients.iter().map(Client::close).collect();
    for client in closed {
        client.await?;
    }
    Ok(())
}

async fn notify(
    clients: &[Client],
    events: &Receiver<Instant>,
    system: &System,
    results: &mut Results,
) -> Result<()> {
    let path = "/load/0";
    let watches: Vec<_> = clients.iter().map(|client| client.get_data(path, true)).collect();
    for watch in watches {
        watch.await?;
    }
    let start = now();
    clients[0].set_data(path, Some(Bytes::from_static(&[b'x'; 1024])), None).await?;
    let mut last = start;
    for _ in clients {
        last = last.max(events.recv_timeout(LIMIT).context("an event did not arrive")?);
    }
    let time_ms = (last - start).as_secs_f64() * 1e3;
    let name = format!("{} watchers notified", clients.len());
    results.add(system, &name, Unit::Milliseconds, time_ms);
    Ok(())
}

/// Fills the tree, and measures the memory of the servers and the restart of one of them.
pub fn many_znodes(
    runtime: &Runtime,
    settings: &Settings,
    system: &mut System,
    results: &mut Results,
) -> Result<()> {
    for mib in system.memory_mib() {
        results.add(system, "memory of a server before", Unit::Mebibytes, mib);
    }
    runtime.block_on(create_many(&system.ensemble.connect_string(), settings.znodes))?;
    let name = format!("memory of a server with {} znodes", settings.znodes);
    for mib in system.memory_mib() {
        results.add(system, &name, Unit::Mebibytes, mib);
    }
    for _ in 0..settings.rounds {
        let id = system.follower();
        system.ensemble.kill(id);
        let start = now();
        system.ensemble.start_again(id);
        let name = format!("restart of a server with {} znodes", settings.znodes);
        results.add(system, &name, Unit::Seconds, start.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Creates so many znodes of 100 bytes.
pub async fn create_many(servers: &str, count: usize) -> Result<()> {
    let client = Client::connect(&servers.parse()?, workload::options()).await?;
    client.create("/many", None, Acl::open(), CreateMode::Persistent).await?;
    let data = Some(Bytes::from_static(&[b'x'; 100]));
    for first in (0..count).step_by(DIRECTORY) {
        let directory = format!("/many/{first}");
        client.create(&directory, None, Acl::open(), CreateMode::Persistent).await?;
        let paths: Vec<String> = (first..count.min(first + DIRECTORY))
            .map(|number| format!("{directory}/{number}"))
            .collect();
        let create = |path| {
            let mode = CreateMode::Persistent;
            Request::Create(CreateRequest::new(path, data.clone(), Acl::open(), mode, 0))
        };
        let requests: Vec<_> = paths.iter().map(|path| create(path)).collect();
        let batches: Vec<_> = requests
            .chunks(CREATED_AT_ONCE)
            .map(|batch| client.submit(&Request::Multi(batch.to_vec())))
            .collect();
        for batch in batches {
            batch.await?;
        }
    }
    Ok(client.close().await?)
}
