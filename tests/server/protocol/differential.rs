//! The differential test: one driver sends random requests to `znoded` and to Apache ZooKeeper, and
//! everything that clients observe must agree. After a difference, it finds the shortest steps that
//! show it.
//!
//! `differential/generator.rs` chooses the steps, `subject.rs` sends them, `normalize.rs` removes
//! what may differ, as `hidden_watches.rs` does for watches. `accepted.txt` lists the accepted differences. `scripts/campaigns/differential` runs the
//! long form.

mod accepted;
mod generator;
mod hidden_watches;
mod normalize;
mod shrink;
mod step;
mod subject;
mod tally;

use std::ops::{ControlFlow, Range};

use znodefs::Zxid;
use znodefs::wire::Response;
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::{DebianZooKeeper, Server, Znoded, free_port};

use accepted::Accepted;
use generator::Generator;
use hidden_watches::HiddenWatches;
use step::Step;
use subject::{Defect, Observation, Reply, Subject};
use tally::Tally;

/// The steps of a run.
const STEPS: usize = 150;

/// The runs of the short form.
const SEEDS: Range<u64> = 0..12;

/// Every operation must have succeeded and failed this often in the long form.
const LONG_FORM_MIN: u64 = 100;

/// The superuser is `super:test`, and no containers are deleted during a run.
const SETTINGS: &str = "initLimit=10\nsyncLimit=5\nforceSync=no\nextendedTypesEnabled=true\nenforceQuota=true\n\
    multiRead.maxOps=3\nreconfigEnabled=true\nznode.container.checkIntervalMs=100000000\n\
    DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";

/// In the short form ZooKeeper 3.8 runs standalone, because as a member of an ensemble it sometimes
/// does not answer a write. Otherwise each server is an ensemble of one, which can be reconfigured.
fn is_standalone() -> bool {
    std::env::var_os("ZNODEFS_TEST_JARS").is_none() && chosen_seeds().is_none()
}

fn settings() -> String {
    if is_standalone() {
        return SETTINGS.to_string();
    }
    let (quorum, election) = (free_port(), free_port());
    format!(
        "{SETTINGS}standaloneEnabled=false\nserver.1=127.0.0.1:{quorum}:{election}:participant\n"
    )
}

/// A step after which the observations differ.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The index of the step.
    pub index: usize,
    /// The operation and its results in a few words.
    pub summary: accepted::Summary,
    /// ZooKeeper's observation, or the expected one.
    pub expected: Observation,
    pub actual: Observation,
}

/// Both servers.
pub struct Pair {
    expected: Subject,
    actual: Subject,
    accepted: Accepted,
    /// Whether the oracle is ZooKeeper 3.8.
    is_old: bool,
}

impl Pair {
    fn new(expected: Box<dyn Server>, actual: Box<dyn Server>, defect: Option<Defect>) -> Pair {
        let version = four_letter_word_to(&expected.address(), "srvr").unwrap_or_default();
        let is_old = version.starts_with("Zookeeper version: 3.8");
        let (expected, actual) = (Subject::new(expected, None), Subject::new(actual, defect));
        Pair { expected, actual, accepted: Accepted::load(is_old), is_old }
    }

    /// Executes steps until the first difference that is not accepted.
    pub fn run(&mut self, steps: &[Step], tally: &mut Tally) -> Option<Difference> {
        self.expected.begin();
        self.actual.begin();
        let mut hidden = HiddenWatches::default();
        let end = steps.iter().enumerate().try_for_each(|(index, step)| {
            for removal in hidden.removals_before(step) {
                self.take(index, &removal)?;
            }
            tally.count(step, &self.take(index, step)?);
            hidden.note(step);
            self.align_watches(index, &mut hidden)
        });
        self.expected.end();
        self.actual.end();
        end.break_value().flatten()
    }

    /// Executes a step on both servers, and returns ZooKeeper's observation. Ends
    /// the run after a difference, unless it is accepted and the trees are still equal.
    fn take(&mut self, index: usize, step: &Step) -> ControlFlow<Option<Difference>, Observation> {
        let (expected, actual) = (self.expected.take(step), self.actual.take(step));
        if expected != actual {
            let summary = accepted::summary(step, &expected, &actual);
            if !self.accepted.contains(&summary) {
                return ControlFlow::Break(Some(Difference { index, summary, expected, actual }));
            }
            if !summary.both_failed {
                return ControlFlow::Break(None);
            }
        }
        ControlFlow::Continue(expected)
    }

    /// Removes the watches from `znoded` that ZooKeeper has dropped without an event.
    fn align_watches(
        &mut self,
        index: usize,
        hidden: &mut HiddenWatches,
    ) -> ControlFlow<Option<Difference>> {
        for watch in hidden.watches() {
            if !self.expected.is_connected(watch.client) {
                continue;
            }
            let check = watch.check();
            let expected = self.expected.take(&check);
            let has_watch = expected.replies.iter().all(Reply::is_success);
            let mut actual =
                self.actual.take(&if has_watch { check.clone() } else { watch.removal() });
            if !has_watch {
                hidden.forget(watch);
                if actual.replies.iter().all(Reply::is_success) {
                    self.accepted.count_kept_watch();
                    actual.replies[0].answer = expected.replies[0].answer.clone();
                }
            }
            if expected != actual {
                let summary = accepted::summary(&check, &expected, &actual);
                return ControlFlow::Break(Some(Difference { index, summary, expected, actual }));
            }
        }
        ControlFlow::Continue(())
    }

    /// Executes the runs of these seeds.
    ///
    /// # Panics
    ///
    /// After differences. It prints the shortest steps for each as soon as it has them.
    #[track_caller]
    fn compare(&mut self, seeds: Range<u64>) -> Tally {
        let mut tally = Tally::default();
        let mut summaries = Vec::new();
        for seed in seeds {
            let steps = Generator::steps(seed, STEPS, self.is_old);
            let mut found = self.run(&steps, &mut tally);
            // ZooKeeper sometimes does not answer a write, so a missing answer must be repeatable.
            for _ in 0..3 {
                if found.as_ref().is_some_and(|found| found.summary.expected == "closed") {
                    println!("repeating seed {seed}: no answer from ZooKeeper");
                    found = self.run(&steps, &mut Tally::default());
                }
            }
            let Some(found) = found else { continue };
            if !summaries.contains(&found.summary) {
                summaries.push(found.summary.clone());
                let (steps, found) = shrink::shortest(self, steps, found);
                println!("\nseed {seed}:\n{}", shrink::report(&steps, &found));
            }
        }
        assert!(summaries.is_empty(), "{tally}{}\n{summaries:#?}", self.accepted);
        tally
    }
}

/// Returns the seeds in `ZNODEFS_DIFFERENTIAL`, such as `0..1000`.
fn chosen_seeds() -> Option<Range<u64>> {
    let text = std::env::var("ZNODEFS_DIFFERENTIAL").ok()?;
    let (start, end) = text.split_once("..").expect("seeds such as 0..1000");
    Some(start.parse().expect("a number")..end.parse().expect("a number"))
}

#[test]
fn clients_observe_the_same_as_with_zookeeper() {
    let zookeeper = Box::new(DebianZooKeeper::configured(&settings(), ""));
    let znoded = Box::new(Znoded::configured(&settings(), ""));
    let mut pair = Pair::new(zookeeper, znoded, None);
    pair.expected.pads_resumptions = !is_standalone();
    let chosen = chosen_seeds();
    let tally = pair.compare(chosen.clone().unwrap_or(SEEDS));
    println!("{tally}{}", pair.accepted);
    if chosen.is_some_and(|seeds| seeds.end - seeds.start >= 1000) {
        let rare = tally.rarer_than(LONG_FORM_MIN);
        assert!(rare.is_empty(), "less than {LONG_FORM_MIN} times: {rare:?}");
    }
}

#[test]
fn one_wrong_field_is_found_and_reduced_to_a_few_steps() {
    let replica = || Box::new(Znoded::configured(&settings(), ""));
    let defect: Defect = |response| {
        if let Response::Data { stat, .. } = response
            && (stat.version, stat.czxid > Zxid(0)) == (2, true)
        {
            stat.data_length += 1;
        }
    };
    let mut pair = Pair::new(replica(), replica(), Some(defect));
    let seeds = 0..1000;
    let mut tally = Tally::default();
    let found = seeds.into_iter().find_map(|seed| {
        let steps = Generator::steps(seed, STEPS, false);
        let found = pair.run(&steps, &mut tally)?;
        Some(shrink::shortest(&mut pair, steps, found))
    });
    let (steps, found) = found.expect("a difference");
    assert_eq!(found.summary.operation, "getData");
    // Create the znode, set it twice, read it. Some znodes also need a parent.
    assert!(steps.len() <= 5, "{}", shrink::report(&steps, &found));
}
