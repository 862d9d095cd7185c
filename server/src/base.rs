//! Building blocks that know nothing about znodes, sessions or Zab: clocks, randomness, sockets,
//! queues and measurements. Imports no other module of this crate.

pub(crate) mod address;
pub(crate) mod clock;
pub(crate) mod distribution;
pub(crate) mod environment;
pub(crate) mod mailbox;
pub(crate) mod resolver;
pub(crate) mod runtime;
pub(crate) mod shell;
