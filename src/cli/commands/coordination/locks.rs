//! `znode locks`: prints who holds each lock and who waits.

use std::io;

use znodefs_client::{Client, Error};
use znodefs_common::program::handover::HANDOVER_DELAY;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::ensemble_status::hosts;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::shell_word;
use crate::cli::supervise::signals::Signals;
use crate::cli::tree::locks::breaking::{self, Ending, Holders};
use crate::cli::tree::locks::{self, Claim, ClaimRow};

/// Show who holds each lock and who waits, or break a lock
///
/// Lists the locks at and below PATH, with holders and waiters in queue order.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode locks
  znode locks --break /run/backup
  znode locks --json /app | jq -r 'select(.state == \"holds\") | .owner'
  znode locks --create-area /run

Columns:
  KIND      flock: flock or fcntl on a mount
            queue: znode lock and elect, the locks of kazoo, and the locks, leader elections and
                   semaphores of Curator; with --limit N, the first N hold the lock
            mkdir: an ephemeral directory, as from mkdir NAME@eph or mkdir in a lock area; its
                   waiters are unknown
            file:  the same for a file that was created exclusively, or a symbolic link
  MODE      exclusive or shared
  STATE     holds or waits; broken after --break
  SINCE     when the client asked for the lock
  SESSION   0x0 if the znode is persistent, as with kazoo's ephemeral=False
  OWNER     usually HOST:PID:PROGRAM. If the client has stored no name, this is its address, which
            needs cons in the servers' 4lw.commands.whitelist. Otherwise it is the HOST, or -
  HOST      only for superusers: the name in the session's certificate, or else its address
  LIMIT     only if a lock has one: the N of 'znode fs flock --limit N'

For the kinds flock and queue, --break holds the lock itself for 3 s, so that the holder's znode has
time to kill its command. A holder that is cut off from the servers does not notice the break, and
may overlap with the next holder. kazoo and Curator never notice it, so stop such a holder first.

--break fails if there is no holder that it can remove. For 'znode lock --limit', it removes the
oldest holder. If a path has locks of both kinds flock and file, it breaks only the flock. Breaking
a lock directory also deletes the holder's files in it. If a holder's znode is persistent, --break
leaves it in place, and prints the 'znode rm' command that deletes it.

Curator's locks do not exclude those of znode and kazoo. A warning appears if they share a queue.")]
pub struct LocksCommand {
    /// Top of the subtree to search
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Print one JSON object per line, with path, kind, mode, state, since (milliseconds since
    /// 1970), session and owner, and limit and host if they are known
    #[arg(long)]
    json: bool,
    /// Instead of listing, make PATH a lock area: a directory in which mkdir, noclobber and ln -s
    /// on a mount take locks that end with their host's session. Creates PATH if it is missing
    #[arg(long, requires = "path", conflicts_with = "json")]
    create_area: bool,
    /// Remove the current holders of the lock PATH (not of locks below it), and print them. A
    /// locked file is not deleted, and waiters keep their places
    #[arg(long = "break", requires = "path", conflicts_with = "create_area")]
    breaks: bool,
}

impl LocksCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let top = connector.path_from_root(&self.path);
        if self.create_area {
            return connector
                .with_root_session(async |client| locks::area::create(client, &top).await)
                .await;
        }

        let found = connector.with_root_session(async |client| {
            let are_named = hosts::are_named(client);
            let (mut claims, outcome) = if self.breaks {
                (self.holders(client, &top, connector).await?, Ok(()))
            } else {
                list(client, &top).await?
            };

            // A holder may disconnect as soon as its lock is broken.
            locks::add_owners(&mut claims, connector, client).await;
            if are_named.await && !claims.is_empty() {
                locks::add_hosts(&mut claims, connector, client).await;
            }
            if self.breaks { self.end_all(client, claims).await } else { Ok((claims, outcome)) }
        });
        let (claims, outcome) = found.await?;

        self.print(&claims, connector)?;
        for queue in locks::mixed_queues(&claims) {
            print_message(&format!(
                "{}: mixed queue: Curator and znode or kazoo do not exclude each other, so a \
                 contender that is listed as waiting may hold the lock (give each its own path)",
                connector.path_in_chroot(queue)
            ));
        }
        outcome
    }

    /// Returns the holders to end, and reports those that stay.
    async fn holders(
        &self,
        client: &Client,
        lock: &str,
        connector: &Connector<'_>,
    ) -> Result<Vec<Claim>, Failure> {
        let Holders { breakable, persistent } =
            breaking::holders(client, lock).await.map_err(|error| self.failure(error))?;
        if !persistent.is_empty() {
            let znodes = persistent.iter().map(|znode| shell_word(connector.path_in_chroot(znode)));
            let message = format!(
                "{}: held by a persistent znode, which --break does not delete (stop its holder, \
                 then run: znode rm {})",
                self.path,
                znodes.collect::<Vec<_>>().join(" ")
            );
            if breakable.is_empty() {
                return Err(Failure::failed(message));
            }
            print_message(&message);
        }

        if breakable.is_empty() {
            return Err(Failure::failed(format!(
                "{}: no lock is held at exactly this path (see 'znode locks'; a lock that looks like \
                 any other znode, such as a plain mkdir outside a lock area, needs 'znode rm')",
                self.path
            )));
        }
        Ok(breakable)
    }

    async fn end_all(&self, client: &Client, holders: Vec<Claim>) -> Result<Claims, Failure> {
        let refusal =
            |reason: &str| Failure::failed(format!("{}: not broken: {reason}", self.path));
        let mut ended = Vec::new();
        let mut outcome = Ok(());
        let mut has_stand_in = false;
        for holder in holders {
            match breaking::end(client, &holder).await {
                Ok(Ending::Broken) => ended.push(holder),
                Ok(Ending::Replaced) => {
                    has_stand_in = true;
                    ended.push(holder);
                }
                Ok(Ending::Released) => {}
                Ok(Ending::Contains(name)) => {
                    return Err(refusal(&format!(
                        "'{name}' in it does not end with the holder (move or delete that first)"
                    )));
                }
                Err(error) => {
                    has_stand_in |= error.is_outcome_unknown();
                    outcome = Err(self.failure(error));
                    break;
                }
            }
        }

        if has_stand_in {
            // After a signal, the stand-in would hold the lock until its session expires.
            let _ignored = Signals::catch()?;
            tokio::time::sleep(HANDOVER_DELAY).await;
        }
        if ended.is_empty() {
            outcome?;
            return Err(refusal("its holder has just released it"));
        }
        Ok((ended, outcome))
    }

    fn failure(&self, error: Error) -> Failure {
        Failure::operation(&self.path, error, |_| None)
    }

    fn print<'a>(&self, claims: &'a [Claim], connector: &Connector<'_>) -> io::Result<()> {
        let row = |claim: &'a Claim| {
            let row = claim.row(connector.path_in_chroot(&claim.path));
            if self.breaks { ClaimRow { state: "broken", ..row } } else { row }
        };
        locks::print(claims.iter().map(row).collect(), self.json)
    }
}

/// The claims to print, and the failure to report after them.
type Claims = (Vec<Claim>, Result<(), Failure>);

async fn list(client: &Client, top: &str) -> Result<Claims, Failure> {
    let found = locks::find(client, top).await;
    let found = found.map_err(|(path, error)| Failure::operation(&path, error, |_| None))?;
    Ok((found.claims, Failure::unreadable(&found.unreadable, "not searched for locks")))
}
