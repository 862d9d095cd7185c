//! Retries a restore after lost connections and concurrent changes, and reports the state in which
//! a failure leaves the tree.

use std::time::Duration;

use znodefs_client::{Client, Error, escape};
use znodefs_common::subtree::{Checked, WriteError, Writer};
use znodefs_wire::ErrorCode;

use super::online::permission_hint;
use crate::error::tool::ToolError;
use crate::tools::report::progress::Progress;

/// Attempts in a row that get no further.
const ATTEMPTS_MAX: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Attempts<'c> {
    pub writer: Writer<'c>,
    failures: usize,
    /// The fewest operations that an attempt has found left to do.
    operations_min: usize,
}

impl<'c> Attempts<'c> {
    /// Calls `attempt`, which compares anew each time, until it succeeds. `incomplete` ends the
    /// message of a failure after some changes.
    pub(super) async fn retry<T>(
        client: &'c Client,
        incomplete: &str,
        mut attempt: impl AsyncFnMut(&mut Attempts<'c>) -> Result<T, WriteError>,
    ) -> Result<T, ToolError> {
        let mut attempts =
            Attempts { writer: Writer::new(client), failures: 0, operations_min: usize::MAX };
        let error = loop {
            let error = match attempt(&mut attempts).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let is_interruption = matches!(
                error.cause(),
                Some(Error::ConnectionLoss { .. } | Error::TimedOut { .. })
            );
            attempts.failures += 1;
            if attempts.failures == ATTEMPTS_MAX || !(error.is_race() || is_interruption) {
                break error;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        let is_clean = attempts.writer.remove_own_access().await.is_ok();
        let outcome = match (attempts.writer.has_written(), is_clean) {
            (false, _) => "nothing was changed",
            (true, true) => incomplete,
            (true, false) => "the restore is incomplete: repeat it with --replace",
        };
        let hint = match error.cause().and_then(Error::code) {
            Some(ErrorCode::NoAuth) => &permission_hint(client),
            Some(ErrorCode::Unimplemented) => {
                " (TTL znodes require extendedTypesEnabled=true on every replica)"
            }
            Some(ErrorCode::InvalidAcl) => " (the servers must support each scheme of the backup)",
            _ if error.is_race() => " (other clients change the subtree)",
            _ => "",
        };
        Err(ToolError::Failed(format!("{}{hint}; {outcome}", escape::whole(error))))
    }

    pub(super) async fn apply(&mut self, plans: Vec<Checked<'_>>) -> Result<(), WriteError> {
        let operations = plans.iter().map(Checked::count).sum();
        if operations < self.operations_min {
            self.operations_min = operations;
            self.failures = 0;
        }
        let progress = Progress::new("restoring", operations);
        for checked in plans {
            self.writer.apply(checked, || progress.step()).await?;
        }
        Ok(())
    }
}
