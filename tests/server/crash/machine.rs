//! Simulates power failures: the replica runs inside the test on a disk that loses unsynced data
//! and directory entries and tears writes. SIGKILL cannot do that, since it keeps the kernel's page
//! cache.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;
use znodefs_server::harness::{Disks, Environment, MemoryDisk};
use znodefs_server::{Server, ServerConfig, StartError};
use znodefs_tests::{Deadline, free_port};

/// The timeout for the replica to notice that its disk has failed, after its last write.
const FAILURE_LIMIT: Duration = Duration::from_secs(60);

/// A machine with such a disk that runs a replica.
pub struct Machine {
    runtime: Runtime,
    disk: MemoryDisk,
    address: SocketAddr,
    server: Server,
}

impl Machine {
    /// Starts a replica on an empty disk. The seed determines which data is lost.
    pub fn new(seed: u64) -> Machine {
        let runtime = Runtime::new().expect("a runtime");
        let disk = MemoryDisk::new(seed);
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let server = runtime.block_on(start(&disk, address));
        Machine { runtime, disk, address, server }
    }

    /// Returns `HOST:PORT` of the replica.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Cuts the power at the `change`th write from now, and waits until the replica has stopped.
    /// Returns false if `is_over` reports that there are no more writes.
    pub fn cut_power(&self, change: u64, is_over: impl Fn() -> bool) -> bool {
        self.disk.cut_power_after(change);
        let deadline = Deadline::after(FAILURE_LIMIT);
        while !self.has_failed_within(Duration::from_millis(20)) {
            if is_over() {
                return false;
            }
            assert!(!deadline.has_passed(), "the replica still runs without its disk");
        }
        true
    }

    fn has_failed_within(&self, limit: Duration) -> bool {
        let failed = async { tokio::time::timeout(limit, self.server.failed()).await };
        self.runtime.block_on(failed).is_ok()
    }

    /// Restarts the replica with the remaining data.
    pub fn restart(&mut self) {
        self.runtime.block_on(self.server.kill());
        self.disk.crash();
        self.server = self.runtime.block_on(start(&self.disk, self.address));
    }
}

async fn start(disk: &MemoryDisk, address: SocketAddr) -> Server {
    let mut config = ServerConfig::standalone(Path::new("/unused"), address);
    // Take frequent snapshots, so that power failures interrupt them too.
    config.snapshot_txns = 200;
    config.log_preallocation = 1 << 20;
    let deadline = Deadline::after(FAILURE_LIMIT);
    loop {
        let disks = Disks { data: Arc::new(disk.clone()), log: Arc::new(disk.clone()) };
        match Server::start_on(config.clone(), disks, Environment::system()).await {
            Ok(server) => return server,
            // The previous listener is closed when the runtime runs its task.
            Err(StartError::PortInUse { .. }) if !deadline.has_passed() => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(error) => panic!("the replica does not start again: {error}"),
        }
    }
}
