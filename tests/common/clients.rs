//! Clients that tests control. The Python programs in this folder use kazoo.

pub mod load;
pub(crate) mod roaming;
pub mod wire_client;
