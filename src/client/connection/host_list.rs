//! Decides the order in which servers are tried, shuffled, and the pause between rounds, with
//! exponential backoff and jitter. No I/O; randomness comes from a seed.

use std::time::Duration;

/// The pause before the second round. It doubles with every further round.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct HostList {
    servers: Vec<(String, u16)>,
    /// The index of the first server in the next round.
    next: usize,
    /// The index of the only server in the next round, if set.
    preferred: Option<usize>,
    /// The number of rounds since the last stable connection.
    rounds: u32,
    random: fastrand::Rng,
}

/// Host and port of a server, with its index in the list.
pub(crate) type IndexedServer = (usize, (String, u16));

impl HostList {
    pub(crate) fn new(mut servers: Vec<(String, u16)>, seed: u64) -> HostList {
        let mut random = fastrand::Rng::with_seed(seed);
        random.shuffle(&mut servers);
        HostList { servers, next: 0, preferred: None, rounds: 0, random }
    }

    /// Returns the pause before the next round, and the servers to try in it.
    pub(crate) fn round(&mut self) -> (Duration, Vec<IndexedServer>) {
        let server = |index: usize| (index, self.servers[index].clone());
        if let Some(index) = self.preferred.take() {
            return (Duration::ZERO, vec![server(index)]);
        }
        let count = self.servers.len();
        let servers = (0..count).map(|offset| server((self.next + offset) % count)).collect();
        let pause = if self.rounds > 0 { self.pause() } else { Duration::ZERO };
        self.rounds = self.rounds.saturating_add(1);
        (pause, servers)
    }

    /// Returns the backoff of this round, randomly reduced by up to half.
    fn pause(&mut self) -> Duration {
        let pause = PAUSE_MIN.saturating_mul(1 << (self.rounds - 1).min(16)).min(PAUSE_MAX);
        let half_micros = pause.as_micros() as u64 / 2;
        Duration::from_micros(half_micros + self.random.u64(..=half_micros))
    }

    pub(crate) fn servers(&self) -> &[(String, u16)] {
        &self.servers
    }

    /// Tries only this server in the next round, without a pause.
    pub(crate) fn prefer(&mut self, index: usize) {
        self.preferred = (index < self.servers.len()).then_some(index);
    }

    /// Starts the next round after this server, which accepted a connection.
    pub(crate) fn continue_after(&mut self, index: usize) {
        self.next = (index + 1) % self.servers.len().max(1);
    }

    /// Resets the backoff after a stable connection.
    pub(crate) fn reset_backoff(&mut self) {
        self.rounds = 0;
    }

    pub(crate) fn shuffle<T>(&mut self, addresses: &mut [T]) {
        self.random.shuffle(addresses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: &[&str], seed: u64) -> HostList {
        HostList::new(names.iter().map(|name| (name.to_string(), 1)).collect(), seed)
    }

    fn names(hosts: &mut HostList) -> String {
        hosts.round().1.into_iter().map(|(_, (host, _))| host).collect()
    }

    #[test]
    fn the_first_round_has_no_pause_and_later_pauses_grow_up_to_a_limit() {
        let mut hosts = list(&["a", "b", "c"], 1);
        let (pause, servers) = hosts.round();
        assert_eq!((pause, servers.len()), (Duration::ZERO, 3));
        let pauses: Vec<_> = (0..60).map(|_| hosts.round().0).collect();
        assert!(pauses[0] >= PAUSE_MIN / 2 && pauses[0] <= PAUSE_MIN);
        assert!(pauses[59] >= PAUSE_MAX / 2 && pauses[59] <= PAUSE_MAX);
        hosts.reset_backoff();
        assert_eq!(hosts.round().0, Duration::ZERO);
    }

    #[test]
    fn the_order_depends_on_the_seed() {
        let order = |seed| names(&mut list(&["a", "b", "c", "d", "e"], seed));
        assert_eq!(order(3), order(3));
        assert!((0..20).any(|seed| order(seed) != order(3)));
    }

    #[test]
    fn a_round_starts_after_the_last_used_server_or_has_only_the_preferred_one() {
        let mut hosts = list(&["a", "b", "c"], 1);
        let first = names(&mut hosts);
        assert_eq!(names(&mut hosts), first);
        hosts.continue_after(0);
        assert_eq!(names(&mut hosts), format!("{}{}", &first[1..], &first[..1]));
        hosts.prefer(2);
        assert_eq!(names(&mut hosts), first[2..]);
        assert_eq!(names(&mut hosts).len(), 3);
    }
}
