//! Lists the changes at and below a path, newest first. The log can only be read forwards, so this
//! reads one range between two snapshots at a time, keeps as many of its newest changes as fit into
//! memory, and then reads it again for the rest. No file is open while changes are passed on.

use std::collections::{HashMap, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use znodefs_common::history::{Action, Change, Content, Moment, Point, Selection};
use znodefs_core::tree::{DataTree, NodeRef, OwnerKind, access};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::filter::MARKER_PREFIX;
use znodefs_wire::{Acl, Zxid, path};

use super::authors::Authors;
use super::changes;
use super::timeline::{Span, concerns};
use super::viewer::Viewer;
use super::visibility::{Known, LifeId, Visibility};
use crate::error::tool::ToolError;

pub(crate) struct Listing<'a> {
    pub selection: &'a Selection,
    /// `None` for someone who may see everything.
    pub viewer: Option<&'a Viewer<'a>>,
    /// Like [`Selection::since`]: earlier changes are left out.
    pub floor: Option<Moment>,
    /// The bytes of changes that are kept in one pass, besides those of the newest transaction.
    pub kept_length_max: usize,
}

/// Why a listing has ended before the start of its span.
pub(crate) enum Stop {
    Since,
    /// With the last transaction before the floor.
    Floor(Zxid),
}

impl Listing<'_> {
    pub(crate) fn run(
        &self,
        span: &Span,
        mut emit: impl FnMut(Vec<Change>) -> Result<(), ToolError>,
    ) -> Result<Option<Stop>, ToolError> {
        let mut known = HashMap::new();
        for (start, end) in span.ranges().filter(|(start, _)| *start < self.selection.through) {
            let Survey { stop, changed } =
                self.survey(span, (start, end.min(self.selection.through)))?;
            let mut rest = changed;
            while let Some(range) = rest {
                let (changes, dropped) = self.collect(span, range, &mut known)?;
                // A client could tell from the reply that hidden changes were found.
                if !changes.is_empty() {
                    emit(changes)?;
                }
                rest = dropped.map(|dropped| (range.0, dropped));
            }
            if stop.is_some() {
                return Ok(stop);
            }
        }
        Ok(None)
    }

    fn is_wanted(&self, znode: &str) -> bool {
        let top = &self.selection.top;
        path::is_within(znode, top) && (top != "/" || !znode.starts_with(MARKER_PREFIX))
    }

    /// Finds the part of a range that has wanted changes. Without any, no snapshot is read.
    fn survey(&self, span: &Span, range: (Zxid, Zxid)) -> Result<Survey, ToolError> {
        let mut survey = Survey { stop: None, changed: None };
        let mut last = range.0;
        span.read_range(range, |txn| {
            let is_before =
                |it: Option<Moment>| it.is_some_and(|it| it.includes(txn.zxid, txn.time_ms));
            let is_wanted =
                |change| changes::changed_path(change).is_some_and(|znode| self.is_wanted(znode));
            if is_before(self.selection.since) {
                survey = Survey { stop: Some(Stop::Since), changed: None };
            } else if is_before(self.floor) {
                survey = Survey { stop: Some(Stop::Floor(txn.zxid)), changed: None };
            } else if changes::changes(&txn).iter().any(is_wanted) {
                survey.changed.get_or_insert((last, txn.zxid)).1 = txn.zxid;
            }
            last = txn.zxid;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(survey)
    }

    /// Returns the newest changes of a range, newest first, and the last transaction that did not fit.
    fn collect(
        &self,
        span: &Span,
        (after, through): (Zxid, Zxid),
        known: &mut HashMap<String, Known>,
    ) -> Result<(Vec<Change>, Option<Zxid>), ToolError> {
        let needs_tree = self.selection.has_contents || self.viewer.is_some();
        let mut pass = Pass {
            listing: self,
            after,
            tree: needs_tree.then(|| span.rebuild_part(after, &self.selection.top)).transpose()?,
            visibility: self.viewer.map(Visibility::new),
            authors: Authors::default(),
            kept: VecDeque::new(),
            kept_length: 0,
            dropped: None,
            older: HashMap::new(),
        };
        span.read_range((after, through), |txn| {
            pass.take(&txn);
            let visibility = pass.visibility.as_ref().map_or(0, Visibility::length);
            span.check_memory(pass.tree.as_ref().map_or(0, DataTree::size) + visibility as u64)?;
            Ok(ControlFlow::Continue(()))
        })?;

        let Pass { tree, visibility, mut kept, dropped, older, .. } = pass;
        drop(tree);
        if let Some(visibility) = visibility {
            let verdicts = visibility.finish(span, through, known)?;
            kept.retain(|one| verdicts.shows(one.life, one.change.point.zxid));
            for one in &mut kept {
                let before = Zxid(one.change.point.zxid.0 - 1);
                if one.change.action == Action::Replace && !verdicts.shows(one.life, before) {
                    one.forget_replaced();
                }
            }
            if dropped.is_none() {
                known.retain(|_, known| known.existed.0 <= after);
                known.extend(older.into_iter().map(|(znode, (czxid, life))| {
                    let is_hidden = !verdicts.shows(life, after);
                    (znode, Known { existed: (czxid, after), is_hidden })
                }));
            }
        }
        Ok((kept.into_iter().rev().map(|one| one.change).collect(), dropped))
    }
}

struct Survey {
    stop: Option<Stop>,
    /// The transaction before the first wanted change, and the last one.
    changed: Option<(Zxid, Zxid)>,
}

/// A change that the client could see at the time.
struct Candidate {
    change: Change,
    life: LifeId,
}

impl Candidate {
    /// Estimates its memory in bytes.
    fn length(&self) -> usize {
        let length = |data: &Option<Bytes>| data.as_ref().map_or(0, Bytes::len);
        let content = match &self.change.content {
            Some(Content::Data { old, new }) => length(old) + length(new),
            Some(Content::Acl { old, new }) => {
                4 * (access::encoded_length(old) + access::encoded_length(new))
            }
            None => 0,
        };
        let host = self.change.sender.reported_host.as_ref().map_or(0, String::len);
        2 * size_of::<Candidate>() + self.change.path.len() + host + content
    }

    /// Makes a replacement look like a creation.
    fn forget_replaced(&mut self) {
        self.change.action = Action::Create;
        if let Some(Content::Data { old, .. }) = &mut self.change.content {
            *old = None;
        }
    }
}

/// One pass over a range.
struct Pass<'a> {
    listing: &'a Listing<'a>,
    after: Zxid,
    /// The subtree and its ancestors, if differences or permissions need them.
    tree: Option<DataTree>,
    visibility: Option<Visibility<'a>>,
    authors: Authors,
    /// Oldest first.
    kept: VecDeque<Candidate>,
    kept_length: usize,
    dropped: Option<Zxid>,
    /// The czxids and lives of the changed znodes that are older than the range.
    older: HashMap<String, (Zxid, LifeId)>,
}

impl Pass<'_> {
    fn take(&mut self, txn: &Txn) {
        self.authors.learn(txn);
        let start = self.kept.len();
        let mut deletions = HashMap::new();
        let changes = changes::changes(txn);
        for change in changes.iter() {
            let Some(znode) = changes::changed_path(change) else { continue };
            if !concerns(znode, &self.listing.selection.top) {
                continue;
            }
            let Some(candidate) = self.step(txn, change, znode) else { continue };
            match (candidate.change.action, deletions.remove(znode)) {
                (Action::Create, Some(place)) => replace(&mut self.kept[place], candidate),
                (action, _) => {
                    deletions
                        .extend((action == Action::Delete).then_some((znode, self.kept.len())));
                    self.kept.push_back(candidate);
                }
            }
        }
        if let Some(visibility) = &mut self.visibility {
            visibility.note(txn);
        }

        self.kept_length += self.kept.range(start..).map(Candidate::length).sum::<usize>();
        let newest = self.kept.back().map(|one| one.change.point.zxid);
        while let Some(oldest) = self.kept.pop_front_if(|oldest| {
            let zxid = Some(oldest.change.point.zxid);
            zxid == self.dropped
                || self.kept_length > self.listing.kept_length_max && zxid != newest
        }) {
            self.kept_length -= oldest.length();
            self.dropped = Some(oldest.change.point.zxid);
        }
    }

    /// Applies one change of a transaction, and describes it if the client could see it at the time.
    fn step(&mut self, txn: &Txn, change: &TxnChange, znode: &str) -> Option<Candidate> {
        let is_wanted = self.listing.is_wanted(znode);
        let (mut life, mut is_shown, mut content) = (0, is_wanted, None);
        if let Some(tree) = &mut self.tree {
            let old = tree.node(znode);
            if is_wanted && self.listing.selection.has_contents {
                content = Some(content_of(change, old));
            }
            if let Some(visibility) = self.visibility.as_mut().filter(|_| is_wanted) {
                life = visibility.follow(tree, znode);
                let czxid = old.map(|old| old.stat().czxid).filter(|czxid| *czxid <= self.after);
                self.older.extend(czxid.map(|czxid| (znode.to_owned(), (czxid, life))));
            }

            // Both sides are checked, as far as the znode exists.
            let viewer = self.listing.viewer;
            let has_access = |tree: &DataTree| {
                let both = viewer.zip(tree.node(znode));
                both.is_none_or(|(it, node)| it.has_access(tree, znode) && it.is_named(node.acl()))
            };
            is_shown = is_shown && has_access(tree);
            tree.apply(&Txn { body: TxnBody::Change(change.clone()), ..*txn }, &mut |_| {});
            is_shown = is_shown && has_access(tree);
        }
        is_shown.then(|| {
            let point = Point { zxid: txn.zxid, time_ms: txn.time_ms };
            let (action, sender) = (action_of(txn, change), self.authors.sender(txn));
            Candidate {
                change: Change { point, action, path: znode.into(), content, sender },
                life,
            }
        })
    }
}

/// Joins a deletion with the creation that follows it in the same transaction.
fn replace(deletion: &mut Candidate, creation: Candidate) {
    deletion.change.action = Action::Replace;
    if let (Some(Content::Data { new, .. }), Some(Content::Data { new: created, .. })) =
        (&mut deletion.change.content, creation.change.content)
    {
        *new = created;
    }
}

fn action_of(txn: &Txn, change: &TxnChange) -> Action {
    match (change, &txn.body) {
        (_, TxnBody::CloseSession { .. }) => Action::EndSession,
        (_, TxnBody::Reconfig { .. }) => Action::Reconfig,
        (TxnChange::Create { ephemeral_owner, .. }, _) => {
            let is_ephemeral = OwnerKind::from_stored(*ephemeral_owner).is_ephemeral();
            if is_ephemeral { Action::CreateEphemeral } else { Action::Create }
        }
        (TxnChange::Delete { .. }, _) => Action::Delete,
        (TxnChange::SetAcl { .. }, _) => Action::SetAcl,
        (TxnChange::SetData { .. } | TxnChange::Check, _) => Action::Set,
    }
}

fn content_of(change: &TxnChange, before: Option<NodeRef<'_>>) -> Content {
    let old = || before.and_then(NodeRef::data).map(Bytes::copy_from_slice);
    match change {
        TxnChange::SetAcl { acl, .. } => {
            let old = before.map_or(&[][..], |node| node.acl());
            Content::Acl {
                old: Acl::without_hashes(old).into(),
                new: Acl::without_hashes(acl).into(),
            }
        }
        TxnChange::Create { data, .. } | TxnChange::SetData { data, .. } => {
            Content::Data { old: old(), new: data.clone() }
        }
        TxnChange::Delete { .. } | TxnChange::Check => Content::Data { old: old(), new: None },
    }
}
