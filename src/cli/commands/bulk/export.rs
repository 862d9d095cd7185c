//! `znode export`: prints a subtree as text.

use std::io::{BufWriter, IsTerminal, Write};

use znodefs_common::history::{Extent, Moment};

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::history::History;
use crate::cli::output::Progress;
use crate::cli::tree::export::{Omissions, Source, export};

/// Print a subtree as text for znode import
///
/// Prints the data and ACLs of PATH and its descendants, sorted, with paths relative to PATH.
/// Ephemeral znodes and lock directories are left out and counted on standard error. An export of /
/// leaves out /zookeeper. Without --at, the export is not a consistent snapshot, since the znodes
/// are read at different times.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode export /app > app.new && mv app.new app.znodes
  znode -s old:2181 export /app | znode -s new:2181 import /app

Fails at a znode that cannot be read, or whose ACL the servers show without password hashes. The
text then lacks its last line, and znode import rejects it.")]
pub struct ExportCommand {
    /// Top of the subtree
    #[arg(value_parser = parse_path)]
    path: String,
    /// Leave out ACLs; an import then keeps existing ones, and new znodes are open to everyone.
    /// Symbolic links become files
    #[arg(long)]
    no_acl: bool,
    /// Print the subtree as it was then, at one instant: a zxid, a time such as '2026-12-26 10:15',
    /// or an age such as 10m
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
}

impl ExportCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout());
        let mut progress = (!out.get_ref().is_terminal()).then(|| Progress::new("exported"));
        // The lines have no control characters.
        let write = |lines: &[String]| {
            if let Some(progress) = &mut progress {
                progress.advance();
            }
            Ok(lines.iter().try_for_each(|line| writeln!(out, "{line}"))?)
        };
        let source = match self.at {
            Some(at) => Source::Past(
                History::new(connector).existing(&self.path, at, Extent::Subtree).await?,
            ),
            None => Source::Present,
        };
        let export =
            async |client: &_| export(client, source, &self.path, !self.no_acl, write).await;
        let Omissions { ephemerals, links } = connector.with_session(export).await?;
        drop(progress);
        out.flush()?;
        if ephemerals > 0 {
            print_message(&format!("{}: ephemeral znodes left out: {ephemerals}", self.path));
        }
        if links > 0 {
            print_message(&format!(
                "{}: symbolic links exported as files: {links} (their type is stored in the ACL; \
                 to keep it, use --no-acl only with znode import)",
                self.path
            ));
        }
        Ok(())
    }
}
