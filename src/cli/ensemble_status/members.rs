//! Queries the members that `--servers` does not list, and removes duplicates, so that each member
//! has exactly one row.

use std::collections::BTreeMap;

use znodefs_client::{Client, ConnectString, Operations, format_address};
use znodefs_wire::membership::{Member, ServerId, parse_line};
use znodefs_wire::path::CONFIG_PATH;

use super::addresses::{candidates, hosts, resolve};
use super::{SERVER_ID, ServerStatus, query_all};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

type Rows = BTreeMap<String, ServerStatus>;

/// Returns the ID of the server that has opened the client's session.
pub fn server_id(client: &Client) -> ServerId {
    ServerId(client.session_id().0.to_be_bytes()[0].into())
}

/// Reads the members; none for a standalone server. The client must have no chroot.
pub async fn read(client: &Client) -> Result<Vec<Member>, Failure> {
    let data = match client.get_data(CONFIG_PATH, false).await {
        Ok((data, _)) => data.unwrap_or_default(),
        Err(error) if error.code() == Some(znodefs_wire::ErrorCode::NoNode) => {
            return Ok(Vec::new());
        }
        Err(error) => return Err(Failure::operation(CONFIG_PATH, error, |_| None)),
    };
    Ok(String::from_utf8_lossy(&data).lines().flat_map(parse_line).collect())
}

pub(super) async fn complete(connector: &Connector<'_>, members: &[Member], rows: &mut Rows) {
    let mut sought = Vec::new();
    for member in members {
        sought.push((member, candidates(connector, member, members).await));
    }
    for (address, row) in rows.iter_mut().filter(|(_, row)| row.id().is_none()) {
        let id = match sought.iter().find(|(_, addresses)| addresses.contains(address)) {
            Some((member, _)) => Some(member.server_id),
            None if row.trouble.is_none() => ask_for_id(connector, address).await,
            None => None,
        };
        row.values.extend(id.map(|id| (SERVER_ID.into(), id.to_string())));
    }
    sought.retain(|(member, _)| !keep_one(rows, member.server_id));
    let mut answers = Rows::new();
    let addresses = sought.iter().flat_map(|(_, addresses)| addresses.clone()).collect();
    query_all(addresses, connector.tls, &mut answers).await;
    for (member, addresses) in sought {
        let id = member.server_id;
        let own = addresses.iter().filter_map(|address| answers.remove_entry(address));
        let own = own.filter(|(_, row)| row.id().is_none_or(|found| found == id));
        let best = own.min_by_key(|(_, row)| row.trouble.is_some());
        let (address, mut row) = best.unwrap_or_else(|| without_address(member));
        if row.trouble.is_none() || !claim_failed_row(connector.servers, member, rows).await {
            row.values.insert(SERVER_ID.into(), id.to_string());
            rows.insert(address, row);
        }
    }
}

/// Without `mntr`, only the ID of a session identifies a server.
async fn ask_for_id(connector: &Connector<'_>, address: &str) -> Option<ServerId> {
    let connector = Connector { servers: &address.parse().ok()?, ..*connector };
    connector.with_session(async |client| Ok(server_id(client))).await.ok()
}

/// Keeps one row of a member that was given with several addresses. Returns whether it has one.
fn keep_one(rows: &mut Rows, id: ServerId) -> bool {
    let own = rows.iter().filter(|(_, row)| row.id() == Some(id));
    let best = own.min_by_key(|(_, row)| row.trouble.is_some()).map(|(address, _)| address.clone());
    rows.retain(|address, row| row.id() != Some(id) || Some(address) == best.as_ref());
    best.is_some()
}

/// Returns whether a given server that does not serve is on the machine of a member that was not
/// found either. If there is only one, it gets the member's ID.
async fn claim_failed_row(given: &ConnectString, member: &Member, rows: &mut Rows) -> bool {
    let mut matching = Vec::new();
    for (host, port) in &given.servers {
        let address = format_address(host, *port);
        if rows.get(&address).is_some_and(|row| row.trouble.is_some() && row.id().is_none()) {
            let machine = resolve(hosts(member)).await;
            if resolve(vec![host]).await.iter().any(|ip| machine.contains(ip)) {
                matching.push(address);
            }
        }
    }
    if let [only] = &matching[..]
        && let Some(row) = rows.get_mut(only)
    {
        row.values.insert(SERVER_ID.into(), member.server_id.to_string());
    }
    !matching.is_empty()
}

fn without_address(member: &Member) -> (String, ServerStatus) {
    let trouble = "not reached: its line has no address for this client (add its address to \
                   --servers, with TLS that of its secureClientPort)";
    let trouble = Some(trouble.into());
    let row = ServerStatus { trouble, lacks_address: true, ..ServerStatus::default() };
    (format!("server.{}", member.server_id), row)
}
