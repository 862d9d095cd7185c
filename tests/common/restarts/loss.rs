//! Decides whether a round with restarts is inconclusive: a client lost its connection during a
//! request and reported an unknown outcome, as its contract allows.
//!
//! That report must be what stops the test. A test that continues after it can still fail.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// How kazoo and zkCli.sh, and `znode`, report an unknown outcome of any request. zkCli.sh's
/// `deleteall` ignores the error, so that only the event shows it. `znode lock -n` waits only a second
/// for the answer of a member that may have been killed.
const OF_CLIENTS: [&str; 4] = [
    "ConnectionLoss",
    "the operation may have been applied",
    "state:Disconnected",
    "no server answered within 0 s",
];

/// ETIMEDOUT in the words of the C library. A quorum returns within the session timeout, so a mount
/// must complete every call, whatever replies are lost.
const OF_MOUNTS: &str = "Connection timed out";

/// How a round ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// With the client's report.
    Inconclusive(String),
    /// With the message of the panic.
    Failed(String),
}

/// The state of a running round.
#[derive(Default)]
struct Round {
    /// The unknown outcome that the latest client to finish has reported.
    latest: Option<String>,
}

thread_local! {
    static ROUND: RefCell<Option<Round>> = const { RefCell::new(None) };
}

/// The payload that ends an inconclusive test. Not a panic message, which would be reported as a
/// failure.
struct Inconclusive(String);

/// Runs a test once.
pub(super) fn judge(test: impl FnOnce()) -> Verdict {
    ROUND.set(Some(Round::default()));
    let outcome = catch_unwind(AssertUnwindSafe(test));
    let latest = ROUND.take().and_then(|round| round.latest);
    let Err(panic) = outcome else { return Verdict::Passed };
    if let Some(Inconclusive(reason)) = panic.downcast_ref() {
        return Verdict::Inconclusive(reason.clone());
    }
    let message = message_of(&*panic);
    match latest.or_else(|| unknown_outcome(message)) {
        Some(report) => Verdict::Inconclusive(report),
        None => Verdict::Failed(message.to_string()),
    }
}

/// Ends the running test as inconclusive.
pub(crate) fn inconclusive(reason: String) -> ! {
    std::panic::resume_unwind(Box::new(Inconclusive(reason)))
}

/// Records the output of a client that has finished. It replaces that of earlier clients.
pub(crate) fn client_finished(output: &str) {
    ROUND.with_borrow_mut(|round| {
        // Commands that clean up after a panic do not change its cause.
        if let Some(round) = round
            && (round.latest.is_none() || !std::thread::panicking())
        {
            round.latest = unknown_outcome(output);
        }
    });
}

/// Ends the round as inconclusive if a script, all of whose steps the test relies on, has reported
/// an unknown outcome.
pub(crate) fn require_known_outcome(errors: &str) {
    let is_running = ROUND.with_borrow(Option::is_some) && !std::thread::panicking();
    if let Some(report) = unknown_outcome(errors).filter(|_| is_running) {
        inconclusive(report);
    }
}

/// Returns the first line that reports an unknown outcome, unless a line reports one that the
/// contract forbids.
fn unknown_outcome(output: &str) -> Option<String> {
    // Messages of panics quote the output of commands.
    let output = output.replace("\\n", "\n").replace('"', "\n");
    let is_report = |line: &str| OF_CLIENTS.iter().any(|text| line.contains(text));
    if output.lines().any(|line| line.contains(OF_MOUNTS) && !is_report(line)) {
        return None;
    }
    output.lines().find(|line| is_report(line)).map(str::to_string)
}

fn message_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Background, Ran, Shell, wait_until};

    const UNKNOWN: &str = "znode: create /d: the operation may have been applied";

    fn complain(message: &str, code: i32) -> Ran {
        Shell::new(Path::new("/")).sh(&format!("echo '{message}' >&2; exit {code}"))
    }

    #[test]
    fn an_allowed_error_that_stops_the_test_is_inconclusive() {
        let expected = Verdict::Inconclusive(UNKNOWN.into());
        assert_eq!(judge(|| drop(complain(UNKNOWN, 1).ok())), expected);
        assert_eq!(judge(|| drop(complain(UNKNOWN, 0).ok())), expected);
        assert_eq!(judge(|| assert_eq!(complain(UNKNOWN, 1).code, 0)), expected);
        assert_eq!(judge(|| panic!("{UNKNOWN}")), expected);
    }

    #[test]
    fn a_background_client_that_an_allowed_error_has_ended_is_inconclusive() {
        let verdict = judge(|| {
            let mut client = Background::start(Path::new("/"), &format!("echo {UNKNOWN}; exit 1"));
            assert_eq!(client.code(), 0);
        });
        assert_eq!(verdict, Verdict::Inconclusive(UNKNOWN.into()));
    }

    #[test]
    fn an_allowed_error_does_not_excuse_a_later_failure() {
        let verdict = judge(|| {
            complain(UNKNOWN, 1);
            complain("", 0).ok();
            panic!("a write is lost");
        });
        assert_eq!(verdict, Verdict::Failed("a write is lost".into()));
    }

    #[test]
    fn the_log_of_a_running_process_excuses_nothing() {
        let verdict = judge(|| {
            let script = format!("echo {UNKNOWN}; exec sleep 600");
            let process = Background::start(Path::new("/"), &script);
            wait_until("it logs", std::time::Duration::from_secs(60), || process.has_said(UNKNOWN));
            panic!("a write is lost");
        });
        assert_eq!(verdict, Verdict::Failed("a write is lost".into()));
    }

    #[test]
    fn a_timeout_of_a_mount_is_a_failure() {
        for command in ["cat: f", "mkdir: cannot create directory d", "bash: f"] {
            let message = format!("{command}: Connection timed out");
            for output in [format!("{UNKNOWN}\n{message}"), message] {
                let verdict = judge(|| drop(complain(&output, 1).ok()));
                assert!(matches!(verdict, Verdict::Failed(_)), "{verdict:?}");
            }
        }
        let error = std::io::Error::from_raw_os_error(libc::ETIMEDOUT);
        assert!(matches!(judge(|| panic!("{error:?}")), Verdict::Failed(_)));
    }

    #[test]
    fn a_test_that_handles_an_allowed_error_passes() {
        assert_eq!(judge(|| drop(complain(UNKNOWN, 1).fails("applied"))), Verdict::Passed);
    }
}
