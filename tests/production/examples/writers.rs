//! Scripts that change a value, while one host suffers a fault and the other may run them too.
//!
//! The value is then whole, it shows each run that has reported success, and the next run works.

use std::time::{Duration, Instant};

use znodefs_tests::wait_until;

use super::fleet::{FAULTY, Fleet, HEALTHY, rounds};
use super::pages::{line, read, script, scripts, through, without};
use super::run::{LIMIT, Outcome, Run};

/// Kills of a script at random moments, in each round.
const KILLS: u64 = 4;

/// The script is killed as each of these starts. Each also fails in turn, as in a short outage.
const COMMANDS: [&str; 8] = ["cat", "cp", "dd", "flock", "getfattr", "ln", "mkdir", "mv"];

/// In its texts, `{n}` stands for the number of a run, and `{dir}` for its directory in `/shared`.
struct Writer {
    script: String,
    /// Creates the first value, as run 0.
    prepare: &'static str,
    /// Prints the value.
    show: &'static str,
    promise: Promise,
}

enum Promise {
    /// A run adds one to 41, or fails and adds at most one.
    AddsOne,
    /// A run publishes this text in one piece, or fails.
    Publishes(&'static str),
}

/// The runs of a writer in a directory of their own.
struct Trial<'a> {
    fleet: &'a Fleet,
    writer: &'a Writer,
    directory: String,
    running: Vec<(u64, Run)>,
    ended: Vec<(u64, Outcome)>,
}

impl<'a> Trial<'a> {
    fn prepare(fleet: &'a Fleet, writer: &'a Writer) -> Trial<'a> {
        let directory = format!("trial{}", fleet.new_number());
        fleet.ok(HEALTHY, &format!("mkdir {directory}; cd {directory}; {}", writer.prepare));
        fleet.ok(FAULTY, "");
        Trial { fleet, writer, directory, running: Vec::new(), ended: Vec::new() }
    }

    fn start(&mut self, host: usize, prelude: &str) -> &Run {
        let number = self.fleet.new_number();
        let script = format!("cd {{dir}} || exit; {prelude}\n{}", self.writer.script);
        let script = script.replace("{dir}", &self.directory).replace("{n}", &number.to_string());
        self.running.push((number, self.fleet.run(host, &script)));
        &self.running.last().unwrap().1
    }

    fn finish(&mut self) {
        self.ended.extend(self.running.drain(..).map(|(number, run)| (number, run.finish())));
    }

    /// Checks the value, runs the script again, and checks that too. Returns how long that run
    /// took, to spread the next faults over it at the machine's present speed.
    fn check(mut self, fault: &str) -> Duration {
        self.finish();
        self.check_value(fault, 0);

        self.fleet.ok(FAULTY, "");
        let mut duration = Duration::ZERO;
        wait_until("a later run succeeds", LIMIT, || {
            let start = Instant::now();
            self.start(FAULTY, "");
            self.finish();
            duration = start.elapsed();
            self.ended.last().is_some_and(|(_, outcome)| outcome.code == Some(0))
        });
        self.check_value(fault, self.ended.len() - 1);
        duration
    }

    /// A published value must not be older than the run with the index `first`.
    fn check_value(&self, fault: &str, first: usize) {
        let show = format!("sync -d .; cd {} && {}", self.directory, self.writer.show);
        let value = self.fleet.run(HEALTHY, &show).finish().output;
        let successes = self.ended.iter().filter(|(_, outcome)| outcome.code == Some(0)).count();

        let is_kept = match self.writer.promise {
            Promise::AddsOne => (successes..=self.ended.len())
                .any(|added| value.trim_end() == (41 + added).to_string()),
            Promise::Publishes(text) => {
                let numbers = self.ended[first..].iter().map(|(number, _)| *number);
                let mut numbers = numbers.chain((successes == 0).then_some(0));
                numbers.any(|number| value == text.replace("{n}", &number.to_string()))
            }
        };
        assert!(is_kept, "{value:?} after {fault}:\n{}\n{:#?}", self.writer.script, self.ended);
    }
}

/// Returns the duration of an undisturbed run.
fn kill_at_random(fleet: &Fleet, writer: &Writer, kills: u64) -> Duration {
    let mut span = Trial::prepare(fleet, writer).check("no fault");
    for index in 0..kills {
        let mut trial = Trial::prepare(fleet, writer);
        let victim = trial.start(FAULTY, "");
        fleet.pause_within(span, index, kills);
        if index % 3 == 2 {
            // Its command runs on, and races with the other host.
            victim.kill_shell();
            trial.start(HEALTHY, "");
        } else {
            victim.kill_all();
        }
        // A run that waits for the lock of a killed client is not representative.
        span = trial.check("a kill").min(2 * span);
    }
    span
}

fn disturb_each_command(fleet: &Fleet, writer: &Writer) {
    let disturb = |fault: &str, prelude: &str| {
        let mut trial = Trial::prepare(fleet, writer);
        trial.start(FAULTY, prelude);
        trial.check(fault);
    };
    for command in COMMANDS.iter().filter(|name| writer.script.contains(&format!("{name} "))) {
        disturb(&format!("a kill at {command}"), &format!("{command}() {{ kill -KILL 0; }}"));
        disturb(&format!("a failure of {command}"), &format!("{command}() {{ return 1; }}"));
    }
    disturb("a failure of each write", r#"echo() { [ -p /dev/stdout ] && builtin echo "$@"; }"#);
}

/// Starts all writers on both hosts, for one fault of the network, and returns at its moment.
fn start_all<'a>(fleet: &'a Fleet, writers: &'a [Writer], span: Duration) -> Vec<Trial<'a>> {
    let mut trials: Vec<_> = writers.iter().map(|writer| Trial::prepare(fleet, writer)).collect();
    for trial in &mut trials {
        trial.start(FAULTY, "");
        trial.start(HEALTHY, "");
    }
    fleet.pause_within(span, 0, 1);
    trials
}

fn keep_their_promises(fleet: &Fleet, writers: &[Writer], kills: u64) {
    for _ in 0..rounds() {
        let spans = writers.iter().map(|writer| kill_at_random(fleet, writer, kills));
        let span = spans.max().unwrap();

        let trials = start_all(fleet, writers, span);
        fleet.interrupt();
        for trial in trials {
            trial.check("a lost connection");
        }
        for trial in fleet.outage(|| start_all(fleet, writers, span), |_| ()) {
            trial.check("an expired session");
        }
    }
    for writer in writers {
        disturb_each_command(fleet, writer);
    }
}

fn counter(script: String) -> Writer {
    Writer { script, prepare: "echo 41 > counter", show: "cat counter", promise: Promise::AddsOne }
}

#[test]
fn a_counter_and_a_file_of_znode_fs_stay_whole() {
    let store = script("docs/mount.md", "Check that a write was stored");
    let writers = [
        counter(scripts("docs/locks.md", "Locks in shell scripts").remove(1)),
        Writer {
            script: through(&store, "znode fs write").replace("8080", "{n}"),
            prepare: "echo 0 > port",
            show: "cat port",
            promise: Promise::Publishes("{n}\n"),
        },
    ];
    keep_their_promises(&Fleet::start(), &writers, 2 * KILLS);
}

#[test]
fn a_counter_under_flock_stays_exact() {
    let script = script("docs/without-znode.md", "Lock a part of a script");
    keep_their_promises(&Fleet::start(), &[counter(script)], 2 * KILLS);
}

#[test]
fn a_counter_under_mkdir_stays_exact() {
    let script = script("docs/without-znode.md", "Wait for a lock of mkdir");
    keep_their_promises(&Fleet::start(), &[counter(script)], 2 * KILLS);
}

#[test]
fn a_counter_with_versions_or_the_library_stays_exact() {
    let compare_and_set = through(&script("docs/semantics.md", "Compare and set"), "echo stored");
    let compare_and_set = without(&compare_and_set, "echo 41");
    let library = line(&read("docs/library.md"), "--example lock");
    let library = library.split_once("--example ").unwrap().1.replace("/count", "/counter");
    let writers = [compare_and_set, format!("~/{library}")]
        .map(|script| counter(script.replace(" /", " /shared/{dir}/")));

    let fleet = Fleet::start();
    fleet.install("lock");
    // A killed client keeps its lock for the session timeout.
    keep_their_promises(&fleet, &writers, 2);
}

#[test]
fn files_are_published_in_one_piece() {
    let replace = through(&script("docs/mount.md", "Replace a file safely"), "mv ");
    let store = script("docs/without-znode.md", "Check that a write was stored");
    let build = r"mkdir ~/build; printf 'db2\n' > ~/build/host; printf '6432\n' > ~/build/port";
    let release = format!("{build}\n{}", script("docs/mount.md", "Publish several files at once"));
    let release = ["v2", "db2", "build"]
        .iter()
        .fold(release, |script, name| script.replace(name, &format!("{name}-{{n}}")));

    let writers = [
        Writer {
            script: replace.replace("443", "{n}"),
            prepare: "echo port=0 > config",
            show: "cat config",
            promise: Promise::Publishes("port={n}\n"),
        },
        Writer {
            script: store.replace("8080", "{n}"),
            prepare: "echo 0 > port",
            show: "cat port",
            promise: Promise::Publishes("{n}\n"),
        },
        Writer {
            script: release,
            prepare: "mkdir v1; echo db2-0 > v1/host; echo 6432 > v1/port; ln -s v1 current",
            show: "cd -P current && cat host port",
            promise: Promise::Publishes("db2-{n}\n6432\n"),
        },
    ];
    keep_their_promises(&Fleet::start(), &writers, KILLS);
}

#[test]
fn mv_publishes_a_file_and_a_job_in_one_piece() {
    let files = script("README.md", "Files").replace("/mnt/zk/shared/app", ".");
    let job = script("docs/without-znode.md", "Add an item to a queue");

    let writers = [
        Writer {
            script: through(&files, "mv ").replace("=80", "={n}"),
            prepare: "echo port=0 > config",
            show: "cat config",
            promise: Promise::Publishes("port={n}\n"),
        },
        Writer {
            script: through(&job, "@seq").replace("resize", "resize{n}"),
            prepare: "mkdir jobs; echo resize0 > jobs/job-@seq",
            show: "find jobs -empty; cat jobs/$(ls jobs | tail -n 1)",
            promise: Promise::Publishes("resize{n}\n"),
        },
    ];
    keep_their_promises(&Fleet::start(), &writers, KILLS);
}
