//! Four-letter words: commands for monitoring on a new connection, answered in the text format of
//! ZooKeeper 3.9 (section "The Four Letter Words" of its administrator's guide), which monitoring
//! programs parse line by line. Only reads state; no sockets. Answers that may be long are in
//! `long`.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use znodefs_client::answer::{DISK_FULL, NOT_ALLOWED, NOT_SERVING};
use znodefs_wire::OpCode;
use znodefs_wire::membership::parse_members;

use crate::config::words::Word;
use crate::shared::SharedState;
use crate::shared::connection::{Connection, ConnectionStats, Outbox};
use crate::shared::status::{ReplicaRole, ReplicaStatus};

/// A word as a client has sent it.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    name: &'static str,
    word: Word,
    /// The new trace mask of `stmk`, the only word with an argument.
    mask: i64,
}

/// Returns the word at the start of a connection's input once it is complete with its argument.
/// There is no ambiguity, because a word would be an invalid frame length.
pub(crate) fn find(input: &[u8], shared: &SharedState) -> WordStart {
    let Some(first) = input.first_chunk::<4>() else { return WordStart::Incomplete };
    let Some((name, word)) = Word::find(first) else { return WordStart::Other };
    // A forbidden word is rejected without its argument.
    let needs_mask = word == Word::Stmk && shared.config.four_letter_words.allows(name);
    let mask = match input[4..].first_chunk() {
        None if needs_mask => return WordStart::Incomplete,
        Some(mask) if needs_mask => i64::from_be_bytes(*mask),
        _ => 0,
    };
    WordStart::Word(Query { name, word, mask })
}

/// The meaning of the first bytes of a connection.
pub(crate) enum WordStart {
    /// More input is needed.
    Incomplete,
    Word(Query),
    Other,
}

/// The version for clients and monitoring, which parse the number.
pub(crate) fn version() -> String {
    format!("3.9.0-znodefs-{}, built on Rust", env!("CARGO_PKG_VERSION"))
}

/// Answers a word that came on the connection `asking`, and counts both.
pub(crate) async fn answer(
    query: Query,
    shared: &SharedState,
    asking: &Connection,
    mut out: StreamedAnswer,
) {
    shared.metrics.packets_received.add(1);
    shared.metrics.bytes_received.add(query.name.len() as u64);
    asking.outbox().stats.received += 1;
    // An error means that the client has disconnected.
    if answer_uncounted(query, shared, asking, &mut out).await.is_ok() {
        out.finish().await;
    }
    shared.metrics.packets_sent.add(1);
}

async fn answer_uncounted(
    Query { name, word, mask }: Query,
    shared: &SharedState,
    asking: &Connection,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    let status = shared.status.borrow().clone();
    let may_see_hosts = asking.outbox().rights.may_see_hosts();
    let is_allowed = shared.config.four_letter_words.allows(name)
        && (may_see_hosts || matches!(word, Word::Ruok | Word::Isro | Word::Srvr));
    let text = match word {
        _ if !is_allowed => format!("{name} {NOT_ALLOWED}\n"),
        Word::Ruok => "imok".into(),
        Word::Isro if status.read_only => "ro".into(),
        Word::Isro => if status.serving { "rw" } else { "null" }.into(),
        Word::Srvr if !may_see_hosts => position(shared, &status),
        Word::Srvr
        | Word::Stat
        | Word::Cons
        | Word::Crst
        | Word::Srst
        | Word::Mntr
        | Word::Dump
        | Word::Wchs
        | Word::Wchp
        | Word::Wchc
            if !status.serves_any_client() =>
        {
            let reason =
                status.waiting.as_ref().map_or_else(String::new, |waiting| format!("{waiting}\n"));
            format!("{NOT_SERVING}{reason}{}", warning_lines(shared, &status))
        }
        Word::Srvr => format!("{}{}", server_version(shared), server_state(shared)),
        Word::Stat => {
            out.text.push_str(&server_version(shared));
            long::clients(shared, asking, out).await?;
            server_state(shared).lines().map(with_one_colon).collect()
        }
        Word::Cons => return long::connections(shared, asking, out).await,
        Word::Crst => reset_connections(shared),
        Word::Srst => {
            shared.metrics.reset();
            "Server stats reset.\n".into()
        }
        Word::Mntr => monitor(shared),
        Word::Conf => configuration(shared),
        Word::Envi => environment(),
        Word::Gtmk => shared.trace_mask.load(Relaxed).to_string(),
        Word::Stmk => {
            shared.trace_mask.store(mask, Relaxed);
            mask.to_string()
        }
        Word::Dirs => directories(shared),
        Word::Dump => return long::dump(shared, out).await,
        Word::Wchs => watch_summary(shared),
        Word::Wchp => return long::watches(shared, WatchGrouping::Path, out).await,
        Word::Wchc => return long::watches(shared, WatchGrouping::Session, out).await,
    };
    out.text.push_str(&text);
    Ok(())
}

/// Writes a formatted line; writing to a string cannot fail.
macro_rules! line {
    ($out:expr, $($argument:tt)*) => {{
        let _ = writeln!($out, $($argument)*);
    }};
}

mod long;
mod monitor;

pub(crate) use long::{ClientGone, StreamedAnswer};
pub(crate) use long::{
    WatchGrouping, expiring_sessions, memory_for_list, memory_for_watches, watches_text,
};
pub(crate) use monitor::{monitor, prometheus};

fn server_version(shared: &SharedState) -> String {
    let mut out = String::new();
    line!(out, "Zookeeper version: {}", version());
    if shared.status.borrow().read_only {
        line!(out, "READ-ONLY mode; serving only read-only clients");
    }
    out
}

/// Returns the part of `srvr` with which a client chooses its replica.
fn position(shared: &SharedState, status: &ReplicaStatus) -> String {
    if !status.serves_any_client() {
        return NOT_SERVING.into();
    }
    let zxid = shared.database.tree.read().last_applied();
    format!("{}Zxid: {zxid}\nMode: {}\n", server_version(shared), status.name())
}

fn server_state(shared: &SharedState) -> String {
    let mut out = String::new();
    let status = shared.status.borrow().clone();
    let metrics = &shared.metrics;
    let latency = metrics.latency();
    let (node_count, zxid) = {
        let tree = shared.database.tree.read();
        (tree.node_count(), tree.last_applied())
    };
    let (min, average, max) = (latency.min_ms, latency.average(), latency.max_ms);
    line!(out, "Latency min/avg/max: {min}/{average}/{max}");
    line!(out, "Received: {}", metrics.packets_received.get());
    line!(out, "Sent: {}", metrics.packets_sent.get());
    line!(out, "Connections: {}", shared.connections.len());
    line!(out, "Outstanding: {}", metrics.outstanding());
    line!(out, "Zxid: {zxid}");
    line!(out, "Mode: {}", status.name());
    line!(out, "Node count: {node_count}");
    if status.role == ReplicaRole::Leader {
        line!(out, "Proposal sizes last/min/max: {}", metrics.proposal_sizes());
    }
    // Parsers count the lines up to here.
    if let Some(waiting) = &status.waiting {
        line!(out, "{waiting}");
    }
    if let Some(note) = history_note(shared) {
        line!(out, "History: {note}");
    }
    out + &warning_lines(shared, &status)
}

/// Returns a note if a lack of space has cut the history to less than half of its time. The history
/// of a new replica is short too, but nothing has cut it.
fn history_note(shared: &SharedState) -> Option<String> {
    let reason = shared.history_shortage.lock().clone()?;
    let reach_ms = (shared.clock.wall_ms() - shared.history.lock().since_ms?).max(0);
    let wanted = shared.config.history_time;
    (reach_ms < wanted.as_millis() as i64 / 2).then(|| {
        let (minutes, hours) = (reach_ms / 60_000, wanted.as_secs() / 3600);
        format!("the history reaches back {minutes} min instead of {hours} h ({reason})")
    })
}

/// Ends a line of `stat`, and replaces the colons in its value, for which zktop shows a server as
/// unavailable. `srvr` has the exact text.
fn with_one_colon(line: &str) -> String {
    match line.split_once(':') {
        Some((key, value)) => format!("{key}:{}\n", value.replace(": ", "; ").replace(':', ".")),
        None => format!("{line}\n"),
    }
}

/// Returns a warning if the metric `tree_bytes` exceeds the part of `max_tree_bytes` at which
/// `docs/prometheus/alerts.yml` alerts.
fn tree_warning(bytes: f64, bytes_max: f64) -> Option<String> {
    let used = bytes / bytes_max;
    (bytes_max > 0.0 && used > 0.8).then(|| {
        format!("the tree has {:.0}% of maxTreeBytes: see 'znode ls --sizes'", 100.0 * used)
    })
}

fn joined(warnings: [Option<String>; 2]) -> Option<String> {
    warnings.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
}

/// Returns a line for each part that needs attention.
pub(super) fn warning_lines(shared: &SharedState, status: &ReplicaStatus) -> String {
    let is_full = status.disk_full && status.waiting.is_none();
    let certificates = shared.certificates.lock().warning(shared.clock.wall_ms());
    let network = joined([shared.reachability.lock().warning(), shared.gate.warning()]);
    let disk = is_full.then(|| format!("{DISK_FULL}; writes and new sessions need free space"));
    let disk = shared.lost_files.lock().clone().or(disk);
    let (tree_bytes, has_unreachable_rule) = {
        let tree = shared.database.tree.read();
        (tree.size(), tree.has_unreachable_rule())
    };
    let size = tree_warning(tree_bytes as f64, shared.config.limits.tree_bytes as f64);
    // Without the path, which the client may have no right to know.
    let rule = "a rule is below a directory that is closed to its hosts (see 'znode access')";
    let tree = joined([size, has_unreachable_rule.then(|| rule.into())]);
    let trends = shared.trends.lock().warning.clone();

    let warnings = [
        ("Certificates", certificates),
        ("Network", network),
        ("Disk", disk),
        ("Tree", tree),
        ("Trends", trends),
    ];
    warnings.into_iter().filter_map(|(part, text)| Some(format!("{part}: {}\n", text?))).collect()
}

/// ` /127.0.0.1:4711[1](queued=0,recved=1,sent=0)`; the number in brackets is the interest in
/// the socket in ZooKeeper: 0 for the asking connection, 1 for one that is read.
fn short_line(connection: &Connection, asking: &Connection) -> String {
    let outbox = connection.outbox();
    let interest = if connection.id == asking.id { 0 } else { 1 };
    let (queued, stats) = (outbox.pending.len(), &outbox.stats);
    let (received, sent) = (stats.received, stats.sent);
    format!(" /{}[{interest}](queued={queued},recved={received},sent={sent})", connection.peer)
}

fn long_part(connection: &Connection, outbox: &Outbox) -> String {
    let stats = &outbox.stats;
    let operation = last_operation(stats);
    let (established_ms, timeout_ms) = (connection.established_ms, outbox.timeout_ms);
    let mut out =
        format!("sid={},lop={operation},est={established_ms},to={timeout_ms}", outbox.session_id);
    if stats.last_xid >= 0 {
        let _ = write!(out, ",lcxid=0x{:x}", stats.last_xid);
    }
    let latency = stats.latency.summary();
    let _ = write!(
        out,
        ",lzxid={},lresp={},llat={},minlat={},avglat={},maxlat={}",
        stats.last_zxid,
        stats.last_reply_ms,
        stats.last_latency_ms,
        latency.min_ms,
        latency.average_ms as u64,
        latency.max_ms
    );
    out
}

/// Returns ZooKeeper's short name of the last operation on a connection.
pub(crate) fn last_operation(stats: &ConnectionStats) -> &'static str {
    match OpCode::from_code(stats.last_op_code.unwrap_or(OpCode::CreateSession as i32)) {
        Some(OpCode::Create | OpCode::Create2) => "CREA",
        Some(OpCode::Delete) => "DELE",
        Some(OpCode::Exists) => "EXIS",
        Some(OpCode::GetData) => "GETD",
        Some(OpCode::SetData) => "SETD",
        Some(OpCode::GetAcl) => "GETA",
        Some(OpCode::SetAcl) => "SETA",
        Some(OpCode::GetChildren | OpCode::GetChildren2) => "GETC",
        Some(OpCode::Sync) => "SYNC",
        Some(OpCode::Ping) => "PING",
        Some(OpCode::Multi) => "MULT",
        Some(OpCode::MultiRead) => "MLTR",
        Some(OpCode::SetWatches | OpCode::SetWatches2) => "SETW",
        Some(OpCode::CreateSession) => "SESS",
        Some(OpCode::CloseSession) => "CLOS",
        _ => "NA",
    }
}

pub(crate) fn reset_connections(shared: &SharedState) -> String {
    for connection in shared.connections.all() {
        connection.outbox().stats = Default::default();
    }
    "Connection stats reset.\n".into()
}

pub(crate) fn configuration(shared: &SharedState) -> String {
    let config = &shared.config;
    let log_dir = config.data_log_dir.as_ref().unwrap_or(&config.data_dir);
    let mut out = String::new();
    let (plain, secure) = config.client_ports();
    line!(out, "clientPort={plain}");
    line!(out, "secureClientPort={secure}");
    line!(out, "dataDir={}", config.data_dir.display());
    line!(out, "dataDirSize={}", directory_size(&config.data_dir));
    line!(out, "dataLogDir={}", log_dir.display());
    line!(out, "dataLogSize={}", directory_size(log_dir));
    line!(out, "tickTime={}", config.tick.as_millis());
    line!(out, "maxClientCnxns={}", config.connections_per_address_max);
    line!(out, "minSessionTimeout={}", config.session_timeout_min.as_millis());
    line!(out, "maxSessionTimeout={}", config.session_timeout_max.as_millis());
    line!(out, "clientPortListenBacklog={}", config.listen_backlog);
    line!(out, "serverId={}", config.server_id);
    if !config.members.is_empty() {
        line!(out, "initLimit={}", config.init_limit);
        line!(out, "syncLimit={}", config.sync_limit);
        line!(out, "electionAlg=3");
        if let Some(own) = config.members.iter().find(|m| m.server_id == config.server_id)
            && let Some((_, quorum, election)) = own.addresses.first()
        {
            line!(out, "electionPort={election}");
            line!(out, "quorumPort={quorum}");
        }
        let text = shared.database.ensemble_text();
        let members = parse_members(&text).unwrap_or_default();
        let own = members.iter().find(|member| member.server_id == config.server_id);
        let observes = own.is_none_or(|own| !own.votes());
        line!(out, "peerType={}", u8::from(observes));
        line!(out, "membership: ");
        out.push_str(&text);
    }
    out
}

pub(crate) fn environment() -> String {
    let mut out = String::from("Environment:\n");
    let uname = nix::sys::utsname::uname();
    let text = |part: fn(&nix::sys::utsname::UtsName) -> &std::ffi::OsStr| {
        uname.as_ref().map_or_else(|_| String::new(), |u| part(u).to_string_lossy().into_owned())
    };
    line!(out, "zookeeper.version={}", version());
    line!(out, "host.name={}", text(|u| u.nodename()));
    // Monitoring programs expect the key.
    line!(out, "java.version=none");
    line!(out, "os.name={}", text(|u| u.sysname()));
    line!(out, "os.arch={}", std::env::consts::ARCH);
    line!(out, "os.version={}", text(|u| u.release()));
    let directory = std::env::current_dir().unwrap_or_default();
    line!(out, "user.name={}", std::env::var("USER").unwrap_or_default());
    line!(out, "user.home={}", std::env::var("HOME").unwrap_or_default());
    line!(out, "user.dir={}", directory.display());
    out
}

pub(crate) fn directories(shared: &SharedState) -> String {
    let config = &shared.config;
    let log_dir = config.data_log_dir.as_ref().unwrap_or(&config.data_dir);
    let (data, log) = (directory_size(&config.data_dir), directory_size(log_dir));
    format!("datadir_size: {data}\nlogdir_size: {log}\n")
}

/// Returns the size of all files below a directory in bytes; unreadable ones count as 0.
fn directory_size(directory: &std::path::Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

/// Formats a time in milliseconds since 1970 as Java's `Date` does: `Thu Jan 01 00:00:00 UTC 1970`.
fn java_date(wall_ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(wall_ms.max(0)).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("%a %b %d %T UTC %Y").to_string()
}

fn watch_summary(shared: &SharedState) -> String {
    let summary = shared.database.watches.lock().summary();
    let (connections, paths, total) = (summary.connections, summary.paths, summary.watches);
    format!("{connections} connections watching {paths} paths\nTotal watches:{total}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_look_like_those_of_java() {
        assert_eq!(java_date(0), "Thu Jan 01 00:00:00 UTC 1970");
        assert_eq!(java_date(1_709_251_199_999), "Thu Feb 29 23:59:59 UTC 2024");
        assert_eq!(java_date(1_797_536_168_000), "Thu Dec 17 19:36:08 UTC 2026");
    }
}
