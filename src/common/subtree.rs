//! Reads subtrees, and is the only writer of whole ones: for `znode import`, the console's copy and
//! `znoded restore`. It is internal to the programs, and may change in any version.
//!
//! An [`Archive`] describes the desired state of a subtree. [`Plan::compare`] finds the
//! differences. [`Writer::check`] turns them into requests (`writes`), and finds out whether the
//! servers would refuse one (`check`, `quota`), or hosts would gain access (`review`). Only its
//! result can be passed to [`Writer::apply`]. Since only differences are sent, repeating an
//! interrupted operation completes it.

mod archive;
mod author;
mod check;
pub mod counter;
mod existing;
mod exposure;
pub mod gains;
mod inheritance;
mod plan;
pub mod quota;
pub mod read;
mod review;
mod writer;
mod writes;

pub use archive::{Archive, Entry, Original, Value};
pub use author::is_masked;
pub use exposure::{EXPOSURE_ADVICE, exposure};
pub use plan::{Change, Existing, Plan};
pub use writer::{Checked, Writer};

pub use znodefs_client::if_exists;
use znodefs_client::{Client, Error};

pub use znodefs_client::recipe::subtree::{WINDOW, absolute, ancestry, pipeline, walk};
use znodefs_wire::{ErrorCode, path};

/// The reason why a subtree cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The request for a znode has failed, or would fail.
    #[error("{error}")]
    Request { path: String, error: Box<Error> },
    #[error("{reason}")]
    Refused { path: String, reason: String },
    #[error("cannot use a temporary file: {0} (set TMPDIR)")]
    TemporaryFile(#[from] std::io::Error),
}

impl WriteError {
    pub fn request(path: &str, error: Error) -> WriteError {
        WriteError::Request { path: path.into(), error: Box::new(error) }
    }

    pub fn refused(path: &str, reason: impl std::fmt::Display) -> WriteError {
        WriteError::Refused { path: path.into(), reason: format!("{path}: {reason}") }
    }

    /// Returns the error of the request, if one has failed.
    pub fn cause(&self) -> Option<&Error> {
        match self {
            WriteError::Request { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Returns whether another client has changed the tree since the comparison.
    pub fn is_race(&self) -> bool {
        use ErrorCode::{BadVersion, NoNode, NodeExists, NotEmpty};
        let code = self.cause().and_then(Error::code);
        matches!(code, Some(BadVersion | NoNode | NodeExists | NotEmpty))
    }
}

/// Returns whether work on the subtree `top` leaves out its descendant `path`, because that belongs
/// to the servers.
pub fn is_reserved(client: &Client, top: &str, path: &str) -> bool {
    top == "/" && client.chroot().is_none() && path::is_within(path, "/zookeeper")
}

/// Returns whether a client's certificate names a role, so that rules decide what it may do.
pub fn has_role(tls: Option<&znodefs_client::tls::ClientTls>) -> bool {
    tls.is_some_and(|tls| {
        tls.certificates().first().and_then(znodefs_client::tls::role_of).is_some()
    })
}
