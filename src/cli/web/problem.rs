//! Why a request failed: an HTTP status, and a message for the user.

use hyper::StatusCode;
use serde_json::{Value, json};
use znodefs_client::Error;
use znodefs_wire::ErrorCode;

use crate::cli::failure::Failure;
use crate::cli::tree::harm::Harm;

/// The page relies on the status: 401 for the token, 404 for a missing znode, 409 for a change that
/// another one has preceded, and 428 for one that the user must confirm. An outage is 424 if no
/// change has been sent, and otherwise 503, like the answer of a proxy that has lost the reply.
#[derive(Clone, Debug)]
pub struct Problem {
    pub status: StatusCode,
    pub message: String,
}

impl Problem {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Problem {
        Problem { status, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, message)
    }

    /// Asks the user to accept harms. The message is [JSON](harms_json).
    pub fn question(harms: &[Harm]) -> Problem {
        Problem::new(StatusCode::PRECONDITION_REQUIRED, harms_json(harms).to_string())
    }

    pub fn outage() -> Problem {
        Problem::new(StatusCode::FAILED_DEPENDENCY, "not connected to a server")
    }

    /// Converts the error of a read that no change has preceded.
    pub fn before_change(error: Error) -> Problem {
        if error.is_outage() { Problem::outage() } else { error.into() }
    }
}

pub fn harms_json(harms: &[Harm]) -> Value {
    let json = |harm: &Harm| {
        let is_lock = matches!(harm, Harm::HeldLock { .. });
        json!({ "id": harm.id(), "text": harm.text(), "isLock": is_lock })
    };
    harms.iter().map(json).collect()
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let status = match error.code() {
            Some(ErrorCode::NoNode) => StatusCode::NOT_FOUND,
            Some(ErrorCode::NoAuth) => StatusCode::FORBIDDEN,
            Some(ErrorCode::BadVersion | ErrorCode::NodeExists | ErrorCode::NotEmpty) => {
                StatusCode::CONFLICT
            }
            _ if error.is_outage() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        let path = match &error {
            Error::Service { path, .. } => path.clone(),
            _ => String::new(),
        };
        Problem::new(status, Failure::operation(&path, error, |_| None).message())
    }
}

impl From<(String, Error)> for Problem {
    fn from((_, error): (String, Error)) -> Problem {
        error.into()
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        Problem::invalid(failure.message())
    }
}
