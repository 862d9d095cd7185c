//! Resolves host names and opens ports for IPv4 and IPv6.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::lookup_host;
use tracing::{info, warn};
pub(crate) use znodefs_common::program::socket::bind;
use znodefs_common::program::socket::has_no_ipv6;

/// The pause between attempts to resolve a host name or to open a port.
const RETRY_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1000 });
/// The number of failed attempts between two warnings about a host name.
const ATTEMPTS_PER_LINE: u32 = 10;
/// The address that Debian's `/etc/hosts` gives to the name of the machine.
const DEBIAN_OWN_NAME: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Resolves a host name or address, which may have a zone (`fe80::1%eth0`). Returns IPv4 addresses
/// first, like Java.
pub(crate) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut found: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    found.sort_by_key(SocketAddr::is_ipv6);
    found.dedup();
    if found.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(found) }
}

/// Resolves a host name, with retries until it succeeds. The DNS entry may be created only after
/// the replica has started.
pub(crate) async fn resolve(host: &str, port: u16) -> Vec<SocketAddr> {
    for attempt in 0u32.. {
        match look_up(host, port).await {
            Ok(found) => {
                if attempt > 0 {
                    info!(%host, address = %found[0].ip(), "resolved host name");
                }
                if found[0].ip() == DEBIAN_OWN_NAME && host.parse::<IpAddr>().is_err() {
                    warn!(
                        %host, port,
                        "own host name resolves to the loopback address {DEBIAN_OWN_NAME}, so other \
                         machines cannot connect to this port (correct /etc/hosts)"
                    );
                }
                return found;
            }
            Err(error) if attempt % ATTEMPTS_PER_LINE == 0 => {
                warn!(%host, %error, "cannot resolve own host name; retrying");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Vec::new()
}

/// Returns the addresses of a host once its port can be opened on all of them. After `retries`
/// further attempts, fails with the address that cannot be opened. Resolves the name each time,
/// because DNS may still return an old address.
pub(crate) async fn resolve_to_listen(
    host: &str,
    port: u16,
    retries: Option<u32>,
) -> Result<Vec<SocketAddr>, (SocketAddr, io::Error)> {
    for attempt in 0u32.. {
        let addresses =
            without_absent_loopback(resolve(host, port).await, |one| bind(one).map(drop));
        let failure = addresses.iter().find_map(|one| Some((*one, bind(*one).err()?)));
        match failure {
            None => return Ok(addresses),
            Some(failure) if retries.is_some_and(|retries| attempt >= retries) => {
                return Err(failure);
            }
            Some((address, error)) => warn!(%address, %error, "cannot listen; retrying"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(Vec::new())
}

/// Removes `::1` from several addresses if it cannot be opened for lack of IPv6. `/etc/hosts` often
/// lists it for `localhost` even then.
fn without_absent_loopback(
    mut addresses: Vec<SocketAddr>,
    try_bind: impl Fn(SocketAddr) -> io::Result<()>,
) -> Vec<SocketAddr> {
    if addresses.iter().any(SocketAddr::is_ipv4) {
        let is_absent = |one| try_bind(one).is_err_and(|error| has_no_ipv6(&error));
        addresses.retain(|one| one.ip() != Ipv6Addr::LOCALHOST || !is_absent(*one));
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn opening_a_port_is_retried() {
        let taken = bind("127.0.0.1:0".parse().unwrap()).unwrap().listen(8).unwrap();
        let port = taken.local_addr().unwrap().port();
        let failed = resolve_to_listen("127.0.0.1", port, Some(2)).await.unwrap_err();
        assert_eq!(failed.0, taken.local_addr().unwrap());
        let freeing = async {
            tokio::time::sleep(RETRY_PAUSE * 3).await;
            drop(taken);
        };
        let waiting = resolve_to_listen("127.0.0.1", port, None);
        assert_eq!(tokio::join!(waiting, freeing).0.unwrap(), [failed.0]);
    }

    #[test]
    fn a_missing_ipv6_loopback_is_skipped_if_the_host_has_another_address() {
        let [four, six] = ["127.0.0.1:1", "[::1]:1"].map(|text| text.parse().unwrap());
        let fails = |code| move |_| Err(io::Error::from_raw_os_error(code));
        assert_eq!(without_absent_loopback(vec![four, six], fails(libc::EADDRNOTAVAIL)), [four]);
        assert_eq!(without_absent_loopback(vec![four, six], fails(libc::EADDRINUSE)), [four, six]);
        assert_eq!(without_absent_loopback(vec![six], fails(libc::EADDRNOTAVAIL)), [six]);
    }
}
