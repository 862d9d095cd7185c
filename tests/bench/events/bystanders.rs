//! The processor time that mounts spend on changes that none of their programs looks at.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use znodefs::wire::request::{CreateRequest, Request};
use znodefs::{Acl, CreateMode};
use znodefs_tests::deadline::pause;
use znodefs_tests::{Mount, Server, WireClient, Znoded};

use crate::events::now;

const CHANGES_PER_SECOND: usize = 10_000;
const CHANGES: usize = 3 * CHANGES_PER_SECOND;
const DIRECTORIES: usize = 100;
const ROUNDS: usize = 3;

/// The maximum number of changes in flight.
const BATCH_MAX: usize = 500;

/// Measures each program in alternating rounds, and prints medians.
pub fn measure(programs: &[PathBuf]) -> Result<()> {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    client.create("/quiet", None);
    client.create("/busy", None);
    (0..DIRECTORIES).for_each(|number| client.create(&format!("/busy/{number}"), None));
    let mut samples = vec![Vec::new(); programs.len()];
    for _ in 0..ROUNDS {
        for (program, samples) in programs.iter().zip(&mut samples) {
            let mount =
                |root| Mount::by_program(program, &[&format!("{}{root}", server.address())]);
            samples.push(sample(&mut client, ["", "/quiet"].map(mount))?);
        }
    }
    println!("Percent of a core for {CHANGES_PER_SECOND} changes a second, median of {ROUNDS}:");
    println!("  {:>14} {:>15} {:>10}", "never accessed", "another subtree", "reached/s");
    for (program, samples) in programs.iter().zip(&mut samples) {
        let [whole, other, rate] = [0, 1, 2].map(|column: usize| {
            samples.sort_by(|one, other| one[column].total_cmp(&other[column]));
            samples[ROUNDS / 2][column]
        });
        println!("  {whole:>14.1} {other:>15.1} {rate:>10.0}  {}", program.display());
    }
    Ok(())
}

/// Returns the percentage of each mount at the nominal rate, and the rate that was reached.
fn sample(client: &mut WireClient, mut mounts: [Mount; 2]) -> Result<[f64; 3]> {
    let mut used = |index: usize| -> Result<f64> {
        let clock = clock_getcpuclockid(Pid::from_raw(mounts[index].process().pid() as i32))?;
        Ok(Duration::from(clock.now()?).as_secs_f64())
    };
    let before = [used(0)?, used(1)?];
    let took = change(client)?;
    let percent = |seconds: f64| 100.0 * seconds * CHANGES_PER_SECOND as f64 / CHANGES as f64;
    Ok([percent(used(0)? - before[0]), percent(used(1)? - before[1]), CHANGES as f64 / took])
}

/// Creates, sets and deletes znodes at a steady rate. Returns how many seconds that took.
fn change(client: &mut WireClient) -> Result<f64> {
    let path = |number: usize| format!("/busy/{}/{number}", number % DIRECTORIES);
    let paths: Vec<String> = (0..CHANGES / 3).map(path).collect();
    let data = || Some(Bytes::from_static(b"value"));
    let requests = paths.iter().flat_map(|path| {
        let create = CreateRequest::new(path, data(), Acl::open(), CreateMode::Persistent, 0);
        let set = Request::SetData { path, data: data(), version: -1 };
        [Request::Create(create), set, Request::Delete { path, version: -1 }]
    });
    let requests: Vec<Request<'_>> = requests.collect();
    let (start, mut sent) = (now(), 0);
    while sent < requests.len() {
        let due = (start.elapsed().as_secs_f64() * CHANGES_PER_SECOND as f64) as usize;
        let batch: Vec<_> = requests.iter().take(due).skip(sent).take(BATCH_MAX).collect();
        client.send(&batch)?;
        for request in &batch {
            let answer = client.receive(request)?;
            ensure!(answer.is_ok(), "a change failed: {answer:?}");
        }
        sent += batch.len();
        pause(Duration::from_micros(200));
    }
    Ok(start.elapsed().as_secs_f64())
}
