//! `znoded history`: prints the changes at and below a znode from the files of a replica.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::Args;
use znodefs_common::history::{Change, Edge, Login, Selection};
use znodefs_common::program::{log, mounted};
use znodefs_common::timestamp::format_time;
use znodefs_wire::Zxid;

use super::report::describe::parse_path;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::history::listing::Listing;
use crate::history::timeline::{Timeline, describe_gap};
use crate::shared::clients;

/// The bytes of changes in memory. With less, a log of large values would be read many times.
const KEPT_LENGTH_MAX: usize = 512 << 20;

/// Arguments of `znoded history`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  znoded history /etc/znodefs/zoo.cfg /app | head       the last changes at and below /app
  znoded history --diff /var/lib/znodefs /app/db.conf   how one value has changed

Each line has the time in UTC, the zxid, the change, and who made it. A replica knows the keys and
addresses of its own clients only. While the ensemble runs, 'znode history' asks all replicas.")]
pub(crate) struct HistoryArguments {
    /// The zoo.cfg or dataDir of a replica, running or not
    #[arg(value_name = "CONFIG")]
    config: PathBuf,

    /// The znode, which need not exist any more
    #[arg(value_name = "PATH", value_parser = parse_path)]
    path: String,

    /// Show how values and ACLs have changed
    #[arg(long)]
    diff: bool,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
}

/// Runs `znoded history`.
pub(crate) fn run(arguments: &HistoryArguments) -> Result<(), ToolError> {
    let location = Location::find(&arguments.config, arguments.log_dir.as_deref())?;
    let timeline = Timeline::open(&location)?;
    let (top, has_contents) = (arguments.path.clone(), arguments.diff);
    let selection = Selection { top, through: Zxid(i64::MAX), since: None, has_contents };
    let listing = Listing {
        selection: &selection,
        viewer: None,
        floor: None,
        kept_length_max: KEPT_LENGTH_MAX,
    };
    let mut is_empty = true;
    timeline.warn_if_behind();
    for (position, span) in timeline.spans.iter().enumerate() {
        if position > 0
            && let Edge { begins, earlier: Some(earlier) } = timeline.edge_before(position - 1)?
        {
            log::message(format_args!("znoded: gap: {}", describe_gap(earlier, begins)));
        }
        listing.run(span, |changes| {
            is_empty &= changes.is_empty();
            print(&changes, &location)
        })?;
    }
    if is_empty {
        explain_empty(&timeline, &arguments.path)?;
    }
    Ok(())
}

/// Says whether a znode without changes exists at all.
fn explain_empty(timeline: &Timeline, path: &str) -> Result<(), ToolError> {
    let since = format!("since the history began at {}", format_time(timeline.oldest()?.1));
    let span = &timeline.spans[0];
    let tree = span.newest().and_then(|(zxid, _)| span.rebuild_part(zxid, path));
    if tree.is_ok_and(|tree| tree.node(path).is_none()) {
        log::message(format_args!("znoded: {path}: no such znode is known {since}"));
        for hint in mounted::hints(&[path.into()]) {
            log::message(format_args!("znoded: {hint}"));
        }
    } else {
        log::message(format_args!("znoded: no change of {path} {since}"));
    }
    Ok(())
}

fn print(changes: &[Change], location: &Location) -> Result<(), ToolError> {
    let sessions = changes.iter().map(|change| change.sender.ticket.session).collect();
    let records = clients::find(&location.data_path(), &sessions, || Ok::<_, ToolError>(()))?;
    let mut out = BufWriter::new(io::stdout().lock());
    for change in changes {
        let of_session = records.get(&change.sender.ticket.session).into_iter().flatten();
        let logins: Vec<Login> = of_session.cloned().map(Login::from).collect();
        let lines = change.lines(change.sender.login(&logins));
        lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
    }
    Ok(out.flush()?)
}
