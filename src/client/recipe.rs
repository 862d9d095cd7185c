//! The recipes of section 2.4 of the ZooKeeper paper. Each starts with a method of the client:
//! [`lock`](Client::lock), [`lock_file`](Client::lock_file), [`elect`](Client::elect),
//! [`register`](Client::register) or [`watch`](Client::watch).
//!
//! [`mod@lock`], [`contender`] and [`EventHub`] are their parts, for recipes of your own. Contenders
//! are named as in the Python library kazoo, so that its programs and these exclude each other.

mod changes;
pub mod contender;
mod dispatcher;
mod election;
mod error;
mod event_hub;
mod guard;
#[doc(hidden)]
pub mod lease;
pub mod lock;
#[doc(hidden)]
pub mod lock_directory;
mod lock_request;
#[doc(hidden)]
pub mod place;
mod recursive;
mod registration;
#[doc(hidden)]
pub mod subtree;

pub use changes::{ChangeKind, Changes, WatchItem};
pub use contender::LockMode;
pub(crate) use dispatcher::Dispatcher;
pub use election::Leaders;
pub use error::RecipeError;
pub use event_hub::EventHub;
pub use guard::LockGuard;
#[doc(hidden)]
pub use guard::boot_time;
pub use lock::{LockError, LockQueue, LockTicket};
pub use lock_request::LockRequest;
#[doc(hidden)]
pub use lock_request::holder_name;
#[doc(hidden)]
pub use registration::RegistrationNotice;
pub use registration::{Registration, RegistrationRequest};

use crate::{Client, Error, Operations, SessionId};

type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

impl Client {
    fn dispatcher(&self) -> &Dispatcher {
        self.shared.dispatcher.get_or_init(|| Dispatcher::new(self.chroot()))
    }

    fn final_error(&self) -> Option<Error> {
        self.shared.request_queue.final_error()
    }

    /// Returns whether a session has outlived the deletion of its znode. In an expiry, a client can
    /// see the deletion first.
    async fn is_still_in(&self, session: SessionId) -> bool {
        let is_outage = self.sync("/").await.is_err_and(|error| error.is_outage());
        !is_outage && self.session_id() == session
    }

    /// Pauses before the retry of a failed request. Fails if no retry can succeed.
    async fn before_retry(&self, error: Error) -> Result<(), Error> {
        if !error.is_outage() {
            return Err(error);
        }
        tokio::time::sleep(lock::RETRY_INTERVAL).await;
        self.final_error().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests;
