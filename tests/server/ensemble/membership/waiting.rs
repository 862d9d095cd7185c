//! A member that does not serve reports the reason consistently: in its log, to four-letter words,
//! to probes, and in `znode ensemble status`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::{Directory, Ensemble, Shell, WireClient, binary, free_port, wait_until};

const SOON: Duration = Duration::from_secs(60);

/// Returns the response of `/ready`.
fn ready(port: u16) -> String {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return String::new() };
    let request = "GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

/// Returns the member's election address, by which others report it as missing.
fn election_address(ensemble: &Ensemble, id: u8) -> String {
    let line = ensemble.line(id).split(';').next().expect("a line");
    format!("127.0.0.1:{}", line.split(':').nth(2).expect("an election port"))
}

/// Waits until a member reports this everywhere.
#[track_caller]
fn wait_until_said(ensemble: &Ensemble, id: u8, admin_port: u16, words: &str) {
    let directory = Directory::new();
    let shell = Shell::new(&directory).variable("ZNODE_SERVERS", ensemble.address(id));
    let status = || shell.run(Command::new(binary("znode")).args(["ensemble", "status"])).output();
    let word = |word| ensemble.word(id, word).unwrap_or_default();
    wait_until(&format!("srvr says: {words}"), SOON, || word("srvr").contains(words));
    wait_until(&format!("mntr says: {words}"), SOON, || word("mntr").contains(words));
    wait_until(&format!("/ready says: {words}"), SOON, || {
        let answer = ready(admin_port);
        answer.starts_with("HTTP/1.1 503") && answer.contains(words)
    });
    wait_until(&format!("the status says: {words}"), SOON, || status().contains(words));
    wait_until(&format!("the log says: {words}"), SOON, || {
        ensemble
            .log_text(id)
            .lines()
            .any(|line| line.contains("not serving clients reason=") && line.contains(words))
    });
}

#[test]
fn a_member_without_service_names_the_missing_voters_and_the_reasons() {
    let mut ensemble = Ensemble::configure(3, 0, "");
    let admin_port = free_port();
    let settings = format!("admin.enableServer=true\nadmin.serverPort={admin_port}\n");
    ensemble.set_settings(1, &settings);
    ensemble.start_member(1);
    ensemble.start_member(2);
    let third = format!("voter 3 ({}: connection refused)", election_address(&ensemble, 3));
    wait_until_said(&ensemble, 1, admin_port, &format!("waiting for {third}; a new ensemble"));
    let reported = ensemble.word(2, "srvr").unwrap_or_default();
    assert!(reported.contains(&third) && reported.contains("--initialize"), "{reported}");

    ensemble.start_member(3);
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
    WireClient::connect(&ensemble.address(1)).create("/a", Some(b"value"));
    assert!(ready(admin_port).starts_with("HTTP/1.1 200"));
    ensemble.kill(2);
    ensemble.kill(3);
    wait_until_said(&ensemble, 1, admin_port, "no quorum: waiting for 1 of voters 2 (");

    // A member that has lost its data does not count, and reports that.
    ensemble.kill(1);
    ensemble.wipe(1);
    ensemble.start_member(1);
    ensemble.start_member(2);
    let words = format!("no quorum: waiting for {third}; no data and therefore no vote: voter 1 (");
    wait_until_said(&ensemble, 1, admin_port, &words);
    ensemble.start_member(3);
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
}
