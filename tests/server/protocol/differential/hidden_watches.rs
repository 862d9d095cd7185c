//! The one-time watches of a run on znodes that an ACL may hide from their client.
//!
//! ZooKeeper drops such a watch when the znode changes, and `znoded` keeps it. The driver removes it
//! from `znoded` after each step, so that all events must still agree.

use std::collections::BTreeSet;

use znodefs::wire::request::CreateRequest;
use znodefs::wire::{Request, WatcherType};
use znodefs::{Acl, Permissions};

use super::step::{Action, Call, Scope, Step};

/// A one-time watch that a client has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch {
    pub client: usize,
    path: &'static str,
    watcher_type: i32,
}

impl Watch {
    pub fn check(self) -> Step {
        self.step(Request::CheckWatches { path: self.path, watcher_type: self.watcher_type })
    }

    pub fn removal(self) -> Step {
        self.step(Request::RemoveWatches { path: self.path, watcher_type: self.watcher_type })
    }

    fn step(self, request: Request<'static>) -> Step {
        let action = Action::Send(vec![Call::Valid { scope: Scope::Run, request }]);
        Step { client: self.client, action }
    }
}

#[derive(Default)]
pub struct HiddenWatches {
    asked: BTreeSet<Watch>,
    /// The paths of requests with an ACL that does not let everyone read.
    restricted: BTreeSet<&'static str>,
}

impl HiddenWatches {
    /// Records the watches and ACLs of a step, whether or not it has succeeded.
    pub fn note(&mut self, step: &Step) {
        for request in operations(step) {
            let mut add = |paths: &[&'static str], kind: WatcherType| {
                let (client, watcher_type) = (step.client, kind.code());
                self.asked.extend(paths.iter().map(|&path| Watch { client, path, watcher_type }));
            };
            match request {
                Request::Exists { path, watch: true } | Request::GetData { path, watch: true } => {
                    add(&[path], WatcherType::Data);
                }
                Request::GetChildren { path, watch: true }
                | Request::GetChildren2 { path, watch: true } => {
                    add(&[path], WatcherType::Children)
                }
                Request::SetWatches(sets) | Request::SetWatches2(sets) => {
                    add(&sets.data, WatcherType::Data);
                    add(&sets.exists, WatcherType::Data);
                    add(&sets.children, WatcherType::Children);
                }
                Request::Create(CreateRequest { path, acl, .. })
                | Request::SetAcl { path, acl, .. }
                    if !is_public(acl) =>
                {
                    self.restricted.insert(path);
                }
                _ => {}
            }
        }
    }

    /// Returns the watches that may be hidden.
    pub fn watches(&self) -> Vec<Watch> {
        let is_restricted = |path: &str| {
            let sequential = path.trim_end_matches(|letter: char| letter.is_ascii_digit());
            self.restricted.contains(path) || self.restricted.contains(sequential)
        };
        self.asked.iter().copied().filter(|watch| is_restricted(watch.path)).collect()
    }

    pub fn forget(&mut self, watch: Watch) {
        self.asked.remove(&watch);
    }

    /// Returns steps that remove the watches on znodes that `step` deletes and creates again. A kept
    /// watch would report the creation before the driver can remove it.
    pub fn removals_before(&self, step: &Step) -> Vec<Step> {
        let is_replaced = |watch: &Watch| {
            let of_path = || operations(step).filter(|it| it.path() == Some(watch.path));
            of_path().any(|request| matches!(request, Request::Delete { .. }))
                && of_path().any(|request| matches!(request, Request::Create(_)))
        };
        self.watches().into_iter().filter(is_replaced).map(Watch::removal).collect()
    }
}

/// Returns whether an ACL lets everyone read.
pub fn is_public(acl: &[Acl]) -> bool {
    acl.iter().any(|it| it.scheme == "world" && it.permissions.intersects(Permissions::READ))
}

/// Returns the requests of a step in the run's directory, with those inside a multi.
fn operations(step: &Step) -> impl Iterator<Item = &Request<'static>> {
    let in_run = step.calls().iter().filter_map(|call| match call {
        Call::Valid { scope: Scope::Run, request } => Some((request, call.operations())),
        _ => None,
    });
    in_run.flat_map(|(request, inner)| inner.iter().chain([request]))
}
