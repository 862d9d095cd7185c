//! Coordination recipes on top of the [`Client`](crate::Client): locks and leader election as in
//! section 2.4 of the ZooKeeper paper. Contenders are named as in the Python library kazoo, so that
//! its programs and these exclude each other.
//!
//! Start with [`lock`]. [`contender`] orders the queue, without I/O; [`EventHub`] passes watch
//! events to the tasks that wait for them. `lock_directory` recognizes the directory locks of
//! mounts.

pub mod contender;
mod event_hub;
pub mod lock;
#[doc(hidden)]
pub mod lock_directory;

pub use contender::LockMode;
pub use event_hub::EventHub;
pub use lock::{LockError, LockQueue, LockTicket};
