//! Summarizes what a restore into a running ensemble has changed, and what the user should check.

use znodefs_client::escape;
use znodefs_common::subtree::{Change, Plan, Value};

use super::contents::Contents;
use crate::tools::report::say;

/// The greatest number of paths in a line.
const NAMED_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Summary {
    pub created: usize,
    pub reset: usize,
    pub deleted: usize,
    /// The number of differences that only `--replace` removes.
    pub left: usize,
    pub reset_counters: Vec<String>,
    kept_locks: Vec<String>,
    /// Znodes that cannot be told from locks.
    created_locks: Vec<String>,
    deleted_locks: Vec<String>,
    kept_rules: Vec<String>,
    access_warnings: [Option<String>; 2],
}

impl Summary {
    pub(super) fn of(plan: &Plan<'_>, contents: &Contents<'_>) -> Summary {
        let is_created =
            |path: &&String| matches!(plan.changes.get(*path), Some(Change::Create(_)));
        let mut summary = Summary {
            left: plan.left,
            reset_counters: plan.reset_counters.clone(),
            kept_locks: [&plan.locks[..], &plan.occupied].concat(),
            created_locks: contents.possible_locks.iter().filter(is_created).cloned().collect(),
            kept_rules: plan.rules.clone(),
            access_warnings: [plan.widening(), plan.exposure()],
            ..Summary::default()
        };
        summary.kept_locks.sort();
        summary.kept_locks.dedup();
        for (path, change) in &plan.changes {
            match change {
                Change::Create(new) => {
                    summary.created += 1;
                    if matches!(new.data, Value::Null) && !plan.archive.has_children(path) {
                        summary.created_locks.push(path.clone());
                    }
                }
                Change::Delete(old) => {
                    summary.deleted += 1;
                    summary.deleted_locks.extend(old.is_empty_directory.then(|| path.clone()));
                }
                Change::Update { .. } | Change::Recreate(..) => summary.reset += 1,
            }
        }
        summary
    }

    pub(super) fn print_warnings(&self) {
        self.access_warnings.iter().flatten().for_each(|warning| say!("{warning}"));
        for (paths, what) in [
            (&self.kept_rules, "not deleted, since they have rules"),
            (&self.kept_locks, "left as they are, since they may be held locks"),
            (&self.created_locks, "created, but may be locks without a holder"),
            (&self.deleted_locks, "deleted, but may be locks with a holder"),
        ] {
            let named = escape::whole(paths[..paths.len().min(NAMED_MAX)].join(", "));
            match paths.len() {
                0 => {}
                1..=NAMED_MAX => say!("{what}: {named}"),
                count => say!("{what}: {named}, and {} more", count - NAMED_MAX),
            }
        }
    }
}
