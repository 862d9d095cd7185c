//! Describes degraded features, connection failures and an expiring certificate, for
//! `@status/problems` and the log.

use std::collections::HashSet;
use std::time::{Duration, UNIX_EPOCH};

use znodefs_client::tls::{certificate, role_of};
use znodefs_client::{Client, ConnectionFailure, FailureKind, SessionState, escape};
use znodefs_common::connection::REFUSAL_CAUSES;
use znodefs_common::mount_report::SHORT_LIFETIME;
use znodefs_common::timestamp::format_time;
use znodefs_wire::role::Role;

use tokio::time::Instant;

use super::Served;
use crate::inotify::supervisor::WatchRefusal;
use crate::ops::Filesystem;
use crate::ops::names::renamed_locks;

/// How long before its expiry a certificate is reported at most, as by replicas.
const NOTICE: Duration = Duration::from_secs(14 * 24 * 60 * 60);
const REMINDER_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Shorter outages, such as elections, are not logged.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(2);

/// Returns why a server may have closed a new connection. One without a quorum does that too.
pub(crate) fn causes_of_closing() -> String {
    format!(
        "the ensemble may have lost its quorum: see 'znode ensemble status'; or {REFUSAL_CAUSES}"
    )
}

pub(super) fn of_refusal(refusal: WatchRefusal) -> String {
    format!("caching and inotify events for remote changes are disabled: {refusal}")
}

pub(super) fn of_watch(fs: &Filesystem) -> Option<String> {
    fs.tree.service().has_filter_overflowed().then(|| {
        "the server sends every change: the mount follows too many directories (keep updatedb, du \
         and find out of it; the filter returns when programs use fewer)"
            .to_string()
    })
}

/// Returns one line for each problem of the caches and the watch.
pub(super) fn of_cache(fs: &Filesystem) -> Vec<String> {
    of_watch(fs).into_iter().chain(fs.cache.lock().sweeper().problems()).collect()
}

/// Returns one line for each problem that may name a file.
pub(super) fn of_files(fs: &Filesystem) -> Vec<String> {
    by_kind(fs).into_iter().flat_map(|(_, lines)| lines).collect()
}

/// Returns one line for each kind of the problems [`of_files`], for readers who may not see names.
pub(super) fn kinds_of_files(fs: &Filesystem) -> Vec<String> {
    let present = by_kind(fs).into_iter().filter(|(_, lines)| !lines.is_empty());
    present.map(|(kind, _)| format!("{kind} (see @status/problems)")).collect()
}

fn by_kind(fs: &Filesystem) -> [(&'static str, Vec<String>); 7] {
    let of_cache = fs.cache.lock().sweeper().problems();
    [
        ("the names in use exceed cache_names", of_cache),
        ("appends to a large file are costly", fs.committer.costly_appends()),
        ("written data was not stored", fs.committer.recent_losses()),
        ("a process has lost its lock, and may not write", fs.locks.refused_processes()),
        ("a file has ended with an expired session", fs.locks.expired_files()),
        ("a failed call may have left a lock", fs.locks.left_locks()),
        ("a lock does not cover its renamed file", renamed_locks::left_behind(fs)),
    ]
}

/// Returns one line for each problem of the connection.
pub(super) fn of(client: &Client) -> Vec<String> {
    expiry(client).into_iter().chain(failures(client)).collect()
}

fn failures(client: &Client) -> impl Iterator<Item = String> {
    let describe = |(server, reason): (String, ConnectionFailure)| {
        let is_unexplained = reason.kind() == FailureKind::Closed;
        let cause = if is_unexplained { &format!(" ({})", causes_of_closing()) } else { "" };
        format!("cannot connect to {server}: {}{cause}", escape::whole(reason))
    };
    client.connection_failures().into_iter().map(describe)
}

/// Returns a warning if the mount's certificate has expired or soon will. An established connection
/// outlasts its certificate, so no error would reveal the expiry.
fn expiry(client: &Client) -> Option<String> {
    let seconds = certificate::expiry(&client.tls()?.certificates())?;
    let left = seconds - UNIX_EPOCH.elapsed().ok()?.as_secs().cast_signed();
    let verb = if left < 0 { "has expired" } else { "expires" };
    let time = format_time(seconds.saturating_mul(1000));
    (left < notice(client).as_secs().cast_signed())
        .then(|| format!("the mount's certificate {verb} at {time} (renew the file of tls_cert)"))
}

fn lifetime(client: &Client) -> Option<Duration> {
    certificate::lifetime(client.tls()?.certificates().first()?)
}

/// Returns how long before its expiry the certificate is reported: in the last quarter of its life.
fn notice(client: &Client) -> Duration {
    lifetime(client).map_or(NOTICE, |lifetime| NOTICE.min(lifetime / 4))
}

/// Returns the warning of a service's short-lived certificate, which concerns only this machine.
pub(crate) fn planned_expiry(client: &Client) -> Option<String> {
    let is_service = role_of(client.tls()?.certificates().first()?) == Some(Role::Service);
    if is_service && lifetime(client)? <= SHORT_LIFETIME { expiry(client) } else { None }
}

/// Logs the problems while the mount runs.
pub(crate) async fn log(served: &Served, client: &Client) -> ! {
    let mut states = client.state_changes();
    let mut reminder =
        tokio::time::interval((notice(client) / 2).clamp(OUTAGE_INTERVAL, REMINDER_INTERVAL));
    reminder.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let outage =
            async { drop(states.wait_for(|state| *state != SessionState::Connected).await) };
        tokio::select! {
            _ = reminder.tick() => if let Some(problem) = expiry(client) {
                tracing::warn!("{problem}");
            },
            () = outage => log_outage(served, client).await,
        }
    }
}

/// Logs each distinct connection failure once, and what the outage does to calls, until the client is
/// connected again.
async fn log_outage(served: &Served, client: &Client) {
    let began = Instant::now();
    let mut states = client.state_changes();
    let mut logged = HashSet::new();
    loop {
        let connected = async {
            if states.wait_for(|state| *state == SessionState::Connected).await.is_err() {
                std::future::pending().await
            }
        };
        let _ = tokio::time::timeout(OUTAGE_INTERVAL, connected).await;
        if client.state() == SessionState::Connected {
            break;
        }

        let effect = effect_on_calls(served, client, began.elapsed());
        for problem in failures(client).chain([effect]) {
            if logged.insert(problem.clone()) {
                tracing::warn!("{problem}");
            }
        }
    }
    if !logged.is_empty() {
        let outage = format!("{:.1}s", began.elapsed().as_secs_f64());
        tracing::info!(%outage, "connected again");
    }
}

fn effect_on_calls(served: &Served, client: &Client, outage: Duration) -> String {
    let timeout = client.negotiated_timeout();
    let waits = served.filesystem.tree.options().hard || served.is_early();
    let effect = if waits && client.is_revoked() {
        "fail with 'Key has been revoked' until the host has a new key".to_string()
    } else if waits {
        "wait until one does".to_string()
    } else if outage < timeout {
        format!("wait, and fail after {} s", timeout.as_secs_f64())
    } else {
        "fail with 'Connection timed out'".to_string()
    };
    format!("no server answers: calls that need one {effect}")
}
