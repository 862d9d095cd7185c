//! `znode elect`: the leader and its observers.

use std::os::unix::process::ExitStatusExt;

use nix::sys::signal::Signal;
use znodefs_tests::{on_znoded, wait_until};

use crate::world::{SOON, Service};

fn the_next_contender_leads_when_the_leader_exits(service: &mut Service) {
    let stand = |name: &str| {
        let command = format!("sh -c 'echo {name} >> led; exec sleep 1000'");
        service.start(&format!("exec znode elect --name {name} /e {command}"))
    };
    let mut first = stand("one");
    service.wait_for_line("led", "one");
    let mut second = stand("two");
    service.wait_for_children("/e", 2);
    assert_eq!(service.read("led"), "one\n");
    assert_eq!(first.terminate(SOON).signal(), Some(libc::SIGTERM));
    service.wait_for_line("led", "two");
    second.terminate(SOON);
    assert_eq!(service.sh("znode elect /e sh -c 'exit 3'").code, 3);
    assert_eq!(service.sh("znode elect /e").code, 2);
    assert_eq!(service.sh("znode elect --observe /e true").code, 2);
}

fn a_candidate_that_loses_its_lock_rejoins_after_sighup_or_sigquit_but_not_after_sigterm(
    service: &mut Service,
) {
    let job = r#"trap "echo hup >> log" HUP; trap "echo term >> log" TERM
        trap "echo quit >> log" QUIT; echo run >> log; while :; do sleep 0.05; done"#;
    let mut candidate = service
        .start(&format!("ulimit -c 0; exec env --default-signal znode elect /e sh -c '{job}'"));
    let expect = |log: &str| wait_until(log, SOON, || service.read("log") == log);
    for (before, signal, after) in [
        ("run\n", Signal::SIGHUP, "run\nhup\n"),
        ("run\nhup\nrun\n", Signal::SIGQUIT, "run\nhup\nrun\nquit\n"),
        ("run\nhup\nrun\nquit\nrun\n", Signal::SIGTERM, "run\nhup\nrun\nquit\nrun\nterm\n"),
    ] {
        expect(before);
        candidate.signal(signal);
        expect(after);
        let contender = service.wait_for_children("/e", 1).remove(0);
        service.sh(&format!("znode rm /e/{contender}")).ok();
    }
    assert_eq!(candidate.wait(SOON).and_then(|status| status.code()), Some(137));
}

fn observers_see_each_change_of_the_leader_once(service: &mut Service) {
    let mut observer = service.start("exec znode elect --observe /e > seen");
    let seen = |expected: &str| {
        wait_until(&format!("seen: {expected:?}"), SOON, || service.read("seen") == expected);
    };
    seen("\n");
    let mut first = service.start("exec znode elect --name one /e sleep 1000");
    seen("\none\n");
    let mut second = service.start("exec znode elect --name two /e sleep 1000");
    service.wait_for_children("/e", 2);
    first.terminate(SOON);
    seen("\none\ntwo\n");
    let leader = service.wait_for_children("/e", 1).remove(0);
    service.sh(&format!("znode set /e/{leader} renamed")).ok();
    seen("\none\ntwo\nrenamed\n");
    second.terminate(SOON);
    seen("\none\ntwo\nrenamed\n\n");
    observer.signal(Signal::SIGTERM);
    assert!(observer.wait(SOON).is_some());
}

fn the_current_leader_can_be_printed_once(service: &mut Service) {
    service.sh("znode elect --observe --once /e").says_only(1, &["/e: no leader"]);
    let mut leader = service.start("exec znode elect --name one /e sleep 1000");
    service.wait_for_children("/e", 1);
    assert_eq!(service.sh("znode elect --observe --once /e").ok(), "one\n");
    leader.terminate(SOON);
    service.sh("znode elect --observe --once /e").says_only(1, &["no leader"]);
    assert_eq!(service.sh("znode elect --once /e true").code, 2);
}

fn an_observer_exits_when_its_output_is_closed(service: &mut Service) {
    assert_eq!(service.sh("set -o pipefail; znode elect --observe /e | head -n 1").ok(), "\n");
}

on_znoded![|server| &mut super::Service::of(server);
    the_next_contender_leads_when_the_leader_exits,
    a_candidate_that_loses_its_lock_rejoins_after_sighup_or_sigquit_but_not_after_sigterm,
    observers_see_each_change_of_the_leader_once,
    the_current_leader_can_be_printed_once,
    an_observer_exits_when_its_output_is_closed,
];
