//! What tests take from the machine, and can make fail: directories, disks, ports and networks.

pub mod directory;
pub mod feature;
pub mod mount_table;
pub mod narrow_link;
pub mod network;
pub mod ports;
pub mod proxy;
pub mod reaper;
pub mod slow_disks;
pub mod small_disk;
