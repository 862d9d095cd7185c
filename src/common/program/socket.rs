//! Opens ports for IPv4 and IPv6.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::TcpSocket;

/// Binds a socket with TCP keepalive. `0.0.0.0` and `::` both mean all IPv4 and IPv6 addresses, as
/// in Java, or only IPv4 on a system without IPv6. Must be called inside a tokio runtime.
pub fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    if !address.ip().is_unspecified() {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        return bind_socket(socket?, address);
    }
    let all = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
    let dual = TcpSocket::new_v6().and_then(|socket| {
        SockRef::from(&socket).set_only_v6(false)?;
        bind_socket(socket, all)
    });
    match dual {
        Err(error) if has_no_ipv6(&error) => {
            let all = SocketAddr::from(([0, 0, 0, 0], address.port()));
            bind_socket(TcpSocket::new_v4()?, all)
        }
        dual => dual,
    }
}

/// Returns whether a socket has failed because the system lacks IPv6.
pub fn has_no_ipv6(error: &io::Error) -> bool {
    let codes = [libc::EAFNOSUPPORT, libc::EADDRNOTAVAIL, libc::EPROTONOSUPPORT];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

fn bind_socket(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpSocket> {
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit this option.
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn an_unspecified_address_includes_ipv4_and_ipv6() {
        for all in ["0.0.0.0:0", "[::]:0"] {
            let listener = bind(all.parse().unwrap()).unwrap().listen(8).unwrap();
            let port = listener.local_addr().unwrap().port();
            TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            // Only if the machine supports IPv6.
            if bind("[::1]:0".parse().unwrap()).is_ok() {
                TcpStream::connect(("::1", port)).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_specific_address_excludes_others() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap().listen(8).unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(TcpStream::connect(("127.0.0.2", port)).await.is_err());
        assert!(TcpStream::connect(("::1", port)).await.is_err());
    }
}
