//! The listening sockets of a port for peers. They can change at run time with the replica's server
//! line; closing one keeps its accepted connections.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::endpoint::{Host, accept_peers};
use crate::base::address;

/// Backlog of the listening sockets.
const BACKLOG: u32 = 1024;

/// Accepts connections of peers. Dropping it closes the sockets and all accepted connections.
pub(crate) struct Listening {
    open: Mutex<Vec<ListeningSocket>>,
    runtime: Handle,
    accept: Box<dyn Fn(TcpListener, Arc<Notify>) -> JoinHandle<()> + Send + Sync>,
}

struct ListeningSocket {
    /// `None` once it is closed.
    address: Option<SocketAddr>,
    end: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Listening {
    /// Starts to accept connections on `address`. Must be called inside a tokio runtime.
    pub(super) fn start<H: Host>(address: SocketAddr, host: Weak<H>) -> io::Result<Listening> {
        let runtime = Handle::current();
        let spawning = runtime.clone();
        let accept = move |listener, end| spawning.spawn(accept_peers(listener, host.clone(), end));
        let listening = Listening { open: Mutex::default(), runtime, accept: Box::new(accept) };
        listening.add(address)?;
        Ok(listening)
    }

    /// Returns the address of the first open socket.
    #[cfg(test)]
    pub(crate) fn first(&self) -> SocketAddr {
        self.open.lock().iter().find_map(|one| one.address).unwrap()
    }

    /// Starts to accept connections on another address; returns it with its port.
    pub(crate) fn add(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let _inside = self.runtime.enter();
        let listener = address::bind(address)?.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        let end = Arc::new(Notify::new());
        let task = (self.accept)(listener, Arc::clone(&end));
        let mut open = self.open.lock();
        open.retain(|one| !one.task.is_finished());
        open.push(ListeningSocket { address: Some(address), end, task });
        Ok(address)
    }

    /// Stops accepting connections on `port`; returns whether it was open.
    pub(crate) fn end(&self, port: u16) -> bool {
        let mut open = self.open.lock();
        let ending = open.iter_mut().filter(|one| one.address.is_some_and(|at| at.port() == port));
        let mut ends = false;
        for one in ending {
            one.address = None;
            one.end.notify_one();
            ends = true;
        }
        ends
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.open.lock().iter().for_each(|one| one.task.abort());
    }
}
