//! Measures the cost of sessions, with and without TLS: `scripts/bench sessions [COUNT]`.
//!
//! The clients run on the same machine, so the replica's processor time says more than the duration.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use znodefs::client::{Client, ClientOptions, ConnectString};
use znodefs::tls::{ClientFiles, ClientTls};
use znodefs_tests::SecureReplica;

/// The sessions that are opened at the same time.
const AT_ONCE: usize = 64;

fn main() -> Result<()> {
    let count = std::env::args().nth(1).map_or(Ok(10_000), |count| count.parse())?;
    let runtime = tokio::runtime::Runtime::new()?;
    for with_tls in [false, true] {
        runtime.block_on(measure(count, with_tls))?;
    }
    Ok(())
}

async fn measure(count: usize, with_tls: bool) -> Result<()> {
    let replica = SecureReplica::start(
        "maxClientCnxns=0\nmaxSessionsPerAddress=0\ntickTime=3000\nssl.clientAuth=need\n",
    );
    let files = ClientFiles {
        authorities: replica.directory.join("ca.pem"),
        certificate: Some(replica.client("client")),
        key: None,
    };
    let tls = with_tls.then(|| ClientTls::load(files)).transpose()?;
    let port = if with_tls { replica.secure } else { replica.plain };
    let servers: ConnectString = format!("localhost:{port}").parse()?;
    let options = ClientOptions {
        tls,
        session_timeout: Duration::from_secs(60),
        connect_timeout: Some(Duration::from_secs(60)),
        ..ClientOptions::default()
    };
    #[allow(clippy::disallowed_methods, reason = "measures real time")]
    let (memory, cpu, start) = (memory(&replica)?, cpu_time(&replica)?, Instant::now());
    let (mut opening, mut clients) = (JoinSet::new(), Vec::new());
    for number in 0..count {
        if number >= AT_ONCE {
            clients.push(opening.join_next().await.context("a session")???);
        }
        let (servers, options) = (servers.clone(), options.clone());
        opening.spawn(async move { Client::connect(&servers, options).await });
    }
    while let Some(client) = opening.join_next().await {
        clients.push(client??);
    }
    let (duration, cpu) = (start.elapsed(), cpu_time(&replica)? - cpu);
    let memory = self::memory(&replica)? - memory;
    println!(
        "{count} sessions {} TLS: {:.1} KiB each, {:.0} opened per second, {:.0} per second of the \
         replica's processor time",
        if with_tls { "with" } else { "without" },
        memory as f64 / count as f64,
        count as f64 / duration.as_secs_f64(),
        count as f64 / cpu,
    );
    Ok(())
}

/// Resident memory in KiB.
fn memory(replica: &SecureReplica) -> Result<i64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", replica.process.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// Processor time in seconds.
fn cpu_time(replica: &SecureReplica) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", replica.process.pid()))?;
    let after_name = stat.rsplit(") ").next().context("a state")?;
    let ticks = after_name.split(' ').skip(11).take(2).map(str::parse::<f64>);
    // The unit has been 1/100 s on Linux since it was exposed.
    Ok(ticks.sum::<Result<f64, _>>()? / 100.0)
}
