//! The open client ports of a replica, which can change while it runs.

use std::net::Shutdown;
use std::sync::Arc;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tracing::debug;

/// The open client ports.
#[derive(Default)]
pub struct Listeners {
    open: Mutex<Vec<(Arc<TcpListener>, AbortHandle)>>,
}

impl Listeners {
    /// Adds a port with the task that accepts its clients.
    pub fn add(&self, listener: Arc<TcpListener>, task: AbortHandle) {
        self.open.lock().push((listener, task));
    }

    /// Stops accepting clients on a port, which can then be opened again. Returns whether it was
    /// open.
    pub fn end(&self, port: u16) -> bool {
        let is_ending = |(listener, _): &mut (Arc<TcpListener>, AbortHandle)| {
            listener.local_addr().is_ok_and(|address| address.port() == port)
        };
        let ending: Vec<_> = self.open.lock().extract_if(.., is_ending).collect();
        for (listener, task) in &ending {
            task.abort();
            // The aborted task may drop its listener later.
            if let Err(error) = SockRef::from(&**listener).shutdown(Shutdown::Both) {
                debug!(%port, %error, "cannot shut down client port");
            }
        }
        !ending.is_empty()
    }

    /// Stops accepting clients.
    pub fn end_all(&self) {
        self.open.lock().drain(..).for_each(|(_, task)| task.abort());
    }
}
