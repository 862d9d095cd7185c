//! `znode fs watch`.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::deadline::pause;
use znodefs_tests::{Background, Feature, Server, Znoded, wait_until};

use crate::hosts::{Frozen, Hosts, SHORT_SESSION, SOON, children_of, helper_of, soft_and_hard};

/// Longer than the time between two looks at the path, and than the first pause after a failure.
const QUIET_TIME: Duration = Duration::from_millis(1500);

/// Runs a script on the other host, and waits until the watcher has printed a line.
#[track_caller]
fn change(hosts: &Hosts, watcher: &Background, script: &str, line: &str) {
    hosts.remote(script);
    watcher.wait_for(line);
}

pub fn a_path_is_followed_through_replacements(hosts: &mut Hosts) {
    let watcher =
        hosts.start("exec znode fs watch app/f sh -c 'cat app/f 2> /dev/null || echo none'");
    watcher.wait_for("none");
    for (script, line) in [
        ("mkdir app; echo created > app/f", "created"),
        ("echo appended >> app/f", "appended"),
        ("echo renamed > new; chmod 600 new; mv new app/f", "renamed"),
        ("znode fs write app/f echo written", "written"),
        ("mkdir v1; echo swapped > v1/f; mv app old; mv v1 app", "swapped"),
        ("mkdir v2; echo linked > v2/f; rm -r app; ln -s v2 app", "linked"),
        ("mkdir v3; echo switched > v3/f; ln -s v3 link; mv -T link app", "switched"),
        ("echo target > v3/f", "target"),
    ] {
        change(hosts, &watcher, script, line);
    }
}

fn the_command_follows_a_replaced_working_directory(hosts: &mut Hosts) {
    hosts.sh("mkdir app new; echo first > app/f; echo second > new/f").ok();
    let watcher = hosts.start("cd app; exec znode fs watch f cat f");
    watcher.wait_for("first");
    change(hosts, &watcher, "mv app old; mv new app", "second");
}

fn subdirectories_are_watched_on_request(hosts: &mut Hosts) {
    hosts.sh("mkdir -p app/a; echo first > app/a/f").ok();
    let watcher = hosts.start("exec znode fs watch -r app grep -rh . app");
    watcher.wait_for("first");
    for (script, line) in [
        ("mkdir -p app/b/c; echo second > app/b/c/f", "second"),
        ("echo third > app/b/c/f", "third"),
        ("mv app/b app/a/b; echo fourth > app/a/b/c/f", "fourth"),
        ("echo fifth > app/a/b/c/f", "fifth"),
    ] {
        change(hosts, &watcher, script, line);
    }
}

fn links_in_a_directory_and_names_with_a_suffix_are_followed(hosts: &mut Hosts) {
    hosts.sh("mkdir enabled available members; echo first > available/site").ok();
    hosts.sh("cd enabled; ln -s ../available/site; ln -s /dev/null off; ln -s loop loop").ok();
    let mut watcher =
        hosts.start("exec znode fs watch enabled sh -c 'cat enabled/* 2>&-; echo run'");
    watcher.wait_for("first");
    for (script, line) in [
        ("echo second > available/site", "second"),
        ("znode fs write available/site echo third", "third"),
        ("mkdir v2; echo fourth > v2/site; mv available old; ln -s v2 available", "fourth"),
        ("echo fifth > v2/site", "fifth"),
        ("echo added > v2/a; ln -s ../v2/a ../v2/b enabled", "added"),
        ("echo arrived > v2/b", "arrived"),
    ] {
        change(hosts, &watcher, script, line);
    }

    let script = "exec znode fs watch members/web1@eph sh -c 'cat members/web1@eph || echo none'";
    let member = hosts.start(script);
    member.wait_for("none");
    change(hosts, &member, "echo up > members/web1@eph", "up");
    change(hosts, &member, "echo busy > members/web1@eph", "busy");

    pause(QUIET_TIME);
    let before = watcher.process().log_text();
    hosts.remote("echo unrelated | tee v2/other old/site > /dev/null");
    pause(QUIET_TIME);
    assert_eq!(watcher.process().log_text(), before);
}

#[test]
fn a_new_directory_costs_only_itself() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    hosts.sh("mkdir app; mkdir app/{1..30}; echo first > app/f").ok();
    let mut watcher = hosts.start("exec znode fs watch -r app sh -c 'cat app/f app/new/f 2>&-; :'");
    watcher.wait_for("first");
    let helper = helper_of(&mut watcher);
    let shell = hosts.here.shell().user(nix::unistd::geteuid().as_raw());
    let watches = || shell.sh(&format!("grep -hs ^inotify /proc/{helper}/fdinfo/* || :")).ok();
    let opens = hosts.start("exec inotifywait -m -e open --format opened app/7 2>&1");
    opens.wait_for("Watches established.");
    let before = watches().lines().count();

    change(&hosts, &watcher, "mkdir app/new; echo second > app/new/f", "second");
    change(&hosts, &watcher, "echo third > app/new/f", "third");
    assert_eq!(watches().lines().count(), before + 1);
    change(&hosts, &watcher, "mv app/new outside; echo fourth > app/f", "fourth");
    assert_eq!(watches().lines().count(), before);
    assert!(!opens.has_said("opened"), "another directory was listed again");
}

#[test]
fn a_closed_directory_is_watched_once_it_opens() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    hosts.remote("mkdir -p app/a/b; echo first > app/a/b/f; chmod 0 app/a");
    hosts.sh("true").ok();
    let watcher = hosts.start("exec znode fs watch -r app sh -c 'cat app/a/b/f 2>&- || echo none'");
    watcher.wait_for("none");
    change(&hosts, &watcher, "chmod 755 app/a", "first");
    change(&hosts, &watcher, "echo second > app/a/b/f", "second");
}

#[test]
fn a_path_that_is_too_long_is_reported_once_and_the_rest_is_watched() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    hosts.sh("mkdir app; echo first > app/f").ok();
    let mut watcher = hosts.start("exec znode fs watch -r app cat app/f");
    watcher.wait_for("first");
    let deep = vec!["d".repeat(250); 18].join("/");
    hosts.remote(&format!("znode -s $SERVER create -p /app/{deep}/f x"));
    watcher.process().wait_for_log("path too long");
    change(&hosts, &watcher, "mv app old; mv old app; echo second > app/f", "second");
    change(&hosts, &watcher, "echo third > app/f", "third");
    assert_eq!(watcher.process().log_text().matches("too long").count(), 1);
}

fn reading_and_other_files_start_no_run(hosts: &mut Hosts) {
    hosts.sh("mkdir -p app/inner; echo value > app/f").ok();
    let watchers =
        ["app", "app/f"].map(|path| hosts.start(&format!("exec znode fs watch {path} cat app/f")));
    for watcher in &watchers {
        watcher.wait_for("value");
    }
    let others =
        "ls -l app; znode fs flock app/f cat app/f; touch other app/inner/f app/.znode-write.1";
    hosts.sh(others).ok();
    hosts.remote(others);
    pause(QUIET_TIME);
    for mut watcher in watchers {
        assert_eq!(watcher.process().log_text(), "value\n");
    }
}

fn changes_during_a_run_cause_one_more(hosts: &mut Hosts) {
    hosts.sh("echo 0 > f").ok();
    let job = "cat f; until [ -e ~/go ]; do sleep 0.05; done; echo done";
    let mut watcher = hosts.start(&format!("exec znode fs watch f sh -c '{job}'"));
    watcher.wait_for("0");
    hosts.sh("for n in 1 2 3 4 5; do echo $n > f; done").ok();
    pause(QUIET_TIME);
    hosts.touch("go");
    watcher.wait_for("5");
    pause(QUIET_TIME);
    assert_eq!(watcher.process().log_text(), "0\ndone\n5\ndone\n");
}

fn a_failed_run_is_repeated_with_back_off(hosts: &mut Hosts) {
    hosts.sh("znode fs watch f no-such-program").says_only(69, &["no-such-program"]);
    let mut watcher = hosts.start("exec znode fs watch f sh -c 'test -e ~/go && echo done'");
    watcher.process().wait_for_log("exit status 1; retrying in 2 s");
    hosts.touch("go");
    watcher.wait_for("done");
    watcher.process().signal(Signal::SIGTERM);
    assert_eq!(watcher.code(), 143);
}

#[test]
fn the_watch_ends_when_its_output_is_closed() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    hosts.remote("echo ready > f");
    for watch in ["fs watch f", "-s $SERVER watch -i /f --exec"] {
        hosts.remote(&format!("set -o pipefail; timeout 15 znode {watch} cat f | grep -q ready"));
    }
}

#[test]
fn an_idle_watch_reaps_the_daemons_that_it_inherits() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    // PR_SET_CHILD_SUBREAPER makes it adopt orphans, as PID 1 of a container does.
    let reaper = "import ctypes, os, sys; ctypes.CDLL(None).prctl(36, 1, 0, 0, 0); \
                  os.execvp(sys.argv[1], sys.argv[1:])";
    let daemon = "echo $$ > ~/daemon; echo in; until [ -e ~/go ]; do sleep 0.05; done";
    let mut watcher = hosts
        .start(&format!("exec python3 -c '{reaper}' znode fs watch f setsid -f sh -c '{daemon}'"));
    watcher.wait_for("in");
    let daemon = std::fs::read_to_string(hosts.home.join("daemon")).unwrap();
    let watcher_pid = watcher.process().pid();
    let is_child = || children_of(watcher_pid).iter().any(|pid| pid.to_string() == daemon.trim());
    wait_until("the run has ended", SOON, || is_child() && children_of(watcher_pid).len() == 2);
    hosts.touch("go");
    wait_until("the daemon is reaped", SOON, || !is_child());
}

fn the_watch_outlasts_an_outage(hosts: &mut Hosts) {
    hosts.sh("mkdir v1 v2; echo first > v1/f; echo second > v2/f; ln -s v1 app; : > up@eph").ok();
    let watcher = hosts.start("exec znode fs watch app cat app/f");
    watcher.wait_for("first");
    hosts.cut();
    hosts.remote("ln -s v2 link; mv -T link app");
    wait_until("the session expires", SOON, || !hosts.remote("ls").contains("up"));
    hosts.link.mend();
    watcher.wait_for("second");
    change(hosts, &watcher, "echo third > v2/f", "third");
}

/// With `fresh`, the watcher cannot ask what the new name is. Its session survives.
#[test]
fn a_directory_that_appears_just_before_an_outage_is_watched() {
    let mut server = Znoded::start();
    let hosts = Hosts::of(&server.address(), &format!("soft,fresh,{SHORT_SESSION}"));
    hosts.sh("mkdir app").ok();
    let mut watcher =
        hosts.start("exec znode fs watch -r app sh -c 'cat app/a/f 2> /dev/null || echo none'");
    watcher.wait_for("none");
    let events = hosts.start("exec inotifywait -m -e create --format %f app 2>&1");
    events.wait_for("Watches established.");

    let frozen = Frozen::new(helper_of(&mut watcher));
    change(&hosts, &events, "mkdir app/a", "a");
    server.kill();
    drop(frozen);
    watcher.process().wait_for_log("; waiting");
    server.start_again();
    watcher.process().wait_for_log("watching again");

    let state = hosts.there.join("@status/state");
    wait_until("the other mount has reconnected", SOON, || {
        std::fs::read_to_string(&state).is_ok_and(|state| state == "connected\n")
    });
    for value in ["first", "second"] {
        change(&hosts, &watcher, &format!("echo {value} > app/a/f"), value);
    }
}

fn the_watch_outlasts_restarts_of_the_mount(hosts: &mut Hosts) {
    hosts.sh("echo first > f").ok();
    let inside = hosts.start("exec znode fs watch f cat f");
    let outside = hosts.start_outside("exec znode fs watch $M/f cat $M/f");
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        for watcher in [&inside, &outside] {
            change(
                hosts,
                watcher,
                &format!("echo before {signal} > f"),
                &format!("before {signal}"),
            );
        }
        hosts.restart(signal);
        for watcher in [&inside, &outside] {
            change(hosts, watcher, &format!("echo after {signal} > f"), &format!("after {signal}"));
        }
    }
    hosts.take_over();
    change(hosts, &inside, "echo last > f", "last");
}

fn no_run_starts_while_nothing_is_mounted(hosts: &mut Hosts) {
    let job = "test -e $M/@status || echo unmounted; test -e ~/go && echo done";
    let mut watcher = hosts.start_outside(&format!("exec znode fs watch $M sh -c '{job}'"));
    watcher.process().wait_for_log("retrying in 2 s");
    hosts.here.stop(Signal::SIGTERM);
    watcher.process().wait_for_log("not on a znodefs mount; waiting");
    hosts.touch("go");
    pause(2 * QUIET_TIME);
    assert!(!watcher.has_said("unmounted") && !watcher.has_said("done"));
    hosts.restart(Signal::SIGTERM);
    watcher.wait_for("done");
}

fn a_bind_mount_of_a_subdirectory_has_no_locks_and_ends_the_watch(hosts: &mut Hosts) {
    if !Feature::Root.is_available() {
        return;
    }
    hosts.sh("mkdir app ~/bound").ok();
    let script = "mount --bind app ~/bound; cd ~/bound
        znode fs flock lock true; znode fs write f echo first; exec znode fs watch f cat f";
    let shell = hosts.here.shell().user(0).variable("script", script);
    let mut watcher = Background::in_shell(&shell, r#"exec unshare --mount sh -c "$script""#);
    watcher.wait_for("first");
    assert!(watcher.process().log_text().contains("bind the whole mount"));
    change(hosts, &watcher, "znode -s $SERVER set /app/f $'second\\n'", "second");
    hosts.restart(Signal::SIGKILL);
    assert_eq!(watcher.code(), 1);
}

soft_and_hard![
    a_path_is_followed_through_replacements,
    the_command_follows_a_replaced_working_directory,
    subdirectories_are_watched_on_request,
    links_in_a_directory_and_names_with_a_suffix_are_followed,
    reading_and_other_files_start_no_run,
    changes_during_a_run_cause_one_more,
    a_failed_run_is_repeated_with_back_off,
    the_watch_outlasts_restarts_of_the_mount,
    no_run_starts_while_nothing_is_mounted,
    a_bind_mount_of_a_subdirectory_has_no_locks_and_ends_the_watch,
];
soft_and_hard![super::SHORT_SESSION; the_watch_outlasts_an_outage];

#[test]
fn a_link_to_a_mount_that_hangs_does_not_stall_the_watch() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "timeout=20");
    let link = znodefs_tests::Proxy::of(&server.address());
    let other = znodefs_tests::Mount::of(link.address(), &["-o", "allow_other"]);
    hosts.sh(&format!("mkdir app; echo first > app/f; ln -s {}/x app/far", other.display())).ok();
    link.cut();
    let watcher = hosts.start("exec znode fs watch app cat app/f");
    watcher.wait_for("first");
    change(&hosts, &watcher, "echo second > app/f", "second");
}
