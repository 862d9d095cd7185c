//! Determines the addresses at which this client can reach the members of an ensemble. A `server.N`
//! line has at most the plaintext port, and that may be bound to the member's loopback address.
//! Other ports are assumed to be the same as in `--servers`.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use znodefs_client::{ConnectString, format_address};
use znodefs_wire::membership::{Member, is_any_address, is_loopback};

use crate::cli::connector::Connector;

const LOOKUP_LIMIT: Duration = Duration::from_secs(2);

/// Returns the addresses at which one of the members `all` may answer, the most likely first.
pub async fn candidates(connector: &Connector<'_>, member: &Member, all: &[Member]) -> Vec<String> {
    let mut found = Vec::new();
    if connector.tls.is_some() || member.client_address.is_none() {
        found = on_given_ports(connector.servers, member, all);
    }
    found.extend(in_line(member).await.filter(|address| !found.contains(address)));
    found
}

/// Returns the client address of a member's line, unless it is on the loopback of another machine.
pub async fn in_line(member: &Member) -> Option<String> {
    let is_local = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_ok();
    let is_usable = !is_loopback(&member.client_address.as_ref()?.host)
        || resolve(hosts(member)).await.iter().any(is_local);
    if is_usable { member.connect_address(None) } else { None }
}

/// Leaves out a host of several members, since any of them could answer there.
fn on_given_ports(given: &ConnectString, member: &Member, all: &[Member]) -> Vec<String> {
    let others = all.iter().filter(|other| other.server_id != member.server_id);
    let shared: Vec<&str> = others.flat_map(hosts).collect();
    let mut found = Vec::new();
    for host in hosts(member).into_iter().filter(|host| !shared.contains(host)) {
        for address in given.servers.iter().map(|(_, port)| format_address(host, *port)) {
            if !found.contains(&address) {
                found.push(address);
            }
        }
    }
    found
}

/// Returns the names of a member's machine.
pub fn hosts(member: &Member) -> Vec<&str> {
    let for_clients = member.client_address.iter().map(|address| address.host.as_str());
    let for_replicas = member.addresses.iter().map(|(host, ..)| host.as_str());
    let all = for_clients.filter(|host| !is_loopback(host)).chain(for_replicas);
    all.filter(|host| !is_any_address(host)).collect()
}

/// Returns the addresses of the hosts that can be resolved.
pub async fn resolve(hosts: Vec<&str>) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for host in hosts {
        let lookup = tokio::time::timeout(LOOKUP_LIMIT, tokio::net::lookup_host((host, 0))).await;
        found.extend(lookup.into_iter().flatten().flatten().map(|address| address.ip()));
    }
    found
}

#[cfg(test)]
mod tests {
    use znodefs_wire::membership::parse_members;

    use super::*;

    #[test]
    fn a_member_with_a_host_of_its_own_gets_the_given_ports() {
        let lines = "server.1=h:1:2,server.2=h:3:4,server.3=i:1:2;127.0.0.1:5,\
                     server.4=0.0.0.0:1:2;5,server.5=inner:1:2;outer:5";
        let all = parse_members(lines).unwrap();
        let given = "a:7,b:7".parse().unwrap();
        let found: Vec<_> =
            all.iter().map(|member| on_given_ports(&given, member, &all).join(",")).collect();
        assert_eq!(found, ["", "", "i:7", "", "outer:7,inner:7"]);
    }
}
