//! Simulates complete replicas with a simulated network, clock and disk. The driver, request
//! processor, tree, sessions, watches, protocol, log and snapshots are the production code, and
//! clients use the code that serves sockets. In a third of the runs, members without a quorum serve
//! reads, and quorums are lost for long enough. The seed determines the whole run.
//!
//! The simulation replaces `ensemble::member_io::MemberIo`, the clock, the disk and the sockets.

pub mod client;
pub mod clock;
pub mod drive;
pub mod faults;
pub mod invariants;
pub mod log;
pub mod member_io;
pub mod membership;
pub mod mutation;
pub mod node;
pub mod plan;
mod queues;
pub mod report;
pub mod traffic;
pub mod world;
