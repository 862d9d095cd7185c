//! Runs client tests on an ensemble of three while a random member is restarted every few seconds.
//! Clients continue their sessions on other members.
//!
//! A test passes if it finishes and at least one member was down meanwhile. If a client reports an
//! unknown outcome, as its contract allows, and the test cannot continue, the round is inconclusive
//! and is repeated.

mod campaign;
mod exceptions;
mod loss;
mod restarted;

pub use campaign::{Case, pass};
pub use exceptions::{Exception, Listed, exceptions};
pub(crate) use loss::{client_finished, inconclusive, require_known_outcome};
pub use restarted::{Restarted, settle};
