//! Text from clients in the log cannot forge lines or fill the disk.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use znodefs::wire::Request;
use znodefs_tests::{Server, WireClient, Znoded};

/// The maximum length of the log. A client could send much more during the test.
const LOG_LENGTH_MAX: usize = 64 << 10;

#[test]
fn clients_cannot_forge_log_lines_or_fill_the_log() {
    let mut znoded = Znoded::start();
    let forged = format!("x\n2026-01-01T00:00:00Z ERROR forged\x1b[2J\r{}", "y".repeat(100_000));
    for _ in 0..500 {
        let mut client = WireClient::connect(&znoded.address());
        let data = Some(Bytes::from(vec![b'z'; 8]));
        let _ = client.try_call(&Request::SetData { path: &forged, data, version: -1 });
        let auth = Request::Auth { scheme: &forged, credential: Bytes::from(forged.clone()) };
        let _ = client.try_call(&auth);
        let mut stream = TcpStream::connect(znoded.address()).expect("the replica");
        let _ = stream.write_all(&[&[0x7f; 8], forged.as_bytes()].concat());
        let _ = stream.read(&mut [0; 1]);
    }
    let log = znoded.process().log_text();
    assert!(log.len() < LOG_LENGTH_MAX, "{} bytes of log", log.len());
    let is_forged = |line: &&str| line.starts_with("2026-01-01") || line.contains('\x1b');
    assert_eq!(log.lines().find(is_forged), None);
}
