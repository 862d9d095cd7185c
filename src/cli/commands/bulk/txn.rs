//! `znode txn`: applies the operations on standard input atomically.

use std::collections::HashMap;
use std::io::{BufRead, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Bytes, BytesMut};
use clap::{CommandFactory, FromArgMatches, Parser};
use znodefs_client::escape::foreign;
use znodefs_client::{Client, Error, Operations};
use znodefs_common::program::output::without_password;
use znodefs_wire::request::{CreateRequest, put_request_below};
use znodefs_wire::{Acl, CreateMode, ErrorCode, Request, Response};

use crate::cli::arguments::{AclList, parse_acl, parse_path, parse_path_below_root};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::print_line;
use crate::cli::tree::privacy;
use crate::cli::tree::text::lines::{LineError, Lines};

/// More words than any operation has.
const WORDS_MAX: usize = 16;
const EXPANSION_HINT: &str =
    "the transaction is too large after the servers have replaced its 'auth' entries: split it";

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
znode has null data; -s appends a counter to its name. --base64 decodes DATA. Quote DATA that looks
like an option. All operations must fit into one request, about 1 MiB.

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
        let length_max = connector.client_options()?.frame_length_max;
        let operations = read(std::io::stdin().lock(), length_max)?;
        let requests = operations.iter().map(|(line, operation)| {
            operation.request().map_err(|reason| usage(LineError { line: *line, reason }))
        });
        let mut requests = requests.collect::<Result<Vec<_>, _>>()?;
        let failure = |error: Error| match &error {
            Error::MultiFailed { index, operation, path, .. } => {
                let line = operations.get(*index).map_or(0, |(line, _)| *line);
                let name = operation.name().trim_end_matches("Data").trim_end_matches('2');
                let cause = Failure::operation(path, error.clone(), |code| {
                    let is_repeated =
                        code == ErrorCode::InvalidAcl && has_earlier_acl(&operations, *index);
                    is_repeated.then(|| EXPANSION_HINT.into())
                });
                Failure::failed(format!(
                    "line {line}: {name} {}; nothing was changed",
                    cause.message()
                ))
            }
            _ => Failure::operation("transaction", error, |_| None),
        };
        let (_, results) = connector
            .with_session(async |client| {
                keep_private(client, &operations, &mut requests).await.map_err(failure)?;
                client.multi(requests).await.map_err(failure)
            })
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

/// Gives the znodes without `--acl` the ACL that `znode create` would.
async fn keep_private(
    client: &Client,
    operations: &[(usize, Operation)],
    requests: &mut [Request<'_>],
) -> Result<(), Error> {
    // By directory. The transaction may create some of them.
    let mut defaults = HashMap::<String, Vec<Acl>>::new();
    for ((_, operation), request) in operations.iter().zip(requests) {
        let (Operation::Create { path, acl, .. }, Request::Create(create)) = (operation, request)
        else {
            continue;
        };
        let for_children = if let Some(acl) = acl {
            if privacy::is_public(&acl.0) { Acl::open() } else { acl.0.clone() }
        } else {
            let parent = &path[..path.rfind('/').unwrap_or(0)];
            if !defaults.contains_key(parent) {
                defaults.insert(parent.into(), privacy::default_acl(client, path).await?);
            }
            create.acl.clone_from(&defaults[parent]);
            create.acl.clone()
        };
        defaults.insert(path.clone(), for_children);
    }
    Ok(())
}

/// Returns the operations with the numbers of their lines. Stops reading as soon as they cannot fit
/// into a request of `length_max` bytes.
fn read(input: impl BufRead, length_max: usize) -> Result<Vec<(usize, Operation)>, Failure> {
    let mut lines = Lines::new(input, length_max);
    let mut definition = Operation::command();
    let mut operations = Vec::new();
    let mut encoded = BytesMut::new();
    while let Some(line) = lines.next_line().map_err(usage)? {
        let invalid = |reason| usage(lines.error(reason));
        let operation = parse(&mut definition, &line).map_err(invalid)?;
        // Without the length of its frame, a request is a byte shorter than in a transaction.
        put_request_below(&mut encoded, 0, "", &operation.request().map_err(invalid)?);
        if encoded.len() - 4 * (operations.len() + 1) > length_max {
            return Err(Failure::too_large(format_args!("line {}", lines.number()), length_max));
        }
        operations.push((lines.number(), operation));
    }
    if operations.is_empty() {
        Err(usage(lines.error("no operation on standard input")))
    } else {
        Ok(operations)
    }
}

/// Returns whether the servers have accepted the ACL of an operation earlier in the transaction.
fn has_earlier_acl(operations: &[(usize, Operation)], index: usize) -> bool {
    let mut acls = operations.iter().take(index + 1).rev().map(|(_, operation)| match operation {
        Operation::Create { acl: Some(acl), .. } => Some(&acl.0),
        _ => None,
    });
    acls.next().flatten().is_some_and(|own| acls.any(|earlier| earlier == Some(own)))
}

fn usage(error: LineError) -> Failure {
    Failure::usage(error.to_string())
}

fn parse(definition: &mut clap::Command, line: &str) -> Result<Operation, String> {
    let mut lexer = shlex::Shlex::new(line);
    let words: Vec<String> = lexer.by_ref().take(WORDS_MAX).collect();
    if lexer.had_error {
        return Err("unfinished quote or escape".into());
    }
    let matches = definition.try_get_matches_from_mut(&words);
    let operation = matches.and_then(|matches| Operation::from_arg_matches(&matches));
    let operation = operation.map_err(|error| {
        let text = without_password(error).to_string();
        let reason = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
        // The value may be cut, but not the way to correct it.
        let (problem, cause) = reason.split_once(">': ").unwrap_or((&reason, ""));
        if cause.is_empty() {
            format!("{} (see 'znode txn --help')", foreign(problem))
        } else {
            format!("{}>': {cause:.400}", foreign(problem))
        }
    })?;
    if let Operation::Create { data: Some(data), .. } | Operation::Set { data: Some(data), .. } =
        &operation
        && looks_like_option(data)
        && line.split_whitespace().take_while(|word| *word != "--").any(|word| word == data)
    {
        return Err(format!("unknown option '{}' (to store it as data, quote it)", foreign(data)));
    }
    Ok(operation)
}

/// Returns whether a word is `--name…` or `-n`.
fn looks_like_option(word: &str) -> bool {
    matches!(word.as_bytes(), [b'-', b'-', letter, ..] | [b'-', letter] if letter.is_ascii_alphabetic())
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
                let (mode, counter) = if *sequential {
                    (CreateMode::PersistentSequential, "0")
                } else {
                    (CreateMode::Persistent, "")
                };
                znodefs_wire::path::validate(&format!("{path}{counter}")).map_err(|error| {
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
