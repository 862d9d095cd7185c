//! `znode ensemble verify`: compares the trees of all servers at one transaction.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{sleep, timeout};
use znodefs_client::{Operations, Reply};
use znodefs_wire::{ErrorCode, Request, Response, SessionId, TreeDigest};

use super::replicas::{Replica, Replicas};
use crate::cli::arguments::parse_wait;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::{format_json, print_line, print_table};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Check that all servers have the same tree
///
/// Each server computes a digest of its znodes, ACLs and sessions as of the same transaction, and
/// goes on serving reads and writes meanwhile.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode --credentials super ensemble verify                         print each server's digest
  znode --credentials super ensemble verify >/dev/null || page-me   alert if one differs or is down

Requires the superuser's credential, or another one that may write /zookeeper/config. All servers
must be znoded. Finds them like znode ensemble status.

With --json, prints a list of objects with address, id, zxid, znodes and digest.

Exit status: 0 if all members have the same tree; 3 if trees differ; 1 if a member could not be
checked.")]
pub struct VerifyCommand {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for a server's digest
    #[arg(short, long, value_name = "DURATION", default_value = "5m", value_parser = parse_wait)]
    wait: Duration,
}

/// The exit code if trees differ.
const DIFFERENT: u8 = 3;

#[derive(Serialize)]
struct Row<'a> {
    address: &'a str,
    id: u32,
    zxid: String,
    znodes: u64,
    digest: String,
}

impl VerifyCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        Replicas::with(connector, async |replicas| self.verify(replicas).await).await
    }

    async fn verify(&self, replicas: &Replicas) -> Result<(), Failure> {
        let ids = replicas.members.iter().map(|member| member.server_id);
        let missing = ids.filter(|id| !replicas.serving.contains_key(id));
        let mut failures: Vec<Failure> = missing
            .map(|id| Failure::failed(format!("not checked: {}", replicas.describe_missing(id))))
            .collect();
        let mut digests = Vec::new();
        for replica in begin(replicas, &mut failures).await {
            let late = || Failure::failed(format!("{replica}: no digest in time (raise --wait)"));
            match timeout(self.wait, result(replica)).await.unwrap_or_else(|_| Err(late())) {
                Ok(digest) => digests.push((replica, digest)),
                Err(failure) => failures.push(failure),
            }
        }
        let named: Vec<_> =
            digests.iter().map(|(replica, digest)| (replica.to_string(), *digest)).collect();
        failures.extend(difference(&named).map(|text| Failure::with_code(text, DIFFERENT)));
        // The verdict matters more than a closed output.
        let printed = self.print(&digests);
        Failure::last_of(failures)?;
        Ok(printed?)
    }

    fn print(&self, digests: &[(&Replica, TreeDigest)]) -> std::io::Result<()> {
        let rows = digests.iter().map(|(replica, digest)| Row {
            address: &replica.address,
            id: replica.id.0,
            zxid: digest.zxid.to_string(),
            znodes: digest.znodes,
            digest: format!("{:016x}", digest.hash),
        });
        let out = &mut std::io::stdout().lock();
        if self.json {
            return print_line(out, format_json(&rows.collect::<Vec<_>>()));
        }
        if digests.is_empty() {
            return Ok(());
        }
        let cells = |row: Row<'_>| {
            [row.address.into(), row.id.to_string(), row.zxid, row.znodes.to_string(), row.digest]
        };
        print_table(out, ["SERVER", "ID", "ZXID", "ZNODES", "DIGEST"], rows.map(cells))
    }
}

/// Tells the servers the marker, and writes it. Returns those that compute a digest.
async fn begin<'a>(replicas: &'a Replicas, failures: &mut Vec<Failure>) -> Vec<&'a Replica> {
    // A server that lacks the request closes the connection, which ends a local session.
    let mut marking: Option<&Replica> = None;
    let mut begun = Vec::new();
    for replica in replicas.serving.values() {
        match ask(replica, Some(marking.unwrap_or(replica).client.session_id())).await {
            Ok(_) => {
                marking.get_or_insert(replica);
                begun.push(replica);
            }
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(marking) = marking
        && let Err(error) = marking.client.multi(Vec::new()).await
    {
        failures.push(marking.failure(&error));
        begun.clear();
    }
    begun
}

async fn result(replica: &Replica) -> Result<TreeDigest, Failure> {
    loop {
        match ask(replica, None).await? {
            Some(digest) => return Ok(digest),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn ask(replica: &Replica, marker: Option<SessionId>) -> Result<Option<TreeDigest>, Failure> {
    match replica.client.submit(&Request::TreeDigest { marker }).await {
        Ok(Reply { response: Response::TreeDigest(digest), .. }) => Ok(digest),
        Ok(_) => Err(Failure::failed(format!("{replica}: malformed reply"))),
        Err(error) if error.is_outage() || error.code() == Some(ErrorCode::BadArguments) => Err(
            Failure::failed(format!("{replica}: connection lost before the result (try again)")),
        ),
        Err(error) => Err(replica.failure(&error)),
    }
}

/// Names the servers whose digest is not that of the majority.
fn difference(digests: &[(String, TreeDigest)]) -> Option<String> {
    let count = |digest: &TreeDigest| digests.iter().filter(|(_, other)| other == digest).count();
    let most = digests.iter().map(|(_, digest)| count(digest)).max()?;
    if most == digests.len() {
        return None;
    }
    if 2 * most <= digests.len() {
        return Some("the trees differ, and no majority of the servers has the same one".into());
    }
    let others = digests.iter().filter(|(_, digest)| count(digest) < most);
    let names: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
    Some(format!(
        "the tree of {} differs from that of the majority (stop it, move its data away, and start \
         it again)",
        names.join(" and ")
    ))
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Zxid;

    use super::*;

    fn verdict(hashes: &[u64]) -> Option<String> {
        let digest = |hash| TreeDigest { zxid: Zxid(9), znodes: 4, hash };
        let named = (1..).zip(hashes).map(|(id, hash)| (format!("server.{id}"), digest(*hash)));
        difference(&named.collect::<Vec<_>>())
    }

    #[test]
    fn only_a_minority_is_blamed() {
        assert_eq!(verdict(&[]), None);
        assert_eq!(verdict(&[7, 7, 7]), None);
        assert!(verdict(&[8, 7, 7]).unwrap().contains("of server.1 differs"));
        assert!(verdict(&[7, 8, 7, 9, 7]).unwrap().contains("of server.2 and server.4 differs"));
        for hashes in [&[7, 8][..], &[7, 8, 9], &[7, 7, 8, 8]] {
            assert!(verdict(hashes).unwrap().contains("no majority"), "{hashes:?}");
        }
    }
}
