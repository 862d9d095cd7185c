//! Starts the servers under test: `znoded` and Debian's ZooKeeper, alone or as ensembles.

pub mod backend;
pub mod ensemble;
pub mod leadership;
pub mod production;
pub mod replicas;
pub mod secure_replica;
pub mod server;
pub mod zookeeper;
