//! The test harness: starts the real binaries, Debian's ZooKeeper and real mounts, runs shell
//! commands, and cleans up even if the test fails or is killed.
//!
//! tests/README.md lists the folders of the tests.

pub mod background;
pub mod binaries;
pub mod certificates;
mod clients;
pub mod deadline;
pub mod history;
pub mod local_disk;
mod machine;
pub mod mount;
pub mod process;
pub mod random;
pub mod restarts;
mod servers;
pub mod shell;
mod spread;
pub mod tree;
mod variables;

pub use clients::{load, wire_client};
pub use machine::{
    directory, feature, mount_table, narrow_link, network, ports, proxy, reaper, slow_disks,
    small_disk,
};
pub use servers::{
    backend, ensemble, leadership, production, replicas, secure_replica, server, zookeeper,
};

pub use backend::{Backend, World};
pub use background::Background;
pub use binaries::{LastRelease, binary};
pub use certificates::Authority;
pub use deadline::{Deadline, wait_for, wait_until};
pub use directory::Directory;
pub use ensemble::Ensemble;
pub use feature::Feature;
pub use history::History;
pub use mount::Mount;
pub use network::Network;
pub use ports::free_port;
pub use process::Process;
pub use production::{Host, Production};
pub use proxy::Proxy;
pub use random::Random;
pub use replicas::{Replicas, ZooKeeperEnsemble};
pub use secure_replica::SecureReplica;
pub use server::{Server, Znoded};
pub use shell::{Ran, Shell};
pub use slow_disks::SlowDisks;
pub use small_disk::SmallDisk;
pub use spread::Spread;
pub use variables::number_in;
pub use wire_client::WireClient;
pub use zookeeper::DebianZooKeeper;
