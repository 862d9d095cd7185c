//! Determines which local user has opened a loopback connection, from the kernel's table of
//! sockets. For ports restricted to one user.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::net::TcpStream;

/// The code of the state ESTABLISHED in this table.
const ESTABLISHED: &str = "01";

/// Returns the user of a connection's peer; `None` if that has disconnected. Fails if the kernel's
/// tables cannot be read.
pub(super) async fn user_of(stream: &TcpStream) -> io::Result<Option<u32>> {
    let (Ok(peer), Ok(own)) = (stream.peer_addr(), stream.local_addr()) else { return Ok(None) };
    // A reader of the table can miss a line while other sockets come and go.
    let find = move || (0..3).find_map(|_| owner_of(peer, own).transpose()).transpose();
    let owner = tokio::task::spawn_blocking(find).await??;
    // If the peer has disconnected, the addresses may already belong to another process.
    Ok(owner.filter(|_| stream.peer_addr().is_ok()))
}

/// Returns the owner of the socket bound to `local` and connected to `remote`.
fn owner_of(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let (IpAddr::V4(local_ip), IpAddr::V4(remote_ip)) =
        (local.ip().to_canonical(), remote.ip().to_canonical())
    else {
        return Ok(None);
    };
    let (local, remote) = ((local_ip, local.port()), (remote_ip, remote.port()));
    for table in ["/proc/self/net/tcp", "/proc/self/net/tcp6"] {
        let lines = match File::open(table) {
            Ok(file) => BufReader::new(file).lines(),
            // A kernel without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for line in lines {
            if let Some(owner) = owner_in(&line?, local, remote) {
                return Ok(Some(owner));
            }
        }
    }
    Ok(None)
}

/// Returns the owner from a line of the table, if it describes this connection.
fn owner_in(line: &str, local: (Ipv4Addr, u16), remote: (Ipv4Addr, u16)) -> Option<u32> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (found_local, found_remote, state) = (fields.next()?, fields.next()?, fields.next()?);
    if !is_address(found_local, local) || !is_address(found_remote, remote) {
        return None;
    }
    let owner = fields.nth(3)?.parse().ok()?;
    // Sockets that no process has open are listed with owner 0 and inode 0. One that has only shut
    // down its sending side, as `nc -N` does, is still open.
    let is_open = state == ESTABLISHED || fields.nth(1).is_some_and(|inode| inode != "0");
    (owner != 0 || is_open).then_some(owner)
}

/// Returns whether a field contains this address, which may be IPv4-mapped.
fn is_address(field: &str, (ip, port): (Ipv4Addr, u16)) -> bool {
    const MAPPED: &str = "0000000000000000FFFF0000";
    let bare = if field.len() > 13 { field.strip_prefix(MAPPED).unwrap_or("") } else { field };
    // The kernel formats the address as a number in native byte order.
    bare == format!("{:08X}:{port:04X}", u32::from_ne_bytes(ip.octets()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0xa886);
    const REMOTE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0xa731);

    #[test]
    #[cfg(target_endian = "little")]
    fn the_owner_is_read_only_from_the_line_of_the_connection() {
        let line = |local: &str, state: &str, uid: u32| {
            format!(
                "   3: {local}:A886 0100007F:A731 {state} 00000000:00000000 00:00000000 00000000 \
                 {uid}        0 26206 2 0000000000000000 20 0 0 10 -1"
            )
        };
        let owner = |text: &str| owner_in(text, LOCAL, REMOTE);
        assert_eq!(owner(&line("0100007F", "01", 1000)), Some(1000));
        assert_eq!(owner(&line("0200007F", "01", 1000)), None);
        assert_eq!(owner(&line("0100007F", "01", 0)), Some(0));
        assert_eq!(owner(&line("0100007F", "05", 1000)), Some(1000));
        assert_eq!(owner(&line("0100007F", "05", 0)), Some(0), "half closed");
        let orphan = line("0100007F", "05", 0).replace("26206", "0");
        assert_eq!(owner(&orphan), None, "closed by its process");
        let mapped =
            line("0100007F", "01", 7).replace("0100007F", "0000000000000000FFFF00000100007F");
        assert_eq!(owner(&mapped), Some(7));
        let heading = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt";
        assert_eq!(owner(heading), None);
        assert_eq!(owner(""), None);
    }

    #[tokio::test]
    async fn a_connection_of_this_process_has_its_user() {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let own = nix::unistd::geteuid().as_raw();
        for mapped in [false, true] {
            let target = if mapped {
                SocketAddr::new(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into(), address.port())
            } else {
                address
            };
            let client = TcpStream::connect(target).await.unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            assert_eq!(user_of(&accepted).await.unwrap(), Some(own), "mapped: {mapped}");
            drop(client);
        }
    }
}
