//! Refuses strangers on the ports that require no authentication, like the protected mode of Redis.
//! A *stranger* is a public address that is not in one of this host's networks, is not in
//! `admittedNetworks`, and does not belong to a member. The code that opens a port decides whether
//! to use the gate.

#![allow(
    clippy::disallowed_methods,
    reason = "belongs to the sockets, which the simulator replaces"
)]

mod neighbors;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tracing::warn;
use znodefs_common::program::log::Limiter;

use crate::base::resolver::Resolver;
use crate::config::network::Network;
use neighbors::own_networks;

/// How long the list of this host's networks is used.
const NETWORKS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a connection waits for the members' addresses, and how many connections do.
const LOOKUP_LIMIT: Duration = Duration::from_secs(2);
const WAITING_MAX: usize = 32;
/// How long a stranger's first bytes are awaited, and for how many connections.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
const PROBES_MAX: usize = 32;
/// How long `srvr` reports a refusal.
const REPORTED_MINUTES: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Port {
    Clients,
    SecureClients,
    Peers,
    Metrics,
}

impl Port {
    /// Returns who connects, and the line of `zoo.cfg` that admits everyone.
    fn caller_and_remedy(self) -> (&'static str, &'static str) {
        match self {
            Port::Clients => ("client", "clientPortAddress=0.0.0.0"),
            Port::SecureClients => ("client", "secureClientPortAddress=0.0.0.0"),
            Port::Peers => ("replica", "quorumListenOnAllIPs=true"),
            Port::Metrics => ("request for metrics", "metricsProvider.httpHost=0.0.0.0"),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Gate {
    /// Also serves the links between replicas, which keep its answers fresh.
    pub resolver: Resolver,
    admitted: Vec<Network>,
    /// The hosts in the members' server lines.
    members: Mutex<Vec<String>>,
    networks: Mutex<Option<(Instant, Vec<Network>)>>,
    waiting: Semaphore,
    probes: Semaphore,
    started: Instant,
    warnings: Mutex<Limiter<Port>>,
    last_refusal: Mutex<Option<(Instant, Port)>>,
}

impl Gate {
    pub(crate) fn new(admitted: Vec<Network>) -> Gate {
        Gate {
            resolver: Resolver::default(),
            admitted,
            members: Mutex::default(),
            networks: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            probes: Semaphore::new(PROBES_MAX),
            started: Instant::now(),
            warnings: Mutex::new(Limiter::once_per_minute()),
            last_refusal: Mutex::default(),
        }
    }

    pub(crate) fn set_members(&self, mut hosts: Vec<String>) {
        hosts.sort();
        hosts.dedup();
        *self.members.lock() = hosts;
    }

    /// Returns whether an address is admitted without a lookup.
    pub(crate) fn knows(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        !is_public(address)
            || self.admitted.iter().any(|network| network.contains(address))
            || self.is_neighbor(address)
            || self.members.lock().iter().any(|host| self.resolver.has_address(host, address))
    }

    /// Returns whether an address is admitted. A member may have moved there.
    pub(crate) async fn admits(&self, address: IpAddr) -> bool {
        if self.knows(address) {
            return true;
        }
        let Ok(_waiting) = self.waiting.try_acquire() else { return false };
        let mut lookups = tokio::task::JoinSet::new();
        for host in self.members.lock().clone() {
            let resolver = self.resolver.clone();
            lookups.spawn(async move { resolver.resolve(&host, 0).await });
        }
        let found = async { while !self.knows(address) && lookups.join_next().await.is_some() {} };
        tokio::time::timeout(LOOKUP_LIMIT, found).await.is_ok() && self.knows(address)
    }

    /// Returns whether a stranger sends nothing, like the health check of a load balancer. Discards
    /// what it sends.
    pub(crate) async fn is_probe(&self, stream: &mut TcpStream) -> bool {
        let Ok(_probing) = self.probes.try_acquire() else { return false };
        let read = tokio::time::timeout(PROBE_LIMIT, stream.read(&mut [0; 4096])).await;
        !matches!(read, Ok(Ok(1..)))
    }

    /// Records a refusal, and returns its reason.
    pub(crate) fn refuse(&self, port: Port, address: IpAddr) -> String {
        let (caller, remedy) = port.caller_and_remedy();
        let reason = format!(
            "refused a {caller} at the public address {}, since the port asks for no proof of \
             identity (add its network to admittedNetworks; to admit every address, set {remedy})",
            address.to_canonical()
        );
        *self.last_refusal.lock() = Some((Instant::now(), port));
        match self.warnings.lock().admit_with_count(port, self.started.elapsed()) {
            None => {}
            Some(0) => warn!("{reason}"),
            Some(suppressed) => warn!(suppressed, "{reason}"),
        }
        reason
    }

    /// Reports a recent refusal. The text has no colon, and so no address: see `monitoring::trends`.
    pub(crate) fn warning(&self) -> Option<String> {
        let (time, port) = (*self.last_refusal.lock())?;
        let (caller, remedy) = port.caller_and_remedy();
        (time.elapsed() < Duration::from_mins(REPORTED_MINUTES)).then(|| {
            format!(
                "refused a {caller} at a public address in the last {REPORTED_MINUTES} minutes (its \
                 log names it; admittedNetworks admits its network, and {remedy} all)"
            )
        })
    }

    fn is_neighbor(&self, address: IpAddr) -> bool {
        let mut known = self.networks.lock();
        known.take_if(|(read, _)| read.elapsed() > NETWORKS_AGE_MAX);
        let (_, networks) = known.get_or_insert_with(|| (Instant::now(), own_networks()));
        networks.iter().any(|network| network.contains(address))
    }
}

/// Returns false for loopback, private, shared (RFC 6598) and link-local addresses, and for those
/// that the internet does not route but networks of pods use: 198.18.0.0/15 and 240.0.0.0/4.
pub(crate) fn is_public(address: IpAddr) -> bool {
    !match address {
        IpAddr::V4(address) => {
            matches!(address.octets(), [100, 64..128, ..] | [198, 18 | 19, ..] | [240..=255, ..])
                || address.is_loopback()
                || address.is_private()
                || address.is_link_local()
        }
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_that_are_not_public_end_where_their_standards_say() {
        let inside = "127.9.9.9 10.0.0.1 172.16.0.1 172.31.255.255 192.168.0.1 100.64.0.0 \
                      100.127.255.255 169.254.0.1 198.18.0.0 198.19.255.255 240.0.0.0 \
                      255.255.255.254 ::1 fc00::1 fdff::1 fe80::1";
        let outside = "172.32.0.0 100.63.255.255 100.128.0.0 198.17.255.255 198.20.0.0 \
                       239.255.255.255 192.0.2.1 2001:db8::1 fe00::1";
        for (addresses, expected) in [(inside, false), (outside, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
