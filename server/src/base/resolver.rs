//! Resolves the host names of peers, and remembers the last good answer, so that an election does
//! not depend on a name server.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long to wait for a fresh answer if there is an earlier one.
const FRESH_ANSWER_LIMIT: Duration = Duration::from_millis(50);

/// Looks up a host; may block.
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The known hosts, for all ports. Clones share them.
#[derive(Clone)]
pub(crate) struct Resolver {
    look_up: Arc<LookUp>,
    hosts: Arc<Mutex<HashMap<String, watch::Sender<Answer>>>>,
}

#[derive(Default)]
struct Answer {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// The error of the last lookup that failed.
    error: String,
    is_pending: bool,
}

impl Default for Resolver {
    fn default() -> Resolver {
        let look_up = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
        Resolver { look_up: Arc::new(look_up), hosts: Arc::default() }
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    /// Returns at least one address: the fresh answer if it comes soon, or the last good one.
    pub(crate) async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let mut answer = self.start_lookup(host);
        let is_known = !answer.borrow().addresses.is_empty();
        let limit = if is_known { FRESH_ANSWER_LIMIT } else { Duration::MAX };
        let _ = tokio::time::timeout(limit, answer.wait_for(|answer| !answer.is_pending)).await;
        let Answer { addresses, error, .. } = &*answer.borrow();
        if addresses.is_empty() {
            return Err(io::Error::other(error.clone()));
        }
        let mut addresses = addresses.clone();
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    /// Returns whether the last good answer for a host has this address.
    pub(crate) fn has_address(&self, host: &str, address: IpAddr) -> bool {
        if let Ok(literal) = host.parse::<IpAddr>() {
            return literal.to_canonical() == address;
        }
        let hosts = self.hosts.lock();
        let has_it = |answer: &Answer| answer.addresses.iter().any(|one| one.ip() == address);
        hosts.get(host).is_some_and(|answer| has_it(&answer.borrow()))
    }

    /// Looks up a host in the background, for a later [`resolve`](Self::resolve).
    pub(crate) fn refresh(&self, host: &str) {
        if host.parse::<IpAddr>().is_err() {
            self.start_lookup(host);
        }
    }

    /// Starts a lookup unless one is running, which may block its thread for a minute.
    fn start_lookup(&self, host: &str) -> watch::Receiver<Answer> {
        let sender = self.hosts.lock().entry(host.into()).or_default().clone();
        let receiver = sender.subscribe();
        if sender.send_if_modified(|answer| !std::mem::replace(&mut answer.is_pending, true)) {
            let (look_up, host) = (Arc::clone(&self.look_up), host.to_owned());
            tokio::task::spawn_blocking(move || {
                let found = look_up(&host);
                sender.send_modify(|answer| {
                    answer.is_pending = false;
                    match found {
                        Ok(addresses) => answer.addresses = addresses,
                        Err(error) => answer.error = error.to_string(),
                    }
                });
            });
        }
        receiver
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn the_last_good_address_serves_while_the_name_server_is_silent_or_fails() {
        let (answers, asked) = mpsc::channel::<io::Result<&str>>();
        let asked = Mutex::new(asked);
        let look_up = move |_: &str| {
            let address = asked.lock().recv().map_err(io::Error::other)??;
            Ok(vec![address.parse().unwrap()])
        };
        let resolver = Resolver { look_up: Arc::new(look_up), hosts: Arc::default() };
        let resolved = async || resolver.resolve("zoo1", 2888).await.map(|all| all[0].to_string());
        let answer = async |answer| {
            let mut lookup = resolver.start_lookup("zoo1");
            answers.send(answer).unwrap();
            lookup.wait_for(|answer| !answer.is_pending).await.unwrap();
        };
        answers.send(Err(io::Error::other("no such host"))).unwrap();
        assert_eq!(resolved().await.unwrap_err().to_string(), "no such host");
        answer(Ok("10.0.0.1:0")).await;
        assert_eq!(resolved().await.unwrap(), "10.0.0.1:2888", "silent");
        answer(Err(io::Error::other("no such host"))).await;
        assert_eq!(resolved().await.unwrap(), "10.0.0.1:2888", "failed");
        answer(Ok("10.0.0.2:0")).await;
        assert_eq!(resolved().await.unwrap(), "10.0.0.2:2888", "moved");
    }
}
