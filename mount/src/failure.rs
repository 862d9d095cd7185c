//! The error type of requests. A failure keeps its path and cause until [`Failure::report`] logs it
//! and returns the errno for the reply.

use std::fmt::Display;

use fuser::Errno;
use znodefs_client::Error;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::naming::NameError;
use znodefs_wire::ErrorCode;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// The result of a step that has not failed, but may have lost a race with another change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Attempt<T = ()> {
    Done(T),
    /// The caller must read the present state, and start again.
    Retry,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// An errno that needs no explanation, such as `ENOENT`.
    #[error("{}", std::io::Error::from_raw_os_error(.0.code()))]
    Plain(Errno),
    #[error(transparent)]
    Server(#[from] Error),
    /// The user needs the reason to understand the errno.
    #[error("{reason}")]
    Explained { errno: Errno, path: String, reason: String },
    /// The inode with this number was renamed or removed since the call began. The mount knows that
    /// now, so the call can be retried.
    #[error("the file was renamed or removed")]
    Outdated(InodeNo),
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Failure {
        Failure::Plain(errno)
    }
}

/// The failure of looking up an invalid name, as opposed to creating it.
impl From<NameError> for Failure {
    fn from(error: NameError) -> Failure {
        if error == NameError::TooLong { Errno::ENAMETOOLONG } else { Errno::ENOENT }.into()
    }
}

impl Failure {
    pub(crate) fn explained(errno: Errno, path: &str, reason: impl Display) -> Failure {
        Failure::Explained { errno, path: path.into(), reason: reason.to_string() }
    }

    /// Returns the error that a server has reported.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        if let Failure::Server(error) = self { error.code() } else { None }
    }

    /// Returns whether the servers may have applied a change in spite of this failure.
    pub(crate) fn may_be_applied(&self) -> bool {
        self.errno() == Errno::ETIMEDOUT || *self == Failure::Server(Error::SessionExpired)
    }

    /// Returns whether no server could execute the request, although one may later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Failure::Server(_))
            && matches!(self.errno(), Errno::ETIMEDOUT | Errno::EROFS | Errno::EAGAIN)
    }

    pub(crate) fn errno(&self) -> Errno {
        match self {
            Failure::Plain(errno) | Failure::Explained { errno, .. } => *errno,
            Failure::Server(error) => errno_of_error(error),
            Failure::Outdated(_) => Errno::ESTALE,
        }
    }

    /// Logs the failure of a request about the path that `subject` returns.
    pub(crate) fn report(self, subject: impl FnOnce() -> String) -> Errno {
        match &self {
            Failure::Explained { path, .. } => tracing::warn!(%path, "request rejected: {self}"),
            _ => tracing::debug!(path = %subject(), "request failed: {self}"),
        }
        self.errno()
    }
}

/// `fuser` has no constant for `EKEYREVOKED`.
pub(crate) fn key_revoked() -> Errno {
    Errno::from_i32(libc::EKEYREVOKED)
}

/// Nor does it have one for `ETIME`.
pub(crate) fn timer_expired() -> Errno {
    Errno::from_i32(libc::ETIME)
}

/// Fails with an errno unless a condition holds.
pub(crate) fn require(condition: bool, errno: Errno) -> Result<()> {
    if condition { Ok(()) } else { Err(errno.into()) }
}

pub(crate) trait Unless<T> {
    /// Turns an expected error of the servers into `None`.
    fn unless(self, expected: ErrorCode) -> Result<Option<T>>;
}

impl<T, E: Into<Failure>> Unless<T> for Result<T, E> {
    fn unless(self, expected: ErrorCode) -> Result<Option<T>> {
        match self.map_err(Into::into) {
            Err(failure) if failure.code() == Some(expected) => Ok(None),
            result => result.map(Some),
        }
    }
}

fn errno_of_code(code: ErrorCode) -> Errno {
    match code {
        ErrorCode::NoNode => Errno::ENOENT,
        ErrorCode::NodeExists => Errno::EEXIST,
        ErrorCode::NotEmpty => Errno::ENOTEMPTY,
        ErrorCode::NoAuth | ErrorCode::AuthFailed | ErrorCode::SessionClosedRequireSaslAuth => {
            Errno::EACCES
        }
        // Ephemeral znodes cannot have children, whatever the permissions.
        ErrorCode::NoChildrenForEphemerals => Errno::EPERM,
        ErrorCode::BadArguments | ErrorCode::InvalidAcl => Errno::EINVAL,
        ErrorCode::BadVersion
        | ErrorCode::SessionExpired
        | ErrorCode::SessionMoved
        | ErrorCode::UnknownSession => Errno::ESTALE,
        ErrorCode::NotReadOnly => Errno::EROFS,
        ErrorCode::QuotaExceeded => Errno::EDQUOT,
        ErrorCode::Unimplemented
        | ErrorCode::EphemeralOnLocalSession
        | ErrorCode::ReconfigDisabled => Errno::EOPNOTSUPP,
        ErrorCode::ConnectionLoss | ErrorCode::OperationTimeout | ErrorCode::RequestTimeout => {
            Errno::ETIMEDOUT
        }
        ErrorCode::ThrottledOp | ErrorCode::ReconfigInProgress => Errno::EAGAIN,
        ErrorCode::SystemError
        | ErrorCode::RuntimeInconsistency
        | ErrorCode::DataInconsistency
        | ErrorCode::MarshallingError
        | ErrorCode::NewConfigNoQuorum
        | ErrorCode::ApiError
        | ErrorCode::InvalidCallback
        | ErrorCode::NoWatcher
        | ErrorCode::Unknown(_) => Errno::EIO,
    }
}

fn errno_of_error(error: &Error) -> Errno {
    match error {
        Error::Service { code, .. } | Error::MultiFailed { code, .. } => errno_of_code(*code),
        Error::AuthFailed { .. } => errno_of_code(ErrorCode::AuthFailed),
        Error::TimedOut { .. } | Error::ConnectionLoss { .. } | Error::NoServer { .. } => {
            Errno::ETIMEDOUT
        }
        Error::SessionExpired => Errno::ESTALE,
        Error::RequestTooLarge { .. } | Error::ReplyTooLarge { .. } => Errno::EFBIG,
        Error::InvalidPath(_) => Errno::EINVAL,
        Error::MissingChroot { .. } => Errno::ENOENT,
        _ => Errno::EIO,
    }
}
