//! Calls that time out or are killed in an outage that spares the session. Each case has a mount and
//! a directory of its own, so that all share one outage.

use znodefs_tests::proxy::Severance::{self, AfterMulti, BeforeMulti};
use znodefs_tests::{
    Background, Mount, Proxy, Server, WireClient, Znoded, on_every_server, wait_until,
};

use crate::SOON;

const AREA: &str = "setfattr -n user.znode.locks -v 1 .";

/// A mount that can be cut off, with scripts that run in `directory`.
struct Host {
    mount: Mount,
    proxy: Proxy,
    directory: String,
    servers: String,
    session: String,
}

impl Host {
    /// Mounts with these options, and prepares the directory `/dNUMBER` with a script.
    fn new(server: &dyn Server, number: usize, options: &str, prepare: &str) -> Host {
        let proxy = Proxy::severable(&server.address());
        let mount = Mount::of(proxy.address(), &["-o", options]);
        let directory = format!("d{number}");
        // Apache ZooKeeper rejects the first multi below the root, whose condition it does not know.
        mount.sh(&format!("mkdir -p {directory}/first && rmdir {directory}/first")).ok();
        mount.sh(&format!("cd {directory} && {prepare}")).ok();
        let session = mount.sh("cat @status/session").ok();
        Host { mount, proxy, directory, servers: server.address(), session }
    }

    /// Starts a script that prints `failed` or `succeeded`, and then stays.
    fn start(&self, script: &str) -> Background {
        let directory = &self.directory;
        let script = format!(
            "cd {directory}; if {script}; then echo succeeded; else echo failed; fi; exec sleep 1000"
        );
        Background::in_shell(&self.mount.shell(), &script)
    }

    fn wait_until_severed(&self) {
        wait_until("the outage begins", SOON, || self.proxy.is_severed());
    }

    /// Ends the outage, and waits until the mount knows what its failed calls have left.
    fn mend(&self) {
        self.proxy.mend();
        wait_until("the mount is back", SOON, || {
            self.mount.sh("sync -d .").code == 0 && !self.problems().contains("may have taken")
        });
        assert_eq!(self.mount.sh("cat @status/session").ok(), self.session);
    }

    fn problems(&self) -> String {
        self.mount.sh("cat @status/problems").ok()
    }

    fn names(&self) -> Vec<String> {
        WireClient::connect(&self.servers).children(&format!("/{}", self.directory))
    }

    fn wait_for_names(&self, count: usize) {
        let what = format!("{} has {count} names", self.directory);
        wait_until(&what, SOON, || self.names().len() == count);
    }

    /// Checks that `job` is listed with its remedy until another client deletes it.
    #[track_caller]
    fn assert_listed_while_it_exists(&self) {
        let path = format!("/{}/job", self.directory);
        let problems = self.problems();
        assert!(problems.contains(&format!("the lock {path} remains")), "{path}: {problems}");
        assert!(problems.contains("znode locks --break"), "{problems}");
        assert_eq!(self.names(), ["job"]);

        let mut client = WireClient::connect(&self.servers);
        for name in client.children(&path) {
            client.delete(&format!("{path}/{name}")).unwrap();
        }
        // A mount may be the first to delete a lock directory without a holder.
        let _ = client.delete(&path);
        wait_until(&format!("{path} is no longer listed"), SOON, || self.problems().is_empty());
    }
}

/// Runs each script, after its preparation, into an outage that is longer than a call.
fn time_out(
    server: &dyn Server,
    cases: &[(&str, &str)],
    severance: Severance,
) -> Vec<(Background, Host)> {
    let start = |(number, (prepare, script)): (usize, &(&str, &str))| {
        let host = Host::new(server, number, "soft,timeout=4s", prepare);
        host.proxy.sever(severance);
        let script = host.start(script);
        (script, host)
    };
    let started: Vec<_> = cases.iter().enumerate().map(start).collect();
    for (script, _) in &started {
        script.wait_for("failed");
    }
    started
}

fn a_lock_whose_creation_times_out_is_taken_back(server: &mut dyn Server) {
    let cases = [
        (":", "mkdir job@pid=$$"),
        (":", "mkdir job@pid=$$,seq"),
        (":", "command exec 9> job@fd"),
        (":", "(set -C; : > job@eph)"),
        (AREA, "mkdir job"),
        (AREA, "ln -s $$ job"),
    ];
    let hosts = time_out(server, &cases, AfterMulti("/job"));
    for (_, host) in &hosts {
        host.wait_for_names(1);
        host.proxy.mend();
    }
    for (_, host) in &hosts {
        host.mend();
        host.wait_for_names(0);
        assert_eq!(host.problems(), "");
    }
}

#[test]
fn other_names_stay_after_a_timeout() {
    let server = &Znoded::start();
    let cases = [
        (":", ": > job@eph"),
        (":", "mkdir -p job@eph"),
        (":", "mkdir job"),
        (":", "mkdir job@seq"),
        (AREA, "mkdir -p job"),
    ];
    let hosts = time_out(server, &cases, AfterMulti("/job"));
    for (_, host) in &hosts {
        host.proxy.mend();
    }
    for (_, host) in &hosts {
        host.mend();
        assert_eq!((host.names().len(), host.problems()), (1, String::new()), "{}", host.directory);
    }
}

fn a_later_holder_keeps_its_lock(server: &mut dyn Server) {
    let hosts = time_out(server, &[(":", "mkdir job@eph"); 2], AfterMulti("/job"));
    let (broken, retried) = (&hosts[0].1, &hosts[1].1);

    let there = server.mount(&[]);
    there.sh("rmdir d0/job && mkdir d0/job@eph").ok();
    broken.mend();
    assert_eq!((broken.names().len(), broken.problems()), (1, String::new()));

    // `mkdir -p` would accept the leftover, which then vanishes.
    let retry = retried.start("until mkdir -p job@eph; do :; done");
    retried.mend();
    retry.wait_for("succeeded");
    assert_eq!((retried.names().len(), retried.problems()), (1, String::new()));
}

#[test]
fn with_hard_a_lock_is_taken_after_a_long_outage() {
    let server = &Znoded::start();
    let start = |(number, severance)| {
        let host = Host::new(server, number, "hard,timeout=4s", ":");
        host.proxy.sever(severance);
        let script = host.start("mkdir job@pid=$$");
        (script, host)
    };
    let severances = [BeforeMulti("/job"), AfterMulti("/job")];
    let hosts: Vec<_> = severances.into_iter().enumerate().map(start).collect();
    for (script, host) in hosts {
        wait_until("the attempt times out", SOON, || {
            script.has_said("failed") || host.problems().contains("may have taken")
        });
        host.mend();
        script.wait_for("succeeded");
        assert_eq!(host.names(), ["job"]);
        drop(script);
        host.wait_for_names(0);
    }
}

#[test]
fn with_hard_a_take_over_makes_a_creation_in_doubt_time_out() {
    let server = &Znoded::start();
    let options = "hard,timeout=4s";
    let mut host = Host::new(server, 0, options, ":");
    host.proxy.sever(AfterMulti("/job"));
    let script = host.start(r#"! error=$(mkdir job@pid=$$ 2>&1) && echo "${error##*: }""#);
    wait_until("the attempt times out", SOON, || host.problems().contains("may have taken"));

    host.mount.take_over(&["-o", options, host.proxy.address()]);
    host.proxy.mend();

    script.wait_for("Connection timed out");
}

/// Kills a command whose change has no reply yet, and then ends the outage. With an even `number`
/// the reply is lost, and otherwise the request.
fn kill(server: &dyn Server, number: usize, prepare: &str, command: &str) -> Host {
    let host = Host::new(server, number, "timeout=30s", prepare);
    host.proxy.sever(if number.is_multiple_of(2) {
        AfterMulti("/job")
    } else {
        BeforeMulti("/job")
    });
    let mut caller = Background::in_shell(&host.mount.shell(), &format!("exec {command}"));
    host.wait_until_severed();
    caller.process().kill();
    host.mend();
    host
}

fn the_lock_of_a_killed_caller_is_taken_back(server: &mut dyn Server) {
    let own = format!("@pid={}", std::process::id());
    for (number, (prepare, suffix)) in [(AREA, ""), (":", &own)].into_iter().enumerate() {
        let host = kill(server, number, prepare, &format!("mkdir d{number}/job{suffix}"));
        host.mount.sh(&format!("mkdir d{number}/job{suffix}")).ok();
        assert_eq!((host.names().len(), host.problems()), (1, String::new()));
    }
}

#[test]
fn a_killed_callers_registration_stays() {
    let server = &Znoded::start();
    let host = kill(server, 0, ":", "mkdir -p d0/job@eph");
    assert_eq!((host.names().len(), host.problems()), (1, String::new()));
    // This may be a registration or a lock.
    kill(server, 1, ":", "mkdir d1/job@eph").assert_listed_while_it_exists();
}

/// The next holder's `ls` must show the final state.
#[test]
fn a_killed_holders_change_does_not_land_after_the_release() {
    let server = &Znoded::start();
    let other = Mount::of(&server.address(), &[]);
    let flock = "flock lock ls data";
    let mkdir = "until mkdir lock@eph 2> /dev/null; do :; done; sync -d .; ls data";
    let cases = [
        ("exec flock -F lock mv data/new data/job", flock),
        ("mkdir lock@pid=$$ && exec mkdir data/job", mkdir),
    ];
    for (number, (holder, next)) in cases.into_iter().enumerate() {
        let host = Host::new(server, number, "timeout=30s", "mkdir data; echo 1 > data/new");
        host.proxy.sever(BeforeMulti("/job"));
        let mut holder =
            Background::in_shell(&host.mount.shell(), &format!("cd d{number}; {holder}"));
        host.wait_until_severed();
        holder.process().kill();

        let enter = format!("sync -d .; cd d{number}");
        let mut next = Background::in_shell(&other.shell(), &format!("{enter}; {next}"));
        host.proxy.delay(std::time::Duration::from_millis(100));
        host.mend();
        assert_eq!(next.code(), 0);
        host.mount.sh(&format!("cd d{number}; mkdir data/later; rmdir data/later")).ok();
        assert_eq!(next.process().log_text(), other.sh(&format!("{enter}; ls data")).ok());
    }
}

#[test]
fn an_unlock_waits_for_the_change_of_a_child() {
    let server = &Znoded::start();
    let host = Host::new(server, 0, "timeout=30s", "mkdir data");
    let other = Mount::of(&server.address(), &[]);
    host.proxy.sever(BeforeMulti("/job"));
    let outage = "until grep -q suspended ../@status/state; do sleep 0.1; done";
    let script = host.start(&format!(
        "exec 9> lock; flock 9; mkdir data/job & {outage}; echo unlocking; flock -u 9 && wait $!"
    ));
    script.wait_for("unlocking");
    let next = Background::in_shell(&other.shell(), "sync -d .; flock d0/lock ls d0/data");
    host.proxy.delay(std::time::Duration::from_millis(100));
    host.mend();
    script.wait_for("succeeded");
    next.wait_for("job");
}

#[test]
fn with_hard_the_loser_of_a_race_gets_its_result_after_a_long_outage() {
    let server = &Znoded::start();
    let host = Host::new(server, 0, "hard,timeout=4s", ":");
    host.proxy.sever(Severance::AfterLostRace("/d0/job"));
    let script = host.start(r#"! error=$(mkdir job@pid=$$ 2>&1) && echo "${error##*: }""#);
    host.wait_until_severed();
    // Longer than a request waits.
    znodefs_tests::deadline::pause(std::time::Duration::from_secs(6));
    host.mend();
    script.wait_for("File exists");
}

/// Takes a lock, and runs the rest of the script in a long outage.
fn fail_later(server: &dyn Server, cases: &[(&str, &str, &str)]) -> Vec<(Background, Host)> {
    let start = |(number, (prepare, take, later)): (usize, &(&str, &str, &str))| {
        let host = Host::new(server, number, "soft,timeout=4s", prepare);
        let wait = "until grep -q suspended ../@status/state; do sleep 0.1; done";
        let script = host.start(&format!("{take}; echo held; {wait}; {later}"));
        script.wait_for("held");
        host.proxy.sever(Severance::Now);
        (script, host)
    };
    let started: Vec<_> = cases.iter().enumerate().map(start).collect();
    for (script, host) in &started {
        script.wait_for("failed");
        host.proxy.mend();
    }
    for (_, host) in &started {
        host.mend();
    }
    started
}

#[test]
fn a_lock_whose_cleanup_fails_is_listed_and_stays() {
    let server = &Znoded::start();
    let cases = [
        (AREA, "mkdir job", "rmdir job"),
        (AREA, "mkdir job; : > job/log", "rm -rf job"),
        (AREA, "mkdir job", "echo $$ > job/pid"),
        (":", "mkdir job@eph", "rmdir job@eph"),
        (":", "mkdir job@eph", "rm -rf job@eph"),
    ];
    for (_, host) in &fail_later(server, &cases) {
        host.assert_listed_while_it_exists();
    }
}

#[test]
fn a_lock_in_which_a_close_fails_is_listed() {
    // A shell would ignore the error of the close.
    let close = r#"exec python3 -ISuc 'import os, signal
os.write(3, b"x")
try: os.close(3)
except TimeoutError: print("failed"); signal.pause()'"#;
    let server = &Znoded::start();
    let hosts = fail_later(server, &[(AREA, "mkdir job; exec 3> job/log", close)]);
    let problems = hosts[0].1.problems();
    assert!(problems.contains("the lock /d0/job remains"), "{problems}");
}

#[test]
fn a_lock_that_is_held_through_an_outage_is_not_listed() {
    let server = &Znoded::start();
    let cases = [
        (AREA, "mkdir job", "mkdir other"),
        (":", "mkdir job@pid=$$", "mkdir job@pid=$$"),
        (":", "mkdir -p job@eph", "mkdir -p job@eph"),
        (":", "mkdir job@eph", "test -d job@eph"),
        (AREA, "mkdir job; : > job/state", "cat job/state"),
    ];
    for (_, host) in &fail_later(server, &cases) {
        assert_eq!((host.names(), host.problems()), (vec!["job".into()], String::new()));
    }
}

#[test]
fn a_lock_whose_rename_times_out_is_listed() {
    let server = &Znoded::start();
    let cases = [(AREA, "mkdir new && echo $$ > new/pid && mv -T new job")];
    let hosts = time_out(server, &cases, AfterMulti("/job"));
    let (_, host) = &hosts[0];
    host.mend();
    wait_until("the old name is no longer listed", SOON, || !host.problems().contains("/new"));
    host.assert_listed_while_it_exists();
}

on_every_server![steady;
    a_lock_whose_creation_times_out_is_taken_back,
    a_later_holder_keeps_its_lock,
    the_lock_of_a_killed_caller_is_taken_back,
];
