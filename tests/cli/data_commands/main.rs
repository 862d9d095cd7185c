//! The commands of `znode` that read and write znodes, and how they reach the servers.

mod completion;
mod large_values;
mod metadata;
mod passwords;
mod privacy;
mod quota;
mod reaching;
mod reads;
mod rm;
mod round_trip;
mod subtrees;
mod txn;
mod znode;
