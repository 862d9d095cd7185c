//! Idle and slow connections must not block others.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use znodefs_tests::{WireClient, free_port, wait_until};

use crate::bystander::Bystander;
use crate::target::{LIMIT, ensemble, monitored, replica};

/// More connections than any port accepts at once.
const IDLE: usize = 150;

fn connect(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port)).expect("a connection")
}

/// Returns the status line that a probe gets within a typical timeout.
fn probe(port: u16, path: &str) -> String {
    let mut stream = connect(port);
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer in time");
    answer.lines().next().unwrap_or_default().to_string()
}

#[test]
fn idle_connections_do_not_block_probes() {
    let port = free_port();
    let target = replica(&format!("admin.enableServer=true\nadmin.serverPort={port}\n"));
    let bystander = Bystander::start(&target.address(1));
    let mut idle: Vec<_> = (0..IDLE).map(|_| connect(port)).collect();
    for path in ["/live", "/ready", "/commands/ruok"] {
        assert_eq!(probe(port, path), "HTTP/1.1 200 OK");
    }
    // An incomplete request does not keep a connection open.
    let slow = idle.last_mut().expect("connections");
    slow.write_all(b"GET /live HTTP/1.1\r\nHost: x").expect("a part of a request");
    slow.set_read_timeout(Some(LIMIT)).expect("a timeout");
    slow.read_to_end(&mut Vec::new()).expect("the server closes it");
    bystander.finish("idle connections to the admin server");
}

#[test]
fn connections_without_a_connect_request_do_not_block_clients() {
    let target = replica("maxClientCnxns=20\n");
    let address = target.address(1);
    let bystander = Bystander::start(&address);
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port");
    let idle: Vec<_> = (0..IDLE).map(|_| connect(port)).collect();
    let clients: Vec<_> = (0..10).map(|_| WireClient::connect(&address)).collect();
    assert!(monitored(&target, 1, "zk_limited_handshakes") as usize >= IDLE - 20);
    drop((idle, clients));
    bystander.finish("idle connections to the client port");
}

#[test]
fn idle_connections_to_quorum_ports_do_not_block_replicas() {
    let mut target = ensemble("");
    let (leader, follower) = (target.leader(), target.follower());
    let bystander = Bystander::start(&target.address(leader));
    let line = target.line(leader).to_string();
    let ports = line.split([':', ';']).skip(1).take(2).map(|port| port.parse().expect("a port"));
    let idle: Vec<_> = ports.flat_map(|port: u16| (0..IDLE).map(move |_| connect(port))).collect();
    target.kill(follower);
    target.start_member(follower);
    target.wait_until_serving(follower);
    assert_eq!(target.leader(), leader);
    wait_until("idle connections are closed", LIMIT, || {
        idle.iter().all(|stream| {
            stream.set_read_timeout(Some(Duration::from_millis(1))).expect("a timeout");
            matches!((&*stream).read(&mut [0; 64]), Ok(0))
        })
    });
    bystander.finish("idle connections to the quorum and election ports");
}
