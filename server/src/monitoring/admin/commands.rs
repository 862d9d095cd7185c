//! Implements `/commands/NAME` with the names and JSON formats of ZooKeeper's AdminServer. Never
//! changes the tree. No sockets.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Map, Value, json};
use znodefs_client::answer::NOT_SERVING;
use znodefs_client::format_address;
use znodefs_core::zab::ServerId;
use znodefs_wire::membership::{Member, member_lines};
use znodefs_wire::{SessionId, Zxid};

use crate::monitoring::four_letter_word as words;
use crate::persistence::snapshot::parse_snapshot_name;
use crate::shared::SharedState;
use crate::shared::connection::Connection;
use crate::shared::status::{ReplicaRole, ReplicaStatus};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Configuration,
    ConnectionStatReset,
    Connections,
    Dirs,
    Dump,
    Environment,
    GetTraceMask,
    InitialConfiguration,
    IsReadOnly,
    LastSnapshot,
    Leader,
    Monitor,
    Observers,
    Ruok,
    ServerStats,
    Snapshot,
    StatReset,
    Stats,
    VotingView,
    WatchSummary,
    Watches,
    WatchesByPath,
    Zabstate,
}

/// The commands with their names and aliases.
const COMMANDS: &[(Command, &str, &[&str])] = &[
    (Command::Configuration, "configuration", &["conf", "config"]),
    (Command::ConnectionStatReset, "connection_stat_reset", &["crst"]),
    (Command::Connections, "connections", &["cons"]),
    (Command::Dirs, "dirs", &[]),
    (Command::Dump, "dump", &[]),
    (Command::Environment, "environment", &["env", "envi"]),
    (Command::GetTraceMask, "get_trace_mask", &["gtmk"]),
    (Command::InitialConfiguration, "initial_configuration", &["icfg"]),
    (Command::IsReadOnly, "is_read_only", &["isro"]),
    (Command::LastSnapshot, "last_snapshot", &["lsnp"]),
    (Command::Leader, "leader", &["lead"]),
    (Command::Monitor, "monitor", &["mntr"]),
    (Command::Observers, "observers", &["obsr"]),
    (Command::Ruok, "ruok", &[]),
    (Command::ServerStats, "server_stats", &["srvr"]),
    (Command::Snapshot, "snapshot", &["snap"]),
    (Command::StatReset, "stat_reset", &["srst"]),
    (Command::Stats, "stats", &["stat"]),
    (Command::VotingView, "voting_view", &[]),
    (Command::WatchSummary, "watch_summary", &["wchs"]),
    (Command::Watches, "watches", &["wchc"]),
    (Command::WatchesByPath, "watches_by_path", &["wchp"]),
    (Command::Zabstate, "zabstate", &[]),
];

/// The commands that are available while the replica does not serve clients.
const ALWAYS_ANSWERED: &[Command] = &[
    Command::Configuration,
    Command::Dirs,
    Command::Environment,
    Command::GetTraceMask,
    Command::IsReadOnly,
    Command::Leader,
    Command::Ruok,
    Command::VotingView,
    Command::Zabstate,
];

/// The estimated memory per listed watch in bytes, for text, values and JSON together.
const WATCH_LENGTH: usize = 256;

/// The same for a listed session, without its ephemeral znodes.
const SESSION_LENGTH: usize = 128;

/// Returns the names of all commands.
pub(super) fn list() -> Value {
    let all = COMMANDS.iter().map(|(_, name, others)| json!({ "name": name, "aliases": others }));
    json!({ "commands": all.collect::<Vec<_>>(), "probes": ["/live", "/ready"] })
}

/// Runs a command and returns its result or an error message. Returns `None` for an unknown
/// command.
pub(super) async fn answer(name: &str, shared: &SharedState) -> Option<Result<Value, String>> {
    let (command, name, _) =
        COMMANDS.iter().find(|(_, own, others)| *own == name || others.contains(&name))?;
    let status = shared.status.borrow().clone();
    if !status.serves_any_client() && !ALWAYS_ANSWERED.contains(command) {
        let reason = status.waiting.map_or_else(String::new, |waiting| format!(": {waiting}"));
        return Some(Err(format!("{}{reason}", NOT_SERVING.trim_end())));
    }
    let mut answer = match *command {
        Command::Configuration => pairs(&words::configuration(shared), '='),
        Command::ConnectionStatReset => {
            words::reset_connections(shared);
            Map::new()
        }
        Command::Connections => connections(shared, false),
        Command::Dirs => pairs(&words::directories(shared), ':'),
        Command::Dump => match sessions(shared).await {
            Ok(sessions) => sessions,
            Err(error) => return Some(Err(error)),
        },
        Command::Environment => pairs(&words::environment(), '='),
        Command::GetTraceMask => {
            Map::from_iter([("tracemask".into(), json!(shared.trace_mask.load(Relaxed)))])
        }
        Command::IsReadOnly => Map::from_iter([("read_only".into(), json!(status.read_only))]),
        Command::InitialConfiguration => Map::from_iter([(
            "initial_configuration".into(),
            json!(member_lines(&shared.config.members)),
        )]),
        Command::LastSnapshot => last_snapshot(shared).await,
        Command::Leader => leader(shared, &status),
        Command::Monitor => pairs(&words::monitor(shared), '\t'),
        Command::Observers => observers(&status.synced_observers),
        Command::ServerStats => server_stats(shared, &status),
        Command::StatReset => {
            shared.metrics.reset();
            Map::new()
        }
        Command::Stats => {
            let mut stats = server_stats(shared, &status);
            stats.extend(connections(shared, true));
            stats
        }
        Command::VotingView => Map::from_iter([("current_config".into(), voting_view(shared))]),
        Command::WatchSummary => {
            let summary = shared.database.watches.lock().summary();
            Map::from_iter([
                ("num_connections".into(), json!(summary.connections)),
                ("num_paths".into(), json!(summary.paths)),
                ("num_total_watches".into(), json!(summary.watches)),
            ])
        }
        Command::Watches | Command::WatchesByPath => match watches(*command, shared).await {
            Ok(watches) => watches,
            Err(error) => return Some(Err(error)),
        },
        Command::Zabstate => {
            let members = shared.database.members();
            let own = members.iter().find(|member| member.server_id == shared.config.server_id);
            let last_applied = shared.database.tree.read().last_applied();
            zab_state(&status, shared.config.server_id, own, last_applied)
        }
        // The caller streams the snapshot.
        Command::Ruok | Command::Snapshot => Map::new(),
    };
    answer.insert("command".into(), json!(name));
    answer.insert("error".into(), Value::Null);
    Some(Ok(Value::Object(answer)))
}

/// Lists all watches, with memory from the buffers of clients.
async fn watches(command: Command, shared: &SharedState) -> Result<Map<String, Value>, String> {
    let _memory = words::memory_for_watches(shared, WATCH_LENGTH)?;
    Ok(match command {
        Command::Watches => {
            let text = words::watches_text(shared, words::WatchGrouping::Session).await;
            grouped("session_id_to_watched_paths", &text)
        }
        _ => grouped(
            "path_to_session_ids",
            &words::watches_text(shared, words::WatchGrouping::Path).await,
        ),
    })
}

fn observers(synced: &[ServerId]) -> Map<String, Value> {
    let observers: Vec<Value> = synced.iter().map(|id| json!({ "sid": id.0 })).collect();
    Map::from_iter([
        ("synced_observers".into(), json!(observers.len())),
        ("observers".into(), json!(observers)),
    ])
}

/// Lists the sessions by expiry time, and their ephemeral znodes, with memory from the buffers of
/// clients.
async fn sessions(shared: &SharedState) -> Result<Map<String, Value>, String> {
    let (_memory, ephemerals) = {
        let tree = shared.database.tree.read();
        let lengths = tree.sessions_with_ephemerals().map(|id| tree.ephemerals_length(id));
        let length = lengths.sum::<usize>() * 4 + tree.session_count() * SESSION_LENGTH;
        let memory = words::memory_for_list(shared, length, "all sessions")?;
        let of = |id: SessionId| (id.0.to_string(), json!(tree.ephemerals(id).collect::<Vec<_>>()));
        (memory, tree.sessions_with_ephemerals().map(of).collect::<Map<_, _>>())
    };
    let now_ms = shared.clock.wall_ms();
    let buckets = words::expiring_sessions(shared).await.into_iter();
    let expiries = buckets.map(|(due_in_ms, ids)| {
        let ids: Vec<i64> = ids.iter().map(|id| id.0).collect();
        ((now_ms + due_in_ms as i64).to_string(), json!(ids))
    });
    Ok(Map::from_iter([
        ("expiry_time_to_session_ids".into(), Value::Object(expiries.collect())),
        ("session_id_to_ephemeral_paths".into(), Value::Object(ephemerals)),
    ]))
}

/// Returns the last transaction in the newest snapshot, and when it was written, in seconds since
/// 1970.
async fn last_snapshot(shared: &SharedState) -> Map<String, Value> {
    let directory = shared.snapshots.get().cloned();
    let find = move || {
        let files = std::fs::read_dir(directory?).ok()?.flatten();
        let snapshots = files.filter_map(|file| {
            Some((parse_snapshot_name(file.file_name().to_str()?)?, file.metadata().ok()?))
        });
        let (zxid, metadata) = snapshots.max_by_key(|(zxid, _)| *zxid)?;
        let since_1970 = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some((zxid.0, since_1970.as_secs() as i64))
    };
    let found = tokio::task::spawn_blocking(find).await.ok().flatten();
    let (zxid, timestamp) = found.unwrap_or((-1, -1));
    Map::from_iter([
        ("zxid".into(), json!(format!("{zxid:x}"))),
        ("timestamp".into(), json!(timestamp)),
    ])
}

fn leader(shared: &SharedState, status: &ReplicaStatus) -> Map<String, Value> {
    let leader = status.leader;
    let members = shared.database.members();
    let member = members.iter().find(|member| Some(member.server_id) == leader);
    let host = member.and_then(|member| member.addresses.first()).map(|address| &address.0);
    Map::from_iter([
        ("is_leader".into(), json!(status.role == ReplicaRole::Leader)),
        ("leader_id".into(), json!(leader.map(|leader| leader.0))),
        ("leader_ip".into(), json!(host.map_or("", String::as_str))),
    ])
}

/// Returns the state of the replication protocol on the replica `server_id`. `own` is its entry in
/// the configuration of the ensemble.
fn zab_state(
    status: &ReplicaStatus,
    server_id: ServerId,
    own: Option<&Member>,
    last_applied: Zxid,
) -> Map<String, Value> {
    let state = match status.role {
        ReplicaRole::Standalone => {
            return Map::from_iter([
                ("voting".into(), json!(false)),
                ("zabstate".into(), json!("")),
            ]);
        }
        ReplicaRole::Looking => "election",
        _ if status.serving => "broadcast",
        _ => "synchronization",
    };
    let first = own.and_then(|own| own.addresses.first());
    let client = own.and_then(|own| own.client_address.as_ref());
    Map::from_iter([
        ("myid".into(), json!(server_id.0)),
        ("is_leader".into(), json!(status.role == ReplicaRole::Leader)),
        ("quorum_address".into(), json!(first.map(|one| format_address(&one.0, one.1)))),
        ("election_address".into(), json!(first.map(|one| format_address(&one.0, one.2)))),
        ("client_address".into(), json!(client.map(|one| format_address(&one.host, one.port)))),
        ("voting".into(), json!(own.is_some_and(Member::votes))),
        ("last_zxid".into(), json!(last_applied.to_string())),
        ("zab_epoch".into(), json!(last_applied.epoch().0)),
        ("zab_counter".into(), json!(last_applied.counter())),
        ("zabstate".into(), json!(state)),
    ])
}

/// Returns the voters by server id.
fn voting_view(shared: &SharedState) -> Value {
    let members = shared.database.members();
    let voters = members.into_iter().filter(Member::votes);
    let view = voters.map(|member| {
        let of = |port: fn(&(String, u16, u16)) -> u16| -> Vec<String> {
            member.addresses.iter().map(|one| format_address(&one.0, port(one))).collect()
        };
        let client = member.client_address.as_ref();
        let view = json!({
            "server_addresses": of(|one| one.1),
            "election_addresses": of(|one| one.2),
            "client_address": client.map_or(String::new(), |one| format_address(&one.host, one.port)),
            "learner_type": "participant",
        });
        (member.server_id.to_string(), view)
    });
    Value::Object(view.collect())
}

fn server_stats(shared: &SharedState, status: &ReplicaStatus) -> Map<String, Value> {
    let metrics = &shared.metrics;
    let latency = metrics.latency();
    let (node_count, zxid) = {
        let tree = shared.database.tree.read();
        (tree.node_count(), tree.last_applied())
    };
    let sizes = |[last, min, max]: [i64; 3]| json!({ "last_buffer_size": last, "min_buffer_size": min, "max_buffer_size": max });
    let since_ms = status.since_ms.max(shared.started_ms);
    let directories = pairs(&words::directories(shared), ':');
    let server_stats = json!({
        "server_state": status.name(),
        "min_latency": latency.min_ms,
        "avg_latency": latency.average().parse::<f64>().unwrap_or_default(),
        "max_latency": latency.max_ms,
        "packets_received": metrics.packets_received.get(),
        "packets_sent": metrics.packets_sent.get(),
        "num_alive_client_connections": shared.connections.len(),
        "outstanding_requests": metrics.outstanding(),
        "last_processed_zxid": zxid.0,
        "auth_failed_count": metrics.auth_failures.get(),
        "client_response_stats": sizes(metrics.response_sizes().values()),
        "data_dir_size": directories.get("datadir_size"),
        "log_dir_size": directories.get("logdir_size"),
        "uptime": shared.clock.monotonic_ms().saturating_sub(since_ms),
    });
    let mut stats = Map::from_iter([
        ("version".into(), json!(words::version())),
        ("read_only".into(), json!(status.read_only)),
        ("server_stats".into(), server_stats),
        ("client_response".into(), sizes(metrics.response_sizes().values())),
        ("node_count".into(), json!(node_count)),
    ]);
    if status.role == ReplicaRole::Leader {
        stats.insert("proposal_stats".into(), sizes(metrics.proposal_sizes().values()));
    }
    stats
}

fn connections(shared: &SharedState, brief: bool) -> Map<String, Value> {
    let all = shared.connections.all();
    let (secure, plain): (Vec<_>, Vec<_>) =
        all.iter().partition(|connection| connection.outbox().uses_tls);
    let list = |connections: Vec<&Arc<Connection>>| -> Vec<Value> {
        connections.into_iter().map(|one| connection(one, brief)).collect()
    };
    Map::from_iter([
        ("connections".into(), json!(list(plain))),
        ("secure_connections".into(), json!(list(secure))),
    ])
}

fn connection(connection: &Connection, brief: bool) -> Value {
    let outbox = connection.outbox();
    let stats = &outbox.stats;
    let mut info = json!({
        "remote_socket_address": connection.peer.to_string(),
        "interest_ops": 1,
        "outstanding_requests": outbox.pending.len(),
        "packets_received": stats.received,
        "packets_sent": stats.sent,
    });
    if let Value::Object(info) = &mut info
        && !brief
    {
        let latency = stats.latency.summary();
        let details = json!({
            "session_id": outbox.session_id.0,
            "last_operation": words::last_operation(stats),
            "established": connection.established_ms,
            "session_timeout": outbox.timeout_ms,
            "last_cxid": stats.last_xid,
            "last_zxid": stats.last_zxid.0,
            "last_response_time": stats.last_reply_ms,
            "last_latency": stats.last_latency_ms,
            "min_latency": latency.min_ms,
            "avg_latency": latency.average_ms as u64,
            "max_latency": latency.max_ms,
        });
        info.extend(details.as_object().cloned().unwrap_or_default());
    }
    info
}

/// Converts groups of lines to an object with lists. Lines with a tab belong to the preceding line
/// without one. Session IDs become decimal numbers.
fn grouped(name: &str, text: &str) -> Map<String, Value> {
    let mut groups: Map<String, Value> = Map::new();
    let mut group = String::new();
    let session = |text: &str| Some(u64::from_str_radix(text.strip_prefix("0x")?, 16).ok()? as i64);
    for line in text.lines().filter(|line| !line.is_empty()) {
        match line.strip_prefix('\t') {
            Some(member) => {
                if let Some(Value::Array(members)) = groups.get_mut(&group) {
                    members.push(session(member).map_or_else(|| json!(member), Value::from));
                }
            }
            None => {
                group = session(line).map_or_else(|| line.into(), |id| id.to_string());
                groups.insert(group.clone(), json!([]));
            }
        }
    }
    Map::from_iter([(name.into(), Value::Object(groups))])
}

/// Converts lines with keys and values to an object, with keys in snake case.
fn pairs(text: &str, separator: char) -> Map<String, Value> {
    let pair = |line: &str| {
        let (key, value) = line.split_once(separator)?;
        let value = value.trim();
        let value = match value.parse::<i64>() {
            Ok(number) => json!(number),
            Err(_) => value.parse::<f64>().map_or_else(|_| json!(value), |number| json!(number)),
        };
        Some((snake_case(key.strip_prefix("zk_").unwrap_or(key)), value))
    };
    text.lines().filter_map(pair).collect()
}

/// Converts `clientPort` and `Node count` to `client_port` and `node_count`. Keeps dots.
fn snake_case(key: &str) -> String {
    let mut out = String::new();
    let mut previous = '_';
    for character in key.trim().chars() {
        match character {
            ' ' => out.push('_'),
            upper if upper.is_ascii_uppercase() => {
                if previous.is_ascii_lowercase() {
                    out.push('_');
                }
                out.push(upper.to_ascii_lowercase());
            }
            other => out.push(other),
        }
        previous = character;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_converted_to_an_object() {
        let found =
            pairs("zk_znode_count\t7\nzk_avg_latency\t0.5\nzk_server_state\tleader\n", '\t');
        let expected = json!({ "znode_count": 7, "avg_latency": 0.5, "server_state": "leader" });
        assert_eq!(Value::Object(found), expected);
        let found = pairs("clientPort=2181\nserver.1=h:1:2\nmembership: \n", '=');
        assert_eq!(Value::Object(found), json!({ "client_port": 2181, "server.1": "h:1:2" }));
        assert_eq!(snake_case("Node count"), "node_count");
    }

    #[test]
    fn the_replication_state_has_the_fields_of_zookeeper() {
        let line = "[::1]:2888:3888:participant;127.0.0.1:2181";
        let own = Member::parse(ServerId(2), line).unwrap();
        let last_applied = Zxid::new(znodefs_wire::Epoch(3), 7);
        let mut status =
            ReplicaStatus { role: ReplicaRole::Leader, serving: true, ..Default::default() };
        let found = zab_state(&status, ServerId(2), Some(&own), last_applied);
        let expected = json!({
            "myid": 2, "is_leader": true, "voting": true, "zabstate": "broadcast",
            "quorum_address": "[::1]:2888", "election_address": "[::1]:3888",
            "client_address": "127.0.0.1:2181",
            "last_zxid": "0x300000007", "zab_epoch": 3, "zab_counter": 7,
        });
        assert_eq!(Value::Object(found), expected);
        status.role = ReplicaRole::Standalone;
        let found = zab_state(&status, ServerId(2), None, last_applied);
        assert_eq!(Value::Object(found), json!({ "voting": false, "zabstate": "" }));
    }

    #[test]
    fn indented_lines_are_converted_to_lists() {
        let found = grouped("watches", "/a\n\t0x1\n\t0x2\n/b\n\t0x1\n0x10\n\t/c\n\n");
        let expected = json!({ "watches": { "/a": [1, 2], "/b": [1], "16": ["/c"] } });
        assert_eq!(Value::Object(found), expected);
    }
}
