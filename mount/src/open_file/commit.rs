//! Commits the changes of an open file with one `setData`. Retries with the newest value if the
//! changes do not depend on what was read. Independent of inodes and handles.

use bytes::Bytes;
use znodefs::client::{Error, Operations};
use znodefs::wire::FRAME_LENGTH_MAX_DEFAULT;
use znodefs::{ErrorCode, Stat};

use crate::open_file::changes::Changes;
use crate::open_file::{Commit, Value};
use crate::service::Znodes;

/// Why a commit failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Another client has changed the value that was read.
    #[error("the value has changed since it was read")]
    Stale,
    /// The new value is longer than a znode allows.
    #[error("value too large")]
    TooLarge,
    /// The file was deleted or replaced.
    #[error("the file no longer exists")]
    Gone,
    /// The server rejected the request.
    #[error("{0}")]
    Service(#[from] Error),
}

/// A committed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommittedValue {
    /// The value and its version.
    pub value: Value,
    /// The znode's stat after the commit.
    pub stat: Stat,
}

/// Commits changes to a znode. Retries after a lost connection if the result can be determined or
/// does not matter.
pub(crate) async fn commit(
    znodes: &Znodes,
    path: &str,
    commit: &Commit,
    length_max: usize,
) -> Result<CommittedValue, CommitError> {
    match commit {
        Commit::Replace(data) => replace(znodes, path, data).await,
        Commit::Modify { changes, base } => {
            modify(znodes, path, changes, base.clone(), length_max).await
        }
        Commit::ReadModify { changes, base } => {
            let mut attempt = CommitAttempt::new(changes, base.clone(), length_max)?;
            loop {
                match attempt.make(znodes, path).await? {
                    CommitOutcome::Done(committed) => return Ok(committed),
                    CommitOutcome::Overtaken => return Err(CommitError::Stale),
                    CommitOutcome::Unknown => {}
                }
            }
        }
    }
}

async fn replace(znodes: &Znodes, path: &str, data: &Bytes) -> Result<CommittedValue, CommitError> {
    let mut losses = 0;
    loop {
        match znodes.set_data(path, Some(data.clone()), None).await {
            Ok(stat) => {
                let value = Value { data: data.clone(), version: stat.version };
                return Ok(CommittedValue { value, stat });
            }
            // Setting the same value twice is harmless.
            Err(Error::ConnectionLoss { .. }) => {
                losses += 1;
                check_losses(losses, data)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Applies changes to the newest value, starting with `base`, and retries after concurrent changes.
pub(crate) async fn modify(
    znodes: &Znodes,
    path: &str,
    changes: &Changes,
    base: Option<Value>,
    length_max: usize,
) -> Result<CommittedValue, CommitError> {
    let mut base = base;
    loop {
        let newest = match base.take() {
            Some(base) => base,
            None => newest(znodes, path).await?,
        };
        let mut attempt = CommitAttempt::new(changes, newest, length_max)?;
        loop {
            match attempt.make(znodes, path).await? {
                CommitOutcome::Done(committed) => return Ok(committed),
                CommitOutcome::Overtaken => break,
                CommitOutcome::Unknown => {}
            }
        }
    }
}

async fn newest(znodes: &Znodes, path: &str) -> Result<Value, Error> {
    let (data, stat) = znodes.get_data(path, false).await?;
    Ok(Value { data: data.unwrap_or_default(), version: stat.version })
}

/// Gives up on large values after repeated losses: a server closes the connection without an answer
/// if a request exceeds its `jute.maxbuffer`.
fn check_losses(losses: u32, data: &Bytes) -> Result<(), CommitError> {
    /// More than a restart of each of three servers causes.
    const LOSSES_MAX: u32 = 4;
    match losses >= LOSSES_MAX && data.len() > FRAME_LENGTH_MAX_DEFAULT {
        true => Err(CommitError::TooLarge),
        false => Ok(()),
    }
}

/// A conditional `setData`.
struct CommitAttempt {
    result: Bytes,
    /// The offset of the new bytes in `result`, if the change only appends.
    appended_at: Option<usize>,
    version: i32,
    /// How many requests were lost with their connections. They may have succeeded.
    losses: u32,
}

enum CommitOutcome {
    Done(CommittedValue),
    /// Another client has changed the znode.
    Overtaken,
    /// The connection was lost.
    Unknown,
}

impl CommitAttempt {
    fn new(
        changes: &Changes,
        base: Value,
        length_max: usize,
    ) -> Result<CommitAttempt, CommitError> {
        if changes.length(base.data.len()) > length_max {
            return Err(CommitError::TooLarge);
        }
        let result = changes.apply(&base.data).into();
        let appended_at = changes.is_append().then_some(base.data.len());
        Ok(CommitAttempt { result, appended_at, version: base.version, losses: 0 })
    }

    async fn make(&mut self, znodes: &Znodes, path: &str) -> Result<CommitOutcome, CommitError> {
        match znodes.set_data(path, Some(self.result.clone()), Some(self.version)).await {
            Ok(stat) => Ok(self.done(stat)),
            Err(Error::ConnectionLoss { .. }) => {
                self.losses += 1;
                check_losses(self.losses, &self.result)?;
                Ok(CommitOutcome::Unknown)
            }
            Err(Error::Service { code: ErrorCode::BadVersion, .. }) if self.losses > 0 => {
                let (data, stat) = znodes.get_data(path, false).await?;
                let ours = stat.version == next_version(self.version)
                    && data.as_ref() == Some(&self.result);
                Ok(match data.filter(|data| ours || self.was_appended_to(data)) {
                    Some(data) => CommitOutcome::Done(CommittedValue {
                        value: Value { data, version: stat.version },
                        stat,
                    }),
                    None => CommitOutcome::Overtaken,
                })
            }
            Err(Error::Service { code: ErrorCode::BadVersion, .. }) => Ok(CommitOutcome::Overtaken),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether `data` is the result of this append and later ones. Bytes that occur again
    /// may be another client's, and appending them twice is better than losing them.
    fn was_appended_to(&self, data: &[u8]) -> bool {
        let Some(appended) = self.appended_at.map(|start| &self.result[start..]) else {
            return false;
        };
        data.starts_with(&self.result)
            && data.windows(appended.len()).filter(|part| *part == appended).nth(1).is_none()
    }

    fn done(&self, stat: Stat) -> CommitOutcome {
        let value = Value { data: self.result.clone(), version: stat.version };
        CommitOutcome::Done(CommittedValue { value, stat })
    }
}

/// Returns the next version, which skips -1 since that means any version (ZOOKEEPER-4743).
fn next_version(version: i32) -> i32 {
    match version.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}
