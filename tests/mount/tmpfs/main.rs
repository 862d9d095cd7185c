//! tmpfs as the oracle: one sequence of system calls runs there and, spread over three mounts, on the
//! product. Errors, contents, modes, inode numbers and events must agree, except as [`Accepted`] says.
//!
//! Each mount catches up after each change. Lag and races are the subject of `cache::local_disk`.

mod dentries;
mod events;
mod fleet;
mod generator;
mod held;
mod judge;
mod kernel;
mod program;
mod reference;
mod run;
mod step;

use znodefs_tests::local_disk::Accepted;
use znodefs_tests::mount::options::Check;
use znodefs_tests::{Feature, number_in};

use fleet::{Fleet, PLAIN};
use generator::Generator;
use run::{End, Run};
use step::{HOSTS, Step};

const STEPS: usize = 60;

/// Steps whose last one shows a difference.
struct Failure {
    steps: Vec<Step>,
    difference: String,
}

impl Failure {
    fn print(&self, title: &str, options: Option<&str>) {
        let options = options.map(|it| format!("options {it}\n")).unwrap_or_default();
        let steps: String = self.steps.iter().map(|step| format!("{step}\n")).collect();
        eprintln!("{title}: {}\n{options}{steps}", self.difference);
    }
}

fn play(fleet: &mut Fleet, steps: impl FnOnce(&mut Run) -> Result<(), End>) -> Option<Failure> {
    let mut run = Run::new(fleet);
    let Err(End::Difference(difference)) = steps(&mut run) else { return None };
    Some(Failure { steps: run.steps.clone(), difference })
}

/// Leaves out ever smaller parts while the same step shows a difference.
fn shrink(fleet: &mut Fleet, mut failure: Failure) -> Failure {
    for length in [16, 4, 1] {
        let mut end = failure.steps.len() - 1;
        while end > 0 {
            let start = end.saturating_sub(length);
            let steps = [&failure.steps[..start], &failure.steps[end..]].concat();
            let shorter = play(fleet, |run| steps.iter().try_for_each(|step| run.step(step)));
            failure = shorter.filter(|it| it.steps.last() == steps.last()).unwrap_or(failure);
            end = start.min(failure.steps.len() - 1);
        }
    }
    failure
}

#[test]
fn random_calls_have_the_results_of_tmpfs() {
    if !Feature::Root.is_available() {
        return;
    }
    let first = number_in("ZNODEFS_SEED").unwrap_or(0);
    let count = number_in("ZNODEFS_SEQUENCES").unwrap_or(4);
    let shrunk_max = number_in("ZNODEFS_SHRINK").unwrap_or(usize::MAX);
    let (mut fleet, mut failed, mut steps) = (Fleet::start(), Vec::new(), 0);
    for seed in first..first + count {
        // A drawn `hard` overrides this.
        let draw = |host| [vec!["soft"], Check::Tmpfs.draw(seed, host)].concat().join(",");
        let options = (0..HOSTS).map(draw).collect::<Vec<_>>().join(" ");
        fleet.configure(options.split(' '));
        let mut generator = Generator::new(seed);
        let failure = play(&mut fleet, |run| {
            for _ in 0..STEPS {
                steps += 1;
                run.step(&generator.step(run))?;
            }
            run.finish()
        });
        let Some(mut failure) = failure else { continue };
        if failed.len() < shrunk_max {
            failure = shrink(&mut fleet, failure);
        }
        failure.print(&format!("# Seed {seed}"), Some(&options));
        failed.push(seed);
    }
    eprintln!("{count} sequences with {steps} steps\n{}", Accepted::take_counts());
    assert!(failed.is_empty(), "these seeds differ from tmpfs: {failed:?}");
}

#[test]
fn calls_that_once_differed_have_the_results_of_tmpfs() {
    if !Feature::Root.is_available() {
        return;
    }
    let own = znodefs_tests::binaries::source_directory().join("tests/mount/tmpfs/regressions.txt");
    let file = std::env::var_os("ZNODEFS_STEPS").map_or(own, Into::into);
    let (mut fleet, mut failed) = (Fleet::start(), 0);
    for sequence in std::fs::read_to_string(file).unwrap().split_terminator("\n\n") {
        let (title, steps) = sequence.split_once('\n').expect("a comment, and then steps");
        let (options, rest) =
            steps.strip_prefix("options ").and_then(|it| it.split_once('\n')).unzip();
        fleet.configure(options.map_or(PLAIN.into(), |it| Vec::from_iter(it.split(' '))));
        let steps = rest.unwrap_or(steps);
        let failure =
            play(&mut fleet, |run| steps.lines().try_for_each(|line| run.step(&Step::parse(line))));
        failed += failure.inspect(|failure| failure.print(title, options)).iter().count();
    }
    eprint!("{}", Accepted::take_counts());
    assert_eq!(failed, 0, "sequences differ from tmpfs");
}
