//! The audit log (`audit.enable`): a JSON line for each change and each failed attempt, with the
//! names of ZooKeeper's audit log, and without values. A replica records the requests of its own
//! clients, and the leader what the servers delete themselves. Writing never delays a request; the
//! lines are numbered, so that missing ones are noticed.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::unistd::{User, geteuid};
use serde::Serialize;
use znodefs_client::escape;
use znodefs_common::program::log::{LineLog, LogTarget};
use znodefs_common::timestamp::format_time;

use crate::base::clock::Clock;
use crate::config::audit::AuditTarget;

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditResult {
    #[default]
    Success,
    Failure,
    /// The replica is about to stop.
    Invoked,
    /// The replica lost the leader before it learned the outcome.
    Unknown,
}

/// A line of the audit log. `None` and empty fields are left out.
#[derive(Debug, Default, Serialize)]
pub struct AuditEntry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The identities as `SCHEME:USER`.
    pub user: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<IpAddr>,
    pub operation: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub znode: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub znode_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acl: Option<String>,
    pub result: AuditResult,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zxid: Option<String>,
}

#[derive(Serialize)]
struct AuditLine<'a> {
    number: u64,
    time: String,
    #[serde(flatten)]
    entry: &'a AuditEntry<'a>,
}

pub struct AuditLog {
    lines: LineLog,
    clock: Arc<dyn Clock>,
    last_number: AtomicU64,
    /// The user who runs the replica, for what it does itself.
    system_user: [String; 1],
}

impl AuditLog {
    /// Opens the log, and creates its file if it is missing.
    pub fn open(target: &AuditTarget, clock: Arc<dyn Clock>) -> std::io::Result<AuditLog> {
        let target = match target {
            AuditTarget::StandardError => LogTarget::StandardError,
            AuditTarget::File(path) => LogTarget::File(path.clone()),
        };
        let uid = geteuid();
        let name = User::from_uid(uid).ok().flatten().map_or(uid.to_string(), |user| user.name);
        Ok(AuditLog {
            lines: LineLog::open(&target, "audit log")?,
            clock,
            last_number: AtomicU64::new(0),
            system_user: [format!("system:{name}")],
        })
    }

    pub fn write(&self, entry: &AuditEntry<'_>) {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let time = format_time(self.clock.wall_ms());
        // No field can fail to be encoded.
        if let Ok(line) = serde_json::to_string(&AuditLine { number, time, entry }) {
            self.lines.push((escape::json(&line) + "\n").into_bytes());
        }
    }

    /// Records an operation of the replica itself.
    pub fn write_own(&self, entry: AuditEntry<'_>) {
        self.write(&AuditEntry { user: &self.system_user, ..entry });
    }

    /// Records the start or the end of the replica.
    pub fn write_lifecycle(&self, operation: &str, result: AuditResult) {
        self.write_own(AuditEntry { operation, result, ..AuditEntry::default() });
        self.lines.flush();
    }
}

/// Returns an identity without the hash of its password.
pub(crate) fn user(scheme: &str, id: &str) -> String {
    let name = match scheme {
        "digest" => id.split(':').next().unwrap_or_default(),
        _ => id,
    };
    format!("{scheme}:{name}")
}
