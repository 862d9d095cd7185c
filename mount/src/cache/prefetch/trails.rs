//! The paths that programs have used last, on servers that do not report ACLs. In a shared mount the
//! kernel asks for the attributes of one directory after another, without naming the whole path.
//! No I/O.

use std::collections::{BTreeSet, VecDeque};

use znodefs::path;

use crate::cache::answers::Answers;

/// The number of paths to remember.
const TRAILS_MAX: usize = 8;

/// The number of znodes to refresh on each.
const LENGTH_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Trails(VecDeque<String>);

impl Trails {
    /// Records an access. If the znode's state has expired, returns the znodes below it that were
    /// accessed since the last time.
    pub(super) fn visit(&mut self, answers: &Answers, znode: &str) -> BTreeSet<String> {
        let mut below = BTreeSet::new();
        if answers.mirror.has_all_events {
            return below;
        }
        if answers.acl_validity(znode).is_zero() {
            for trail in self.0.iter().filter(|trail| path::is_within(trail, znode)) {
                let upward = std::iter::successors(Some(trail.as_str()), |it| path::parent(it));
                let steps = upward.take_while(|step| *step != znode).take(LENGTH_MAX);
                below.extend(
                    steps.filter(|it| answers.mirror.entry(it).is_some()).map(String::from),
                );
            }
            self.0.retain(|trail| !path::is_within(trail, znode));
        }
        if !self.0.iter().any(|trail| path::is_within(trail, znode)) {
            self.0.retain(|trail| !path::is_within(znode, trail));
            self.0.push_front(znode.into());
            self.0.truncate(TRAILS_MAX);
        }
        below
    }
}
