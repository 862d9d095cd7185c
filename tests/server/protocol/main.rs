//! The behavior that clients rely on, tested with `znoded` and Debian's ZooKeeper.

mod differential;
mod filter;
mod hidden;
mod multi_read;
mod quotas;
mod sessions;
mod watches;
mod words;
mod znodes;
