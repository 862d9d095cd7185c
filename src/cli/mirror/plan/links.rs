//! Finds the fetched links that must not be published. No I/O.
//!
//! The mirror reads `current -> v2`. While it fetches `v2`, a writer points `current` at `v3` and
//! runs `rm -r v2`. The link would now point to an incomplete `v2`, which never happened in the
//! tree. The events of both changes arrive before the first reply that lacks a file, and the link
//! is not published before that reply, so the mirror notices in time.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use znodefs_wire::Zxid;

use crate::cli::mirror::entry::{Action, Step};

/// The links whose steps are held, by the numbers under which they are staged.
#[derive(Default)]
pub(super) struct HeldLinks {
    /// Those that the tree still has, by path, with their targets.
    current: HashMap<Arc<Path>, (u64, Box<Path>)>,
    /// Those that have changed since, by target.
    outdated: HashMap<Box<Path>, HashSet<u64>>,
    /// The outdated ones whose target has then lost a znode.
    broken: HashSet<u64>,
    /// The transaction of the last event, and the paths at or below which it has caused a loss.
    /// `znode import --prune` deletes a target before it changes the link.
    zxid: Option<Zxid>,
    pruned: HashSet<Box<Path>>,
}

impl HeldLinks {
    pub(super) fn add(&mut self, step: &Step) {
        if let Action::Install { number, target: Some(target), .. } = &step.action {
            self.current.insert(step.path.clone(), (*number, target.clone()));
        }
    }

    /// Handles an event. After one that `is_loss`, the znode may be gone or unreadable.
    pub(super) fn event(&mut self, path: &Path, zxid: Option<Zxid>, is_loss: bool) {
        if std::mem::replace(&mut self.zxid, zxid) != zxid {
            self.pruned = HashSet::new();
        }
        if is_loss && !self.outdated.is_empty() {
            self.broken.extend(
                path.ancestors().filter_map(|ancestor| self.outdated.remove(ancestor)).flatten(),
            );
        }
        if let Some((number, target)) = self.current.remove(path) {
            if self.pruned.contains(&target) {
                self.broken.insert(number);
            } else {
                self.outdated.entry(target).or_default().insert(number);
            }
        }
        if is_loss && zxid.is_some() && !self.current.is_empty() {
            self.pruned.extend(path.ancestors().map(Box::from));
        }
    }

    /// Returns the step to publish for one that is due.
    pub(super) fn release(&mut self, step: Step) -> Step {
        let Action::Install { number, target: Some(ref target), .. } = step.action else {
            return step;
        };
        if self.current.get(&step.path).is_some_and(|(held, _)| *held == number) {
            self.current.remove(&step.path);
        }
        if self
            .outdated
            .get_mut(target)
            .is_some_and(|numbers| numbers.remove(&number) && numbers.is_empty())
        {
            self.outdated.remove(target);
        }
        if self.broken.remove(&number) {
            Step { action: Action::Skip(number), ..step }
        } else {
            step
        }
    }
}
