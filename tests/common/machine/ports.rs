//! Allocates ports for servers under test.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use parking_lot::Mutex;

use crate::random::Random;

/// Below Linux's range for outgoing connections (from 32768), so that no client takes the port of a
/// server that is being restarted.
const RANGE: std::ops::Range<u64> = 10_240..32_000;

/// The ports of this process. The sockets reserve them against other test processes.
static GIVEN: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());

/// Returns a free port on loopback that no other running test uses.
pub fn free_port() -> u16 {
    let mut random = Random::from_system();
    loop {
        let port = random.between(RANGE.start, RANGE.end) as u16;
        let Some(claim) = claim(port) else { continue };
        // Other programs may use the port.
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            GIVEN.lock().insert(port, claim);
            return port;
        }
    }
}

/// Returns the first of `count` consecutive free ports.
pub fn free_range(count: u16) -> u16 {
    let mut random = Random::from_system();
    loop {
        let first = random.between(RANGE.start, RANGE.end - u64::from(count)) as u16;
        let ports = first..first + count;
        let claims: Vec<_> = ports.clone().map_while(claim).collect();
        let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
        if claims.len() == usize::from(count) && ports.clone().all(is_free) {
            GIVEN.lock().extend(ports.zip(claims));
            return first;
        }
    }
}

/// Reserves a port by binding a socket with an abstract name, which the kernel releases with the
/// process. Returns `None` if another process has it.
fn claim(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("znodefs-test-port-{port}"));
    UnixDatagram::bind_addr(&name.expect("a short name")).ok()
}
