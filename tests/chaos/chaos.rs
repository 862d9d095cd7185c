//! `scripts/campaigns/chaos`: injects faults into real replicas, and prints the results.

#![allow(missing_docs, reason = "a program")]

mod clients;
mod members;
mod nemesis;
mod plan;
mod progress;
mod raw_client;
mod record;
mod requests;
mod run;

use std::process::ExitCode;
use std::time::Duration;

use znodefs_core::mutation::Mutation;
use znodefs_tests::Random;

use plan::Plan;
use progress::Progress;
use run::{Failure, run};

const USAGE: &str = "\
usage: scripts/campaigns/chaos --minutes N [--seed S] [--voters V] [--observers O] [--tls]
           [--power-cuts] [--frozen-disks] [--slow-disks] [--mutation NAME]

  --minutes N     how long to inject faults. Every two minutes the faults pause and the history is
                  checked; the first violation ends the run
  --seed S        seed of all random choices (default: random)
  --voters V      number of voters (default 3)
  --observers O   number of observers (default 0)
  --tls           use TLS between members
  --power-cuts    discard a member's unsynced data on kill -9, as in a power failure
  --frozen-disks  use ext4 on loop devices, and freeze it for seconds
  --slow-disks    delay the syncs of one member or of all, during the other faults
  --mutation NAME enable a deliberate bug, which the run must detect;
                  `scripts/campaigns/chaos --mutation list` lists them

Exit status: 0 if no guarantee was violated (with --mutation: if it was detected), 1 otherwise,
2 on usage errors.
";

/// The maximum duration of a sync on disks that lose unsynced data.
const SYNC_MAX: Duration = Duration::from_millis(25);

fn plan() -> Result<Plan, String> {
    let mut arguments = std::env::args().skip(1);
    let mut plan = Plan::new(Random::from_system().next_u64(), 3, 0, Duration::ZERO);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
        let number = |value: String| {
            let parsed = value.parse::<u64>();
            parsed.map_err(|_| format!("invalid {argument} '{value}': expected a number"))
        };
        match argument.as_str() {
            "--minutes" => plan.time = Duration::from_secs(60 * number(value()?)?),
            "--seed" => plan.seed = number(value()?)?,
            "--voters" => plan.voters = number(value()?)?.min(100) as u8,
            "--observers" => plan.observers = number(value()?)?.min(100) as u8,
            "--tls" => plan.tls = true,
            "--power-cuts" => plan.forgets = Some(SYNC_MAX),
            "--frozen-disks" => plan.freezes = true,
            "--slow-disks" => plan.has_slow_disks = true,
            "--mutation" => {
                let name = value()?;
                let found = Mutation::ALL.iter().find(|mutation| mutation.name() == name);
                let names: Vec<String> = Mutation::ALL.iter().map(|one| one.name()).collect();
                let unknown = format!("invalid mutation '{name}': expected {}", names.join(" "));
                plan.mutation = Some(*found.ok_or(unknown)?);
            }
            _ => return Err(format!("unknown argument {argument}")),
        }
    }
    if plan.time.is_zero() {
        return Err("--minutes is missing".into());
    }
    if plan.voters < 2 {
        return Err("invalid --voters: expected at least 2".into());
    }
    Ok(plan)
}

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "-h" || argument == "--help") {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let plan = match plan() {
        Ok(plan) => plan,
        Err(reason) => {
            eprintln!("chaos: {reason}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let result = run(&plan, &mut Progress::new(Some(plan.time)));
    let is_good = match (&result, plan.mutation) {
        (Ok(summary), None) => {
            println!("{summary}\nevery promise was kept");
            true
        }
        (Ok(summary), Some(mutation)) => {
            println!("{summary}\nthe mutation {} was not found", mutation.name());
            false
        }
        (Err(failure), mutation) => {
            println!("{failure}\n");
            match (failure, mutation) {
                (_, Some(mutation)) => println!("the mutation {} was found", mutation.name()),
                (Failure::Promise(_), None) => println!("A PROMISE WAS BROKEN, see above"),
                (Failure::Other(_), None) => println!("SOMETHING IS WRONG, see above"),
            }
            mutation.is_some()
        }
    };
    println!("once more: {}", plan.command());
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
