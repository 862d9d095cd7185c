//! Times `znode history` and `znode get --at` on logs of several sizes, with the replica's extra memory
//! and the latency of writes meanwhile: `scripts/bench history [MB...]`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs::{Acl, CreateMode, Zxid};
use znodefs_tests::{Server, Spread, WireClient, Znoded, binary};

use crate::failover::etcd::EtcdCluster;
use znodefs_tests::replicas::Replicas;

const OPEN_HISTORY: &str = "history.superusersOnly=false\n";
const ROUNDS: usize = 3;
/// Together they make a tree of 10 MB.
const ZNODES: usize = 10_000;
const VALUE_LENGTH: usize = 1000;
/// The number of writes in flight while the log is filled.
const WINDOW: usize = 500;
/// How long the latency of writes is measured in each round.
const PERIOD: Duration = Duration::from_secs(3);

#[tokio::main(worker_threads = 1)]
pub async fn run() -> Result<()> {
    let mut sizes_mb =
        std::env::args().skip(2).map(|text| text.parse()).collect::<Result<Vec<usize>, _>>()?;
    if sizes_mb.is_empty() {
        sizes_mb = vec![100, 1000];
    }
    let mut server = Znoded::configured(OPEN_HISTORY, "");
    let (address, pid) = (server.address(), server.process().pid());
    let client = Client::connect(&address.parse()?, ClientOptions::default()).await?;
    for path in
        ["/app", "/quiet", "/probe"].map(String::from).into_iter().chain((0..ZNODES).map(path))
    {
        client.create(&path, None, Acl::open(), CreateMode::Persistent).await?;
    }

    println!(
        "One replica, a tree of 10 MB, and a client that is no superuser. Medians of {ROUNDS} rounds.\n"
    );
    println!(
        "| log | command | first line, ms | last line, ms | extra memory, MiB |\n|---|---|---:|---:|---:|"
    );
    let mut written = 0;
    for size_mb in sizes_mb {
        let total = size_mb * 1_000_000 / VALUE_LENGTH;
        let last = write(&client, written..total).await?;
        written = total;
        client.set_data("/quiet", Some(Bytes::from(size_mb.to_string())), None).await?;
        // As many as a minute has at 1,000 writes a second.
        let (minute, half) = (Zxid(last.0 - 60_000), Zxid(last.0 - total as i64 / 2));
        for (name, arguments) in [
            ("`history` of a busy directory", "history /app".to_owned()),
            ("the same, last 60,000 changes", format!("history --since {minute} /app")),
            ("`history --diff` of one of its files", "history --diff /app/7".into()),
            ("`history` of a quiet file", "history /quiet".into()),
            ("`get --at`, halfway back", format!("get --at {half} /app/7")),
        ] {
            let measure = |_| with_peak_mib(pid, || time_lines(&mut znode(&address, &arguments)));
            let runs = (0..ROUNDS).map(measure).collect::<Result<Vec<_>>>()?;
            let [first, last] =
                [0, 1].map(|index| Spread::of(runs.iter().map(|run| run.0[index])).median);
            let memory = Spread::of(runs.iter().map(|run| run.1)).most;
            println!("| {size_mb} MB | {name} | {first:.0} | {last:.0} | {memory:.0} |");
        }
    }
    compare_writes(&address)?;
    // The cluster has a runtime of its own.
    tokio::task::spawn_blocking(compare_with_etcd).await?
}

fn path(number: usize) -> String {
    format!("/app/{}", number % ZNODES)
}

/// Returns the zxid of the last write.
async fn write(client: &Client, numbers: std::ops::Range<usize>) -> Result<Zxid> {
    let mut last = Zxid::ZERO;
    for first in numbers.clone().step_by(WINDOW) {
        let set = |number| {
            client.set_data(&path(number), Some(format!("{number:0VALUE_LENGTH$}").into()), None)
        };
        for reply in (first..numbers.end.min(first + WINDOW)).map(set).collect::<Vec<_>>() {
            last = reply.await?.mzxid;
        }
    }
    Ok(last)
}

fn znode(address: &str, arguments: &str) -> Command {
    let mut command = Command::new(binary("znode"));
    command.args(["-s", address]).args(arguments.split(' '));
    command
}

/// Returns the milliseconds until the first line of a command, and until its end.
#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn time_lines(command: &mut Command) -> Result<[f64; 2]> {
    let start = Instant::now();
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
    output.read_until(b'\n', &mut Vec::new())?;
    let first = start.elapsed();
    std::io::copy(&mut output, &mut std::io::sink())?;
    ensure!(child.wait()?.success(), "{command:?} failed");
    Ok([first, start.elapsed()].map(|time| time.as_secs_f64() * 1e3))
}

/// Returns the result of `work`, and by how much the memory of a process has grown at most.
fn with_peak_mib<T>(pid: u32, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let peak_mib = || -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
        Ok(line.trim_end_matches("kB").trim().parse::<f64>()? / 1024.0)
    };
    // This resets the peak.
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let before = peak_mib()?;
    Ok((work()?, peak_mib()? - before))
}

/// Returns the 99th percentile of single writes in milliseconds.
#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn write_latency(address: &str) -> f64 {
    let (mut client, mut times) = (WireClient::connect(address), Vec::new());
    let end = Instant::now() + PERIOD;
    while let Some(start) = Some(Instant::now()).filter(|now| *now < end) {
        client.set("/probe", Some(b"value"));
        times.push(start.elapsed());
    }
    times.sort();
    times[times.len() * 99 / 100].as_secs_f64() * 1e3
}

fn compare_writes(address: &str) -> Result<()> {
    let mut rounds = Vec::new();
    for _ in 0..2 * ROUNDS + 1 {
        let usual = write_latency(address);
        let is_done = Arc::new(AtomicBool::new(false));
        let (mut query, has_ended) =
            (znode(address, "history --diff /app/7"), Arc::clone(&is_done));
        let queries = std::thread::spawn(move || {
            while !has_ended.load(Ordering::Relaxed) {
                time_lines(&mut query)?;
            }
            anyhow::Ok(())
        });
        rounds.push((usual, write_latency(address)));
        is_done.store(true, Ordering::Relaxed);
        queries.join().expect("no panic")?;
    }
    let usual = Spread::of(rounds.iter().map(|round| round.0));
    let ratio = Spread::of(rounds.iter().map(|round| round.1 / round.0));
    println!("\nThe p99 of writes is {usual:.2} ms, and {ratio:.2} times that during queries.");
    Ok(())
}

/// Compares both on a short history, since etcd has an index and its size does not matter there.
fn compare_with_etcd() -> Result<()> {
    let (cluster, server) = (EtcdCluster::start(), Znoded::configured(OPEN_HISTORY, ""));
    let etcdctl = |arguments: &str| {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &cluster.connect_string()]).args(arguments.split(' '));
        command
    };
    let mut client = WireClient::connect(&server.address());
    client.create("/k", Some(b"old"));
    let old = client.stat("/k").expect("a znode").czxid;
    for _ in 0..100 {
        client.set("/k", Some(b"new"));
        time_lines(&mut etcdctl("put k v"))?;
    }

    let mut ours = znode(&server.address(), &format!("get --at {old} /k"));
    let round = |_| Ok((time_lines(&mut ours)?[1], time_lines(&mut etcdctl("get --rev 2 k"))?[1]));
    let rounds = (0..21).map(round).collect::<Result<Vec<_>>>()?;
    let [ours, theirs] =
        [Spread::of(rounds.iter().map(|it| it.0)), Spread::of(rounds.iter().map(|it| it.1))];
    println!(
        "After 100 writes, `znode get --at` takes {ours:.1} ms, and `etcdctl get --rev` {theirs:.1} ms."
    );
    Ok(())
}
