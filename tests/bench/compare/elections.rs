//! Counts the elections of an ensemble, as changes of the epoch that its servers report.

use std::collections::BTreeSet;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use znodefs::{Epoch, Zxid};
use znodefs_tests::server::four_letter_word_to;

use crate::system::System;

/// Elections within this time count as one. Epochs of `znoded` depend on the clock, so their
/// difference does not give the number of elections.
const INTERVAL: Duration = Duration::from_millis(250);

/// A thread that watches an ensemble.
pub struct Elections {
    stop: Sender<()>,
    epochs: JoinHandle<BTreeSet<Epoch>>,
}

impl Elections {
    pub fn watch(system: &System) -> Elections {
        let (servers, (stop, stopped)) = (system.addresses(), channel());
        let newest = move || servers.iter().filter_map(|server| epoch(server)).max();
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

fn epoch(server: &str) -> Option<Epoch> {
    let answer = four_letter_word_to(server, "srvr")?;
    let digits = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x"))?;
    Some(Zxid(i64::from_str_radix(digits, 16).ok()?).epoch())
}
