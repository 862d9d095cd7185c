//! Collects a burst of changes for one run of a command, and formats changes as lines. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use znodefs_wire::Zxid;

use super::watched_tree::TreeChange;

/// The greatest length of ZNODE_WATCH_EVENTS in bytes. Linux limits a variable to 128 KiB.
const EVENTS_LENGTH_MAX: usize = 100_000;
/// The greatest number of changed znodes to remember for the next run of the command.
const CHANGED_ZNODES_MAX: usize = 10_000;
/// The command runs at the latest this many debounce times after the first change.
const BURST_DEBOUNCE_TIMES: u32 = 10;

/// The changes since the last run of the command.
#[derive(Default)]
pub struct ChangeBatch {
    /// The last change of each znode.
    by_path: BTreeMap<String, TreeChange>,
    count: usize,
    omitted: usize,
    /// When the first and the last change arrived.
    burst: Option<(Instant, Instant)>,
}

impl ChangeBatch {
    pub fn add(&mut self, change: TreeChange, now: Instant) {
        self.count += 1;
        self.request_run(now);
        self.remember(change);
    }

    fn remember(&mut self, change: TreeChange) {
        if self.by_path.len() < CHANGED_ZNODES_MAX || self.by_path.contains_key(&change.path) {
            self.by_path.insert(change.path.clone(), change);
        } else {
            self.omitted += 1;
        }
    }

    pub fn request_run(&mut self, now: Instant) {
        self.burst = Some((self.burst.map_or(now, |(first, _)| first), now));
    }

    /// Takes the changes of a failed run back. Requests no run.
    pub fn restore(&mut self, earlier: ChangeBatch) {
        let later = std::mem::replace(&mut self.by_path, earlier.by_path);
        self.count += earlier.count;
        self.omitted += earlier.omitted;
        for change in later.into_values() {
            self.remember(change);
        }
    }

    /// Keeps the changes for a run that is requested later.
    pub fn cancel_run(&mut self) {
        self.burst = None;
    }

    /// Returns when to run the command; `None` if there is nothing to run it for.
    pub fn due(&self, debounce: Duration) -> Option<Instant> {
        let (first, last) = self.burst?;
        Some((last + debounce).min(first + debounce * BURST_DEBOUNCE_TIMES))
    }

    pub fn environment(&self) -> [(&'static str, String); 3] {
        let mut events = String::new();
        let mut omitted = self.omitted;
        for change in self.by_path.values() {
            let line = format_line(change.kind.name(), &change.path, change.zxid);
            if events.len() + line.len() >= EVENTS_LENGTH_MAX {
                omitted += 1;
                continue;
            }
            if !events.is_empty() {
                events.push('\n');
            }
            events.push_str(&line);
        }
        [
            ("ZNODE_WATCH_EVENTS", events),
            ("ZNODE_WATCH_COUNT", self.count.to_string()),
            ("ZNODE_WATCH_OMITTED", omitted.to_string()),
        ]
    }
}

/// Formats tab-separated columns. Paths contain no control characters, so no tabs.
pub fn format_line(change_type: &str, path: &str, zxid: Option<Zxid>) -> String {
    let zxid = zxid.map_or_else(|| "-".into(), |zxid| zxid.to_string());
    format!("{change_type}\t{path}\t{zxid}")
}

#[cfg(test)]
mod tests {
    use znodefs_client::recipe::ChangeKind;

    use super::*;

    fn change(kind: ChangeKind, path: &str, zxid: i64) -> TreeChange {
        TreeChange { kind, path: path.into(), zxid: Some(Zxid(zxid)) }
    }

    #[test]
    fn the_environment_has_the_last_change_of_each_znode() {
        let (mut changes, now) = (ChangeBatch::default(), Instant::now());
        changes.add(change(ChangeKind::Created, "/b", 16), now);
        changes.add(change(ChangeKind::Created, "/a", 17), now);
        changes.add(change(ChangeKind::Deleted, "/b", 18), now);
        let [(_, events), (_, count), (_, omitted)] = changes.environment();
        assert_eq!(events, "created\t/a\t0x11\ndeleted\t/b\t0x12");
        assert_eq!((count.as_str(), omitted.as_str()), ("3", "0"));
    }

    #[test]
    fn later_changes_replace_those_of_a_failed_run() {
        let [mut failed, mut changes] = [(); 2].map(|()| ChangeBatch::default());
        failed.add(change(ChangeKind::Created, "/a", 16), Instant::now());
        failed.add(change(ChangeKind::Created, "/b", 17), Instant::now());
        changes.add(change(ChangeKind::Deleted, "/b", 18), Instant::now());
        changes.restore(failed);
        let [(_, events), (_, count), _] = changes.environment();
        assert_eq!(events, "created\t/a\t0x10\ndeleted\t/b\t0x12");
        assert_eq!(count, "3");
    }

    #[test]
    fn changes_beyond_the_length_limit_are_counted() {
        let (mut changes, now) = (ChangeBatch::default(), Instant::now());
        for number in 0..20_000 {
            let path = format!("/some/path/{number:05}");
            changes.add(change(ChangeKind::Changed, &path, number), now);
        }
        let [(_, events), _, (_, omitted)] = changes.environment();
        assert!(events.len() <= EVENTS_LENGTH_MAX && events.len() > EVENTS_LENGTH_MAX / 2);
        assert_eq!(events.lines().count() + omitted.parse::<usize>().unwrap(), 20_000);
    }

    #[test]
    fn a_run_waits_for_the_end_of_a_burst_up_to_a_limit() {
        let debounce = Duration::from_millis(100);
        let (mut changes, began) = (ChangeBatch::default(), Instant::now());
        assert_eq!(changes.due(debounce), None);
        changes.request_run(began);
        assert_eq!(changes.due(debounce), Some(began + debounce));
        for step in 1..30 {
            changes.request_run(began + step * Duration::from_millis(50));
        }
        assert_eq!(changes.due(debounce), Some(began + debounce * 10));
    }
}
