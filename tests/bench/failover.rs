//! Measures how long writes are unavailable when the leader of three servers on loopback fails: the
//! longest time without an acknowledgement, for clients of the other two.
//!
//! `scripts/bench failover [--rounds N]`
//!
//! `znoded` and etcd have their default timeouts, and ZooKeeper those of its sample
//! configuration. ZooKeeper does not wait for its disk (`forceSync=no`) and so has an advantage,
//! except with slow disks, where each `fsync` of all servers takes a second. etcd calls the kernel
//! directly, so its disk cannot be slowed down. `bad_disks` adds a table of other faults.

mod bad_disks;
pub mod etcd;
mod writers;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use plotters::prelude::*;
use tokio::runtime::Runtime;
use znodefs_tests::replicas::{Replicas, ZooKeeperEnsemble};
use znodefs_tests::zookeeper::Java;
use znodefs_tests::{Ensemble, SlowDisks, Spread};

use etcd::EtcdCluster;
use writers::{Protocol, Writers};

/// The number of concurrent writers under load.
const WRITERS: usize = 8;
/// The number of acknowledged writes before and after the failure under load.
const WRITES: usize = 300;
/// A round takes about a minute, mostly for ZooKeeper's timeout.
const ROUNDS_DEFAULT: usize = 3;

/// The default, which the test harness would otherwise replace.
const SETTINGS: &str = "quorum.peerTimeout=1000\n";

/// The time for each sync of a slow disk.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// A way in which the leader fails.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    signal: Signal,
    /// Whether clients write all the time. Otherwise one client begins right after the failure.
    is_loaded: bool,
}

const CASES: [Case; 5] = [
    Case { name: "crashed, idle", signal: Signal::SIGKILL, is_loaded: false },
    Case { name: "crashed, under load", signal: Signal::SIGKILL, is_loaded: true },
    Case { name: "silent, idle", signal: Signal::SIGSTOP, is_loaded: false },
    Case { name: "silent, under load", signal: Signal::SIGSTOP, is_loaded: true },
    Case { name: "shut down, under load", signal: Signal::SIGTERM, is_loaded: true },
];

const SLOW_CASE: Case =
    Case { name: "crashed, idle, 1 s for each sync", signal: Signal::SIGKILL, is_loaded: false };

struct System {
    name: &'static str,
    protocol: Protocol,
    servers: Box<dyn Replicas>,
    /// The times without a write in milliseconds, for each case.
    gaps_ms: [Vec<f64>; CASES.len()],
}

impl System {
    fn new(name: &'static str, protocol: Protocol, servers: impl Replicas + 'static) -> System {
        System { name, protocol, servers: Box::new(servers), gaps_ms: Default::default() }
    }

    /// Starts `znoded` and ZooKeeper with disks that can be slowed down.
    fn with_disks(disks: &SlowDisks, members: u8) -> [System; 2] {
        let mut java = Java { preload: Some(disks.library()), ..Java::default() };
        java.options.retain(|option| !option.contains("forceSync"));
        let zookeeper = ZooKeeperEnsemble::start_members(members, "", java);
        [
            System::new("znoded", Protocol::ZooKeeper, disks.start_ensemble(members, SETTINGS)),
            System::new("ZooKeeper", Protocol::ZooKeeper, zookeeper),
        ]
    }
}

fn cell(gaps_ms: &[f64]) -> String {
    Spread::of(gaps_ms.iter().copied()).to_string()
}

fn rounds() -> anyhow::Result<usize> {
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    let text = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => return Ok(ROUNDS_DEFAULT),
        ["--rounds", text] | [text] => text,
        _ => bail!("expected no arguments, or --rounds N"),
    };
    let rounds = text.parse().ok().filter(|rounds| *rounds > 0);
    rounds.with_context(|| format!("invalid number of rounds '{text}'"))
}

pub fn run() -> anyhow::Result<()> {
    let (rounds, runtime) = (rounds()?, Runtime::new()?);
    let mut systems = [
        System::new("znoded", Protocol::ZooKeeper, Ensemble::start_with(3, 0, SETTINGS)),
        System::new("ZooKeeper", Protocol::ZooKeeper, ZooKeeperEnsemble::start()),
        System::new("etcd", Protocol::Etcd, EtcdCluster::start()),
    ];
    for round in 1..=rounds {
        for (place, case) in CASES.into_iter().enumerate() {
            for system in &mut systems {
                let gap_ms = measure(&runtime, system, case, None).as_secs_f64() * 1e3;
                let (name, case) = (system.name, case.name);
                eprintln!("round {round}/{rounds}: {case:<22} {name:<10} {gap_ms:8.1} ms");
                system.gaps_ms[place].push(gap_ms);
            }
        }
    }
    let slow_gaps_ms = measure_slow_disks(&runtime, rounds);
    println!("Milliseconds without a write, median (range) of {rounds} rounds:\n");
    println!("| leader | {} |", systems.each_ref().map(|system| system.name).join(" | "));
    println!("|---|{}", "---:|".repeat(systems.len()));
    for (place, case) in CASES.iter().enumerate() {
        let cells = systems.each_ref().map(|system| cell(&system.gaps_ms[place]));
        println!("| {} | {} |", case.name, cells.join(" | "));
    }
    let [znoded, zookeeper] = slow_gaps_ms.each_ref().map(|gaps_ms| cell(gaps_ms));
    println!("| {} | {znoded} | {zookeeper} | |", SLOW_CASE.name);
    bad_disks::report(&runtime, rounds);
    let file = Path::new("target/bench/failover.svg");
    std::fs::create_dir_all("target/bench")?;
    draw(file, &systems)?;
    println!("\ndrawn in {}", file.display());
    Ok(())
}

/// Returns the times without a write in milliseconds, for `znoded` and for ZooKeeper.
fn measure_slow_disks(runtime: &Runtime, rounds: usize) -> [Vec<f64>; 2] {
    let disks = SlowDisks::build();
    System::with_disks(&disks, 3).map(|mut system| {
        let measure_round = |round| {
            let gap_ms = measure(runtime, &mut system, SLOW_CASE, Some(&disks)).as_secs_f64() * 1e3;
            let (name, case) = (system.name, SLOW_CASE.name);
            eprintln!("round {round}/{rounds}: {case:<22} {name:<10} {gap_ms:8.1} ms");
            gap_ms
        };
        (1..=rounds).map(measure_round).collect()
    })
}

/// Lets the leader fail, and returns the longest time without an acknowledgement.
fn measure(
    runtime: &Runtime,
    system: &mut System,
    case: Case,
    disks: Option<&SlowDisks>,
) -> Duration {
    let (count, writes) = if case.is_loaded { (WRITERS, WRITES) } else { (1, 1) };
    let servers = &mut system.servers;
    let leader = servers.leader();
    let mut others: Vec<String> = servers.connect_string().split(',').map(Into::into).collect();
    others.remove(usize::from(leader) - 1);
    let writers = Writers::connect(runtime, system.protocol, &others, count);
    if case.is_loaded {
        writers.start();
        writers.wait_for(writes);
    }
    if servers.leader() != leader {
        eprintln!("{} has changed its leader by itself; repeating", system.name);
        writers.stop(runtime, now());
        return measure(runtime, system, case, disks);
    }
    let survivors = (1..=servers.count()).filter(|id| *id != leader);
    if let Some(disks) = disks {
        survivors.clone().for_each(|id| disks.slow_down(servers.process(id), SLOW_SYNC));
    }
    let moment = now();
    match case.signal {
        Signal::SIGTERM => servers.stop(leader),
        signal => servers.process(leader).signal(signal),
    }
    writers.start();
    writers.wait_for(writes);
    if let Some(disks) = disks {
        survivors.for_each(|id| disks.mend(servers.process(id)));
    }
    let gap = writers.stop(runtime, moment);
    if case.signal != Signal::SIGTERM {
        servers.kill(leader);
    }
    servers.start_again(leader);
    gap
}

#[allow(clippy::disallowed_methods, reason = "measures in real time")]
fn now() -> Instant {
    Instant::now()
}

/// Draws the value of each round above its case, with a logarithmic time axis.
fn draw(file: &Path, systems: &[System]) -> anyhow::Result<()> {
    let all = systems.iter().flat_map(|system| system.gaps_ms.iter().flatten());
    let most = all.copied().fold(100.0, f64::max) * 1.5;
    let root = SVGBackend::new(file, (800, 480)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&root)
        .caption("Time without a write when the leader fails", ("sans-serif", 20))
        .margin(12)
        .x_label_area_size(36)
        .y_label_area_size(56)
        .build_cartesian_2d((0..CASES.len() - 1).into_segmented(), (1.0..most).log_scale())?;
    let name = |value: &SegmentValue<usize>| match value {
        SegmentValue::CenterOf(place) if *place < CASES.len() => CASES[*place].name.to_string(),
        _ => String::new(),
    };
    chart.configure_mesh().x_label_formatter(&name).y_desc("milliseconds").draw()?;
    for (system, colour) in systems.iter().zip([BLUE, RED, GREEN]) {
        let points = system.gaps_ms.iter().enumerate().flat_map(|(place, gaps)| {
            gaps.iter().map(move |gap| (SegmentValue::CenterOf(place), gap.max(1.0)))
        });
        chart
            .draw_series(points.map(|point| Circle::new(point, 4, colour)))?
            .label(system.name)
            .legend(move |(x, y)| Circle::new((x + 8, y), 4, colour));
    }
    chart.configure_series_labels().background_style(WHITE).border_style(BLACK).draw()?;
    root.present()?;
    Ok(())
}
