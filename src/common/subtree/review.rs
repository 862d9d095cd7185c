//! Compares the access that an archive has saved with the rules that its znodes get. No I/O.
//!
//! A znode that its rule would show to more hosts than its saved ACL does needs `--force`. So do
//! new writers if it leaves its own rule for one from above the archive, and a saved rule that would
//! not be restored.

use std::collections::BTreeMap;

use znodefs_wire::role::rule::{self, Hosts, Rule};
use znodefs_wire::{Acl, Permissions, path};

use super::gains::{Gains, READ_AND_WRITE};

/// An entry of an archive. All paths start at the real root.
pub(super) struct Placement<'a> {
    pub path: &'a str,
    pub saved: &'a [Acl],
    /// `None` if the archive lacks the parent.
    pub saved_parent: Option<&'a [Acl]>,
    /// Its ACL after the plan, if that has a rule.
    pub ruled: Option<&'a [Acl]>,
    pub has_children: bool,
    pub is_written: bool,
}

#[derive(Default)]
pub(super) struct AccessReview {
    /// The gains of znodes that move to another rule.
    moved: Gains,
    /// All new readers.
    readers: Gains,
    /// The saved access rules that would not be restored, by the paths at which they belong.
    lost: BTreeMap<String, Rule>,
}

impl AccessReview {
    /// Adds an entry of the archive for the subtree `top`.
    pub(super) fn add(&mut self, top: &str, placement: &Placement<'_>) {
        let Placement { path, saved, ruled, is_written, .. } = *placement;
        if let Some(lost) = placement.lost_rule() {
            self.lose(&lost, saved);
        }
        if !is_written {
            return;
        }
        let Some(ruled) = ruled else { return };
        self.readers.add(path, saved, ruled, Permissions::READ);
        let new_top = rule::top_of(ruled).unwrap_or_default();
        let wanted = match (rule::top_of(saved), path::is_within(&new_top, top)) {
            (Some(old_top), _) if old_top == new_top => return,
            (None, true) => return,
            (Some(_), true) | (None, false) => Permissions::READ,
            (Some(_), false) => READ_AND_WRITE,
        };
        self.moved.add(path, saved, ruled, wanted);
    }

    /// Records that the rule of an ACL would not hold at and below `path`.
    pub(super) fn lose(&mut self, path: &str, saved: &[Acl]) {
        if !self.lost.contains_key(path) {
            self.lost.extend(Rule::of(saved).map(|rule| (path.into(), rule)));
        }
    }

    pub(super) fn objection(&self) -> Option<String> {
        let gains = (!self.moved.is_empty()).then(|| format!("new access: {}", self.moved));
        let lost = self.lost.iter().map(|(path, rule)| {
            let options = option("read", &rule.readers) + &option("write", &rule.writers);
            format!("{path} would lack its rule{options}")
        });
        let reasons: Vec<String> = gains.into_iter().chain(lost).collect();
        (!reasons.is_empty()).then(|| reasons.join("; ")).or_else(|| self.warning())
    }

    pub(super) fn warning(&self) -> Option<String> {
        let readers = Some(&self.readers).filter(|readers| !readers.is_empty())?;
        Some(format!("the rule admits more readers than the saved ACLs: {readers}"))
    }
}

impl Placement<'_> {
    /// Returns the path at which this entry's saved access rule belongs, if the plan would not
    /// restore it.
    fn lost_rule(&self) -> Option<String> {
        let old_top = rule::top_of(self.saved)?;
        let new_top = self.ruled.and_then(rule::top_of);
        let begins_here = match self.saved_parent {
            Some(parent) => rule::top_of(parent).is_none_or(|above| above != old_top),
            // An export does not say whether its first znode was the top of its rule.
            None => self.has_children && new_top.is_none(),
        };
        let wanted = if path::is_within(self.path, &old_top) {
            &*old_top
        } else {
            begins_here.then_some(self.path)?
        };
        new_top.is_none_or(|top| !path::is_within(&top, wanted)).then(|| wanted.into())
    }
}

/// Returns an option of `znode access`.
fn option(name: &str, hosts: &[Hosts]) -> String {
    let names: Vec<String> = hosts.iter().map(Hosts::to_string).collect();
    if names.is_empty() { String::new() } else { format!(" --{name} {}", names.join(",")) }
}
