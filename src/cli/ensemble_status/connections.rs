//! Asks one server who is connected to it: for the list that `znoded` gives a superuser, or with the
//! four-letter word `cons`.

use std::net::SocketAddr;

use serde::Serialize;
use znodefs_client::tls::ClientTls;
use znodefs_client::{Client, ClientOptions, Error, Operations, answer};
use znodefs_wire::path::clients::{self, Entry, Page};
use znodefs_wire::{ErrorCode, SessionId, Zxid};

use crate::cli::connector::four_letter_word;
use crate::cli::failure::key_note;

/// A client's connection. `cons` leaves the optional fields unknown.
#[derive(Debug, Serialize)]
pub struct Connection {
    /// The name in its certificate.
    pub host: Option<String>,
    pub address: SocketAddr,
    #[serde(serialize_with = "as_text")]
    pub session: SessionId,
    /// The requests on this connection so far.
    #[serde(skip)]
    pub requests: u64,
    pub watches: Option<u64>,
    pub ephemerals: Option<u64>,
}

fn as_text<S: serde::Serializer>(session: &SessionId, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(session)
}

/// Why a server has not given its list.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ListError {
    #[error(
        "not permitted (authenticate as superuser: with an administrator's certificate, or with \
         --credentials FILE){}",
        key_note()
    )]
    NotPermitted,
    #[error("it is Apache ZooKeeper")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for ListError {
    fn from(error: Error) -> ListError {
        match error.code() {
            Some(ErrorCode::NoAuth) => ListError::NotPermitted,
            Some(ErrorCode::NoNode) => ListError::Unsupported,
            _ => ListError::Failed(error.to_string()),
        }
    }
}

impl Connection {
    /// Returns the name of its host, or else the IP address.
    pub fn host_or_address(&self) -> String {
        self.host.clone().unwrap_or_else(|| self.address.ip().to_string())
    }

    fn from_entry(entry: Entry) -> Option<Connection> {
        let name = |subject: &str| {
            subject.strip_prefix("CN=").filter(|name| !name.contains(',')).unwrap_or(subject).into()
        };
        Some(Connection {
            host: entry.subject.as_deref().map(name),
            address: entry.address.parse().ok()?,
            session: entry.session,
            requests: entry.requests,
            watches: Some(entry.watches),
            ephemerals: Some(entry.ephemerals),
        })
    }

    /// Parses a line of `cons`, such as ` /10.0.0.1:4711[1](queued=0,recved=7,sid=0x1f,lop=PING)`.
    fn from_line(line: &str) -> Option<Connection> {
        let (peer, fields) = line.split_once('(')?;
        let (ip, port) = peer.split_once('/')?.1.rsplit_once(':')?;
        let ip = ip.trim_matches(['[', ']']).split('%').next()?.parse().ok()?;
        let field = |name| fields.split([',', ')']).find_map(|field| field.strip_prefix(name));
        Some(Connection {
            host: None,
            address: SocketAddr::new(ip, port.split('[').next()?.parse().ok()?),
            session: SessionId(u64::from_str_radix(field("sid=0x")?, 16).ok()? as i64),
            requests: field("recved=")?.parse().ok()?,
            watches: None,
            ephemerals: None,
        })
    }
}

/// Opens a session on exactly this server.
pub async fn open(address: &str, options: ClientOptions) -> Result<Client, ListError> {
    Ok(Client::connect(&address.parse()?, options).await?)
}

/// Lists the connections of the server that `client` is connected to. It must have no chroot.
pub async fn list(client: &Client) -> Result<Vec<Connection>, ListError> {
    let mut connections = Vec::new();
    let mut cursor = 0;
    loop {
        let page = read_page(client, cursor).await?;
        connections.extend(page.entries.into_iter().filter_map(Connection::from_entry));
        if page.next <= cursor {
            return Ok(connections);
        }
        cursor = page.next;
    }
}

/// Sends its request at once.
pub fn read_page(
    client: &Client,
    cursor: u64,
) -> impl Future<Output = Result<Page, ListError>> + use<> {
    let reply = client.get_data(&clients::path(cursor), false);
    async {
        let (data, stat) = reply.await?;
        if stat.czxid != Zxid::ZERO {
            return Err(ListError::Unsupported);
        }
        let data = data.ok_or(ListError::Unsupported)?;
        Page::decode(&data).map_err(|error| ListError::Failed(format!("malformed reply: {error}")))
    }
}

pub async fn cons(address: &str, tls: Option<&ClientTls>) -> Result<Vec<Connection>, String> {
    match four_letter_word(address, "cons", tls).await {
        Ok(text) if answer::is_not_allowed(&text) => {
            Err("cons is not in its 4lw.commands.whitelist".into())
        }
        Ok(text) if answer::is_not_serving(&text) => Err(super::not_serving(&text)),
        Ok(text) => Ok(text.lines().filter_map(Connection::from_line).collect()),
        Err(error) => Err(format!("cons: {error}")),
    }
}
