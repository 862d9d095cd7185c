//! The cost of sessions on one replica with and without TLS, and on an ensemble with and without
//! local sessions: `scripts/bench sessions [COUNT [DIRECTORY OF PROGRAMS]]`.
//!
//! The clients run on the same machine, so the replica's processor time says more than the
//! duration.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use znodefs::client::{Client, ClientOptions, ConnectString};
use znodefs::tls::{ClientFiles, ClientTls};
use znodefs_tests::{Ensemble, SecureReplica, Spread};

use crate::tls::IDENTITIES;

const ROUNDS: usize = 3;

/// The sessions that are opened at the same time.
pub const AT_ONCE: usize = 64;

pub const SETTINGS: &str = "maxClientCnxns=0\nmaxSessionsPerAddress=0\ntickTime=3000\n";

pub fn run() -> Result<()> {
    let count = std::env::args().nth(2).map_or(Ok(10_000), |count| count.parse())?;
    if let Some(directory) = std::env::args_os().nth(3) {
        znodefs_tests::binaries::take_from(directory.into());
    }
    println!("{count} sessions; median and range of {ROUNDS} rounds");
    for with_tls in [false, true] {
        let costs = rounds(|| measure(count, with_tls))?;
        println!(
            "{} TLS: {:.1} KiB each, {} opened per second, {} per second of the replica's \
             processor time",
            if with_tls { "with" } else { "without" },
            Spread::of(costs.iter().map(|cost| cost.memory_kib)),
            Spread::of(costs.iter().map(|cost| 1.0 / cost.seconds)),
            Spread::of(costs.iter().map(|cost| 1.0 / cost.processor_seconds)),
        );
    }
    for at_once in [1, AT_ONCE] {
        for local in [false, true] {
            println!(
                "{} at a follower of three replicas, {at_once} at a time: {} opened per second",
                if local { "local" } else { "global" },
                Spread::of(rounds(|| rate_at_follower(count, local, at_once))?),
            );
        }
    }
    Ok(())
}

/// Gives each round a new runtime, which ends the clients of the one before.
fn rounds<T>(measure: impl AsyncFn() -> Result<T>) -> Result<Vec<T>> {
    (0..ROUNDS).map(|_| Runtime::new()?.block_on(measure())).collect()
}

/// Opens sessions, and returns them with the time that this took.
pub async fn open(
    address: &str,
    identities: &[ClientTls],
    count: usize,
    at_once: usize,
) -> Result<(Vec<Client>, Duration)> {
    let servers: ConnectString = address.parse()?;
    let options = ClientOptions {
        session_timeout: Duration::from_secs(60),
        connect_timeout: Some(Duration::from_secs(60)),
        ..ClientOptions::default()
    };
    #[allow(clippy::disallowed_methods, reason = "measures real time")]
    let start = Instant::now();
    let (mut opening, mut clients) = (JoinSet::new(), Vec::new());
    for number in 0..count {
        if number >= at_once {
            clients.push(opening.join_next().await.context("a session")???);
        }
        let tls = identities.get(number % IDENTITIES).cloned();
        let (servers, options) = (servers.clone(), ClientOptions { tls, ..options.clone() });
        opening.spawn(async move { Client::connect(&servers, options).await });
    }
    while let Some(client) = opening.join_next().await {
        clients.push(client??);
    }
    Ok((clients, start.elapsed()))
}

/// Returns the sessions opened per second.
async fn rate_at_follower(count: usize, local: bool, at_once: usize) -> Result<f64> {
    let ensemble = Ensemble::start_with(3, 0, &format!("{SETTINGS}localSessionsEnabled={local}\n"));
    let (_clients, duration) =
        open(&ensemble.address(ensemble.follower()), &[], count, at_once).await?;
    Ok(count as f64 / duration.as_secs_f64())
}

/// The cost of one session.
struct Cost {
    memory_kib: f64,
    seconds: f64,
    processor_seconds: f64,
}

async fn measure(count: usize, with_tls: bool) -> Result<Cost> {
    let replica = SecureReplica::start(SETTINGS);
    let load = |number| {
        ClientTls::load(ClientFiles {
            authorities: replica.directory.join("ca.pem"),
            certificate: Some(replica.client(&format!("client{number}"))),
            key: None,
        })
    };
    let identities =
        (0..IDENTITIES).filter(|_| with_tls).map(load).collect::<Result<Vec<_>, _>>()?;
    let port = if with_tls { replica.secure } else { replica.plain };
    let (memory, cpu) = (memory(&replica)?, replica.process.cpu_time()?);
    let (_clients, duration) =
        open(&format!("localhost:{port}"), &identities, count, AT_ONCE).await?;
    let cpu = replica.process.cpu_time()? - cpu;
    let memory = self::memory(&replica)? - memory;
    Ok(Cost {
        memory_kib: memory as f64 / count as f64,
        seconds: duration.as_secs_f64() / count as f64,
        processor_seconds: cpu.as_secs_f64() / count as f64,
    })
}

/// Resident memory in KiB.
fn memory(replica: &SecureReplica) -> Result<i64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", replica.process.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}
