//! Take-overs that change the session timeout.

use std::net::TcpListener;
use std::time::Duration;

use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::{
    Background, Directory, Ensemble, Mount, Proxy, Replicas, Server, Znoded, binary, free_port,
    wait_until,
};

use super::read;
use crate::LIMIT;

fn job(local: &Directory, mount: &Mount, script: &str) -> Background {
    let (znode, lock) = (binary("znode"), mount.join("lock"));
    let command = format!("exec {} fs flock {} sh -c", znode.display(), lock.display());
    Background::start(local, &format!("{command} '{script}'"))
}

/// Ignores SIGTERM, and holds a local lock while it runs.
const FIRST_JOB: &str = r#"trap "" TERM; exec 9> running; flock 9; echo runs; exec sleep 60"#;
const NEXT_JOB: &str = "flock --nonblock running true";

#[test]
fn a_job_with_a_lease_for_the_old_timeout_ends_before_the_next_holder_starts() {
    let server = Znoded::start();
    let (link, local) = (Proxy::of(&server.address()), Directory::new());
    let mut mount = Mount::of(link.address(), &["-o", "timeout=12"]);
    let other = server.mount(&[]);
    let first = job(&local, &mount, FIRST_JOB);
    first.wait_for("runs");
    let mut second = job(&local, &other, NEXT_JOB);
    mount.take_over(&["-o", "timeout=4", link.address()]);
    link.cut();
    assert_eq!(second.code(), 0, "{}", second.process().log_text());
    link.mend();
}

#[test]
fn a_job_ends_in_time_for_a_new_leader_that_knows_only_the_shorter_timeout() {
    let mut ensemble = Ensemble::start(3, 0);
    let leader = ensemble.leader();
    let (link, local) = (Proxy::of(&ensemble.address(leader)), Directory::new());
    let mut mount = Mount::of(link.address(), &["-o", "timeout=6"]);
    let other = Mount::of(&ensemble.address(ensemble.follower()), &[]);
    mount.take_over(&["-o", "timeout=30", link.address()]);
    mount.process().wait_for_log("keep the timeout of 6s");
    let first = job(&local, &mount, FIRST_JOB);
    first.wait_for("runs");
    let mut second = job(&local, &other, NEXT_JOB);
    link.cut();
    ensemble.kill(leader);
    assert_eq!(second.code(), 0, "{}", second.process().log_text());
    ensemble.start_again(leader);
    link.mend();
}

#[test]
fn a_shorter_timeout_reaches_programs_at_once_and_the_servers_later() {
    // Only a configured server answers `cons`.
    let server = Znoded::configured("", "");
    let mut mount = Mount::of(&server.address(), &["-o", "timeout=5"]);
    mount.sh("mkdir member@eph").ok();
    let session = read(&mount, "@status/session");
    mount.take_over(&["-o", "timeout=4", &server.address()]);
    assert_eq!(read(&mount, "@status/session"), session.replace("ms 5000", "ms 4000"));
    let id = session.split_whitespace().nth(1).unwrap();
    wait_until("the server has the new timeout", LIMIT, || {
        let listed = four_letter_word_to(&server.address(), "cons").unwrap();
        listed.lines().any(|line| line.contains(id) && line.contains("to=4000"))
    });
    mount.sh("rmdir member@eph").ok();
}

#[test]
fn a_silent_server_is_left_within_the_shorter_timeout() {
    let server = Znoded::start();
    let links = [(); 2].map(|()| Proxy::of(&server.address()));
    let servers = format!("{},{}", links[0].address(), links[1].address());
    let mut mount = Mount::of(&servers, &["-o", "timeout=40"]);
    mount.take_over(&["-o", "timeout=6", &servers]);
    let script =
        format!("exec {} fs flock lock sh -c 'echo runs; sleep 7'", binary("znode").display());
    let mut job = Background::start(&mount, &script);
    job.wait_for("runs");
    let connected = read(&mount, "@status/server");
    links.iter().find(|link| connected.contains(link.address())).unwrap().fall_silent();
    assert_eq!(job.code(), 0, "{}", job.process().log_text());
}

#[test]
fn a_frozen_server_is_given_up_within_the_timeout_of_the_leases() {
    let server = Znoded::start();
    let (link, frozen) = (Proxy::of(&server.address()), format!("127.0.0.1:{}", free_port()));
    let mut mount = Mount::of(link.address(), &["-o", "timeout=6"]);
    // With fewer than three addresses, the first wait is short anyway.
    let servers = format!("{},{frozen},127.0.0.1:{}", link.address(), free_port());
    mount.take_over(&["-o", "timeout=40", &servers]);
    let frozen = TcpListener::bind(frozen).unwrap();
    link.cut();
    let (mut connection, _) = frozen.accept().unwrap();
    link.mend();
    connection.set_read_timeout(Some(Duration::from_secs(9))).unwrap();
    std::io::copy(&mut connection, &mut std::io::sink()).expect("the mount closes the connection");
}
