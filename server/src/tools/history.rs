//! `znoded history`: the changes at and below a path, newest first. The log can only be read
//! forwards, so the changes between two snapshots are collected in a `stack` and printed from there.

mod authors;
mod change;
mod stack;

use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::Args;
use znodefs::Zxid;
use znodefs::program::{log, mounted};
use znodefs::timestamp::format_time;
use znodefs::wire::filter::MARKER_PREFIX;
use znodefs_core::txn::Txn;

use super::data_dir::location::Location;
use super::data_dir::timeline::{Span, Timeline};
use super::error::ToolError;
use super::report::describe::{self, parse_path};
use authors::Authors;
use stack::Stack;

/// Arguments of `znoded history`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  znoded history /etc/znodefs/zoo.cfg /app | head       the last changes at and below /app
  znoded history --diff /var/lib/znodefs /app/db.conf   how one value has changed

Each line has the time in UTC, the zxid, the change, and who made it. A replica knows the addresses
and identities of its own clients, and the hosts of all mounts.")]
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
    let mut authors = Authors::read(&location.data_path());
    let mut out = BufWriter::new(io::stdout().lock());
    let mut is_empty = true;
    for (position, span) in timeline.spans.iter().enumerate() {
        match position {
            0 => timeline.warn_if_behind(),
            _ => log::message(format_args!("znoded: gap: {}", timeline.gap_after(position)?)),
        }
        for range in span.ranges() {
            let mut changes = collect(span, range, arguments, &mut authors)?;
            while let Some(change) = changes.pop()? {
                is_empty = false;
                change.write(&authors, &mut out)?;
            }
            out.flush()?;
        }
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
    let tree = span.newest().and_then(|(zxid, _)| span.rebuild(zxid));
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

/// Collects the changes in a range of the timeline.
fn collect(
    span: &Span,
    (after, through): (Zxid, Zxid),
    arguments: &HistoryArguments,
    authors: &mut Authors,
) -> Result<Stack, ToolError> {
    let top = &arguments.path;
    let is_wanted = |path: &str| {
        describe::is_below(path, top) && (top != "/" || !path.starts_with(MARKER_PREFIX))
    };
    let mut changes = Stack::default();
    // Only differences need the tree, and only from the first change on.
    let mut tree = None;
    let mut last = after;
    span.read(after, |txn: Txn| {
        if txn.zxid > through {
            return Ok(ControlFlow::Break(()));
        }
        authors.learn(&txn);
        let is_shown = describe::changed_paths(&txn).into_iter().any(is_wanted);
        if is_shown && arguments.diff && tree.is_none() {
            tree = Some(span.rebuild(last)?);
        }
        last = txn.zxid;
        if is_shown {
            for step in change::steps(&txn) {
                if let Some(change) = change::describe(&txn, &step, tree.as_ref(), is_wanted) {
                    changes.push(change)?;
                }
                // An earlier step of a multi may have changed the same znode.
                if let Some(tree) = &mut tree {
                    tree.apply(&step, &mut |_| {});
                }
            }
        } else if let Some(tree) = &mut tree {
            tree.apply(&txn, &mut |_| {});
        }
        Ok(if last < through { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(changes)
}
