//! How long a holder may work under a lock while the servers do not answer. No I/O: times are
//! durations on a clock that keeps running while the machine sleeps.
//!
//! A session expires no earlier than its timeout after the leader received the client's last
//! message. Only an answered message is known to have arrived, so a lease starts when the last
//! *answered* request was sent. That request must be a `sync`, which the leader answers: a replica
//! cut off from its leader keeps answering reads until it notices, without keeping any session
//! alive. On Apache ZooKeeper that is not enough: a leader that is cut off answers a `sync`, and a
//! follower answers it before it has reported the session.
//!
//! After two thirds of the timeout, the guard is lost and a command gets SIGTERM; after another
//! sixth, SIGKILL.
//!
//! The last sixth covers what the client cannot see: replicas report their clients to the leader
//! only every half tick, and killed processes take time to exit.

use std::time::Duration;

use super::RecipeError;
use crate::Error;

/// The outcome of an attempt to renew a lease.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Renewal {
    Renewed,
    /// The lock may still be held, and the attempt will be repeated.
    Failed(Error),
    /// The lock is lost for certain.
    Ended(RecipeError),
}

/// The time until which a session cannot have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    confirmed_at: Duration,
    timeout: Duration,
}

impl Lease {
    /// Starts a lease from an answered request. `confirmed_at` is when the request was sent,
    /// `timeout` the negotiated session timeout.
    pub fn new(confirmed_at: Duration, timeout: Duration) -> Lease {
        Lease { confirmed_at, timeout }
    }

    /// Returns when the command gets SIGTERM.
    pub fn terminate_at(&self) -> Duration {
        self.confirmed_at + self.timeout * 2 / 3
    }

    /// Returns when the command gets SIGKILL.
    pub fn kill_at(&self) -> Duration {
        self.terminate_at() + self.timeout / 6
    }

    pub(super) fn has_run_out(&self, now: Duration) -> bool {
        now >= self.terminate_at()
    }

    pub(super) fn renew_at(&self) -> Duration {
        self.confirmed_at + Lease::renewal_interval(self.timeout)
    }

    /// Returns the time between renewals, which leaves half the timeout for the next answer. After
    /// dropped packets, TCP can take as long again as the outage to send the request.
    pub(super) fn renewal_interval(timeout: Duration) -> Duration {
        timeout / 6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(12);

    #[test]
    fn the_command_is_killed_a_sixth_of_the_timeout_before_the_session_can_expire() {
        let lease = Lease::new(Duration::from_secs(100), TIMEOUT);
        assert_eq!(lease.terminate_at(), Duration::from_secs(108));
        assert_eq!(lease.kill_at(), Duration::from_secs(110));
        assert!(lease.kill_at() + TIMEOUT / 6 <= Duration::from_secs(100) + TIMEOUT);
    }

    #[test]
    fn sigkill_follows_sigterm_within_a_sixth_of_the_timeout() {
        let lease = Lease::new(Duration::ZERO, TIMEOUT);
        assert!(lease.kill_at() - lease.terminate_at() <= TIMEOUT / 6);
    }

    #[test]
    fn the_command_survives_an_outage_of_half_the_timeout() {
        // The worst moment: just before the next renewal.
        let outage_begins = Lease::renewal_interval(TIMEOUT);
        let lease = Lease::new(Duration::ZERO, TIMEOUT);
        assert!(lease.terminate_at() >= outage_begins + TIMEOUT / 2);
    }
}
