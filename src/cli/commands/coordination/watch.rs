//! `znode watch`: prints changes, or runs a command after them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{BufWriter, Write};
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use tokio::time::Instant;
use znodefs::Zxid;

use crate::cli::arguments::{parse_duration, parse_path};
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::{format_json, print_line, reader_closed};
use crate::cli::supervise::child::{ChildCommand, ChildExit, CommandLine};
use crate::cli::supervise::signals::{self, Signals};
use crate::cli::supervise::sleep_until;
use crate::cli::watch::change_stream::{ChangeStream, StreamItem};
use crate::cli::watch::watched_tree::{ChangeKind, TreeChange};

/// The greatest length of ZNODE_WATCH_EVENTS in bytes. Linux limits a variable to 128 KiB.
const EVENTS_LENGTH_MAX: usize = 100_000;
/// The greatest number of changed znodes to remember for the next run of the command.
const CHANGED_ZNODES_MAX: usize = 10_000;
/// The command runs at the latest this many debounce times after the first change.
const BURST_DEBOUNCE_TIMES: u32 = 10;

/// Print changes to a znode or subtree, or run a command after them
///
/// Prints one line for each change: its type, the path and the transaction ID, separated by tabs.
/// The watch survives lost connections and expired sessions. Servers do not replay changes made
/// during an outage, so znode compares all watched znodes afterwards and prints what it finds; of
/// several changes to a znode, only the result. Outages are reported on standard error.
///
/// With --exec, runs a command after each burst of changes instead. Runs do not overlap: changes
/// made while the command is running cause another run.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode watch /app/config                            watch a znode: data and list of children
  znode watch --recursive /app                       watch a subtree
  znode watch --recursive --initial /services/web    print the current members, then changes
  znode watch /app/config --initial --exec reload    run reload now and after each change
  znode watch /app/config | while read -r type path zxid; do echo \"$path was $type\"; done

Lines (with --json: objects with type, path and zxid):
  created   PATH ZXID
  changed   PATH ZXID     the data was set, even to the same value
  children  PATH ZXID     a child was created or deleted (not with --recursive)
  deleted   PATH ZXID
  present   PATH ZXID     with --initial: PATH exists; ZXID last changed its data
  ready     PATH ZXID     with --initial: all existing znodes are printed, changes follow
ZXID is hexadecimal with 0x, or - if unknown: for deletions during an outage, and with servers older
than ZooKeeper 3.9.

Environment of CMD:
  ZNODE_WATCH_PATH      PATH
  ZNODE_WATCH_EVENTS    the last line of each changed znode, up to 100 kB
  ZNODE_WATCH_OMITTED   number of lines omitted from ZNODE_WATCH_EVENTS
  ZNODE_WATCH_COUNT     number of changes
  ZNODE_SERVERS         the servers in use
Signals are passed on to CMD. If CMD fails, the failure is reported and the watch continues. In CMD,
use 'znode get --sync' and 'znode ls --sync': it may connect to a server that has not applied the
change yet.

Exit status: 0 when the reader of the output closes it; 1 on failure; 69 if CMD cannot be run; 2 on
usage errors.")]
pub struct WatchCommand {
    /// Watch all descendants too
    #[arg(short, long)]
    recursive: bool,
    /// Print existing znodes first; with --exec, also run the command at the start
    #[arg(short, long)]
    initial: bool,
    /// Print one JSON object per line
    #[arg(long, conflicts_with = "exec")]
    json: bool,
    /// Run the command after this long without changes, but at the latest after ten times as long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "100ms")]
    debounce: Duration,
    /// Run a command after changes; takes all remaining arguments
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "CMD")]
    exec: Vec<OsString>,
    /// Znode to watch; it need not exist
    #[arg(value_parser = parse_path)]
    path: String,
}

impl WatchCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        if !self.exec.is_empty() {
            return self.run_commands(connector).await;
        }
        let mut stream = ChangeStream::start(connector, &self.path, self.recursive).await?;
        let failure = tokio::select! {
            failure = self.print(&mut stream) => failure,
            () = reader_closed() => Failure::OutputClosed,
        };
        close(&stream.client).await;
        Err(failure)
    }

    async fn print(&self, stream: &mut ChangeStream) -> Failure {
        let mut out = BufWriter::new(std::io::stdout().lock());
        loop {
            if let Err(failure) = self.print_available(stream, &mut out).await {
                return failure;
            }
        }
    }

    /// Waits for an item and prints it with all others that are available.
    async fn print_available(
        &self,
        stream: &mut ChangeStream,
        out: &mut impl Write,
    ) -> Result<(), Failure> {
        let mut next = Some(stream.next().await?);
        while let Some(item) = next {
            if let Some(line) = self.line(item) {
                print_line(out, line)?;
            }
            next = stream.try_next()?;
        }
        Ok(out.flush()?)
    }

    fn line(&self, item: StreamItem) -> Option<String> {
        let (change_type, path, zxid) = match &item {
            StreamItem::Change(change) if change.kind == ChangeKind::Present && !self.initial => {
                return None;
            }
            StreamItem::Change(change) => (type_name(change.kind), &change.path, change.zxid),
            StreamItem::Ready(zxid) if self.initial => ("ready", &self.path, Some(*zxid)),
            StreamItem::Ready(_) => return None,
        };
        Some(match self.json {
            true => format_json_line(change_type, path, zxid),
            false => format_line(change_type, path, zxid),
        })
    }

    async fn run_commands(&self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let mut signals = Signals::catch()?;
        let mut stream = tokio::select! {
            stream = ChangeStream::start(connector, &self.path, self.recursive) => stream?,
            signal = signals.next_terminating() => return Ok(signals::die_of(signal)),
        };
        let (mut changes, mut child) = (ChangeBatch::default(), None);
        let result = loop {
            let due = changes.due(self.debounce);
            tokio::select! {
                item = stream.next() => match item {
                    Ok(item) => self.collect(item, &mut changes),
                    Err(failure) => break Err(failure),
                },
                event = command_event(&mut child, &mut signals, due) => match event {
                    CommandEvent::Due => match self.start(connector, &mut changes) {
                        Ok(started) => child = Some(started),
                        Err(failure) => break Err(failure),
                    },
                    CommandEvent::Terminated(signal) => break Ok(signals::die_of(signal)),
                    CommandEvent::Exited(exit) => {
                        let signal = child.take().and_then(|child| child.termination_signal());
                        self.report(&exit);
                        if let Some(signal) = signal {
                            break Ok(signals::die_of(signal));
                        }
                    }
                },
            }
        };
        close(&stream.client).await;
        result
    }

    fn collect(&self, item: StreamItem, changes: &mut ChangeBatch) {
        match item {
            StreamItem::Change(change) if change.kind == ChangeKind::Present && !self.initial => {}
            StreamItem::Change(change) => changes.add(change, Instant::now()),
            StreamItem::Ready(_) if self.initial => changes.request_run(Instant::now()),
            StreamItem::Ready(_) => {}
        }
    }

    fn start(
        &self,
        connector: &Connector<'_>,
        changes: &mut ChangeBatch,
    ) -> Result<ChildCommand, Failure> {
        let mut environment = connector.environment();
        environment.push(("ZNODE_WATCH_PATH", self.path.clone()));
        environment.extend(std::mem::take(changes).environment());
        let line = CommandLine { command: &self.exec, environment, death_signal: Signal::SIGTERM };
        ChildCommand::start(&line)
    }

    fn report(&self, exit: &std::io::Result<ChildExit>) {
        let program = self.exec[0].to_string_lossy();
        match exit {
            Ok(exit) if exit.code() == 0 => {}
            Ok(exit) => print_message(&format!(
                "{}: '{program}' failed with exit status {}",
                self.path,
                exit.code()
            )),
            Err(error) => {
                print_message(&format!("{}: cannot wait for '{program}': {error}", self.path));
            }
        }
    }
}

enum CommandEvent {
    /// It is time to run the command.
    Due,
    Exited(std::io::Result<ChildExit>),
    Terminated(Signal),
}

/// Waits for the running command to exit or, if none is running, until the next run is due.
async fn command_event(
    child: &mut Option<ChildCommand>,
    signals: &mut Signals,
    due: Option<Instant>,
) -> CommandEvent {
    if let Some(child) = child {
        return CommandEvent::Exited(child.wait(signals, true).await);
    }
    tokio::select! {
        () = sleep_until(due) => CommandEvent::Due,
        signal = signals.next_terminating() => CommandEvent::Terminated(signal),
    }
}

/// The changes since the last run of the command.
#[derive(Default)]
struct ChangeBatch {
    /// The last change of each znode.
    by_path: BTreeMap<String, TreeChange>,
    count: usize,
    omitted: usize,
    /// When the first and the last change arrived.
    burst: Option<(Instant, Instant)>,
}

impl ChangeBatch {
    fn add(&mut self, change: TreeChange, now: Instant) {
        self.count += 1;
        self.request_run(now);
        if self.by_path.len() < CHANGED_ZNODES_MAX || self.by_path.contains_key(&change.path) {
            self.by_path.insert(change.path.clone(), change);
        } else {
            self.omitted += 1;
        }
    }

    fn request_run(&mut self, now: Instant) {
        self.burst = Some((self.burst.map_or(now, |(first, _)| first), now));
    }

    /// Returns when to run the command; `None` if there is nothing to run it for.
    fn due(&self, debounce: Duration) -> Option<Instant> {
        let (first, last) = self.burst?;
        Some((last + debounce).min(first + debounce * BURST_DEBOUNCE_TIMES))
    }

    fn environment(self) -> [(&'static str, String); 3] {
        let (mut events, mut omitted) = (String::new(), self.omitted);
        for change in self.by_path.values() {
            let line = format_line(type_name(change.kind), &change.path, change.zxid);
            if events.len() + line.len() >= EVENTS_LENGTH_MAX {
                omitted += 1;
                continue;
            }
            if !events.is_empty() {
                events.push('\n');
            }
            events.push_str(&line);
        }
        [
            ("ZNODE_WATCH_EVENTS", events),
            ("ZNODE_WATCH_COUNT", self.count.to_string()),
            ("ZNODE_WATCH_OMITTED", omitted.to_string()),
        ]
    }
}

fn type_name(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Present => "present",
        ChangeKind::Created => "created",
        ChangeKind::Changed => "changed",
        ChangeKind::Children => "children",
        ChangeKind::Deleted => "deleted",
    }
}

/// Formats tab-separated columns. Paths contain no control characters, so no tabs.
fn format_line(change_type: &str, path: &str, zxid: Option<Zxid>) -> String {
    let zxid = zxid.map_or_else(|| "-".into(), |zxid| zxid.to_string());
    format!("{change_type}\t{path}\t{zxid}")
}

fn format_json_line(change_type: &str, path: &str, zxid: Option<Zxid>) -> String {
    #[derive(Serialize)]
    struct Line<'a> {
        r#type: &'a str,
        path: &'a str,
        zxid: Option<String>,
    }
    format_json(&Line { r#type: change_type, path, zxid: zxid.map(|zxid| zxid.to_string()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: ChangeKind, path: &str, zxid: i64) -> TreeChange {
        TreeChange { kind, path: path.into(), zxid: Some(Zxid(zxid)) }
    }

    #[test]
    fn the_environment_has_the_last_change_of_each_znode() {
        let (mut changes, now) = (ChangeBatch::default(), Instant::now());
        changes.add(change(ChangeKind::Created, "/b", 16), now);
        changes.add(change(ChangeKind::Created, "/a", 17), now);
        changes.add(change(ChangeKind::Deleted, "/b", 18), now);
        let [(_, events), (_, count), (_, omitted)] = changes.environment();
        assert_eq!(events, "created\t/a\t0x11\ndeleted\t/b\t0x12");
        assert_eq!((count.as_str(), omitted.as_str()), ("3", "0"));
    }

    #[test]
    fn changes_beyond_the_length_limit_are_counted() {
        let (mut changes, now) = (ChangeBatch::default(), Instant::now());
        for number in 0..20_000 {
            let path = format!("/some/path/{number:05}");
            changes.add(change(ChangeKind::Changed, &path, number), now);
        }
        let [(_, events), _, (_, omitted)] = changes.environment();
        assert!(events.len() <= EVENTS_LENGTH_MAX && events.len() > EVENTS_LENGTH_MAX / 2);
        assert_eq!(events.lines().count() + omitted.parse::<usize>().unwrap(), 20_000);
    }

    #[test]
    fn a_run_waits_for_the_end_of_a_burst_up_to_a_limit() {
        let debounce = Duration::from_millis(100);
        let (mut changes, began) = (ChangeBatch::default(), Instant::now());
        assert_eq!(changes.due(debounce), None);
        changes.request_run(began);
        assert_eq!(changes.due(debounce), Some(began + debounce));
        for step in 1..30 {
            changes.request_run(began + step * Duration::from_millis(50));
        }
        assert_eq!(changes.due(debounce), Some(began + debounce * 10));
    }

    #[test]
    fn json_lines_are_escaped() {
        assert_eq!(
            format_json_line("created", "/a\"b", Some(Zxid(16))),
            r#"{"type":"created","path":"/a\"b","zxid":"0x10"}"#
        );
        assert!(format_json_line("deleted", "/a", None).ends_with(r#""zxid":null}"#));
    }
}
