//! What a fleet of mounts costs the servers and each other: `scripts/bench fleet`. Prints the tables
//! of `docs/fleets.md`.

#![allow(clippy::disallowed_methods, reason = "measures real time")]

mod hosts;
mod mounts;
mod sessions;
mod system;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use anyhow::{Result, bail};

use system::{Kind, System};

const USAGE: &str = "\
usage: scripts/bench fleet [OPTION]...
  --mounts N,...      numbers of real mounts [default: 2,10,100,1000]; 0 for none
  --sessions N,...    numbers of sessions that behave like mounts [default: 10,10000]; 0 for none
  --waiters N,...     numbers of waiters for one flock [default: 10,500]
  --systems NAME,...  znoded, zookeeper [default: both]
  --programs DIR      the directory of znoded and znode-mount [default: this build]";

struct Options {
    mounts: Vec<usize>,
    sessions: Vec<usize>,
    waiters: Vec<usize>,
    systems: Vec<Kind>,
}

/// The results of one system and size: the label and the value of each row.
type Column = Vec<(String, String)>;

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        mounts: vec![2, 10, 100, 1000],
        sessions: vec![10, 10_000],
        waiters: vec![10, 500],
        systems: vec![Kind::Znoded, Kind::ZooKeeper],
    };
    while let Some(option) = arguments.next() {
        let Some(value) = arguments.next() else { bail!("{USAGE}") };
        let numbers = || {
            let numbers = value.split(',').filter(|number| *number != "0");
            numbers.map(str::parse).collect::<Result<Vec<usize>, _>>()
        };
        match option.as_str() {
            "--mounts" => options.mounts = numbers()?,
            "--sessions" => options.sessions = numbers()?,
            "--waiters" => options.waiters = numbers()?,
            "--systems" => {
                options.systems = value.split(',').map(Kind::parse).collect::<Result<_>>()?;
            }
            "--programs" => znodefs_tests::binaries::take_from(PathBuf::from(value)),
            _ => bail!("{USAGE}"),
        }
    }
    if options.mounts.contains(&1) {
        bail!("invalid number of mounts '1': a fleet has at least two");
    }
    Ok(options)
}

fn main() -> Result<()> {
    let options = parse(std::env::args().skip(1))?;
    znodefs::program::descriptors::raise_limit();
    let waiters = &options.waiters;
    print_table("mounts", &options.systems, &options.mounts, |system, count, column| {
        mounts::measure(system, count, waiters, column)
    });
    print_table("sessions", &options.systems, &options.sessions, sessions::measure);
    Ok(())
}

/// Measures each size on fresh servers of each kind. After a failure the rest of its column is empty.
fn print_table(
    unit: &str,
    kinds: &[Kind],
    sizes: &[usize],
    measure: impl Fn(System, usize, &mut Column) -> Result<()>,
) {
    let mut columns = Vec::new();
    for (kind, size) in kinds.iter().flat_map(|kind| sizes.iter().map(move |size| (*kind, *size))) {
        let heading = format!("{}, {size}", kind.name());
        eprintln!("{heading} {unit}");
        let mut column = Column::new();
        // The harness panics if an overloaded server does not answer.
        let run = AssertUnwindSafe(|| measure(System::start(kind), size, &mut column));
        if let Ok(Err(error)) = catch_unwind(run) {
            eprintln!("  failed: {error:#}");
        }
        column.iter().for_each(|(label, value)| eprintln!("  {label}: {value}"));
        columns.push((heading, column));
    }
    let Some((_, longest)) = columns.iter().max_by_key(|(_, column)| column.len()) else { return };
    let headings: Vec<_> = columns.iter().map(|(heading, _)| heading.as_str()).collect();
    println!("\n| {unit} | {} |\n|---|{}", headings.join(" | "), "---:|".repeat(columns.len()));
    for (row, (label, _)) in longest.iter().enumerate() {
        let cells = columns.iter().map(|(_, column)| column.get(row).map_or("", |cell| &cell.1));
        println!("| {label} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

/// Adds a row, with three significant digits at least.
fn add(column: &mut Column, label: &str, value: f64) {
    let decimals = if value >= 100.0 { 0 } else { 1 + usize::from(value < 10.0) };
    let text = format!("{:.decimals$}", value.max(0.0));
    column.push((label.into(), text.strip_suffix(".00").unwrap_or(&text).into()));
}

fn milliseconds(duration: std::time::Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
