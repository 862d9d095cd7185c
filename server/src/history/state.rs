//! Reconstructs an earlier state of a znode or subtree, for `znode get --at`, `export --at` and
//! `undo`.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use znodefs_common::history::{Extent, Lifetime, PastZnode, is_bookkeeping};
use znodefs_core::tree::{DataTree, NodeRef, OwnerKind};
use znodefs_wire::role::rule::{self, LOCKS_PATH};
use znodefs_wire::{Zxid, path};

use super::changes;
use super::timeline::Span;
use super::transient::is_transient;
use super::viewer::Viewer;
use super::visibility::Visibility;
use crate::error::tool::ToolError;
use crate::shared::database::Database;

pub(super) struct State {
    tree: DataTree,
    /// The znodes to send, parents first.
    paths: Vec<String>,
    /// The files of the subtree that mounts have locked since.
    pub locked: HashSet<String>,
}

pub(super) enum Access {
    Granted,
    Hidden,
    /// Every client could write one of the znodes.
    Open,
    /// A gap in the log hides what has become of a znode.
    Unknown,
}

impl State {
    pub(super) fn read(
        span: &Span,
        zxid: Zxid,
        top: &str,
        extent: Extent,
        present: &Database,
    ) -> Result<State, ToolError> {
        let tree = span.rebuild_part(zxid, top)?;
        let (mut paths, mut unvisited) = (Vec::new(), Vec::new());
        if tree.node(top).is_some() {
            unvisited.push(top.to_owned());
        }
        if extent == Extent::ForUndo && !unvisited.is_empty() {
            let is_missing = |ancestor: &&str| present.tree.read().node(ancestor).is_none();
            paths.extend(path::ancestry(top).skip(1).take_while(is_missing).map(String::from));
            paths.reverse();
        }
        while let Some(znode) = unvisited.pop() {
            span.pulse()?;
            let Some(node) = tree.node(&znode) else { continue };
            if extent != Extent::Znode {
                if znode != top && (is_bookkeeping(&znode) || is_transient(&tree, &znode, node)) {
                    continue;
                }
                let mut names: Vec<&str> = node.children().collect();
                names.sort_unstable();
                unvisited.extend(names.iter().rev().map(|name| path::join(&znode, name)));
            }
            paths.push(znode);
        }

        let mut locked = HashSet::new();
        if extent == Extent::ForUndo {
            locked = locked_since(span, zxid, top, &tree, present)?;
        }
        Ok(State { tree, paths, locked })
    }

    /// Decides whether a client may see all of it.
    pub(super) fn access(
        &self,
        span: &Span,
        zxid: Zxid,
        viewer: &Viewer<'_>,
    ) -> Result<Access, ToolError> {
        // A missing top is judged by its ancestors.
        if !viewer.has_access(&self.tree, viewer.top) || !viewer.has_access_now(viewer.top) {
            return Ok(Access::Hidden);
        }
        let mut visibility = Visibility::new(viewer);
        let mut lives = Vec::new();
        for znode in &self.paths {
            span.pulse()?;
            if !viewer.has_access(&self.tree, znode) {
                return Ok(Access::Hidden);
            }
            lives.push(visibility.follow(&self.tree, znode));
        }
        let verdicts = visibility.finish(span, zxid, &HashMap::new())?;
        Ok(match lives.into_iter().all(|life| verdicts.shows(life, zxid)) {
            true if self.is_named(viewer) => Access::Granted,
            true => Access::Open,
            false if verdicts.is_cut_off => Access::Unknown,
            false => Access::Hidden,
        })
    }

    /// Returns whether the ACLs name the client. An undo also needs the deleted ancestors of the
    /// top, which may be open as long as they have no value.
    fn is_named(&self, viewer: &Viewer<'_>) -> bool {
        self.paths.iter().all(|znode| {
            self.tree.node(znode).is_none_or(|node| {
                !path::is_within(znode, viewer.top) && node.data().is_none_or(<[u8]>::is_empty)
                    || viewer.is_named(node.acl())
            })
        })
    }

    pub(super) fn znodes(&self, viewer: Option<&Viewer<'_>>) -> impl Iterator<Item = PastZnode> {
        self.paths.iter().filter_map(move |znode| {
            let node = self.tree.node(znode)?;
            Some(PastZnode {
                path: znode.clone(),
                data: node.data().map(Bytes::copy_from_slice),
                acl: viewer
                    .map_or_else(|| node.acl().to_vec(), |it| it.rights.shown_past_acl(node.acl())),
                stat: node.stat(),
                lifetime: match node.kind() {
                    OwnerKind::Persistent => Lifetime::Permanent,
                    OwnerKind::Ephemeral(_) => Lifetime::Ephemeral,
                    OwnerKind::Container => Lifetime::Container,
                    OwnerKind::Ttl { ttl_ms } => Lifetime::Ttl { ttl_ms },
                },
            })
        })
    }
}

/// Returns the files below `top`, in `tree` or in the present one, whose queues have changed after `zxid`, or exist now.
fn locked_since(
    span: &Span,
    zxid: Zxid,
    top: &str,
    tree: &DataTree,
    present: &Database,
) -> Result<HashSet<String>, ToolError> {
    let mut locked = HashSet::new();
    let mut note = |queue: &str| {
        let file = rule::locked_file(queue).filter(|file| path::is_within(file, top));
        if let Some(file) = file.filter(|file| !locked.contains(&**file))
            && (tree.node(&file).is_some() || present.tree.read().node(&file).is_some())
        {
            locked.insert(file.into_owned());
        }
    };
    let queues = |now: &DataTree| {
        let names = now.node(LOCKS_PATH).into_iter().flat_map(NodeRef::children);
        names.map(|name| path::join(LOCKS_PATH, name)).collect::<Vec<_>>()
    };
    let queues = queues(&present.tree.read());
    for queue in &queues {
        note(queue);
    }
    span.read(zxid, |txn| {
        changes::changed_paths(&txn).into_iter().for_each(&mut note);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(locked)
}
