//! What a fleet of mounts costs the servers and each other: `scripts/bench fleet`. Prints the tables
//! of `docs/performance.md`.

#![allow(clippy::disallowed_methods, reason = "measures real time")]

mod hosts;
mod mounts;
mod sessions;
mod system;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use anyhow::{Result, bail};
use znodefs_tests::Spread;

use system::{Kind, System};

const USAGE: &str = "\
usage: scripts/bench fleet [OPTION]...
  --mounts N,...      numbers of real mounts [default: 2,10,100, and 1000 on znoded]; 0 for none
  --sessions N,...    numbers of sessions that behave like mounts [default: 10,10000]; 0 for none
  --waiters N,...     numbers of waiters for one flock [default: 10,500]
  --systems NAME,...  znoded, znoded-tls, zookeeper, zookeeper-tls [default: all]
  --rounds N          how often to measure everything, in turn [default: 3]
  --programs DIR      the directory of znoded and znode-mount [default: this build]";

struct Options {
    mounts: Option<Vec<usize>>,
    sessions: Vec<usize>,
    waiters: Vec<usize>,
    systems: Vec<Kind>,
    rounds: usize,
}

/// The results of one system and size: the label and the value of each row, round after round.
type Column = Vec<(String, f64)>;

fn parse_systems(names: &str) -> Result<Vec<Kind>> {
    names.split(',').map(Kind::parse).collect()
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        mounts: None,
        sessions: vec![10, 10_000],
        waiters: vec![10, 500],
        systems: parse_systems("znoded,znoded-tls,zookeeper,zookeeper-tls")?,
        rounds: 3,
    };
    while let Some(option) = arguments.next() {
        let Some(value) = arguments.next() else { bail!("{USAGE}") };
        let numbers = || {
            let numbers = value.split(',').filter(|number| *number != "0");
            numbers.map(str::parse).collect::<Result<Vec<usize>, _>>()
        };
        match option.as_str() {
            "--mounts" => options.mounts = Some(numbers()?),
            "--sessions" => options.sessions = numbers()?,
            "--waiters" => options.waiters = numbers()?,
            "--systems" => options.systems = parse_systems(&value)?,
            "--rounds" => options.rounds = value.parse()?,
            "--programs" => znodefs_tests::binaries::take_from(PathBuf::from(value)),
            _ => bail!("{USAGE}"),
        }
    }
    if options.mounts.iter().any(|numbers| numbers.contains(&1)) {
        bail!("invalid number of mounts '1': a fleet has at least two");
    }
    Ok(options)
}

pub fn run() -> Result<()> {
    let options = parse(std::env::args().skip(2))?;
    znodefs_common::program::descriptors::raise_limit();
    let waiters = &options.waiters;
    let sizes = |kind: Kind| match &options.mounts {
        Some(numbers) => numbers.clone(),
        None if kind.is_znoded => vec![2, 10, 100, 1000],
        // ZooKeeper sends each change to every mount, so the work grows with the square.
        None => vec![2, 10, 100],
    };
    print_table("mounts", &options, sizes, |system, count, column| {
        mounts::measure(system, count, waiters, column)
    });
    print_table("sessions", &options, |_| options.sessions.clone(), sessions::measure);
    Ok(())
}

/// Measures each size on fresh servers of each kind. A failure ends the round of its column.
fn print_table(
    unit: &str,
    options: &Options,
    sizes: impl Fn(Kind) -> Vec<usize>,
    measure: impl Fn(System, usize, &mut Column) -> Result<()>,
) {
    let of_kind = |&kind: &Kind| sizes(kind).into_iter().map(move |size| (kind, size));
    let cases: Vec<_> = options.systems.iter().flat_map(of_kind).collect();
    let heading = |(kind, size): &(Kind, usize)| format!("{}, {size}", kind.name());
    let mut columns = vec![Column::new(); cases.len()];
    for round in 1..=options.rounds {
        for (case @ (kind, size), column) in cases.iter().zip(&mut columns) {
            eprintln!("round {round}: {} {unit}", heading(case));
            // The harness panics if an overloaded server does not answer.
            let run = AssertUnwindSafe(|| measure(System::start(*kind)?, *size, column));
            if let Ok(Err(error)) = catch_unwind(run) {
                eprintln!("  failed: {error:#}");
            }
        }
    }
    let mut labels = Vec::new();
    for (label, _) in columns.iter().flatten() {
        if !labels.contains(&label) {
            labels.push(label);
        }
    }
    if !labels.is_empty() {
        let headings: Vec<_> = cases.iter().map(heading).collect();
        println!("\n| {unit} | {} |\n|---|{}", headings.join(" | "), "---:|".repeat(cases.len()));
    }
    for label in labels {
        let cells: Vec<_> = columns.iter().map(|column| cell(column, label)).collect();
        println!("| {label} | {} |", cells.join(" | "));
    }
}

fn add(column: &mut Column, label: &str, value: f64) {
    let value = value.max(0.0);
    eprintln!("  {label}: {}", number(value));
    column.push((label.into(), value));
}

/// Formats the median of a row, with the range if the rounds differ.
fn cell(column: &Column, label: &str) -> String {
    let values: Vec<f64> =
        column.iter().filter(|(row, _)| row == label).map(|(_, value)| *value).collect();
    if values.is_empty() {
        return String::new();
    }
    let Spread { least, median, most } = Spread::of(values);
    let [least, median, most] = [least, median, most].map(number);
    if least == most { median } else { format!("{median} ({least}–{most})") }
}

/// Formats a value with three significant digits at least.
fn number(value: f64) -> String {
    let decimals = if value >= 100.0 { 0 } else { 1 + usize::from(value < 10.0) };
    let text = format!("{value:.decimals$}");
    text.strip_suffix(".00").unwrap_or(&text).into()
}

fn milliseconds(duration: std::time::Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
