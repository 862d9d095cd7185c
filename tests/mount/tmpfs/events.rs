//! Compares the inotify events that one step has caused on tmpfs and on a mount.

use std::time::Duration;

use znodefs_tests::local_disk::Accepted;
use znodefs_tests::wait_for;

use crate::kernel::{Event, Watch};
use crate::reference::Reference;
use crate::step::Step;

/// The wait for an event after the mount has said that it has reported everything.
const LIMIT: Duration = Duration::from_secs(10);

pub struct Watcher {
    host: usize,
    inode: u64,
    on_tmpfs: Watch,
    on_mount: Watch,
    /// On the mount too, but without `IN_EXCL_UNLINK`.
    plain: Watch,
    /// Whether its file is gone.
    pub has_ended: bool,
    /// Why the events of this step may carry an old name.
    pub old_name: Option<Accepted>,
}

impl Watcher {
    pub fn new(host: usize, inode: u64, [on_tmpfs, on_mount, plain]: [Watch; 3]) -> Watcher {
        Watcher { host, inode, on_tmpfs, on_mount, plain, has_ended: false, old_name: None }
    }

    pub fn compare(&mut self, step: &Step, reference: &Reference) -> Result<(), String> {
        self.has_ended = reference.path(self.inode).is_none();
        let (plain, old_name) = (self.plain.take(), self.old_name.take());
        self.wait(|expected, found| {
            if old_name.is_some() && expected.iter().chain(found).all(is_of_open_child) {
                return old_name;
            }
            if step.host == self.host && has_dropped_dentry(expected, found, &plain) {
                return Some(Accepted::DroppedName);
            }
            self.excuse(step, reference, expected, found)
        })
    }

    /// Each name that was written or has appeared, and is still there, needs an event. `writer` is the
    /// host whose programs have written during its outage.
    pub fn compare_after_outage(
        &mut self,
        writer: Option<usize>,
        reference: &Reference,
    ) -> Result<(), String> {
        self.has_ended = reference.missed[self.host].contains(&self.inode);
        let plain = self.plain.take();
        self.wait(|expected, found| {
            let is_due = |(kind, name): &&Event| {
                ["CREATE", "MOVED_TO", "MODIFY"].contains(kind)
                    && expected
                        .iter()
                        .all(|it| it.1 != *name || !["DELETE", "MOVED_FROM"].contains(&it.0))
            };
            let mut due = expected.iter().filter(is_due);
            let is_told = due.all(|(_, name)| found.iter().any(|it| it.1 == *name));
            if self.has_ended || is_told {
                return Some(Accepted::EventsAfterOutage);
            }
            (writer == Some(self.host) && has_dropped_dentry(expected, found, &plain))
                .then_some(Accepted::DroppedName)
        })
    }

    fn wait(&self, excuse: impl Fn(&[Event], &[Event]) -> Option<Accepted>) -> Result<(), String> {
        let (expected, mut found) = (self.on_tmpfs.take(), Vec::new());
        let explained = wait_for(LIMIT, || {
            found.extend(self.on_mount.take());
            // The kernel merges equal events, unless the first was read already.
            found.dedup();
            if found == expected {
                Some(())
            } else {
                excuse(&expected, &found).map(Accepted::count)
            }
        });
        self.plain.take();
        let host = self.host;
        explained.ok_or_else(|| format!("tmpfs reports {expected:?}, host {host} {found:?}"))
    }

    fn excuse(
        &self,
        step: &Step,
        reference: &Reference,
        expected: &[Event],
        found: &[Event],
    ) -> Option<Accepted> {
        let is_remote = step.host != self.host;
        let without = |events: &[Event], kinds: &str| -> Vec<Event> {
            events.iter().filter(|it| !kinds.split(' ').any(|kind| kind == it.0)).cloned().collect()
        };
        let adds = |kinds| expected == without(found, kinds);
        let lacks = |kinds| without(expected, kinds) == found;
        let has = |kind| found.iter().any(|it| it.0 == kind);
        let deletes_target = reference.replaced().is_some_and(|(old, new)| {
            let [old, new] =
                [&reference.before[&old], &reference.tree[&new]].map(|it| it.1.file_type());
            old != new || old.is_dir()
        });
        let is_replaced_directory = reference
            .replaced()
            .is_some_and(|(old, _)| old == self.inode && reference.before[&old].1.is_dir());
        // Either side may still wait for a program that uses the directory.
        let only_ends =
            without(found, "DELETE_SELF").is_empty() && (has("DELETE_SELF") || lacks("ATTRIB"));
        Some(match () {
            // tmpfs also waits for the programs of the other hosts to close the file.
            () if self.has_ended && adds("DELETE_SELF") => Accepted::EarlyDeleteSelf,
            () if !is_remote => return None,
            () if self.has_ended && step.is("rename") && has("CLOSE_WRITE") => {
                Accepted::ReplacedWatch
            }
            () if is_replaced_directory && only_ends => Accepted::ReplacedDirectory,
            () if step.is("fwrite truncate") && adds("CLOSE_WRITE") => Accepted::EarlyClose,
            () if deletes_target && adds("DELETE") => Accepted::ReplacedType,
            () if reference.replaced().is_some() && adds("ATTRIB") => Accepted::MovedTimes,
            () if step.is("touch") && adds("MODIFY CLOSE_WRITE") => Accepted::TouchWrites,
            () if reference.is_unchanged()
                && !step.is("touch write")
                && lacks("CLOSE_WRITE ATTRIB MODIFY") =>
            {
                Accepted::NoChangeNoEvent
            }
            () => return None,
        })
    }
}

/// Returns whether a directory can get this event for a call on a descriptor of its child.
fn is_of_open_child((kind, name): &Event) -> bool {
    ["MODIFY", "ATTRIB", "CLOSE_WRITE"].contains(kind) && !name.is_empty()
}

/// Returns whether only the watch with `IN_EXCL_UNLINK` lacks events, and only those of writes.
fn has_dropped_dentry(expected: &[Event], found: &[Event], plain: &[Event]) -> bool {
    let is_of_writes = |it: &&Event| ["MODIFY", "CLOSE_WRITE"].contains(&it.0);
    expected.iter().filter(|it| !is_of_writes(it)).eq(found) && plain.ends_with(expected)
}
