//! Asks the replicas which sessions a revocation concerns, and waits until these have ended.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use znodefs_client::{Error, Operations};
use znodefs_wire::membership::ServerId;
use znodefs_wire::path::key_sessions::{self, KeySession, KeySessions};
use znodefs_wire::{ErrorCode, SessionId};

use super::super::administrator::say;
use super::super::replicas::{Replica, Replicas};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::printable;
use crate::cli::tree::pipeline;

const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The open sessions whose last key is barred by some entries of the revocation list.
#[derive(Default)]
struct Sessions {
    found: BTreeMap<SessionId, Found>,
    /// The members that have not answered, each with the reason.
    unknown: BTreeMap<ServerId, String>,
    expiry_max: Duration,
}

struct Found {
    session: KeySession,
    /// The entry that bars its key.
    entry: String,
    /// The replica that has listed it.
    replica: ServerId,
}

impl Sessions {
    async fn ask(replicas: &Replicas, entries: &[String]) -> Sessions {
        let absent = replicas.members.iter().map(|member| member.server_id);
        let absent = absent.filter(|id| !replicas.serving.contains_key(id));
        let unknown = absent.map(|id| (id, replicas.describe_missing(id))).collect();
        let mut sessions = Sessions { unknown, ..Sessions::default() };
        for replica in replicas.serving.values() {
            if let Err(reason) = sessions.add(replica, entries).await {
                sessions.unknown.insert(replica.id, format!("{replica}: {reason}"));
            }
        }
        sessions
    }

    async fn add(&mut self, replica: &Replica, entries: &[String]) -> Result<(), String> {
        let reason = |error: Error| match error.code() {
            Some(ErrorCode::NoNode) => "it runs an earlier release".to_string(),
            _ => error.to_string(),
        };
        // Afterwards, the replica has applied the revocations, and knows which sessions have moved.
        replica.client.sync("/").await.map_err(reason)?;
        let read = |entry: &String| replica.client.get_data(&key_sessions::path(entry), false);
        pipeline(entries.to_vec(), read, |entry, reply| {
            let (data, _) = reply.map_err(reason)?;
            let listed = KeySessions::decode(&data.unwrap_or_default())
                .map_err(|error| format!("malformed reply: {error}"))?;
            self.expiry_max = self.expiry_max.max(Duration::from_millis(listed.expiry_ms_max));
            for session in listed.sessions {
                let found = Found { session, entry: entry.clone(), replica: replica.id };
                self.found.insert(found.session.id, found);
            }
            Ok(())
        })
        .await
    }

    /// Takes newer answers. A replica that has stopped answering may still have its sessions.
    fn update(&mut self, newer: Sessions) {
        self.found.retain(|_, found| newer.unknown.contains_key(&found.replica));
        self.found.extend(newer.found);
    }

    fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Describes each session.
    fn lines(&self) -> impl Iterator<Item = String> {
        self.found.values().map(|found| {
            let KeySession { id, subject, address } = &found.session;
            let line = format!("{} at {address}, session {id}", subject.trim_start_matches("CN="));
            printable(&line)
        })
    }

    fn entries(&self) -> Vec<String> {
        let mut entries: Vec<_> = self.found.values().map(|found| found.entry.clone()).collect();
        entries.sort();
        entries.dedup();
        entries
    }
}

/// Fails if publishing these entries would cut a session off, or if a member cannot tell.
pub(super) async fn require_none(replicas: &Replicas, entries: &[String]) -> Result<(), Failure> {
    let sessions = Sessions::ask(replicas, entries).await;
    sessions.lines().for_each(|line| print_message(&format!("uses an older key: {line}")));
    for member in sessions.unknown.values() {
        print_message(&format!("cannot list the key's sessions on {member}"));
    }
    let (reason, remedy) = match (sessions.is_empty(), sessions.unknown.is_empty()) {
        (true, true) => return Ok(()),
        (true, false) => ("sessions may still use it", "repeat this when all replicas answer"),
        (false, _) => (
            "it is still in use",
            "run 'join' with the new bundle there, and restart the programs that stay connected",
        ),
    };
    Err(Failure::failed(format!("{reason} ({remedy}; or add --force); nothing was changed")))
}

/// Names the sessions that published entries have cut off, and waits until they have ended or have
/// been resumed with a valid key.
pub(super) async fn await_end(replicas: &Replicas, entries: &[String]) -> Result<(), Failure> {
    let mut left = Sessions::ask(replicas, entries).await;
    if !left.is_empty() {
        say("the replicas reject the key, and have cut off:")?;
        left.lines().try_for_each(|line| say(format!("  {line}")))?;
        say("waiting for these sessions to expire")?;
        let (entries, limit) = (left.entries(), left.expiry_max);
        let ended = timeout(limit, async {
            while !left.is_empty() {
                sleep(POLL_PAUSE).await;
                left.update(Sessions::ask(replicas, &entries).await);
            }
        });
        if ended.await.is_ok() {
            let is_certain = left.unknown.is_empty();
            say(if is_certain { "no session of the key is left" } else { "they have ended" })?;
        }
    }
    for line in left.lines() {
        print_message(&format!("warning: this session may still hold locks: {line}"));
    }
    for member in left.unknown.values() {
        print_message(&format!("warning: cannot wait for the key's sessions on {member}"));
    }
    Ok(())
}
