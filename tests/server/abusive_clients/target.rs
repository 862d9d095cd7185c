//! Replicas with low limits, and badly behaved clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpSocket;
use znodefs::wire::request::{CreateRequest, put_request};
use znodefs::wire::{ConnectRequest, Encode, Request, put_frame};
use znodefs::{Acl, CreateMode};
use znodefs_tests::{Ensemble, WireClient, wait_for};

/// The timeout for expected events.
pub const LIMIT: Duration = Duration::from_secs(40);

/// Short ticks, so that sessions expire soon if a replica is blocked.
const TICKS: &str = "tickTime=500\nmaxSessionTimeout=60000\nmaxClientCnxns=0\n";

/// Starts a replica with additional settings.
pub fn replica(settings: &str) -> Ensemble {
    Ensemble::start_with(1, 0, &format!("{TICKS}{settings}"))
}

/// Starts three replicas with additional settings.
pub fn ensemble(settings: &str) -> Ensemble {
    Ensemble::start_with(3, 0, &format!("{TICKS}{settings}"))
}

/// Returns a number from a replica's `mntr`.
#[track_caller]
pub fn monitored(target: &Ensemble, id: u8, key: &str) -> u64 {
    // The probe may time out on a busy machine.
    let value = wait_for(LIMIT, || target.monitored(id, key));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no number {key}"))
}

/// Returns the peak memory of a replica in bytes.
pub fn peak_memory(target: &mut Ensemble, id: u8) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", target.process(id).pid()));
    let status = status.expect("a running process");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = peak.and_then(|peak| peak.trim().trim_end_matches(" kB").parse::<usize>().ok());
    kibibytes.expect("a number") << 10
}

/// Creates a znode with `count` children whose names have 20 characters.
pub fn create_children(client: &mut WireClient, parent: &str, count: usize) {
    client.create(parent, None);
    let paths: Vec<String> = (0..count).map(|n| format!("{parent}/{n:020}")).collect();
    for part in paths.chunks(2000) {
        let create = part.iter().map(|path| {
            let data = Some(Bytes::new());
            let mode = CreateMode::Persistent;
            Request::Create(CreateRequest::new(path, data, Acl::open(), mode, 0))
        });
        let results = client.multi(create.collect());
        assert_eq!(results.len(), part.len());
    }
}

/// Opens a connection from another loopback address, `127.0.0.LAST`, without sending anything.
pub fn connect_from(last: u8, address: &str) -> TcpStream {
    let to = address.parse().expect("an IP address and a port");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let connecting = async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, last], 0).into())?;
        let stream = socket.connect(to).await?.into_std()?;
        stream.set_nonblocking(false)?;
        std::io::Result::Ok(stream)
    };
    runtime.expect("a runtime").block_on(connecting).expect("a connection")
}

/// Connects from `127.0.0.2`, opens a session, sends these requests and never reads.
pub fn deaf_client(address: &str, requests: &[Request<'_>]) -> TcpStream {
    let mut stream = connect_from(2, address);
    let request = ConnectRequest {
        // The connection must be closed before the session expires.
        timeout_ms: 60_000,
        password: Some(Bytes::from_static(&[0; 16])),
        ..ConnectRequest::default()
    };
    let mut out = bytes::BytesMut::new();
    put_frame(&mut out, |out| request.encode(out));
    stream.write_all(&out).expect("a request");
    // The connect response: length, version, timeout, session, password.
    stream.read_exact(&mut [0; 4 + 4 + 4 + 8 + 4 + 16]).expect("a session");
    out.clear();
    for (xid, request) in (1..).zip(requests) {
        put_request(&mut out, xid, request);
    }
    stream.write_all(&out).expect("requests");
    stream
}
