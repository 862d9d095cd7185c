//! `znode txn`: applies the operations on standard input atomically.

use std::io::{BufRead, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::Parser;
use znodefs::client::{Error, Operations};
use znodefs::escape::foreign;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{Request, Response};
use znodefs::{Acl, CreateMode};

use crate::cli::arguments::{AclList, parse_acl, parse_path, parse_path_below_root};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::print_line;
use crate::cli::tree::text::lines::{LineError, Lines};

/// Apply the operations on standard input as one transaction
///
/// Either all operations take effect or none. Prints the path of each created znode. If an
/// operation fails, the message names its line.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Operations, one per line:
  create [-s] [--acl SCHEME:ID:PERMISSIONS,…] [--base64] PATH [DATA]
  set [--version N] [--base64] PATH DATA
  set [--version N] --null PATH
  delete [--version N] PATH
  check [--version N] PATH       fail unless PATH exists, and has this version
Words are quoted as in a shell, and nothing is expanded. # starts a comment. Without DATA, a new
znode has null data; -s appends a counter to its name. --base64 decodes DATA.

Example:
  znode txn <<END
  check --version 3 /app/config
  set /app/mode 'read only'
  create -s /app/log/entry- 'switched'
  delete /app/writer
  END

Exit status: 0 on success; 1 if an operation fails; 2 on usage errors, also in the input.")]
pub struct TxnCommand {}

/// A line of the input.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum Operation {
    Create {
        path: String,
        #[arg(allow_hyphen_values = true)]
        data: Option<String>,
        #[arg(short, long)]
        sequential: bool,
        #[arg(long, value_parser = parse_acl)]
        acl: Option<AclList>,
        #[arg(long)]
        base64: bool,
    },
    Set {
        #[arg(value_parser = parse_path)]
        path: String,
        #[arg(allow_hyphen_values = true, required_unless_present = "null")]
        data: Option<String>,
        #[arg(long, conflicts_with = "data")]
        null: bool,
        #[arg(long)]
        version: Option<i32>,
        #[arg(long)]
        base64: bool,
    },
    #[command(alias = "rm")]
    Delete {
        #[arg(value_parser = parse_path_below_root)]
        path: String,
        #[arg(long)]
        version: Option<i32>,
    },
    Check {
        #[arg(value_parser = parse_path)]
        path: String,
        #[arg(long)]
        version: Option<i32>,
    },
}

impl TxnCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let usage = |error: LineError| Failure::usage(error.to_string());
        let length_max = connector.client_options()?.frame_length_max;
        let operations = read(std::io::stdin().lock(), length_max).map_err(usage)?;
        let requests = operations.iter().map(|(line, operation)| {
            operation.request().map_err(|reason| usage(LineError { line: *line, reason }))
        });
        let requests = requests.collect::<Result<Vec<_>, _>>()?;
        let failure = |error: Error| match &error {
            Error::MultiFailed { index, operation, path, .. } => {
                let line = operations.get(*index).map_or(0, |(line, _)| *line);
                let name = operation.name().trim_end_matches("Data").trim_end_matches('2');
                let cause = Failure::operation(path, error.clone(), |_| None);
                Failure::failed(format!(
                    "line {line}: {name} {}; nothing was changed",
                    cause.message()
                ))
            }
            _ => Failure::operation("transaction", error, |_| None),
        };
        let (_, results) = connector
            .with_session(async |client| client.multi(requests).await.map_err(failure))
            .await?;
        let mut out = std::io::stdout().lock();
        for result in results {
            if let Response::Created { path, .. } | Response::Path(path) = result {
                print_line(&mut out, path)?;
            }
        }
        Ok(out.flush()?)
    }
}

/// Returns the operations with the numbers of their lines.
fn read(input: impl BufRead, length_max: usize) -> Result<Vec<(usize, Operation)>, LineError> {
    let (mut lines, mut operations) = (Lines::new(input, length_max), Vec::new());
    while let Some(line) = lines.next_line()? {
        let words = shlex::split(&line).ok_or_else(|| lines.error("unfinished quote or escape"))?;
        let operation = Operation::try_parse_from(words).map_err(|error| {
            let text = error.to_string();
            let reason =
                text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
            lines.error(format!("{} (see 'znode txn --help')", foreign(reason)))
        })?;
        operations.push((lines.number(), operation));
    }
    match operations.is_empty() {
        true => Err(lines.error("no operation on standard input")),
        false => Ok(operations),
    }
}

impl Operation {
    fn request(&self) -> Result<Request<'_>, String> {
        let decode = |data: &Option<String>, is_base64: bool| match data {
            Some(data) if is_base64 => {
                BASE64.decode(data).map(|data| Some(data.into())).map_err(|_| "invalid base64")
            }
            data => Ok(data.clone().map(Bytes::from)),
        };
        Ok(match self {
            Operation::Create { path, data, sequential, acl, base64 } => {
                let (mode, counter) = match sequential {
                    true => (CreateMode::PersistentSequential, "0"),
                    false => (CreateMode::Persistent, ""),
                };
                znodefs::path::validate(&format!("{path}{counter}")).map_err(|error| {
                    format!("invalid path '{}': {}", foreign(path), error.reason)
                })?;
                let acl = acl.as_ref().map_or_else(Acl::open, |acl| acl.0.clone());
                Request::Create(CreateRequest::new(path, decode(data, *base64)?, acl, mode, 0))
            }
            Operation::Set { path, data, version, base64, .. } => Request::SetData {
                path,
                data: decode(data, *base64)?,
                version: version.unwrap_or(-1),
            },
            Operation::Delete { path, version } => {
                Request::Delete { path, version: version.unwrap_or(-1) }
            }
            Operation::Check { path, version } => {
                Request::Check { path, version: version.unwrap_or(-1) }
            }
        })
    }
}
