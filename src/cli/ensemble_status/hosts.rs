//! Asks the servers from which hosts the sessions are connected. If that fails, the host is shown
//! as unknown, and no error is returned. The client must have no chroot.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use znodefs_client::{Client, format_address};
use znodefs_wire::SessionId;

use super::connections::{self, Connection, ListError};
use super::{addresses, members};
use crate::cli::connector::{self, Connector};

/// How long to wait for the other servers, and how much longer once all sessions are found.
const TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns whether [`names`] would get an answer. Sends its request at once, for an empty page, so
/// it adds no round trip to the requests that follow.
pub fn are_named(client: &Client) -> impl Future<Output = bool> + use<> {
    let page = connections::read_page(client, u64::MAX);
    async { page.await.is_ok() }
}

/// Returns the name in each wanted session's certificate, or else its address.
pub async fn names(
    connector: &Connector<'_>,
    client: &Client,
    mut wanted: BTreeSet<SessionId>,
) -> HashMap<SessionId, String> {
    let mut found = HashMap::new();
    let mut completes = |listed: Result<Vec<Connection>, ListError>| {
        let listed =
            listed.into_iter().flatten().filter(|connection| wanted.remove(&connection.session));
        found.extend(listed.map(|connection| (connection.session, connection.host_or_address())));
        wanted.is_empty()
    };
    if completes(connections::list(client).await) {
        return found;
    }

    let mut asking = JoinSet::new();
    for server in servers(connector, client).await {
        let Ok(options) = connector.client_options() else { break };
        asking.spawn(async move {
            let client = connections::open(&server, options).await?;
            let listed = connections::list(&client).await;
            connector::close(&client).await;
            listed
        });
    }

    let mut deadline = Instant::now() + TIMEOUT;
    while let Ok(Some(Ok(listed))) = timeout_at(deadline, asking.join_next()).await {
        if completes(listed) {
            deadline = deadline.min(Instant::now() + CLOSE_TIMEOUT);
        }
    }
    found
}

/// Returns the address of each session on the servers that answer `cons`.
pub async fn addresses(connector: &Connector<'_>, client: &Client) -> HashMap<SessionId, String> {
    let mut asking = JoinSet::new();
    for server in servers(connector, client).await {
        let tls = connector.tls.cloned();
        asking.spawn(async move { connections::cons(&server, tls.as_ref()).await });
    }
    let listed = asking.join_all().await.into_iter().flatten().flatten();
    listed.map(|connection| (connection.session, connection.host_or_address())).collect()
}

/// Returns the given servers and the members of their ensemble.
async fn servers(connector: &Connector<'_>, client: &Client) -> BTreeSet<String> {
    let given = connector.servers.servers.iter().map(|(host, port)| format_address(host, *port));
    let mut servers: BTreeSet<String> = given.collect();
    let members = members::read(client).await.unwrap_or_default();
    for member in &members {
        servers.extend(addresses::candidates(connector, member, &members).await);
    }
    servers
}
