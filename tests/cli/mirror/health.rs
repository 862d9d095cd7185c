//! Commands that fail, and how an operator learns of trouble.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::deadline::pause;
use znodefs_tests::{Znoded, free_port, wait_until};

use crate::world::{LIMIT, Service, World};

fn metrics(port: u16) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok().map(|_| text)
}

fn metric(port: u16, name: &str) -> Option<u64> {
    let (text, start) = (metrics(port)?, format!("znodefs_mirror_{name}{{"));
    text.lines().find(|line| line.starts_with(&start))?.rsplit(' ').next()?.parse().ok()
}

#[track_caller]
pub fn wait_for_metrics(port: u16, expected: &[(&str, u64)]) {
    let has_all = || expected.iter().all(|(name, value)| metric(port, name) == Some(*value));
    wait_until(&format!("the metrics are {expected:?}"), LIMIT, has_all);
}

#[track_caller]
fn wait_until_listed(world: &World, problem: &str) {
    wait_until(problem, LIMIT, || {
        let list = world.sh("znode ensemble mounts");
        list.code == 1 && list.stdout.contains(problem)
    });
}

#[test]
fn a_broken_command_stops_no_copying_and_shows_until_a_run_succeeds() {
    const EXEC: &str = "--debounce 1ms --exec copy/hook";
    let server = Znoded::start();
    let world = World::of(&server);
    world.write(r"printf '#!/bin/sh\ntest ! -e copy/broken\n' > hook; touch a b broken");
    world.proxy.delay(Duration::from_millis(20));
    let once = || world.sh(&format!("znode mirror --once /app copy {EXEC}"));
    once().says_only(69, &["cannot run 'copy/hook'"]);
    world.write("rm a");
    assert_eq!((once().code, world.copy.join("a").exists()), (69, false));

    let service = Service::of(&world);
    let mut mirror = service.start(EXEC);
    let mut sent = service.until("STATUS=the command cannot start");
    wait_until_listed(&world, "the command cannot start");
    world.write("rm b; chmod +x hook");
    sent += &service.until("STATUS=the command failed with exit status 1");
    wait_until_listed(&world, "the command failed");
    mirror.terminate(LIMIT);
    mirror = service.start("--debounce 1h --exec copy/hook");
    sent += &service.until("STATUS=the command has not succeeded");
    assert!(!sent.contains("up to date"), "{sent}");

    mirror.terminate(LIMIT);
    let _mirror = service.start(EXEC);
    service.until("STATUS=the command failed");
    world.write("rm broken");
    service.until("STATUS=up to date");
    wait_until("all is well", LIMIT, || world.sh("znode ensemble mounts").code == 0);
    world.wait_until_equal();
}

#[test]
fn a_failed_command_runs_again_without_another_change() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("touch f");
    let service = Service::of(&world);
    let hook = r#"sh -c 'test -e mended && echo "$ZNODE_WATCH_EVENTS" > ran'"#;
    let _mirror = service.start(&format!("--exec {hook}"));
    service.until("the command failed");
    world.sh("touch mended").ok();
    service.until("STATUS=up to date");
    assert!(world.sh("cat ran").ok().contains("created\t/app/f"));
    assert_eq!(world.sh("znode mirror --once --retry /app other --exec true").code, 2);
}

#[test]
fn a_command_that_is_installed_late_runs_without_another_change() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("touch f");
    let service = Service::of(&world);
    let _mirror = service.start("--exec ./hook ran");
    service.until("the command cannot start");
    world
        .sh(r#"printf '#!/bin/sh\necho "$ZNODE_WATCH_EVENTS" > "$1"\n' > hook; chmod +x hook"#)
        .ok();
    service.until("STATUS=up to date");
    assert!(world.sh("cat ran").ok().contains("created\t/app/f"));
}

#[test]
fn a_command_that_fails_during_a_short_outage_is_listed() {
    let server = Znoded::start();
    let world = World::of(&server);
    let mirror = world.mirror("--exec sh -c 'until [ -e end ]; do sleep 0.1; done; exit 3'");
    wait_until("it is listed", LIMIT, || {
        world.sh("znode ensemble mounts").stdout.contains("mirror of")
    });
    world.proxy.cut();
    world.sh("touch end").ok();
    mirror.wait_for_log("failed with exit status 3");
    world.proxy.mend();
    wait_until_listed(&world, "the command failed");
}

#[test]
#[ignore = "waits a minute"]
fn a_command_that_hangs_is_reported_and_not_killed() {
    let server = Znoded::start();
    let world = World::of(&server);
    let service = Service::of(&world);
    let mirror = service.start("--exec sh -c 'until [ -e copy/end ]; do sleep 1; done'");
    wait_until("it is logged", 4 * LIMIT, || mirror.log_text().contains("more than a minute"));
    wait_until_listed(&world, "more than a minute");
    service.until("STATUS=the command has run for more than a minute");
    world.write("touch end");
    assert_eq!(service.until("STATUS="), "STATUS=up to date\n");
}

#[test]
fn a_mirror_whose_connections_are_too_short_is_behind() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("mkdir -p a/b/c/d/e/f/g/h");
    let mirror = world.mirror("");
    world.proxy.delay(Duration::from_millis(50));
    wait_until("it says so", LIMIT, || {
        world.proxy.cut();
        pause(Duration::from_millis(150));
        world.proxy.mend();
        // Each outage is too short to be reported, and each connection too short to compare.
        pause(Duration::from_millis(500));
        mirror.log_text().contains("behind: comparisons keep being interrupted")
    });
    mirror.wait_for_log("the copy is up to date");
}

#[test]
fn metrics_wait_for_their_port_and_match_the_guide() {
    let server = Znoded::start();
    let mut world = World::of(&server);
    world.write("mkdir d; touch d/f; ln -s d link");
    world.sh(r#"mkdir $'a"\n'; ln -s a* copy"#).ok();
    world.copy = world.directory.join("a\"\n");
    let port = free_port();
    let occupant = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let options = format!("--metrics 127.0.0.1:{port} --exec test ! -e copy/broken");
    let mut mirror = world.mirror(&options);
    wait_until_listed(&world, "cannot serve metrics");
    drop(occupant);
    wait_for_metrics(port, &[("connected", 1), ("behind", 0), ("command_failed", 0), ("files", 2)]);
    wait_until("all is well", LIMIT, || world.sh("znode ensemble mounts").code == 0);
    world.write("touch broken");
    wait_for_metrics(port, &[("behind_since_seconds", 0), ("command_failed", 1), ("files", 3)]);
    world.proxy.cut();
    let cut_off = [("connected", 0), ("behind", 1), ("command_failed", 1), ("files", 3)];
    wait_for_metrics(port, &cut_off);
    assert!(metric(port, "behind_since_seconds") > Some(1_700_000_000));
    mirror.kill();
    let _mirror = world.start(&options);
    wait_for_metrics(port, &cut_off);

    let text = metrics(port).unwrap();
    assert!(text.contains(r#"/a\"\\n"} 3"#), "{text}");
    let read = |file| fs::read_to_string(source_directory().join("docs").join(file)).unwrap();
    let names = |text: String| -> Vec<String> {
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        words.filter_map(|word| Some(word.strip_prefix("znodefs_mirror_")?.into())).collect()
    };
    let (served, guide) = (names(text), read("monitoring.md"));
    for name in &served {
        assert!(guide.contains(&format!("`{name}`")), "{name}");
    }
    assert!(names(read("prometheus/alerts.yml")).iter().all(|name| served.contains(name)));
}
