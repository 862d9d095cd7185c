//! Selects tests, runs them, and counts the results.

use std::io::Write;
use std::time::Duration;

use super::Restarted;
use super::exceptions::{Exception, Listed, exceptions};
use super::loss::{Verdict, judge};
use crate::deadline::pause;
use crate::{Random, Server};

/// Selects tests: `all`, or a comma-separated list of names. By default, the first and the last of
/// each module, so that a run can be repeated. `scripts/campaigns/restarts` runs all.
const CHOICE: &str = "ZNODEFS_RESTARTS";

/// The file to which every module appends its results.
const REPORT: &str = "ZNODEFS_RESTARTS_REPORT";

/// The number of inconclusive rounds after which a test fails.
const INCONCLUSIVE_MAX: usize = 12;

/// The maximum number of repetitions until a test coincides with a restart.
const UNTOUCHED_MAX: usize = 20;

/// The maximum time in milliseconds between the first restart and the start of the test, so that
/// tests meet restarts in every phase.
const HEAD_START_MS: u64 = 800;

/// A test.
#[derive(Clone, Copy)]
pub struct Case {
    /// The function's name.
    pub name: &'static str,
    /// The test.
    pub body: fn(&mut dyn Server),
}

/// The results of a module.
#[derive(Debug, Default)]
struct Figures {
    tests: usize,
    rounds: usize,
    untouched: usize,
    inconclusive: Vec<String>,
    restarts: usize,
    failures: Vec<String>,
}

/// Runs the selected tests of a module on ensembles whose members are restarted.
///
/// # Panics
///
/// If a test fails.
pub fn pass(module: &str, cases: &[Case]) {
    let module = module.strip_suffix("::restarts").unwrap_or(module);
    let listed: Vec<Listed> = exceptions().into_iter().filter(|one| one.module == module).collect();
    let is = |exception: Exception, case: &Case| {
        listed.iter().any(|one| one.exception == exception && one.names(module, case.name))
    };
    let mut cases: Vec<Case> = cases.to_vec();
    cases.retain(|case| !is(Exception::LeftOut, case));
    assert!(
        !cases.is_empty(),
        "exceptions.txt leaves out every test: begin the list with `steady;`"
    );
    let mut random = Random::announced();
    match std::env::var(CHOICE).ok().as_deref() {
        Some("all") => {}
        Some(names) => cases.retain(|case| names.split(',').any(|name| name == case.name)),
        None => drop(cases.drain(1..cases.len().max(2) - 1)),
    }
    let mut figures = Figures::default();
    for case in cases {
        eprintln!("{module}::{}", case.name);
        figures.tests += 1;
        figures.run(&case, is(Exception::LeaderStays, &case), &mut random);
    }
    let summary = format!(
        "{module}: {} tests, {} rounds, {} restarts; {} rounds met no restart, {} were inconclusive",
        figures.tests,
        figures.rounds,
        figures.restarts,
        figures.untouched,
        figures.inconclusive.len()
    );
    eprintln!("{summary}");
    report(&figures, &summary);
    assert!(figures.failures.is_empty(), "{module}:\n{}", figures.failures.join("\n"));
}

impl Figures {
    /// Runs a test until it has passed while a member was down, or has failed.
    fn run(&mut self, case: &Case, leader_stays: bool, random: &mut Random) {
        let (mut untouched, mut inconclusive) = (0, 0);
        loop {
            let mut server = Restarted::start(leader_stays, random);
            pause(Duration::from_millis(random.between(0, HEAD_START_MS)));
            let (before, was_restarting) = (server.count(), server.is_restarting());
            let verdict = judge(|| (case.body)(&mut server));
            let has_met_one = was_restarting || server.count() > before;
            self.rounds += 1;
            self.restarts += server.count();
            match verdict {
                Verdict::Passed if has_met_one => return,
                Verdict::Passed => {
                    untouched += 1;
                    self.untouched += 1;
                }
                Verdict::Inconclusive(reason) => {
                    inconclusive += 1;
                    self.inconclusive.push(format!("{}: {reason}", case.name));
                }
                Verdict::Failed(message) => {
                    eprintln!("--- {} failed: {message}\n{}", case.name, server.describe());
                    self.failures.push(format!("{}: {message}", case.name));
                    return;
                }
            }
            if untouched == UNTOUCHED_MAX || inconclusive == INCONCLUSIVE_MAX {
                self.failures.push(format!(
                    "{}: {untouched} rounds met no restart, {inconclusive} were inconclusive",
                    case.name
                ));
                return;
            }
        }
    }
}

/// Appends the results to the report, if requested: the totals, then the reasons for inconclusive
/// and failed rounds.
fn report(figures: &Figures, summary: &str) {
    let Some(path) = std::env::var_os(REPORT) else { return };
    let file = std::fs::File::options().create(true).append(true).open(path);
    let mut file = file.expect("the file that was asked for");
    let mut text = format!("{summary}\n");
    for reason in &figures.inconclusive {
        text += &format!("INCONCLUSIVE {reason}\n");
    }
    for failure in &figures.failures {
        let line = failure.lines().next().unwrap_or_default();
        text += &format!("FAILED {line}\n");
    }
    file.write_all(text.as_bytes()).expect("room for a line");
}
