//! `znode import`: makes a subtree equal to an exported text.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::PathBuf;

use znodefs_client::Client;
use znodefs_common::difference::changed_lines;
use znodefs_common::subtree::{Change, Plan};

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::{Progress, print_line};
use crate::cli::tree::import::{Import, failure, write};
use crate::cli::tree::text::{format_acl, format_data};

/// Create or update a subtree from the text of znode export
///
/// Checks the whole text, compares it with the tree, and sends only the differences. All creations,
/// deletions and data changes form one transaction if they fit into one request (about 1 MiB). The
/// ACLs of existing znodes are changed separately: they are narrowed before that transaction, and
/// widened after it. If an import is interrupted, run it again to complete it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode import /app app.znodes
  znode import --dry-run --prune /app app.znodes     show how the tree differs from the file
  znode export /app | znode import /copy

Missing parents of PATH are created. Znodes that cannot be read are left as they are and reported.

Exit status: 0 on success, also if --dry-run finds differences; 1 on failure; 2 on usage errors.")]
pub struct ImportCommand {
    /// Top of the subtree
    #[arg(value_parser = parse_path)]
    path: String,
    /// File to read [default: standard input, also for -]
    file: Option<PathBuf>,
    /// Print the differences and change nothing
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Delete znodes that are not in the text, except ephemeral ones, locks and their ancestors
    #[arg(long)]
    prune: bool,
    /// Ignore the ACLs in the text: keep existing ones, and make new znodes as private as their
    /// directories. New symbolic links remain links
    #[arg(long)]
    no_acl: bool,
    /// Continue even if hosts would gain access, or a saved access rule would not be restored
    #[arg(long)]
    force: bool,
}

impl ImportCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let (name, input): (_, Box<dyn BufRead>) = match &self.file {
            Some(file) if file.as_os_str() != "-" => {
                let name = file.display().to_string();
                let opened = File::open(file)
                    .map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))?;
                (name, Box::new(BufReader::new(opened)))
            }
            _ => ("standard input".into(), Box::new(std::io::stdin().lock())),
        };
        let length_max = connector.client_options()?.frame_length_max;
        let mut text = Import::read(input, &self.path, !self.no_acl, length_max)
            .map_err(|error| Failure::failed(format!("{name}: {error}")))?;
        if text.lacks_acls() {
            connector.with_session(async |client| text.complete_acls(client).await).await?;
        }
        let plan = connector.with_session(async |client| self.import(client, &text).await).await?;
        if self.dry_run {
            print_changes(&plan)?;
        }
        self.report(&plan)
    }

    async fn import<'a>(&self, client: &Client, text: &'a Import) -> Result<Plan<'a>, Failure> {
        let mut compared = Progress::new("compared");
        let mut plan = text.compare(client, self.prune, move || compared.advance()).await?;
        plan.is_forced = self.force;
        if !self.dry_run {
            let mut changed = Progress::new("changed");
            let incomplete = "the import is incomplete: repeat it to continue";
            write(client, &plan, incomplete, || changed.advance()).await?;
        }
        Ok(plan)
    }

    /// Prints what remains different.
    fn report(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let top = &self.path;
        if plan.ephemerals > 0 {
            print_message(&format!("{top}: ephemeral znodes kept: {}", plan.ephemerals));
        }
        for lock in &plan.locks {
            print_message(&format!("{lock}: may be a held lock, so it is left as it is"));
        }
        for path in &plan.rules {
            print_message(&format!("{path}: has a rule, so it is not deleted"));
        }
        for path in &plan.reset_counters {
            print_message(&format!(
                "{path}: the counter is too high to restore, so new sequential names can sort first"
            ));
        }
        if let Err(refusal) = plan.check_access() {
            print_message(&format!("the import would be refused: {refusal}"));
        } else {
            for warning in [plan.widening(), plan.exposure()].into_iter().flatten() {
                print_message(&format!("{top}: {warning}"));
            }
        }
        if plan.masked > 0 {
            print_message(&format!(
                "{top}: ACLs compared without their password hashes: {}",
                plan.masked
            ));
        }
        Failure::unreadable(&plan.unreadable, "left as it is")
    }
}

fn print_changes(plan: &Plan<'_>) -> Result<(), Failure> {
    let mut out = BufWriter::new(std::io::stdout());
    let lines_of = |value| match plan.archive.load(value) {
        Ok(data) => Ok(format_data(data.as_deref())),
        Err(error) => Err(failure(plan.archive, error)),
    };
    for (path, change) in &plan.changes {
        print_line(&mut out, format_args!("{} {path}", change.verb()))?;
        let Change::Update { data, acl } = change else { continue };
        if let Some(acl) = acl {
            print_difference(&mut out, &format_acl(&acl.old), &format_acl(&acl.new))?;
        }
        if let Some(data) = data {
            print_difference(&mut out, &lines_of(data.old)?, &lines_of(data.new)?)?;
        }
    }
    Ok(out.flush()?)
}

fn print_difference(out: &mut impl Write, old: &[String], new: &[String]) -> std::io::Result<()> {
    changed_lines(old, new).iter().try_for_each(|line| print_line(out, line))
}
