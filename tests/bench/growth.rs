//! Measures how the mount's processor time for ordinary calls grows with what else the caller or the
//! host has, and the recovery from an outage with the number of writers:
//! `scripts/bench growth [--rounds=N] [--only=WORD] [OTHER/znode-mount…]`.

mod recovery;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use znodefs_tests::{Background, Directory, Mount, Server, Spread, Znoded, binary};

const CALLER: &str = include_str!("growth/caller.py");
const LIMIT: Duration = Duration::from_secs(600);

/// The locks around the calling program.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setting {
    Plain,
    /// `flock LOCK program`.
    Locked,
    /// The same, while another process holds an older lock.
    LockedLater,
}

/// What `caller.py` holds, the smaller number of these, and how it is started.
type Program = (&'static str, usize, Setting);

const PROGRAMS: [Program; 11] = [
    ("sockets", 1, Setting::Plain),
    ("sockets", 1000, Setting::Plain),
    ("sockets", 1, Setting::Locked),
    ("sockets", 1000, Setting::Locked),
    ("sockets", 1000, Setting::LockedLater),
    ("files", 100, Setting::Locked),
    ("directories", 30, Setting::Locked),
    ("locks", 20, Setting::Plain),
    ("watches", 3000, Setting::Locked),
    ("threads", 100, Setting::Locked),
    ("processes", 100, Setting::Locked),
];

/// The microseconds for each call, with its name.
type Costs = Vec<(String, f64)>;

pub fn run() -> Result<()> {
    let (mut rounds, mut only, mut builds) = (3, String::new(), vec![binary("znode-mount")]);
    for argument in std::env::args().skip(2) {
        match argument.split_once('=') {
            Some(("--rounds", number)) => {
                rounds =
                    number.parse().ok().filter(|rounds| *rounds > 0).context("invalid rounds")?
            }
            Some(("--only", word)) => only = word.into(),
            _ => builds.push(
                std::fs::canonicalize(&argument)
                    .with_context(|| format!("'{argument}' is neither an option nor a program"))?,
            ),
        }
    }

    println!("Microseconds of the mount's processor time for a call: medians of {rounds} rounds.");
    println!("write, lock: with the open; write, unlock, opendir: with the close.");
    for program in PROGRAMS.into_iter().filter(|program| title(*program).contains(&only)) {
        let (kind, few, setting) = program;
        let measure = |build: &Path, count| measure(build, (kind, count, setting));
        compare(&title(program), few, &builds, rounds, measure)?;
    }
    if recovery::TITLE.contains(&only) {
        compare(recovery::TITLE, recovery::FEW, &builds, rounds, recovery::measure)?;
    }
    Ok(())
}

fn title((kind, _, setting): Program) -> String {
    match setting {
        Setting::Plain => kind.into(),
        Setting::Locked => format!("{kind}, under flock"),
        Setting::LockedLater => format!("{kind}, under flock, beside an older lock"),
    }
}

/// Prints the costs of each build at N and 10 N, from alternating rounds.
fn compare(
    title: &str,
    few: usize,
    builds: &[PathBuf],
    rounds: usize,
    measure: impl Fn(&Path, usize) -> Result<Costs>,
) -> Result<()> {
    let counts = [few, 10 * few];
    let mut samples = vec![[Vec::new(), Vec::new()]; builds.len()];
    for _ in 0..rounds {
        for (build, samples) in builds.iter().zip(&mut samples) {
            for (count, samples) in counts.into_iter().zip(samples) {
                samples.push(measure(build, count)?);
            }
        }
    }

    let names: Vec<_> = samples[0][0][0].iter().map(|(name, _)| name.clone()).collect();
    println!("\n{title}");
    print_row("", names.iter().cloned());
    for (index, samples) in samples.iter().enumerate() {
        if index > 0 {
            println!("{}:", builds[index].display());
        }
        let [small, large] = samples.each_ref().map(|rounds| medians(rounds));
        for (count, costs) in counts.iter().zip([&small, &large]) {
            print_row(&count.to_string(), costs.iter().map(|cost| format!("{cost:.0}")));
        }
        let ratios = small.iter().zip(&large).map(|(small, large)| large / small.max(1.0));
        print_row("growth", ratios.map(|ratio| format!("{ratio:.1}×")));
    }
    Ok(())
}

fn medians(rounds: &[Costs]) -> Vec<f64> {
    let median = |call: usize| Spread::of(rounds.iter().map(|costs| costs[call].1)).median;
    (0..rounds[0].len()).map(median).collect()
}

fn print_row(label: &str, cells: impl Iterator<Item = String>) {
    println!("{label:>6}{}", cells.map(|cell| format!("{cell:>8}")).collect::<Vec<_>>().concat());
}

/// Runs a program once, on a new mount of an empty tree.
fn measure(build: &Path, (kind, count, setting): Program) -> Result<Costs> {
    let (server, local) = (Znoded::start(), Directory::new());
    let mut mount = Mount::of_build(build, &server.address(), &[]);
    let _older = (setting == Setting::LockedLater).then(|| {
        let script = "exec 9> older.lock; flock 9; sleep 0.1; echo locked; exec sleep infinity";
        let holder = Background::start(&mount, script);
        holder.wait_for("locked");
        holder
    });

    let mut command = Command::new(if setting == Setting::Plain { "env" } else { "flock" });
    command.args((setting != Setting::Plain).then_some("daemon.lock"));
    command.args(["python3", "-I", "-c", CALLER, &mount.process().pid().to_string(), kind]);
    command.arg(count.to_string()).arg(&*local);
    let output = mount.shell().time_limit(LIMIT).run(&mut command).ok();

    let parse = |line: &str| {
        let (name, cost) = line.split_once(' ')?;
        Some((name.to_string(), cost.parse().ok()?))
    };
    output.lines().map(parse).collect::<Option<_>>().with_context(|| format!("invalid: {output}"))
}
