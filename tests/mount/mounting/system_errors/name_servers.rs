//! A mount keeps its session and its locks when its replica stops while the name servers fail.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use znodefs_tests::{
    Background, Directory, Feature, Proxy, Server, Shell, WireClient, Znoded, binary, free_port,
    wait_until,
};

use crate::LIMIT;

#[derive(Clone, Copy)]
enum Answer {
    Loopback,
    ServerFailure,
    NoSuchName,
    Silence,
}

/// A name server for `zk1.test` and `zk2.test`, on a loopback address of its own.
struct NameServer {
    address: Ipv4Addr,
    state: Arc<Mutex<State>>,
}

struct State {
    answers: [Answer; 2],
    queries: usize,
}

impl NameServer {
    fn start() -> NameServer {
        let [high, low] = free_port().to_be_bytes();
        let address = Ipv4Addr::new(127, 53, high, low);
        let socket = UdpSocket::bind((address, 53)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let state = Arc::new(Mutex::new(State { answers: [Answer::Loopback; 2], queries: 0 }));
        let shared = Arc::downgrade(&state);
        std::thread::spawn(move || serve(&socket, &shared));
        NameServer { address, state }
    }

    fn answer(&self, answers: [Answer; 2]) {
        self.state.lock().unwrap().answers = answers;
    }

    fn wait_for_queries(&self, count: usize) {
        let queries = || self.state.lock().unwrap().queries;
        let before = queries();
        wait_until("the mount has asked again", LIMIT, || queries() >= before + count);
    }
}

fn serve(socket: &UdpSocket, state: &Weak<Mutex<State>>) {
    let mut buffer = [0; 512];
    while let Some(state) = state.upgrade() {
        let Ok((length, client)) = socket.recv_from(&mut buffer) else { continue };
        let query = &buffer[..length];
        let mut state = state.lock().unwrap();
        state.queries += 1;
        // The name follows the header of 12 bytes, and starts with "\x03zkN".
        if let Some(reply) = reply_to(query, state.answers[usize::from(query[15] == b'2')]) {
            socket.send_to(&reply, client).unwrap();
        }
    }
}

/// See RFC 1035, section 4.1.
fn reply_to(query: &[u8], answer: Answer) -> Option<Vec<u8>> {
    let mut reply = query.to_vec();
    reply[2] = 0x85;
    reply[3] = match answer {
        Answer::Loopback => 0x80,
        Answer::ServerFailure => 0x82,
        Answer::NoSuchName => 0x83,
        Answer::Silence => return None,
    };
    let asks_for_ipv4 = query.ends_with(&[0, 1, 0, 1]);
    if matches!(answer, Answer::Loopback) && asks_for_ipv4 {
        reply[7] = 1;
        reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1]);
    }
    Some(reply)
}

/// A mount that holds a lock, in a mount namespace that has only the test's name server. Two proxies
/// stand for two replicas, and the mount is connected to the first.
struct Host {
    mount: Background,
    names: NameServer,
    replicas: [Proxy; 2],
    server: Znoded,
    directory: Directory,
}

impl Host {
    fn start() -> Option<Host> {
        Host::of(Znoded::start(), None)
    }

    /// The second address leads to another server, if one is given.
    fn of(server: Znoded, other: Option<&Znoded>) -> Option<Host> {
        if !Feature::Tmpfs.is_available() {
            return None;
        }
        let names = NameServer::start();
        let replicas = [&server, other.unwrap_or(&server)].map(|to| Proxy::of(&to.address()));
        let ports = replicas.each_ref().map(|proxy| proxy.address().rsplit(':').next().unwrap());
        let directory = Directory::new();
        let script = format!(
            "mkdir mnt; echo 'hosts: dns' > nsswitch.conf
            printf 'nameserver {}\\nsearch .\\noptions timeout:30\\n' > resolv.conf
            exec unshare --mount --propagation private sh -ec '
                for file in nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done
                exec {} -f -o timeout=10 zk1.test:{},zk2.test:{} mnt'",
            names.address,
            binary("znode-mount").display(),
            ports[0],
            ports[1]
        );

        replicas[1].cut();
        let mut mount = Background::start(&directory, &script);
        mount.process().wait_for_log("mounted ");
        let mut host = Host { mount, names, replicas, server, directory };
        host.sh("mkdir lock@eph");
        Some(host)
    }

    fn sh(&mut self, script: &str) -> String {
        let mountpoint = self.directory.join("mnt");
        let inside = format!("/proc/{}/root{}", self.mount.process().pid(), mountpoint.display());
        Shell::new(inside.as_ref()).sh(script).ok()
    }

    fn assert_lock_is_kept(&mut self) {
        // The change needs a server.
        self.sh("mkdir later");
        assert!(WireClient::connect(&self.server.address()).stat("/lock").is_some());
    }
}

#[test]
fn a_session_moves_to_another_replica_whatever_the_name_servers_answer() {
    for answer in [Answer::NoSuchName, Answer::ServerFailure, Answer::Silence] {
        let Some(mut host) = Host::start() else { return };
        host.names.answer([answer; 2]);
        host.replicas[1].mend();
        host.replicas[0].cut();
        host.assert_lock_is_kept();
    }
}

#[test]
fn another_ensemble_at_a_last_address_does_not_end_the_session() {
    // A server does not answer a client that has seen a later zxid, so the stranger must be ahead.
    // It starts last, because epochs are derived from the clock.
    let server = Znoded::start();
    let stranger = Znoded::start();
    let mut client = WireClient::connect(&stranger.address());
    for number in 0..50 {
        client.create(&format!("/{number}"), None);
    }

    let Some(mut host) = Host::of(server, Some(&stranger)) else { return };
    let session = host.sh("cat @status/session");
    host.names.answer([Answer::NoSuchName; 2]);
    host.replicas[1].mend();
    host.replicas[0].cut();
    wait_until("the other ensemble has answered", LIMIT, || host.replicas[1].has_answered());
    host.replicas[0].mend();
    host.assert_lock_is_kept();
    assert_eq!(host.sh("cat @status/session"), session);
}

#[test]
fn a_name_that_hangs_does_not_keep_a_mount_from_trying_the_others_again() {
    let Some(mut host) = Host::start() else { return };
    host.names.answer([Answer::Silence, Answer::Loopback]);
    host.replicas[0].cut();
    // Each lookup has two queries.
    host.names.wait_for_queries(8);
    host.replicas[1].mend();
    host.assert_lock_is_kept();
}
