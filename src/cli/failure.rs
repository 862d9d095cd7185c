//! Errors of commands: message and exit code. Messages have the form `PATH: what failed (how to fix
//! it)`.

use std::process::ExitCode;
use std::sync::OnceLock;

use znodefs_client::tls::ClientTls;
use znodefs_client::{Error, FailureKind};
use znodefs_common::connection::{REFUSAL_CAUSES, SettingError};
use znodefs_common::subtree::has_role;
use znodefs_wire::{ErrorCode, OpCode};

use super::output::{printable, shell_word};

/// The TLS identity of this process. It selects the hint in the message for a denied request.
pub static IDENTITY: OnceLock<ClientTls> = OnceLock::new();

/// Returns what to append to a message about the rights of this process's key.
pub fn key_note() -> &'static str {
    IDENTITY.get().map_or("", ClientTls::origin_note)
}

#[derive(Debug)]
pub enum Failure {
    /// Exit code 1.
    Failed(String),
    /// An operation has failed with `NoAuth`. Exit code 1.
    Denied(String),
    WithCode(String, u8),
    /// Exit code 2.
    Usage(String),
    /// The reader closed standard output, as `head` does. Exit code 0, without a message.
    OutputClosed,
}

impl Failure {
    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::Failed(message.into())
    }

    pub fn with_code(message: impl Into<String>, code: u8) -> Failure {
        Failure::WithCode(message.into(), code)
    }

    /// Returns a usage error that clap did not detect.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::Usage(message.into())
    }

    /// Returns the failure of an input that does not fit into a request of `limit` bytes.
    pub fn too_large(input: impl std::fmt::Display, limit: usize) -> Failure {
        Failure::Failed(format!(
            "{input}: request too large: client limit {limit} bytes (set JUTE_MAXBUFFER to the \
             servers' jute.maxbuffer)"
        ))
    }

    /// Returns the failure to open a session.
    pub fn connecting(error: Error) -> Failure {
        let has_fix = |kind: FailureKind| {
            use FailureKind::{ClosedInHandshake, DiskFull, Tls};
            kind.is_rejection() || matches!(kind, ClosedInHandshake | DiskFull | Tls)
        };
        let hint = match &error {
            Error::NoServer { attempts, .. }
                if attempts.iter().any(|(_, failure)| failure.kind() == FailureKind::Closed) =>
            {
                &format!(
                    " ({REFUSAL_CAUSES}; or that address leads to no client port: check --servers)"
                )
            }
            Error::NoServer { attempts, .. }
                if attempts.iter().all(|(_, failure)| has_fix(failure.kind())) =>
            {
                ""
            }
            Error::NoServer { .. } => {
                " (is a server running there? set other servers with --servers or ZNODE_SERVERS)"
            }
            _ => "",
        };
        Failure::Failed(format!("{error}{hint}"))
    }

    /// Returns the failure of an operation on a znode. `hint` says how to fix errors that are
    /// specific to the command.
    pub fn operation(
        path: &str,
        error: Error,
        hint: impl FnOnce(ErrorCode) -> Option<String>,
    ) -> Failure {
        let Some(code) = error.code() else { return Failure::Failed(error.to_string()) };
        let message = match hint(code).or_else(|| limit_hint(&error)).or_else(|| general_hint(code))
        {
            Some(hint) => format!("{path}: {code} ({hint})"),
            None => format!("{path}: {code}"),
        };
        if code == ErrorCode::NoAuth {
            Failure::Denied(message + key_note())
        } else {
            Failure::Failed(message)
        }
    }

    /// Prints all failures but the last, and returns that.
    pub fn last_of(failures: impl IntoIterator<Item = Failure>) -> Result<(), Failure> {
        let last = failures.into_iter().reduce(|earlier, later| {
            print_message(earlier.message());
            later
        });
        last.map_or(Ok(()), Err)
    }

    /// Reports znodes that the client may not read, with the `consequence` for each.
    pub fn unreadable(paths: &[String], consequence: &str) -> Result<(), Failure> {
        let hint = general_hint(ErrorCode::NoAuth).unwrap_or_default();
        let message =
            |path| format!("{path}: cannot be read, so it is {consequence} ({hint}){}", key_note());
        Failure::last_of(paths.iter().map(message).map(Failure::Failed))
    }

    /// Returns the message; empty if there is none to print.
    pub fn message(&self) -> &str {
        match self {
            Failure::Failed(message)
            | Failure::Denied(message)
            | Failure::WithCode(message, _)
            | Failure::Usage(message) => message,
            Failure::OutputClosed => "",
        }
    }

    /// Prints the message and returns the exit code.
    pub fn report(self) -> ExitCode {
        if !self.message().is_empty() {
            print_message(self.message());
        }
        ExitCode::from(match self {
            Failure::Failed(_) | Failure::Denied(_) => 1,
            Failure::WithCode(_, code) => code,
            Failure::Usage(_) => 2,
            Failure::OutputClosed => 0,
        })
    }
}

/// Prints a message to standard error. Escapes control characters, since messages quote text from
/// servers and other clients.
pub fn print_message(message: &str) {
    // Goes through the log, which does not block: a stalled reader must not delay the renewal of a
    // lock.
    znodefs_common::program::log::message(format_args!("znode: {}", printable(message)));
}

/// Returns how to fix a missing znode. A path on a mount gets another hint.
pub fn no_node_hint(path: &str, code: ErrorCode) -> Option<String> {
    (code == ErrorCode::NoNode
        && znodefs_common::program::mounted::hints(&[path.into()]).is_empty())
    .then(|| format!("use 'znode create {}' to create it", shell_word(path)))
}

/// Names the limit behind `QuotaExceeded`, if the request shows that it is not a quota.
fn limit_hint(error: &Error) -> Option<String> {
    use OpCode::{AddWatch, Exists, GetChildren, GetChildren2, GetData, SetWatches, SetWatches2};
    let Error::Service { code: ErrorCode::QuotaExceeded, operation, .. } = error else {
        return None;
    };
    let sets_watch = matches!(
        operation,
        AddWatch | Exists | GetChildren | GetChildren2 | GetData | SetWatches | SetWatches2
    );
    sets_watch.then(|| {
        "the clients at this address have too many watches: end some, or raise the servers' \
         maxWatchesPerAddress"
            .into()
    })
}

/// Returns how to fix errors that have the same cause in every command.
fn general_hint(code: ErrorCode) -> Option<String> {
    let hint = match code {
        ErrorCode::NoAuth if has_role(IDENTITY.get()) => {
            "an administrator can show and change who has access with 'znode access'"
        }
        ErrorCode::NoAuth => {
            "authenticate with --credentials FILE, --auth or a certificate with another role"
        }
        ErrorCode::SessionClosedRequireSaslAuth => {
            "the server requires authentication: use --credentials FILE, for example with a line \
             sasl:USER:PASSWORD"
        }
        ErrorCode::InvalidAcl => {
            "the servers accept at most 1000 entries, with schemes and IDs that they know; the \
             scheme 'auth' requires --credentials or --auth"
        }
        ErrorCode::SystemError => "the server's disk may be full: see 'znode ensemble status'",
        ErrorCode::NotReadOnly => "the server has no quorum; try again later",
        ErrorCode::QuotaExceeded => {
            "see 'znode quota'; if the tree has reached maxTreeBytes, see 'znode ls --sizes'"
        }
        ErrorCode::ThrottledOp => {
            "the server is overloaded, or the reply would exceed its jute.maxbuffer"
        }
        _ => return None,
    };
    Some(hint.into())
}

impl From<SettingError> for Failure {
    fn from(error: SettingError) -> Failure {
        Failure::usage(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    /// Converts an error of standard output.
    fn from(error: std::io::Error) -> Failure {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::Failed(format!("cannot write to standard output: {error}")),
        }
    }
}
