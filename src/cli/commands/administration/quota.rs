//! `znode quota`: shows, sets and removes quotas.

use std::io::Write;

use znodefs_client::Client;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::print_table;
use crate::cli::tree::quota::{self, Amounts};

/// Show, set or remove limits on the size of subtrees
///
/// A quota counts a znode and its descendants, and the bytes of their data. Above a soft limit the
/// servers log a warning. They reject changes above a hard limit if they have enforceQuota=true.
///
/// Only the net growth of a transaction counts, so a rename succeeds even at the limit.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode quota                                    show all quotas and their usage
  znode quota set /app --hard-count 10000 --hard-bytes 50000000
  znode quota set /app --hard-bytes none         remove one limit
  znode quota rm /app")]
#[command(args_conflicts_with_subcommands = true)]
pub struct QuotaCommand {
    /// Show the quotas of this znode, its ancestors and its descendants
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    #[command(subcommand)]
    action: Option<QuotaAction>,
}

#[derive(Debug, clap::Subcommand)]
enum QuotaAction {
    /// Set limits on an existing znode, and keep those not given; quotas cannot be nested
    #[command(after_help = "Example:\n  znode quota set /app --count 8000 --hard-count 10000")]
    Set {
        /// Top of the subtree
        #[arg(value_parser = parse_path)]
        path: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Remove a quota with all its limits
    #[command(after_help = "Example:\n  znode quota rm /app")]
    Rm {
        /// Top of the subtree
        #[arg(value_parser = parse_path)]
        path: String,
    },
}

#[derive(Debug, clap::Args)]
#[group(required = true)]
struct Limits {
    /// Soft limit on the number of znodes, or none
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    count: Option<Limit>,
    /// Soft limit on the bytes of data, or none
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    bytes: Option<Limit>,
    /// Hard limit on the number of znodes, or none
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    hard_count: Option<Limit>,
    /// Hard limit on the bytes of data, or none
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    hard_bytes: Option<Limit>,
}

#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

fn parse_limit(text: &str) -> Result<Limit, String> {
    match text.parse::<i64>().map(u64::try_from) {
        Ok(Ok(number)) => Ok(Limit(Some(number))),
        _ if text == "none" => Ok(Limit(None)),
        _ => Err("expected a whole number, or none".into()),
    }
}

impl Limits {
    fn apply_to(&self, amounts: &mut Amounts) {
        let changed = |new: Option<Limit>, old| new.map_or(old, |Limit(new)| new);
        *amounts = Amounts {
            count: changed(self.count, amounts.count),
            bytes: changed(self.bytes, amounts.bytes),
            hard_count: changed(self.hard_count, amounts.hard_count),
            hard_bytes: changed(self.hard_bytes, amounts.hard_bytes),
        };
    }
}

impl QuotaCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let from_root = |path| connector.path_from_root(path);
        let work = connector.with_root_session(async |client| match &self.action {
            Some(QuotaAction::Set { path, limits }) => {
                quota::set(client, &from_root(path), |amounts| limits.apply_to(amounts)).await?;
                if [limits.hard_count, limits.hard_bytes]
                    .iter()
                    .flatten()
                    .any(|limit| limit.0.is_some())
                {
                    warn_unless_enforced(client, &from_root(path)).await;
                }
                Ok(())
            }
            Some(QuotaAction::Rm { path }) => quota::remove(client, &from_root(path)).await,
            None => print(connector, &quota::find(client, &from_root(&self.path)).await?),
        });
        work.await
    }
}

async fn warn_unless_enforced(client: &Client, path: &str) {
    match quota::is_enforced(client, path).await {
        Ok(true) => {}
        Ok(false) => print_message(
            "warning: the servers do not enforce hard limits (set enforceQuota=true on each one)",
        ),
        Err(error) => print_message(&format!(
            "warning: cannot find out whether the servers have enforceQuota=true: {error}"
        )),
    }
}

fn print(connector: &Connector<'_>, quotas: &[quota::Quota]) -> Result<(), Failure> {
    let rows = quotas.iter().map(|quota::Quota { path, limits, usage, .. }| {
        let cell = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
        [
            connector.path_in_chroot(path).to_string(),
            cell(usage.count),
            cell(limits.count),
            cell(limits.hard_count),
            cell(usage.bytes),
            cell(limits.bytes),
            cell(limits.hard_bytes),
        ]
    });
    let mut out = std::io::stdout().lock();
    print_table(&mut out, ["PATH", "COUNT", "SOFT", "HARD", "BYTES", "SOFT", "HARD"], rows)?;
    Ok(out.flush()?)
}
