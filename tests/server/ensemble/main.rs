//! Real replicas, on loopback or in network namespaces. An ensemble keeps acknowledged writes while
//! a minority is killed, rejects writes without a majority, and brings late and empty members up to
//! date.

mod faults;
mod kazoo;
mod large_values;
mod local_sessions;
mod membership;
mod network_backup;
mod operator;
mod public_addresses;
mod restrictions;
mod roles;
mod secret;
mod sessions;
mod tls;
mod wakeups;
mod zookeeper_files;

use znodefs_tests::load;
