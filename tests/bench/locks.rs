//! Measures commands that run `true` under a lock, on three replicas each:
//! `scripts/bench locks [ROUNDS [SECONDS]]`.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use znodefs_tests::{Ensemble, Mount, Replicas, Spread, binary};

use crate::failover::etcd::EtcdCluster;

/// Each has a mount of its own.
const CONTENDERS: usize = 10;

pub fn run() -> Result<()> {
    let number = |index, default| match std::env::args().nth(index) {
        Some(text) => text.parse().ok().filter(|number| *number > 0).context("expected a number"),
        None => Ok(default),
    };
    let (rounds, period) = (number(2, 5)?, Duration::from_secs(number(3, 3)?));

    let ensemble = Ensemble::start(3, 0);
    let etcd = EtcdCluster::start();
    let (servers, endpoints) = (ensemble.connect_string(), etcd.connect_string());
    let mounts: Vec<_> = (0..CONTENDERS).map(|_| Mount::of(&servers, &[])).collect();
    let znode = binary("znode").display().to_string();
    let commands: [(&str, &[&str]); 4] = [
        ("flock", &["flock", "lock"]),
        ("znode fs flock", &[&znode, "fs", "flock", "lock"]),
        ("znode lock", &[&znode, "-s", &servers, "lock", "/queue"]),
        ("etcdctl lock", &["etcdctl", "--endpoints", &endpoints, "lock", "queue"]),
    ];

    let mut samples = commands.map(|_| Vec::new());
    for _ in 0..rounds {
        for ((_, words), samples) in commands.iter().zip(&mut samples) {
            let free = turns_per_second(words, &mounts[..1], period)?;
            samples.push((1000.0 / free, turns_per_second(words, &mounts, period)?));
        }
    }

    println!("Medians of {rounds} rounds.\n");
    println!("| command | a free lock, ms | turns per second among {CONTENDERS} |\n|---|---|---|");
    let turns =
        samples.each_ref().map(|all| Spread::of(all.iter().map(|(_, turns)| *turns)).median);
    for (((name, _), samples), turns) in commands.iter().zip(&samples).zip(turns) {
        let free = Spread::of(samples.iter().map(|(free, _)| *free)).median;
        println!("| `{name}` | {free:.1} | {turns:.0} |");
    }
    let [flock, ours, _, etcdctl] = turns;
    println!(
        "\nznode fs flock has {:.2} times the turns of flock, and {:.2} times those of etcdctl lock.",
        ours / flock,
        ours / etcdctl
    );
    Ok(())
}

/// Repeats a command in each of the mounts at once.
#[allow(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn turns_per_second(words: &[&str], mounts: &[Mount], period: Duration) -> Result<f64> {
    let start = Instant::now();
    let contend = |mut command: Command| {
        let mut turns = 0;
        while start.elapsed() < period {
            let status = command.status().with_context(|| format!("cannot run {}", words[0]))?;
            ensure!(status.success(), "{words:?} has failed: {status}");
            turns += 1;
        }
        Ok(turns)
    };
    let turns = std::thread::scope(|scope| {
        let spawn = |mount: &Mount| {
            let mut command = Command::new(words[0]);
            command
                .args(&words[1..])
                .arg("true")
                .current_dir(mount.join("."))
                .stdout(Stdio::null());
            scope.spawn(|| contend(command))
        };
        let threads: Vec<_> = mounts.iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum::<Result<u32>>()
    })?;
    Ok(f64::from(turns) / start.elapsed().as_secs_f64())
}
