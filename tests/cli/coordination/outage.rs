//! `znode lock` and `znode elect` with unresponsive servers: short outages have no effect, and long
//! ones end the command before another client can acquire the lock.

use znodefs_tests::deadline::pause;
use znodefs_tests::{Proxy, on_znoded, wait_until};

use crate::world::{SOON, Service, count_processes};

use std::time::Duration;

fn a_short_outage_does_not_affect_the_command(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let script = "znode --timeout 8s lock /l sh -c 'trap \"echo term >> got\" TERM; echo in >> got; \
                  while [ ! -e end ]; do sleep 0.1; done; echo done >> got'";
    let mut holder = service.start_to(proxy.address(), script);
    service.wait_for_line("got", "in");
    proxy.fall_silent();
    // The proxy drops no packets, so the holder can wait for half the timeout.
    pause(Duration::from_secs(3));
    proxy.speak();
    // Longer than the full timeout since the outage began.
    pause(Duration::from_secs(8));
    std::fs::write(service.path("end"), "").unwrap();
    let status = holder.wait(SOON).expect("the command ends");
    assert!(status.success(), "{status}: {}", holder.log_text());
    assert_eq!(service.read("got"), "in\ndone\n");
}

fn a_restart_of_the_replica_does_not_affect_the_command(service: &mut Service) {
    let script = "znode lock /l sh -c 'echo in >> got; while [ ! -e end ]; do sleep 0.1; done'";
    let mut holder = service.start(script);
    service.wait_for_line("got", "in");
    service.server.start_again();
    service.sh("znode lock -n /l true").ends_saying(1, &["held by"]);
    std::fs::write(service.path("end"), "").unwrap();
    let status = holder.wait(SOON).expect("the command ends");
    assert!(status.success(), "{status}: {}", holder.log_text());
}

/// Both commands write the time of each step to one file. They must not overlap.
fn the_command_of_an_isolated_holder_ends_before_the_next_one_starts(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    // It ignores SIGTERM, and a child in its own process group writes the file.
    let section = "trap \"echo term >> got\" TERM; timeout 1000 bash -c \"trap : TERM; while :; do \
                   echo old >> got; sleep 0.01; done\" & while :; do wait; done";
    let script = format!("znode --timeout 6s lock /l bash -c '{section}'");
    let mut old = service.start_to(proxy.address(), &script);
    service.wait_for_line("got", "old");
    let mut new = service.start("znode --timeout 6s lock /l sh -c 'echo new >> got; sleep 2'");
    service.wait_for_children("/l", 2);
    proxy.fall_silent();
    service.wait_for_line("got", "new");
    assert_eq!(new.wait(SOON).and_then(|status| status.code()), Some(0));
    assert_eq!(old.wait(SOON).and_then(|status| status.code()), Some(137));
    let got = service.read("got");
    let (before, after) = got.split_once("new\n").expect("the new holder came");
    assert!(before.contains("term\n"), "the old one was asked to end first");
    assert!(!after.contains("old"), "two held the lock at once");
    let log = old.log_text();
    assert!(log.contains("SIGTERM") && log.contains("killing the command"), "{log}");
}

fn a_lost_lock_has_its_own_exit_code_and_hook(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let hook = "#!/bin/sh\necho lost $ZNODE_LOCK_PATH >> got\n";
    std::fs::write(service.path("hook"), hook).unwrap();
    service.sh("chmod +x hook").ok();
    let options = "--on-lost ./hook --lost-exit-code 79";
    service.sh(&format!("znode lock {options} /l sh -c 'exit 3'; [ $? = 3 ] && [ ! -e got ]")).ok();
    let script =
        format!("znode --timeout 4s lock {options} /l sh -c 'echo in >> got; exec sleep 1000'");
    let mut holder = service.start_to(proxy.address(), &script);
    service.wait_for_line("got", "in");
    proxy.fall_silent();
    assert_eq!(holder.wait(SOON).and_then(|status| status.code()), Some(79));
    assert_eq!(service.read("got"), "in\nlost /l\n");
}

fn a_command_that_handles_sigterm_returns_its_own_status_but_never_0(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let holders = [(9, 9), (0, 75)].map(|(own, expected)| {
        let job =
            format!("trap \"exit {own}\" TERM; echo {own} >> got; while :; do sleep 0.1; done");
        let script = format!("znode --timeout 4s lock /l{own} sh -c '{job}'");
        let holder = service.start_to(proxy.address(), &script);
        service.wait_for_line("got", &own.to_string());
        (holder, expected)
    });
    proxy.fall_silent();
    for (mut holder, expected) in holders {
        assert_eq!(holder.wait(SOON).and_then(|status| status.code()), Some(expected));
    }
}

fn a_contender_that_loses_its_session_queues_again(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let mut holder = service.start("exec znode lock /l sleep 1000");
    service.wait_for_children("/l", 1);
    let mut waiting = service.start_to(proxy.address(), "znode --timeout 4s lock /l echo got it");
    service.wait_for_children("/l", 2);
    proxy.fall_silent();
    service.wait_for_children("/l", 1);
    proxy.speak();
    service.wait_for_children("/l", 2);
    holder.terminate(SOON);
    let status = waiting.wait(SOON).expect("it gets the lock");
    assert!(status.success() && waiting.log_text().contains("got it"), "{}", waiting.log_text());
    assert!(waiting.log_text().contains("rejoining the queue"), "{}", waiting.log_text());
}

fn waiting_respects_the_timeout_during_an_outage(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let mut holder = service.start("exec znode lock /l sleep 1000");
    service.wait_for_children("/l", 1);
    let mut waiting =
        service.start_to(proxy.address(), "znode --timeout 20s lock -w 1 -E 75 /l touch ran");
    service.wait_for_children("/l", 2);
    proxy.fall_silent();
    assert_eq!(waiting.wait(SOON).and_then(|status| status.code()), Some(75));
    holder.terminate(SOON);
}

fn an_isolated_leader_rejoins_the_election(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let script =
        "exec znode --timeout 4s elect --name one /e sh -c 'echo one >> led; exec sleep 987660'";
    let mut leader = service.start_to(proxy.address(), script);
    service.wait_for_line("led", "one");
    proxy.fall_silent();
    service.wait_for_children("/e", 0);
    assert_eq!(count_processes("987660"), 0);
    proxy.speak();
    wait_until("it leads again", SOON, || service.read("led") == "one\none\n");
    // The watchdog of the first term must not end the second one.
    pause(Duration::from_millis(500));
    assert_eq!(leader.exit_status(), None, "{}", leader.log_text());
    leader.terminate(SOON);
    assert!(leader.log_text().contains("rejoining the election"), "{}", leader.log_text());
}

on_znoded![|server| &mut super::Service::of(server);
    a_short_outage_does_not_affect_the_command,
    a_restart_of_the_replica_does_not_affect_the_command,
    the_command_of_an_isolated_holder_ends_before_the_next_one_starts,
    a_lost_lock_has_its_own_exit_code_and_hook,
    a_command_that_handles_sigterm_returns_its_own_status_but_never_0,
    a_contender_that_loses_its_session_queues_again,
    waiting_respects_the_timeout_during_an_outage,
    an_isolated_leader_rejoins_the_election,
];
