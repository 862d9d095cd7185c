//! A well-behaved client that reads and writes continuously during an attack. Its session must
//! survive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use znodefs::CreateMode;
use znodefs::wire::ConnectRequest;
use znodefs_tests::WireClient;

/// The session timeout in milliseconds. A longer delay expires the session.
const TIMEOUT_MS: i32 = 4000;

/// The client, which runs on its own thread.
pub struct Bystander {
    ends: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Duration>>,
}

impl Bystander {
    /// Connects to `HOST:PORT` and starts the client.
    #[track_caller]
    pub fn start(address: &str) -> Bystander {
        let request = ConnectRequest {
            timeout_ms: TIMEOUT_MS,
            password: Some(Bytes::from_static(&[0; 16])),
            ..ConnectRequest::default()
        };
        let client = WireClient::connect_with(address, &request).expect("a session");
        let ends = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ends);
        let thread = std::thread::spawn(move || write_and_read(client, &until));
        Bystander { ends, thread }
    }

    /// Stops the client and prints its latencies.
    ///
    /// # Panics
    ///
    /// If it has lost its connection or session.
    #[track_caller]
    pub fn finish(self, attack: &str) {
        self.ends.store(true, Relaxed);
        let mut latencies = self.thread.join().expect("the bystander's session survives");
        latencies.sort();
        let (median, worst) = (latencies[latencies.len() / 2], latencies[latencies.len() - 1]);
        println!("{attack}: bystander's median {median:?}, worst {worst:?}, n={}", latencies.len());
    }
}

#[allow(clippy::disallowed_methods, reason = "latencies are measured in real time")]
fn write_and_read(mut client: WireClient, ends: &AtomicBool) -> Vec<Duration> {
    let path = format!("/bystander-{}", client.session_id);
    client.create_with(&path, Some(b""), CreateMode::Ephemeral).expect("a znode");
    let mut latencies = Vec::new();
    while latencies.is_empty() || !ends.load(Relaxed) {
        let value = latencies.len().to_string();
        let started = Instant::now();
        client.set(&path, Some(value.as_bytes()));
        latencies.push(started.elapsed());
        assert_eq!(client.data(&path).as_deref(), Some(value.as_bytes()));
    }
    latencies
}
