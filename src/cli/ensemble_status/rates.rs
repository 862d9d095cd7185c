//! Computes rates from the counters in successive states of an ensemble. No I/O and no clock.

use std::collections::HashMap;

use znodefs_wire::Zxid;

use super::{EnsembleStatus, ServerStatus};

/// The counters of the previous state.
#[derive(Debug, Default)]
pub struct RateMeter {
    received: HashMap<String, u64>,
    last_zxid: Option<Zxid>,
}

/// Rates per second.
pub struct Rates {
    /// By address. Servers that are new or were restarted have none.
    pub requests: HashMap<String, u64>,
    pub writes: u64,
}

impl RateMeter {
    /// Returns the rates since the previous state, which was `seconds` ago.
    pub fn measure(&mut self, ensemble: &EnsembleStatus, seconds: f64) -> Rates {
        let rate = |count: u64| (count as f64 / seconds).round() as u64;
        let requests = ensemble.servers.iter().filter_map(|(address, server)| {
            Some((address.clone(), rate(self.requests(address, server)?)))
        });
        let requests = requests.collect();
        let zxid = ensemble.leader_zxid();
        let written = match (self.last_zxid, zxid) {
            (Some(last), Some(zxid)) if last.epoch() == zxid.epoch() => {
                zxid.counter().saturating_sub(last.counter())
            }
            _ => 0,
        };
        self.last_zxid = zxid.or(self.last_zxid);
        Rates { requests, writes: rate(written.into()) }
    }

    fn requests(&mut self, address: &str, server: &ServerStatus) -> Option<u64> {
        let received = server.values.get("Received")?.parse::<u64>().ok()?;
        received.checked_sub(self.received.insert(address.to_string(), received)?)
    }
}
