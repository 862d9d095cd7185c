//! Publishes steps in the order of their transactions. No I/O.
//!
//! A read can be newer than the event that caused it, but every earlier event precedes its reply.
//! So a step waits until all older changes are fetched. Each fetched value keeps its own step, so a
//! file that changes constantly does not delay other files.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use znodefs_wire::Zxid;

use super::links::HeldLinks;
use crate::cli::mirror::entry::{Action, Loss, Step};

/// A place in the order. Within one transaction, links follow files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub zxid: Zxid,
    pub is_link: bool,
}

impl Position {
    pub(super) fn of(zxid: Zxid) -> Position {
        Position { zxid, is_link: false }
    }
}

pub(super) struct Timing {
    /// No later than the oldest change that the step brings.
    pub since: Zxid,
    /// How far a link may move the step forward.
    pub earliest: Position,
    pub position: Position,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// The number of unfinished fetches for each `since`.
    fetches: BTreeMap<Zxid, usize>,
    held: Vec<(Timing, Step)>,
    pub links: HeldLinks,
    /// The paths to remove, each with a transaction at which its znode was gone.
    removals: BTreeMap<Arc<Path>, (Zxid, Loss)>,
}

impl Schedule {
    pub(super) fn begin_fetch(&mut self, since: Zxid) {
        *self.fetches.entry(since).or_default() += 1;
    }

    pub(super) fn end_fetch(&mut self, since: Zxid) {
        match self.fetches.get_mut(&since) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.fetches.remove(&since)),
        }
    }

    pub(super) fn is_fetching(&self, since: Zxid) -> bool {
        self.fetches.contains_key(&since)
    }

    pub(super) fn add(&mut self, step: Step, timing: Timing) {
        self.links.add(&step);
        self.held.push((timing, step));
    }

    pub(super) fn remove(&mut self, path: Arc<Path>, zxid: Zxid, loss: Loss) {
        self.removals.insert(path, (zxid, loss));
    }

    /// Lets a new entry replace the old one without a gap. Returns the removal's transaction.
    pub(super) fn cancel_removal(&mut self, path: &Path) -> Option<Zxid> {
        self.removals.remove(path).map(|(zxid, _)| zxid)
    }

    /// Returns whether all changes up to a transaction are fetched and released.
    pub(super) fn is_done_until(&self, zxid: Zxid) -> bool {
        self.oldest_change().is_none_or(|oldest| zxid < oldest)
    }

    fn oldest_fetch(&self) -> Option<Zxid> {
        self.fetches.keys().next().copied()
    }

    fn oldest_change(&self) -> Option<Zxid> {
        self.held.iter().map(|(timing, _)| timing.since).chain(self.oldest_fetch()).min()
    }

    /// Removes and returns the steps that wait for nothing, in order.
    pub(super) fn release(&mut self) -> Vec<Step> {
        let oldest = self.oldest_fetch();
        if oldest == Some(Zxid::ZERO) {
            // Saves sorting for each reply of a comparison.
            return Vec::new();
        }
        let is_due = |timing: &Timing| oldest.is_none_or(|oldest| timing.position.zxid < oldest);
        // The sort is stable, so a directory precedes the entries of the same transaction.
        self.held.sort_by_key(|(timing, _)| timing.position);
        self.move_targets_before_links(self.held.partition_point(|(timing, _)| is_due(timing)));
        let due = self.held.partition_point(|(timing, _)| is_due(timing));
        let later = self.held.split_off(due);
        let due = std::mem::replace(&mut self.held, later);
        let mut steps: Vec<Step> =
            due.into_iter().map(|(_, step)| self.links.release(step)).collect();

        let oldest = self.oldest_change();
        let is_due =
            |_: &_, (zxid, _): &mut (Zxid, Loss)| oldest.is_none_or(|oldest| *zxid < oldest);
        let removed: Vec<_> = self.removals.extract_if(.., is_due).collect();
        let children_first = removed.into_iter().rev();
        steps.extend(children_first.map(|(path, (_, loss))| Step {
            path,
            action: Action::Remove(loss),
            zxid: None,
        }));
        steps
    }

    /// A file that was written before a link to its directory, and again after it, is known only
    /// with its later transaction. The link must not lead to a directory without it. Only the first
    /// `due` steps are about to be released.
    fn move_targets_before_links(&mut self, due: usize) {
        let mut links: HashMap<Box<Path>, Vec<Position>> = HashMap::new();
        for (timing, step) in &self.held[..due] {
            if let Action::Install { target: Some(target), .. } = &step.action {
                links.entry(target.clone()).or_default().push(timing.position);
            }
        }
        if links.is_empty() {
            return;
        }
        for (timing, step) in &mut self.held {
            let first_link = |positions: &Vec<Position>| {
                positions
                    .get(positions.partition_point(|position| *position <= timing.earliest))
                    .copied()
            };
            let link =
                step.path.ancestors().filter_map(|ancestor| first_link(links.get(ancestor)?)).min();
            if let Some(link) = link.filter(|link| *link < timing.position) {
                timing.position = Position::of(link.zxid);
            }
        }
        self.held.sort_by_key(|(timing, _)| timing.position);
    }
}
