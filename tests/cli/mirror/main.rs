//! `znode mirror`, beside a mount of the same subtree.

mod contents;
mod deployed;
mod disks;
mod health;
mod order;
mod outages;
mod random;
mod safety;
mod world;
