//! Connections with another protocol: the log names it.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use znodefs_tests::{Ensemble, wait_until};

const SOON: Duration = Duration::from_secs(20);

/// Returns the quorum, election and client port of a member.
fn ports(ensemble: &Ensemble, id: u8) -> [u16; 3] {
    let numbers = ensemble.line(id).split([':', ';']).filter_map(|part| part.parse().ok());
    let ports: Vec<u16> = numbers.collect();
    ports.try_into().expect("three ports")
}

#[test]
fn the_log_names_the_protocol_of_connections_to_the_wrong_port() {
    let ensemble = Ensemble::start(3, 0);
    let [quorum, election, client] = ports(&ensemble, 1);
    let cases: [(u16, &[u8], &str); 12] = [
        (
            client,
            b"\x16\x03\x01\x02\x00\x01\x00\x01",
            "a TLS connection arrived at the client port without TLS",
        ),
        (client, b"GET /metrics HTTP/1.1\r\n\r\n", "an HTTP request arrived at the client port"),
        (client, b"SSH-2.0-OpenSSH_9.2\r\n", "an SSH connection arrived at the client port"),
        (client, b"PROXY TCP4 10.0.0.1 10.0.0.2 5 6\r\n", "turn the PROXY protocol off"),
        (client, b"RUOK\r\n", "commands are in lower case"),
        (
            client,
            b"\0\0\0\x0b\0\0\0\0\0\0\0\0",
            "an Apache ZooKeeper server connected to the client port",
        ),
        (client, b"\x4c\x5a\x01\0\0\0\0\0", "another replica connected to the client port"),
        (quorum, b"\0\0\0\x2d\0\0\0\0\0\0\0\0", "clients must use clientPort"),
        (quorum, b"\0\0\0\x0b\0\0\0\0\0\0\0\0", "in one ensemble with znoded plane=quorum"),
        (election, b"\xff\xff\xff\xff\xff\xff\0\0", "in one ensemble with znoded plane=election"),
        (election, b"mntr\n", "send it to clientPort"),
        (election, b"GET / HTTP/1.1\r\n\r\n", "the peer speaks HTTP"),
    ];
    for (port, bytes, words) in cases {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        stream.write_all(bytes).expect("a few bytes");
        wait_until(&format!("the log says: {words}"), SOON, || {
            ensemble.log_text(1).contains(words)
        });
    }
    assert!(!ensemble.log_text(1).contains("jute.maxbuffer"), "logged as an oversized frame");
    assert!(ensemble.is_serving(1));
}
