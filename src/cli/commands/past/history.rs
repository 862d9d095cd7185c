//! `znode history`: lists the changes at and below a path.

use std::io::{BufWriter, Write};

use serde_json::{Value, json};
use znodefs_common::history::{Action, Change, Login, Moment};
use znodefs_common::program::mounted;
use znodefs_common::timestamp::format_time;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::history::{Entry, History, gap};
use crate::cli::output::{format_json, reader_closed};

/// List who has changed what, newest first
///
/// Lists the changes at and below PATH, which need not exist any more. Each line has the time in
/// UTC, the zxid, the change, and the key or address of the client. A mount also reports its host
/// and local user. The servers cannot verify these, so they are marked as reported. Unless you are
/// a superuser, you see only the znodes that you were allowed to write at the time, and are still
/// allowed to write. In an ensemble without roles, an ACL entry for world:anyone is not enough.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode history /app | head
  znode history --diff --since 1h /app/config
  znode history --json -n 1 /app | jq -r .key")]
pub struct HistoryCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path)]
    path: String,
    /// Show how values and ACLs have changed
    #[arg(long)]
    diff: bool,
    /// List only later changes: a zxid, a time such as '2026-12-26 10:15', or an age such as 10m
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// List at most this many changes
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Print one JSON object for each change
    #[arg(long)]
    json: bool,
}

impl HistoryCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let mut history = History::new(connector);
        let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout());
        let mut is_empty = true;
        let print = |entries: &[Entry<'_>]| {
            for entry in entries {
                match *entry {
                    Entry::Change(change, login) => {
                        is_empty = false;
                        self.print(change, login, &mut out)?;
                    }
                    Entry::Gap(earlier, later) => print_message(&gap(earlier, later)),
                    Entry::Beginning(first) => {
                        print_message(&format!("the history begins at {first}"))
                    }
                }
            }
            Ok(out.flush()?)
        };
        let limit = self.limit.map_or(usize::MAX, |limit| limit as usize);
        tokio::select! {
            result = history.changes(&self.path, self.since, self.diff, limit, print) => result?,
            () = reader_closed() => return Err(Failure::OutputClosed),
        }

        if is_empty {
            if let Some(hint) = mounted::hints(std::slice::from_ref(&self.path)).pop() {
                return Err(Failure::with_code(hint, 1));
            }
            print_message(&format!("{}: no changes", self.path));
        }
        if let Some(notice) = history.notice {
            print_message(notice);
        }
        Ok(())
    }

    fn print(
        &self,
        change: &Change,
        login: Option<&Login>,
        out: &mut impl Write,
    ) -> std::io::Result<()> {
        if self.json {
            writeln!(out, "{}", format_json(&self.as_json(change, login)))
        } else {
            change.lines(login).iter().try_for_each(|line| writeln!(out, "{line}"))
        }
    }

    /// Zxids and sessions are strings, since many JSON parsers round 64-bit integers.
    fn as_json(&self, change: &Change, login: Option<&Login>) -> Value {
        let Change { point, action, path, sender, .. } = change;
        let mut object = json!({
            "time": format_time(point.time_ms),
            "zxid": point.zxid.to_string(),
            "action": action.verb(),
            "path": path,
            "sessionEnded": *action == Action::EndSession,
            "session": sender.ticket.session.to_string(),
            "server": sender.server,
            "key": login.and_then(Login::key),
            "identities": login.map(|login| &login.users),
            "address": login.and_then(|login| login.address),
            "reported": { "host": sender.reported_host, "uid": sender.reported_uid },
        });
        if self.diff {
            object["diff"] = change.differences().into();
        }
        object
    }
}
