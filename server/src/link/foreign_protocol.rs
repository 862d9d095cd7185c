//! Recognises the protocol of misdirected connections by their first bytes, so that the log can
//! explain the problem. No I/O.

use crate::link::frame;

/// A protocol that may arrive at the wrong port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tls,
    /// An HTTP request or response.
    Http,
    Ssh,
    /// The PROXY protocol, which a load balancer puts before a connection's own bytes.
    ProxyHeader,
    /// A ZooKeeper client that opens a session.
    Client,
    /// Four letters such as the command `ruok`.
    FourLetterWord,
    /// An Apache ZooKeeper server that connects to a quorum port.
    ApacheFollower,
    /// An Apache ZooKeeper server that connects to an election port.
    ApacheElection,
    /// A replica of znoded.
    Replica,
}

impl Protocol {
    /// Recognises the first bytes of a connection. Returns `None` if they are unknown or fewer than
    /// four.
    pub fn of(bytes: &[u8]) -> Option<Protocol> {
        let first: &[u8; 4] = bytes.first_chunk()?;
        Some(match first {
            [0x16, 0x03, ..] => Protocol::Tls,
            b"HTTP" | b"GET " | b"POST" | b"HEAD" | b"PUT " | b"DELE" | b"OPTI" | b"PATC"
            | b"CONN" | b"TRAC" | b"PRI " => Protocol::Http,
            b"SSH-" => Protocol::Ssh,
            // Version 1 is text, version 2 begins with two empty lines.
            b"PROX" | b"\r\n\r\n" => Protocol::ProxyHeader,
            // The length of a ConnectRequest, with up to two optional bytes.
            [0, 0, 0, 44..=46] => Protocol::Client,
            // The packet types FOLLOWERINFO and OBSERVERINFO.
            [0, 0, 0, 11 | 16] => Protocol::ApacheFollower,
            // The negative version of the election protocol.
            [0xff, 0xff, 0xff, 0xff] => Protocol::ApacheElection,
            [frame::FIRST_BYTE, frame::SECOND_BYTE, ..] => Protocol::Replica,
            word if word.iter().all(u8::is_ascii_alphabetic) => Protocol::FourLetterWord,
            _ => return None,
        })
    }

    /// Describes the problem if the protocol arrives at the client port.
    pub fn at_client_port(self) -> &'static str {
        match self {
            Protocol::Tls => {
                "a TLS connection arrived at the client port without TLS; connect to secureClientPort, or \
                 set client.portUnification=true"
            }
            Protocol::Http => {
                "an HTTP request arrived at the client port; HTTP is served on admin.serverPort"
            }
            Protocol::Ssh => "an SSH connection arrived at the client port",
            Protocol::ProxyHeader => {
                "a PROXY protocol header arrived at the client port; turn the PROXY protocol off in \
                 the load balancer"
            }
            Protocol::Client => "malformed ConnectRequest",
            Protocol::FourLetterWord => {
                "unknown four-letter command; commands are in lower case, such as ruok and srvr"
            }
            Protocol::ApacheFollower | Protocol::ApacheElection => {
                "an Apache ZooKeeper server connected to the client port as if it were a port between \
                 servers; check the ports in its server lines"
            }
            Protocol::Replica => {
                "another replica connected to the client port as if it were a port between replicas; \
                 check the ports in its server lines"
            }
        }
    }

    /// Describes the problem if the protocol arrives at a port for replicas.
    pub fn between_replicas(self) -> &'static str {
        match self {
            Protocol::Tls => "the peer uses TLS",
            Protocol::Http => "the peer speaks HTTP",
            Protocol::Ssh => "the peer speaks SSH",
            Protocol::ProxyHeader => {
                "the peer sent a PROXY protocol header; connect replicas without a load balancer"
            }
            Protocol::Client => {
                "a ZooKeeper client connected to a port between replicas; clients must use clientPort"
            }
            Protocol::FourLetterWord => {
                "a four-letter command arrived at a port between replicas; send it to clientPort"
            }
            Protocol::ApacheFollower | Protocol::ApacheElection => {
                "the peer is an Apache ZooKeeper server, which cannot be in one ensemble with znoded"
            }
            Protocol::Replica => "the peer is a replica of znoded",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misdirected_connections_are_recognised() {
        let known: [(&[u8], Protocol); 14] = [
            (b"\x16\x03\x01\x02\x00\x01", Protocol::Tls),
            (b"GET / HTTP/1.1\r\n", Protocol::Http),
            (b"PRI * HTTP/2.0\r\n", Protocol::Http),
            (b"HTTP/1.1 400 Bad Request\r\n", Protocol::Http),
            (b"SSH-2.0-OpenSSH_9.2\r\n", Protocol::Ssh),
            (b"PROXY TCP4 10.0.0.1 10.0.0.2 5 6\r\n", Protocol::ProxyHeader),
            (b"\r\n\r\n\0\r\nQUIT\n", Protocol::ProxyHeader),
            (b"\0\0\0\x2d\0\0\0\0", Protocol::Client),
            (b"ruok\r\n", Protocol::FourLetterWord),
            (b"RUOK", Protocol::FourLetterWord),
            (b"\0\0\0\x0b\0\0\0\x01", Protocol::ApacheFollower),
            (b"\0\0\0\x10\0\0\0\x01", Protocol::ApacheFollower),
            (b"\xff\xff\xff\xff\xff\xff\0\0", Protocol::ApacheElection),
            (b"\x4c\x5a\x01\0", Protocol::Replica),
        ];
        for (bytes, protocol) in known {
            assert_eq!(Protocol::of(bytes), Some(protocol), "{bytes:?}");
        }
        for unknown in [&b"\0\0\x10\0"[..], b"ab1d", b"GET", b""] {
            assert_eq!(Protocol::of(unknown), None, "{unknown:?}");
        }
    }
}
