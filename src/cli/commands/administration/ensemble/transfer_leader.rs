//! `znode ensemble transfer-leader`: lets the leader hand over to another voter.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use znodefs_wire::membership::ServerId;
use znodefs_wire::{Epoch, ErrorCode, Request, Zxid};

use super::replicas::{Replica, Replicas};
use crate::cli::arguments::parse_wait;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::print_line;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Make another server the leader
///
/// The leader completes the writes in progress and appoints its successor, without an election.
/// Clients keep their sessions, and by default their connections too. Prints the new leader. Makes
/// one attempt: if the successor cannot take over, the servers elect a leader and the command
/// fails.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode --credentials super ensemble transfer-leader      choose the most up-to-date follower
  znode --credentials super ensemble transfer-leader 2    make server.2 the leader

Requires the superuser's credential, or another one that may write /zookeeper/config. The leader
must be znoded, and this command must reach both servers.

Exit status: 0 if the successor leads, also if it already did; 1 otherwise.")]
pub struct TransferLeaderCommand {
    /// The N of the successor's server.N line
    id: Option<ServerId>,
    /// How long to wait until the successor leads
    #[arg(short, long, value_name = "DURATION", default_value = "30s", value_parser = parse_wait)]
    wait: Duration,
}

/// The progress of a transfer.
struct Transfer {
    successor: Option<ServerId>,
    /// Whether a leader may have begun to hand over, so that servers are expected to be away.
    is_requested: bool,
    /// The leader that may have accepted the request, with its epoch.
    asked: Option<(ServerId, Option<Epoch>)>,
    /// Whether another server than the successor has taken over.
    has_failed: bool,
}

impl TransferLeaderCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let started = Instant::now();
        let mut transfer =
            Transfer { successor: self.id, is_requested: false, asked: None, has_failed: false };
        loop {
            let is_last = transfer.is_requested && started.elapsed() >= self.wait;
            let step = async |replicas: &Replicas| transfer.advance(replicas, is_last).await;
            match Replicas::with(connector, step).await {
                Ok(Some(line)) => return Ok(print_line(&mut std::io::stdout().lock(), line)?),
                Err(failure) if is_last || !transfer.is_requested || transfer.has_failed => {
                    return Err(failure);
                }
                Ok(None) | Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }
}

impl Transfer {
    /// Returns the line to print if the successor leads. Otherwise asks the leader to hand over, once.
    async fn advance(
        &mut self,
        replicas: &Replicas,
        is_last: bool,
    ) -> Result<Option<String>, Failure> {
        if replicas.members.is_empty() {
            return Err(Failure::failed("the server is standalone: no other one can lead"));
        }
        let leader = replicas.leader().ok_or_else(|| {
            Failure::failed(
                "no leader reached (see 'znode ensemble status', and add its address to --servers)",
            )
        })?;
        let successor = choose(replicas, self.successor)?;
        self.successor = Some(successor.id);
        if successor.id == leader.id {
            return Ok(Some(format!("{leader} is the leader")));
        }
        if is_last {
            return Err(Failure::failed(format!("timed out: {leader} leads, not {successor}")));
        }
        let term = (leader.id, leader.zxid.map(Zxid::epoch));
        if let Some(asked) = self.asked {
            self.has_failed = term != asked;
            return if self.has_failed {
                Err(Failure::failed(format!(
                    "{successor} did not take over: {leader} leads (can the other servers \
                     connect to the quorum port of server.{}?)",
                    successor.id
                )))
            } else {
                Ok(None)
            };
        }
        let error = match leader
            .client
            .submit(&Request::TransferLeader { successor: successor.id })
            .await
        {
            Err(error) if !error.is_outcome_unknown() => error,
            // The leader closes its connections as it hands over, often before it has replied.
            _ => {
                self.is_requested = true;
                self.asked = Some(term);
                return Ok(None);
            }
        };
        // The leader has changed before it got the request.
        self.is_requested |= error.is_outage() || error.code() == Some(ErrorCode::BadVersion);
        Err(match error.code() {
            Some(ErrorCode::NewConfigNoQuorum) => {
                Failure::failed(format!("{successor} has not caught up with the leader"))
            }
            _ => leader.failure(&error),
        })
    }
}

/// Returns the requested successor if it can lead, or else the follower with the newest transaction.
fn choose(replicas: &Replicas, requested: Option<ServerId>) -> Result<&Replica, Failure> {
    let Some(id) = requested else {
        let followers = replicas.serving.values().filter(|replica| replica.role == "follower");
        let best = followers.max_by_key(|replica| replica.zxid);
        return best
            .ok_or_else(|| Failure::failed("no follower reached (see 'znode ensemble status')"));
    };
    let reason = match replicas.members.iter().find(|member| member.server_id == id) {
        None => format!("server.{id} is not a member (see 'znode config')"),
        Some(member) if !member.votes() => format!("server.{id} is an observer and cannot lead"),
        Some(_) => match replicas.serving.get(&id) {
            Some(successor) => return Ok(successor),
            None => format!("{} cannot lead", replicas.describe_missing(id)),
        },
    };
    Err(Failure::failed(reason))
}
