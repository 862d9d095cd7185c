//! `znode watch`: prints changes, or runs a command after them.

use std::ffi::OsString;
use std::io::{BufWriter, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use znodefs_wire::Zxid;

use crate::cli::arguments::{parse_duration, parse_path};
use crate::cli::connector::{Connector, close};
use crate::cli::failure::Failure;
use crate::cli::output::{format_json, print_line, reader_closed};
use crate::cli::supervise::rerun::{Rerun, RunEvent, output_closed};
use crate::cli::supervise::signals::{self, Signals};
use crate::cli::watch::change_batch::{ChangeBatch, format_line};
use crate::cli::watch::change_stream::{ChangeStream, StreamItem};
use crate::cli::watch::watched_tree::ChangeKind;

/// Print changes to a znode or subtree, or run a command after them
///
/// Prints one line for each change: its type, the path and the transaction ID, separated by tabs.
/// The watch survives lost connections and expired sessions. Servers do not replay changes made
/// during an outage, so znode compares all watched znodes afterwards and prints the differences. If
/// a znode has changed several times, only the result is printed. Changes that an offline restore
/// has undone are reported too, so transaction IDs can decrease. Outages are reported on standard
/// error.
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
  ZNODE_WATCH_EVENTS    the latest line (see above) for each changed znode, up to 100 kB
  ZNODE_WATCH_OMITTED   number of lines omitted from ZNODE_WATCH_EVENTS
  ZNODE_WATCH_COUNT     number of changes
  ZNODE_SERVERS         the servers in use
Signals are passed on to CMD. If CMD fails, it runs again until it succeeds, and each run also gets
the changes of the failed runs. In CMD, use 'znode get --sync' and 'znode ls --sync', because these
commands may connect to a server that has not applied the change yet.

Exit status: 0 when the reader of the output closes it; 1 on failure; 69 if CMD cannot be run; 2 on
usage errors.")]
pub struct WatchCommand {
    /// Watch all descendants too
    #[arg(short, short_alias = 'R', long)]
    recursive: bool,
    /// Print existing znodes first; with --exec, also run the command at the start
    #[arg(short, long)]
    initial: bool,
    /// Print one JSON object per line
    #[arg(long, conflicts_with = "exec")]
    json: bool,
    /// Run the command once nothing has changed for this long, but wait at most ten times as long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "100ms")]
    debounce: Duration,
    /// Repeat a failed command after 1 s, then at doubling intervals of up to 30 s (default)
    #[arg(long, requires = "exec")]
    retry: bool,
    /// Run a failed command again only after the next change
    #[arg(long, requires = "exec", overrides_with = "retry")]
    no_retry: bool,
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
            StreamItem::Change(change) => (change.kind.name(), &change.path, change.zxid),
            StreamItem::Ready(zxid) if self.initial => ("ready", &self.path, Some(*zxid)),
            StreamItem::Ready(_) => return None,
        };
        Some(if self.json {
            format_json_line(change_type, path, zxid)
        } else {
            format_line(change_type, path, zxid)
        })
    }

    async fn run_commands(&self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let mut signals = Signals::catch()?;
        let mut stream = tokio::select! {
            stream = ChangeStream::start(connector, &self.path, self.recursive) => stream?,
            signal = signals.next_terminating() => return Ok(signals::die_of(signal)),
        };
        let mut rerun = Rerun::new(&self.exec, self.debounce, &self.path, connector.environment());
        rerun.retries = !self.no_retry;
        let mut closed = std::pin::pin!(output_closed());
        let result = loop {
            tokio::select! {
                () = &mut closed, if !rerun.is_running() => break Err(Failure::OutputClosed),
                item = stream.next() => match item {
                    Ok(item) => self.collect(item, &mut rerun.changes),
                    Err(failure) => break Err(failure),
                },
                event = rerun.next(&mut signals) => match event {
                    Ok(RunEvent::Started | RunEvent::Exited { .. }) => {}
                    Ok(RunEvent::Terminated(signal)) => break Ok(signals::die_of(signal)),
                    Err(failure) => break Err(failure),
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

    #[test]
    fn json_lines_are_escaped() {
        assert_eq!(
            format_json_line("created", "/a\"b", Some(Zxid(16))),
            r#"{"type":"created","path":"/a\"b","zxid":"0x10"}"#
        );
        assert!(format_json_line("deleted", "/a", None).ends_with(r#""zxid":null}"#));
    }
}
