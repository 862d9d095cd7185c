//! Throughput over time while servers are killed and started again, as in figure 8 of the ZooKeeper
//! paper.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::runtime::Runtime;
use znodefs_tests::deadline::pause;

use crate::compare::results::{Results, Unit};
use crate::compare::shapes::Shape;
use crate::compare::system::System;
use crate::compare::workload::{Counts, Workload};
use crate::compare::{Settings, now};

/// The share of reads in the paper.
const READS_PERCENT: u64 = 70;
/// The time between two samples, and the time that a point of the curve covers.
const SAMPLE: Duration = Duration::from_millis(5);
const POINT: Duration = Duration::from_millis(250);

/// The throughput of a system over time.
pub struct Timeline {
    pub name: String,
    /// Seconds since the start and requests per second.
    pub points: Vec<(f64, f64)>,
    /// Seconds since the start and what happened.
    pub events: Vec<(f64, &'static str)>,
}

/// The numbers of successful reads and writes at a time.
struct Sample {
    at: Instant,
    reads: u64,
    writes: u64,
}

/// Kills and restarts a follower, another one and the leader.
pub fn run(
    runtime: &Runtime,
    settings: &Settings,
    system: &mut System,
    results: &mut Results,
) -> Result<Timeline> {
    let all = vec![system.ensemble.connect_string(); 3];
    let workload = Workload::start(
        runtime,
        &all,
        system.tls.as_deref(),
        settings.load,
        Shape::Paper(READS_PERCENT),
    )?;
    let stops = Arc::new(AtomicBool::new(false));
    let sampler = {
        let (counts, stops) = (Arc::clone(&workload.counts), Arc::clone(&stops));
        std::thread::spawn(move || sample(&counts, &stops))
    };
    let start = now();
    let mut events = Vec::new();
    let leader = system.ensemble.leader();
    let followers = (1..=system.ensemble.count()).filter(|id| *id != leader);
    let mut leader_killed = start;
    for (id, killed) in
        followers.map(|id| (id, "follower killed")).chain([(leader, "leader killed")])
    {
        pause(settings.failure_interval);
        leader_killed = now();
        events.push(((leader_killed - start).as_secs_f64(), killed));
        system.ensemble.kill(id);
        pause(settings.failure_interval);
        events.push((start.elapsed().as_secs_f64(), "restarted"));
        system.ensemble.start_again(id);
    }
    pause(settings.failure_interval);
    stops.store(true, Ordering::Relaxed);
    let samples = sampler.join().expect("the sampler does not panic");
    workload.stop(runtime);
    let gap_ms = longest_gap(&samples, leader_killed).as_secs_f64() * 1e3;
    results.add(system, "no writes after the leader's death", Unit::Milliseconds, gap_ms);
    Ok(Timeline { name: system.name.clone(), points: points(&samples, start), events })
}

fn sample(counts: &Counts, stops: &AtomicBool) -> Vec<Sample> {
    let mut samples = Vec::new();
    while !stops.load(Ordering::Relaxed) {
        let [reads, writes] =
            [&counts.reads, &counts.writes].map(|count| count.load(Ordering::Relaxed));
        samples.push(Sample { at: now(), reads, writes });
        pause(SAMPLE);
    }
    samples
}

/// Returns the longest time without a write that began after `from`, or was going on then.
fn longest_gap(samples: &[Sample], from: Instant) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last_write = from;
    for pair in samples.windows(2) {
        if pair[1].at > from && pair[1].writes > pair[0].writes {
            longest = longest.max(pair[1].at.duration_since(last_write));
            last_write = pair[1].at;
        }
    }
    longest
}

fn points(samples: &[Sample], start: Instant) -> Vec<(f64, f64)> {
    let step = (POINT.as_millis() / SAMPLE.as_millis()) as usize;
    let ends: Vec<&Sample> = samples.iter().step_by(step).collect();
    let point = |pair: &[&Sample]| {
        let count = (pair[1].reads + pair[1].writes) - (pair[0].reads + pair[0].writes);
        let seconds = (pair[1].at - pair[0].at).as_secs_f64();
        (pair[1].at.saturating_duration_since(start).as_secs_f64(), count as f64 / seconds)
    };
    ends.windows(2).map(point).collect()
}
