//! Maps errors of the servers to errno values.

use fuser::Errno;
use znodefs::ErrorCode;
use znodefs::client::Error;

use crate::naming::NameError;

/// Returns the errno for an error code.
pub(crate) fn from_code(code: ErrorCode) -> Errno {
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

/// Returns the errno for a failed request.
pub(crate) fn from_service(error: &Error) -> Errno {
    match error {
        Error::Service { code, .. } | Error::MultiFailed { code, .. } => from_code(*code),
        Error::AuthFailed { .. } => from_code(ErrorCode::AuthFailed),
        Error::TimedOut { .. } | Error::ConnectionLoss { .. } | Error::NoServer { .. } => {
            Errno::ETIMEDOUT
        }
        Error::SessionExpired => Errno::ESTALE,
        Error::RequestTooLarge { .. } | Error::ReplyTooLarge { .. } => Errno::EFBIG,
        Error::InvalidPath(_) => Errno::EINVAL,
        Error::MissingChroot { .. } => Errno::ENOENT,
        Error::UnexpectedReply { .. } | Error::InvalidConnectString { .. } | Error::Closed => {
            Errno::EIO
        }
    }
}

/// Returns the errno for creating a file with an invalid name. Looking up such a name returns
/// ENOENT.
pub(crate) fn from_name(error: NameError) -> Errno {
    match error {
        NameError::TooLong => Errno::ENAMETOOLONG,
        NameError::Invalid | NameError::Suffix(_) => Errno::EINVAL,
    }
}
