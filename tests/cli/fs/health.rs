//! `--check` and `--drain`, of `znode fs register` and of `znode register`.

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Server, Znoded, wait_until};

use crate::hosts::{Hosts, SOON, children_of, wait_for_start};

const JOB: &str = r#"sh -c 'trap "echo ended; exit 3" TERM; trap "echo reloaded" HUP
    echo in; while :; do sleep 0.05; done'"#;
/// Prints the name of each signal, and survives it.
const REPORTER: &str = r#"sh -c 'for name in TERM INT QUIT HUP WINCH; do trap "echo $name" $name; done
    echo in; while [ ! -e ~/end ]; do sleep 0.05; done'"#;
const CHECK: &str = "--check 'cat ~/health' --check-interval 50ms";

/// Commands that keep the entry from being created, a part of the message, and commands that undo them.
const OBSTACLES: [(&str, &str, &str); 2] = [
    (
        "znode -s $SERVER quota set /web --hard-count 1",
        "uota exceeded",
        "znode -s $SERVER quota rm /web",
    ),
    ("touch web/a", "not ephemeral", "rm web/a"),
];

struct Case {
    hosts: Hosts,
    /// The command, with `OPTIONS` in their place.
    register: String,
}

impl Case {
    fn spawn(&self, options: &str) -> Background {
        let register = self.register.replace("OPTIONS", options);
        self.hosts.start_outside(&format!("exec {register} {JOB}"))
    }

    fn start(&self, options: &str) -> Background {
        let mut job = self.spawn(options);
        job.wait_for("in");
        wait_for_start(&mut job);
        job
    }

    /// Starts [`REPORTER`] without a terminal. `signals` is an option of env(1).
    fn spawn_reporter(&self, signals: &str, options: &str) -> Background {
        let register = self.register.replace("OPTIONS", options);
        self.hosts
            .start_outside(&format!("ulimit -c 0; exec setsid env {signals} {register} {REPORTER}"))
    }

    fn start_reporter(&self, signals: &str, options: &str) -> Background {
        let mut job = self.spawn_reporter(signals, options);
        job.wait_for("in");
        wait_for_start(&mut job);
        self.expect("up");
        job
    }

    /// Sets up an obstacle once the entry is gone, and calls `recover` to make the entry due again.
    fn waits_out(&self, job: &mut Background, obstacle: (&str, &str, &str), recover: impl Fn()) {
        let (obstruct, reason, clear) = obstacle;
        wait_until("the entry is gone", SOON, || self.hosts.remote("ls -A web").is_empty());
        self.hosts.remote(obstruct);
        recover();
        let log = job.process().wait_for_log(reason);
        assert!(!log.contains("no longer registered"), "{log}");
        self.hosts.remote(clear);
        self.expect("up");
        job.process().wait_for_log("registered again");
    }

    #[track_caller]
    fn expect(&self, members: &str) {
        wait_until(members, SOON, || self.hosts.remote("cat web/* 2> /dev/null || :") == members);
    }
}

fn the_entry_exists_while_the_check_passes(case: &Case) {
    let mut job = case.start(CHECK);
    job.process().wait_for_log("not registered yet; its output: cat: ");
    case.expect("");
    for _ in 0..2 {
        case.hosts.remote("echo fine > ~/new; mv ~/new ~/health");
        case.expect("up");
        case.hosts.remote("rm ~/health");
        case.expect("");
    }
    job.process().signal(Signal::SIGTERM);
    assert_eq!(job.code(), 3);
    let log = job.process().log_text();
    for message in ["registering; its output: fine", "(exit status 1); deregistering"] {
        assert_eq!(log.matches(message).count(), 2, "{log}");
    }
}

fn a_check_leaves_no_process_behind(case: &Case) {
    // All processes of a check share a lock on the local disk.
    let check = "exec 8> ~/inside; flock -n 8 || touch ~/overlap; (setsid sleep 1000 &)
        [ ! -e ~/hang ] || { echo stuck; sleep 1000; }";
    let mut job = case.start(&format!("--check '{check}' --check-interval 50ms --check-timeout 1"));
    case.expect("up");
    case.hosts.touch("hang");
    case.expect("");
    job.process().wait_for_log("(timed out after 1 s); deregistering");
    job.process().signal(Signal::SIGKILL);
    case.hosts.remote("flock ~/inside test ! -e ~/overlap");
}

fn health_that_changes_in_an_outage_counts_afterwards(case: &Case) {
    let mut job = case.start(CHECK);
    case.hosts.cut();
    case.hosts.touch("health");
    job.process().wait_for_log("the check has passed");
    case.hosts.link.mend();
    case.expect("up");

    case.hosts.cut();
    case.hosts.remote("rm ~/health");
    job.process().wait_for_log("deregistering");
    case.expect("");
    case.hosts.link.mend();
    case.hosts.touch("health");
    case.expect("up");
    assert!(!job.has_said("ended"));
}

fn a_name_that_is_refused_stops_the_command(case: &Case) {
    case.hosts.remote("mkdir web; echo permanent > web/a");
    case.hosts.sh("").ok();
    let mut job = case.spawn("--check true");
    assert_eq!(job.code(), 1);
    job.process().wait_for_log("not ephemeral");
    case.expect("permanent\n");
}

fn a_drain_withholds_only_the_first_sigterm(case: &Case) {
    case.hosts.touch("health");
    let mut job = case.start(&format!("{CHECK} --drain 1h"));
    case.expect("up");
    job.process().signal(Signal::SIGTERM);
    case.expect("");
    // Signals keep their order, so a SIGTERM would have come first.
    job.process().signal(Signal::SIGHUP);
    job.wait_for("reloaded");
    assert!(!job.has_said("ended"));
    wait_until("a second signal ends the wait", SOON, || {
        job.process().signal(Signal::SIGTERM);
        job.has_said("ended")
    });
    assert_eq!(job.code(), 3);
}

fn an_outage_does_not_extend_a_drain(case: &Case) {
    let mut job = case.start("--drain 0.2");
    case.hosts.cut();
    job.process().signal(Signal::SIGTERM);
    job.wait_for("ended");
    assert_eq!(job.code(), 3);
}

/// As under systemd without `KillMode=mixed`.
fn a_command_that_gets_sigterm_itself_ends_the_drain(case: &Case) {
    let mut job = case.start("--drain 1h");
    let keeper = *children_of(job.process().pid()).last().unwrap();
    job.process().signal(Signal::SIGTERM);
    job.process().wait_for_log("SIGTERM follows in 3600 s");
    nix::sys::signal::kill(children_of(keeper)[0], Signal::SIGTERM).unwrap();
    assert_eq!(job.code(), 3);
    job.process().wait_for_log("set KillMode=mixed");
    case.expect("");
}

fn a_check_with_a_background_job_fails(case: &Case) {
    let start = |line| case.spawn(&format!("--check '{line}' --check-interval 50ms"));
    for line in ["false http://web/?a=1&b=2", "false & exit 0", "trap : EXIT; false & true"] {
        let mut job = start(line);
        let log = job.process().wait_for_log("the check has");
        assert!(log.contains("'&' has started a background job"), "{line}: {log}");
        case.expect("");
    }
    // Only some shells take `&>` for a redirection.
    let log = start("false &>/dev/null").process().wait_for_log("the check has");
    assert!(log.contains("not registered yet"), "{log}");

    let _job = start(r#"set -u; [ $# = 0 ] && true "a&b" 2>&1 && (true & wait $!) # a comment"#);
    case.expect("up");
}

fn invalid_options_are_usage_errors(case: &Case) {
    for (options, reason) in [
        ("--check ''", "an empty check would always pass"),
        ("--check ' '", "an empty check would always pass"),
        ("--check true --check-successes 0", "0 is not in 1.."),
        ("--check true --check-failures 0", "0 is not in 1.."),
        ("--check-failures 1", "--check <LINE>"),
        ("--drain 1 --stop-signal KILL", "expected QUIT, HUP"),
        ("--drain 1 --stop-signal TSTP", "expected QUIT, HUP"),
        ("--stop-signal QUIT", "--drain <TIME>"),
        ("--drain 0x", "expected a duration"),
        ("--check true --check-interval 0s", "expected a duration"),
    ] {
        let register = case.register.replace("OPTIONS", options);
        let ran = case.hosts.sh(&format!("M=.; {register} true"));
        assert!(ran.code == 2 && ran.stderr.contains(reason), "{ran:#?}");
    }
}

fn a_time_of_zero_may_have_a_unit(case: &Case) {
    for zero in ["0", "0s", "0.0ms"] {
        let mut job = case.start(&format!("--drain {zero}"));
        case.hosts.sh(&format!("znode fs flock -w {zero} lock true")).ok();
        job.process().signal(Signal::SIGTERM);
        assert_eq!(job.code(), 3);
    }
}

fn options_set_how_many_results_in_a_row_count(case: &Case) {
    // Run N prints its number, and has the Nth status. All later runs pass.
    let check = "echo >> ~/runs; run=$(wc -l < ~/runs); echo run $run
        exit $(echo 0 0 1 0 1 1 1 0 1 1 1 | cut -d \" \" -f $run)";
    let options = "--check-interval 10ms --check-successes 2 --check-failures 1";
    let mut job = case.start(&format!("--check '{check}' {options}"));
    job.process().wait_for_log("run 13");
    case.expect("up");
    let log = job.process().log_text();
    let changes = log.lines().filter_map(|line| Some(line.split_once("the check has ")?.1));
    let expected = [
        "passed; registering; its output: run 2",
        "failed once (exit status 1); deregistering; its output: run 3",
        "passed; registering; its output: run 13",
    ];
    assert_eq!(changes.collect::<Vec<_>>(), expected);
}

fn each_stop_signal_drains_and_is_then_passed_on(case: &Case) {
    for (signal, at_start, option) in [
        (Signal::SIGINT, "--default-signal", ""),
        (Signal::SIGTERM, "--default-signal", "--stop-signal QUIT"),
        (Signal::SIGQUIT, "--default-signal", "--stop-signal QUIT"),
        // As after the `&` of a script.
        (Signal::SIGQUIT, "--ignore-signal=QUIT", "--stop-signal SIGQUIT"),
        (Signal::SIGWINCH, "--default-signal", "--stop-signal winch"),
    ] {
        let mut job = case.start_reporter(at_start, &format!("--drain 0.1 {option}"));
        job.process().signal(signal);
        job.process().wait_for_log(&format!("deregistering; {signal} follows in 0.1 s"));
        let name = &signal.as_str()["SIG".len()..];
        job.wait_for(name);
        case.expect("");
        case.hosts.touch("end");
        assert_eq!(job.code(), 0);
        assert_eq!(job.has_said("TERM"), signal == Signal::SIGTERM);
        std::fs::remove_file(case.hosts.home.join("end")).unwrap();
    }
}

fn every_stop_signal_ends_the_daemons_that_the_server_leaves(case: &Case) {
    let register = case.register.replace("OPTIONS", "--drain 0 --stop-signal USR1");
    let server = r#"sh -c 'setsid sh -c "echo in; exec sleep 1000" & exec sleep 1000'"#;
    let mut job = case.hosts.start_outside(&format!("exec setsid {register} {server}"));
    job.wait_for("in");
    job.process().signal(Signal::SIGUSR1);
    assert_eq!(job.code(), 128 + Signal::SIGUSR1 as i32);
}

fn sigquit_is_withheld_only_if_it_is_named(case: &Case) {
    for is_named in [false, true] {
        let option = if is_named { "--stop-signal QUIT" } else { "" };
        let mut job = case.start_reporter("--default-signal", &format!("--drain 1h {option}"));
        job.process().signal(Signal::SIGQUIT);
        if is_named {
            case.expect("");
        } else {
            job.wait_for("QUIT");
        }
        // Signals keep their order, so a SIGQUIT would have come first.
        job.process().signal(Signal::SIGHUP);
        job.wait_for("HUP");
        assert_eq!(job.has_said("QUIT"), !is_named);
        case.expect(if is_named { "" } else { "up" });
        if is_named {
            job.process().signal(Signal::SIGTERM);
            job.wait_for("QUIT");
            job.wait_for("TERM");
        }
        case.hosts.touch("end");
        assert_eq!(job.code(), 0);
        std::fs::remove_file(case.hosts.home.join("end")).unwrap();
    }
}

fn the_stop_signal_ends_the_wait_for_a_name(case: &Case) {
    case.hosts.remote("mkdir web; echo other > web/a@eph");
    case.hosts.sh("").ok();
    let mut job = case.spawn_reporter("--default-signal", "--drain 1h --stop-signal WINCH");
    job.process().wait_for_log("waiting until it is deleted");
    job.process().signal(Signal::SIGWINCH);
    assert_eq!(job.code(), 128 + Signal::SIGWINCH as i32);
    assert!(!job.has_said("in"));
}

fn a_refusal_after_a_recovery_is_waited_out_but_a_deletion_is_final(case: &Case) {
    case.hosts.remote("mkdir web");
    case.hosts.touch("health");
    let mut job = case.start(CHECK);
    case.expect("up");
    for obstacle in OBSTACLES {
        case.hosts.remote("rm ~/health");
        case.waits_out(&mut job, obstacle, || case.hosts.touch("health"));
    }

    case.hosts.remote("rm web/a");
    job.process().wait_for_log("no longer registered: another client deleted it");
    job.process().signal(Signal::SIGHUP);
    job.wait_for("reloaded");
    case.expect("");
}

fn a_refusal_in_a_new_session_is_waited_out(case: &Case) {
    let mut job = case.start("");
    case.expect("up");
    case.hosts.cut();
    case.waits_out(&mut job, OBSTACLES[0], || case.hosts.link.mend());
}

fn run(test: fn(&Case), timeout: u32, register: &str) {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let hosts = Hosts::of(&server.address(), &format!("timeout={timeout}"));
    let register =
        register.replace("SESSION", &format!("-s {} --timeout {timeout}", hosts.link.address()));
    test(&Case { hosts, register });
}

/// The number is the session timeout in seconds.
macro_rules! with_both_commands {
    ($timeout:literal; $($name:ident),* $(,)?) => {
        $(mod $name {
            #[test]
            fn on_a_mount() {
                super::run(super::$name, $timeout, "znode fs register -d up OPTIONS $M/web/a");
            }

            #[test]
            fn with_a_session() {
                super::run(super::$name, $timeout, "znode SESSION register -d up OPTIONS /web/a");
            }
        })*
    };
}

with_both_commands![4;
    health_that_changes_in_an_outage_counts_afterwards,
    a_refusal_in_a_new_session_is_waited_out,
];
with_both_commands![20;
    the_entry_exists_while_the_check_passes,
    a_check_leaves_no_process_behind,
    a_name_that_is_refused_stops_the_command,
    a_drain_withholds_only_the_first_sigterm,
    an_outage_does_not_extend_a_drain,
    a_command_that_gets_sigterm_itself_ends_the_drain,
    a_check_with_a_background_job_fails,
    invalid_options_are_usage_errors,
    a_time_of_zero_may_have_a_unit,
    options_set_how_many_results_in_a_row_count,
    each_stop_signal_drains_and_is_then_passed_on,
    every_stop_signal_ends_the_daemons_that_the_server_leaves,
    sigquit_is_withheld_only_if_it_is_named,
    the_stop_signal_ends_the_wait_for_a_name,
    a_refusal_after_a_recovery_is_waited_out_but_a_deletion_is_final,
];
