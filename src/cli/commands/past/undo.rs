//! `znode undo`: restores the earlier values of a subtree.

use std::io::{BufWriter, IsTerminal, Write};

use znodefs_client::Client;
use znodefs_common::history::{Extent, Moment, is_bookkeeping};

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::history::History;
use crate::cli::output::print_line;
use crate::cli::tree::undo::{Goal, Undo};

/// Restore the values that a subtree had earlier
///
/// Lists the changes, asks for confirmation, and applies them with your own permissions. The undo
/// fails if a listed znode has changed in the meantime. Its last line of output shows how to
/// reverse it.
///
/// An existing znode gets its old ACL back only if the old ACL is more restrictive. Ephemeral
/// znodes are never changed. Znodes that may be locks, or may hold the keys of 'znode fs flock
/// --once', are skipped unless PATH is exactly that znode.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode undo /app --to 10m --dry-run
  znode undo /app/config --to 0x100000007     the value after this transaction of znode history

Exit status: 0 on success, also if nothing differs; 1 on failure, or if you decline; 2 on usage errors.")]
pub struct UndoCommand {
    /// Top of the subtree, which need not exist any more
    #[arg(value_parser = parse_path)]
    path: String,
    /// The moment to return to: a zxid, a time such as '2026-12-26 10:15', or an age such as 10m
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    to: Moment,
    /// List the changes and make none
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Also delete the znodes that were created since
    #[arg(long)]
    prune: bool,
    /// Continue even if a rule now lets more hosts read the old values, or a deleted rule would not
    /// be restored
    #[arg(long)]
    force: bool,
}

impl UndoCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let top = connector.path_from_root(&self.path);
        if is_bookkeeping(&top) {
            return Err(Failure::usage(format!("{top} belongs to the servers or the mounts")));
        }
        let past = History::new(connector).state(&self.path, self.to, Extent::ForUndo).await?;
        let goal = Goal::new(&top, &past)?;
        if let Some(explanation) = self.to.explanation() {
            print_message(&explanation);
        }

        let plan = async |client: &Client| {
            let mut undo = Undo::plan(client, &goal, self.prune).await?;
            undo.plan.is_forced = self.force;
            let transactions = undo.check(client).await;
            Ok((undo, transactions))
        };
        let (undo, transactions) = connector.with_root_session(plan).await?;
        if past.znodes.is_empty() && undo.plan.changes.is_empty() {
            let hint =
                if undo.skipped.is_empty() || self.prune { "" } else { " (--prune deletes it)" };
            return Err(Failure::failed(format!(
                "{}: did not exist at {}{hint}",
                self.path, self.to
            )));
        }
        list(connector, &undo)?;
        if undo.plan.changes.is_empty() {
            print_message(&format!("{}: nothing to undo", self.path));
            return Ok(());
        }
        if let count @ 2.. = transactions? {
            print_message(&format!(
                "this needs {count} transactions, so others may see it half done"
            ));
        }
        if self.dry_run {
            return Ok(());
        }
        if !self.yes {
            confirm(undo.plan.changes.len())?;
        }
        self.apply(connector, &undo).await
    }

    async fn apply(&self, connector: &Connector<'_>, undo: &Undo<'_>) -> Result<(), Failure> {
        let reverse = undo.reverse(connector, &self.path);
        let incomplete = format!("the undo is incomplete: repeat it, or reverse it with {reverse}");
        connector.with_root_session(async |client| undo.apply(client, &incomplete).await).await?;
        Ok(print_line(
            &mut std::io::stdout(),
            format_args!("done; to reverse it and all later changes there: {reverse}"),
        )?)
    }
}

/// Prints the changes and what is skipped. Nothing is changed if nobody reads that.
fn list(connector: &Connector<'_>, undo: &Undo<'_>) -> Result<(), Failure> {
    let mut out = BufWriter::new(std::io::stdout());
    let mut lines = Vec::new();
    for (path, change) in &undo.plan.changes {
        lines.push(format!("{} {}", change.verb(), connector.path_in_chroot(path)));
        lines.extend(undo.differences(change)?.iter().map(|line| format!("  {line}")));
    }
    for (path, skip) in &undo.skipped {
        lines.push(format!("skip {}: {skip}", connector.path_in_chroot(path)));
    }
    let printed =
        lines.iter().try_for_each(|line| print_line(&mut out, line)).and_then(|()| out.flush());
    printed.map_err(|error| {
        Failure::failed(format!("cannot list the changes: {error}; nothing was changed"))
    })?;
    for warning in [undo.plan.widening(), undo.plan.exposure()]
        .into_iter()
        .flatten()
        .filter(|_| undo.plan.is_forced)
    {
        print_message(&warning);
    }
    Ok(())
}

fn confirm(count: usize) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(Failure::usage("nothing was changed: without a terminal, add --yes"));
    }
    let changes = if count == 1 { "this change".into() } else { format!("these {count} changes") };
    write!(std::io::stderr(), "Make {changes}? [y/N] ")?;
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        Ok(())
    } else {
        Err(Failure::with_code("nothing was changed", 1))
    }
}
