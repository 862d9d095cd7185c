//! Parses connect strings, the lists of servers that users write. No I/O.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use super::error::Error;
use crate::{escape, path};

/// The client port of a server without an explicit port.
pub const PORT_DEFAULT: u16 = 2181;

const HAS_CREDENTIALS: &str = "credentials are not allowed in it";

/// The servers of an ensemble and the znode to use as root: `HOST[:PORT],…[/CHROOT]`. An IPv6
/// address with a port must be in brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectString {
    /// Host name or address, and port, of each server.
    pub servers: Vec<(String, u16)>,
    /// The znode that the client sees as `/`; `None` for the real root.
    pub chroot: Option<String>,
}

impl FromStr for ConnectString {
    type Err = Error;

    fn from_str(text: &str) -> Result<ConnectString, Error> {
        parse(text).map_err(|reason| {
            // A `/` or `,` in a password leads to other reasons, which would quote a part of it.
            let shown = escape::without_password(text);
            let reason = if shown == text { reason } else { HAS_CREDENTIALS.into() };
            Error::InvalidConnectString { text: shown, reason }
        })
    }
}

fn parse(text: &str) -> Result<ConnectString, String> {
    let text = without_scheme(text.trim())?;
    let (hosts, chroot) = match text.find('/') {
        Some(slash) => (&text[..slash], path::clean(&text[slash..])),
        None => (text, "/".into()),
    };
    path::validate(&chroot).map_err(|error| format!("invalid chroot: {}", error.reason))?;
    if hosts.contains('@') {
        return Err(HAS_CREDENTIALS.into());
    }
    // Like ZooKeeper, ignore empty entries.
    let servers = hosts.split(',').map(str::trim).filter(|server| !server.is_empty());
    let servers = servers.map(parse_server).collect::<Result<Vec<_>, _>>()?;
    if servers.is_empty() {
        return Err("no server given".into());
    }
    Ok(ConnectString { servers, chroot: (chroot != "/").then_some(chroot) })
}

/// Removes `zk://`, which some programs put before a connect string.
fn without_scheme(text: &str) -> Result<&str, String> {
    match text.split_once("://") {
        Some((scheme, rest)) if !scheme.contains(['/', ',']) => match scheme {
            "zk" | "zookeeper" => Ok(rest),
            _ => Err(format!("unsupported scheme '{scheme}://'")),
        },
        _ => Ok(text),
    }
}

fn parse_server(server: &str) -> Result<(String, u16), String> {
    if let Some(bracketed) = server.strip_prefix('[') {
        let (host, rest) =
            bracketed.split_once(']').ok_or_else(|| format!("missing ] in '{server}'"))?;
        let port = match rest.strip_prefix(':') {
            Some(port) => parse_port(server, port)?,
            None if rest.is_empty() => PORT_DEFAULT,
            None => return Err(format!("missing : after ] in '{server}'")),
        };
        return server_at(server, host, port);
    }
    match server.rsplit_once(':') {
        Some((host, port)) if host.contains(':') => parse_unbracketed(server, host, port),
        Some((host, port)) => server_at(server, host, parse_port(server, port)?),
        None => server_at(server, server, PORT_DEFAULT),
    }
}

/// Parses a server with several colons: an IPv6 address, with a port only if that is unambiguous.
fn parse_unbracketed(server: &str, host: &str, port: &str) -> Result<(String, u16), String> {
    let is_address = |text: &str| {
        let address = text.split_once('%').map_or(text, |(address, _zone)| address);
        address.parse::<Ipv6Addr>().is_ok()
    };
    match (is_address(server), is_address(host) && port.parse::<u16>().is_ok()) {
        (true, false) => server_at(server, server, PORT_DEFAULT),
        (false, true) => server_at(server, host, parse_port(server, port)?),
        (true, true) => {
            Err(format!("'{server}' is ambiguous: write [{host}]:{port} or [{server}]"))
        }
        (false, false) => Err(format!("multiple ports in '{server}' (use only the client port)")),
    }
}

fn server_at(server: &str, host: &str, port: u16) -> Result<(String, u16), String> {
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || matches!(c, '[' | ']')) {
        return Err(format!("invalid host name in '{server}'"));
    }
    Ok((host.into(), port))
}

fn parse_port(server: &str, port: &str) -> Result<u16, String> {
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(format!("invalid port '{port}' in '{server}' (expected 1 to 65535)")),
    }
}

impl fmt::Display for ConnectString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (host, port)) in self.servers.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{}", format_address(host, *port))?;
        }
        f.write_str(self.chroot.as_deref().unwrap_or(""))
    }
}

/// Formats `HOST:PORT`, with an IPv6 address in brackets.
#[doc(hidden)]
pub fn format_address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(list: &[(&str, u16)]) -> Vec<(String, u16)> {
        list.iter().map(|(host, port)| (host.to_string(), *port)).collect()
    }

    #[test]
    fn hosts_ports_and_chroot_are_parsed() {
        let parsed: ConnectString = "a:1,b,10.0.0.1:2182/app/x".parse().unwrap();
        assert_eq!(parsed.servers, servers(&[("a", 1), ("b", 2181), ("10.0.0.1", 2182)]));
        assert_eq!(parsed.chroot.as_deref(), Some("/app/x"));
        assert_eq!(parsed.to_string(), "a:1,b:2181,10.0.0.1:2182/app/x");
        let parsed: ConnectString = "a:1/".parse().unwrap();
        assert_eq!(parsed.chroot, None);
    }

    #[test]
    fn ipv6_addresses_with_a_port_are_in_brackets() {
        let parsed: ConnectString = "[::1]:2182,[fe80::1],::1".parse().unwrap();
        assert_eq!(parsed.servers, servers(&[("::1", 2182), ("fe80::1", 2181), ("::1", 2181)]));
        assert_eq!(parsed.to_string(), "[::1]:2182,[fe80::1]:2181,[::1]:2181");
    }

    #[test]
    fn connect_strings_of_other_programs_are_accepted() {
        for text in [
            "a:1,b:2/app",
            " a:1 , b:2/app ",
            "a:1,b:2,/app",
            ",a:1,,b:2/app/",
            "zk://a:1,b:2/app",
            "zookeeper://a:1,b:2//app//",
        ] {
            let parsed: ConnectString = text.parse().unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(parsed.to_string(), "a:1,b:2/app", "{text:?}");
        }
        let parsed: ConnectString = "zk://a/".parse().unwrap();
        assert_eq!(parsed, "a:2181".parse().unwrap());
        let parsed: ConnectString = "2001:db8:0:0:0:0:0:1:2182,fe80::1%eth0".parse().unwrap();
        assert_eq!(
            parsed.servers,
            servers(&[("2001:db8:0:0:0:0:0:1", 2182), ("fe80::1%eth0", 2181)])
        );
    }

    #[test]
    fn every_error_names_the_invalid_part() {
        for (text, part) in [
            ("", "no server"),
            (",", "no server"),
            ("/app", "no server"),
            ("a:port", "'port'"),
            ("a:0", "'0'"),
            ("a:70000", "'70000'"),
            (":2181", "invalid host"),
            ("a b:1", "invalid host"),
            ("[::1", "missing ]"),
            ("[::1]x", "missing : after ]"),
            ("[[a]", "invalid host"),
            ("a]", "invalid host"),
            ("::1:2181", "ambiguous: write [::1]:2181 or [::1:2181]"),
            ("a:2888:3888", "multiple ports"),
            ("http://a:1", "scheme 'http://'"),
            ("zk://user:pw@a:1", "credentials"),
            ("a/b/../c", "invalid chroot: "),
        ] {
            let error = text.parse::<ConnectString>().unwrap_err().to_string();
            assert!(error.contains(part), "{text:?}: {error}");
        }
    }
}
