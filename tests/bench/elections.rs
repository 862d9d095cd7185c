//! Counts the elections of an ensemble, as changes of the epoch that its servers report.

use std::collections::BTreeSet;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use znodefs::Epoch;
use znodefs_tests::server::last_zxid;

/// Elections within this time count as one. Epochs of `znoded` depend on the clock, so their
/// difference does not give the number of elections.
const INTERVAL: Duration = Duration::from_millis(250);

/// A thread that watches an ensemble.
pub struct Elections {
    stop: Sender<()>,
    epochs: JoinHandle<BTreeSet<Epoch>>,
}

impl Elections {
    pub fn watch(servers: Vec<String>) -> Elections {
        let (stop, stopped) = channel();
        let newest =
            move || servers.iter().filter_map(|server| Some(last_zxid(server)?.epoch())).max();
        let mut epochs = BTreeSet::from_iter(newest());
        let epochs = std::thread::spawn(move || {
            loop {
                let goes_on = stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout);
                epochs.extend(newest());
                if !goes_on {
                    return epochs;
                }
            }
        });
        Elections { stop, epochs }
    }

    /// Stops watching, and returns the number of elections.
    pub fn count(self) -> usize {
        drop(self.stop);
        self.epochs.join().expect("a thread that does not panic").len().saturating_sub(1)
    }
}
