//! Tests of a whole replica over real sockets, with an in-memory disk that loses unsynced data and
//! a manual clock.

mod client;
mod disk;
mod guesses;
mod handshake;
mod limits;
mod listings;
mod logins;
mod metrics;
mod ordering;
mod sessions;
mod vectors;
mod watches;
mod words;

use std::sync::Arc;
use std::time::Duration;

use crate::base::clock::ManualClock;
use crate::base::environment::Environment;
use crate::config::{FourLetterWords, ServerConfig};
use crate::error::StartError;
use crate::persistence::{Disk, Disks, MemoryDisk};
use crate::server::Server;
use crate::shared::core_event::CoreEvent;

pub(super) use client::TestClient;

/// The timeout for expected events.
pub(super) const LIMIT: Duration = Duration::from_secs(20);

/// The initial time of the manual clock in milliseconds.
const START_MS: u64 = 1_700_000_000_000;

/// A replica with an in-memory disk and a manual clock.
pub(super) struct TestServer {
    pub server: Server,
    pub disk: MemoryDisk,
    pub clock: Arc<ManualClock>,
    pub config: ServerConfig,
}

pub(super) fn config() -> ServerConfig {
    let address = "127.0.0.1:0".parse().unwrap();
    let mut config = ServerConfig::standalone("/memory", address);
    config.log_preallocation = 64 << 10;
    config.four_letter_words = FourLetterWords::All;
    config
}

/// Returns an environment with reproducible randomness.
fn repeatable(clock: &Arc<ManualClock>) -> Environment {
    let generator = parking_lot::Mutex::new(fastrand::Rng::with_seed(1));
    let random = move |buffer: &mut [u8]| {
        generator.lock().fill(buffer);
        Ok(())
    };
    let clock: Arc<ManualClock> = Arc::clone(clock);
    Environment { clock, random: Arc::new(random) }
}

impl TestServer {
    pub(crate) async fn start() -> TestServer {
        TestServer::start_with(config()).await
    }

    pub(crate) async fn start_with(config: ServerConfig) -> TestServer {
        let clock = Arc::new(ManualClock::at(START_MS));
        TestServer::start_on(config, MemoryDisk::new(1), clock).await.unwrap()
    }

    pub(crate) async fn start_on(
        config: ServerConfig,
        disk: MemoryDisk,
        clock: Arc<ManualClock>,
    ) -> Result<TestServer, StartError> {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let disks = Disks { data: Arc::clone(&shared), log: shared };
        let server = Server::start_on(config.clone(), disks, repeatable(&clock)).await?;
        Ok(TestServer { server, disk, clock, config })
    }

    /// Shuts down and restarts on the same disk with another port.
    pub(crate) async fn start_again(self) -> TestServer {
        self.server.stop().await;
        TestServer::start_on(self.config, self.disk, self.clock).await.unwrap()
    }

    /// Simulates a power failure, which loses unsynced data or a part of it, and restarts.
    pub(crate) async fn crash(self) -> TestServer {
        self.disk.crash();
        self.server.kill().await;
        TestServer::start_on(self.config, self.disk, self.clock).await.unwrap()
    }

    /// Advances the clock in steps of a second, so that the replica does not seem to have been
    /// suspended.
    pub(crate) async fn advance(&self, by: Duration) {
        for _ in 0..by.as_secs() {
            self.clock.advance(Duration::from_secs(1));
            self.settle().await;
        }
    }

    /// Waits until the core has finished all due work.
    pub(crate) async fn settle(&self) {
        for _ in 0..2 {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            self.server.shared().mailbox.push(CoreEvent::DumpSessions(sender));
            receiver.await.unwrap();
        }
    }

    pub(crate) async fn client(&self) -> TestClient {
        TestClient::connect(self.server.address()).await
    }

    /// Returns whether a new client gets no session.
    pub(crate) async fn refuses_a_client(&self) -> bool {
        TestClient::connect_with(self.server.address(), &client::new_session()).await.is_none()
    }
}

/// Waits until a condition holds.
pub(super) async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(LIMIT, waiting).await.unwrap_or_else(|_| panic!("not in time: {what}"));
}
