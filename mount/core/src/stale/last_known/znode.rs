//! One znode in the cache of `-o stale`. The versions in each new stat show whether the cached ACL,
//! data and children are still valid.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_file_view::is_parent;
use znodefs_wire::lock::directory::{HOLDER, is_marked, may_be_lock_directory};
use znodefs_wire::{Acl, ErrorCode, Response, SessionId, Stat, Zxid};

use super::Read;
use super::unread::Spare;
use crate::znode::count_child;

/// The memory for an entry, and for each name or ACL entry in it, in addition to their bytes.
const ENTRY_OVERHEAD: usize = 384;
const ITEM_OVERHEAD: usize = 64;

fn is_ephemeral(stat: &Stat) -> bool {
    stat.ephemeral_owner != SessionId(0)
}

pub fn stat_of(response: &Response) -> Option<&Stat> {
    match response {
        Response::Stat(stat)
        | Response::Acl { stat, .. }
        | Response::Data { stat, .. }
        | Response::Children { stat, .. } => Some(stat),
        _ => None,
    }
}

/// A subset of a znode's ACL, data and list of children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parts {
    pub(crate) acl: bool,
    pub(crate) data: bool,
    pub(crate) children: bool,
}

impl Parts {
    pub(super) fn of(read: Read) -> Parts {
        Parts { acl: read == Read::Acl, data: read == Read::Data, children: read == Read::Children }
    }

    pub(super) fn union(self, other: Parts) -> Parts {
        let Parts { acl, data, children } = other;
        Parts { acl: self.acl || acl, data: self.data || data, children: self.children || children }
    }

    /// Returns the reads for the selected parts. The ACL is last, since it may show that the data
    /// and children must not stay cached.
    pub(super) fn reads(self) -> impl Iterator<Item = Read> {
        let reads =
            [(self.data, Read::Data), (self.children, Read::Children), (self.acl, Read::Acl)];
        reads.into_iter().filter_map(|(is_chosen, read)| is_chosen.then_some(read))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub enum Found {
    #[default]
    Unknown,
    Absent,
    /// The mount may not read the znode.
    Denied,
    Present(Box<Present>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Present {
    stat: Stat,
    acl: Option<Vec<Acl>>,
    #[serde(with = "crate::state::nested")]
    data: Option<Option<Bytes>>,
    children: Option<Names>,
}

impl Present {
    /// Returns whether the znode is ephemeral or may be a lock directory, so that its existence
    /// implies a live holder.
    fn may_show_holder(&self) -> bool {
        let lacks_mark = self.acl.as_ref().is_some_and(|acl| !is_marked(&self.stat, acl));
        let lacks_holder =
            self.children.as_ref().is_some_and(|children| !children.names.contains(HOLDER));
        is_ephemeral(&self.stat)
            || may_be_lock_directory(&self.stat) && !(lacks_mark && lacks_holder)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Names {
    names: BTreeSet<Box<str>>,
    cost: usize,
}

impl Names {
    fn insert(&mut self, name: &str) {
        if self.names.insert(name.into()) {
            self.cost += ITEM_OVERHEAD + name.len();
        }
    }

    fn remove(&mut self, name: &str) {
        if self.names.remove(name) {
            self.cost -= ITEM_OVERHEAD + name.len();
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Which of ACL, data and children programs have read, and are therefore kept up to date. Any
    /// use of the znode counts as a read of its ACL.
    pub(crate) wanted: Parts,
    /// The contents that are kept up to date only so that the znode's directory stays complete.
    pub(crate) ahead: Parts,
    /// Whether the names of the children are being fetched for a program's listing.
    #[serde(skip)]
    pub(crate) is_being_listed: bool,
    found: Found,
    /// Whether the cached state was still current at the session's last reply. Only then may it be
    /// served.
    pub(crate) is_confirmed: bool,
}

impl Entry {
    /// Returns the parts that are kept up to date.
    pub(super) fn kept(&self) -> Parts {
        self.wanted.union(self.ahead)
    }

    /// Returns the cached contents that no program has read, and their cost.
    pub(super) fn unread_contents(&self) -> (Parts, usize) {
        let Found::Present(known) = &self.found else { return Default::default() };
        let data = match &known.data {
            Some(Some(data)) if !self.wanted.data => data.len(),
            _ => 0,
        };
        let is_needed = self.wanted.children || may_be_lock_directory(&known.stat);
        let names = if is_needed { None } else { known.children.as_ref() };
        let parts = Parts { acl: false, data: data > 0, children: names.is_some() };
        (parts, data + names.map_or(0, |names| names.cost))
    }

    pub(super) fn unread_cost(&self) -> usize {
        let (_, cost) = self.unread_contents();
        cost
    }

    /// Returns what to drop first of the parts that no program has read, and the cost of them all.
    pub(super) fn unread(&self, path: &str) -> Option<(Spare, usize)> {
        let contents = self.unread_cost();
        if self.wanted != Parts::default() {
            return (contents > 0).then_some((Spare::Contents, contents));
        }

        // No program has used the znode, so the whole entry counts as unread.
        let spare = if contents > 0 {
            Spare::Contents
        } else if self.is_absent() {
            Spare::Absence
        } else {
            Spare::Entry
        };
        Some((spare, self.cost(path)))
    }

    pub(super) fn drop_unread_contents(&mut self) {
        let (unread, _) = self.unread_contents();
        self.ahead = Parts::default();
        if let Found::Present(known) = &mut self.found {
            if unread.data {
                known.data = None;
            }
            if unread.children {
                known.children = None;
            }
        }
    }

    pub(super) fn set(&mut self, found: Found) {
        self.found = found;
        self.is_confirmed = true;
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self.found, Found::Absent)
    }

    pub(super) fn length(&self) -> usize {
        let Found::Present(known) = &self.found else { return 0 };
        known.stat.data_length.max(0) as usize
    }

    /// Returns what a program reads to get the contents: the data of a file or link, or the
    /// children of a directory. Nothing for znodes that are never served; `None` if unknown.
    pub(super) fn contents(&self) -> Option<Parts> {
        let known = match &self.found {
            Found::Unknown => return None,
            Found::Present(known) if !is_ephemeral(&known.stat) => known,
            _ => return Some(Parts::default()),
        };
        let is_directory = is_parent(&known.stat) || known.data == Some(None);
        Some(Parts::of(if is_directory { Read::Children } else { Read::Data }))
    }

    /// Returns whether the data is cached.
    pub(super) fn has_data(&self) -> bool {
        matches!(&self.found, Found::Present(known) if known.data.is_some())
    }

    /// Returns the cached names of the children.
    pub(super) fn names(&self) -> Option<&BTreeSet<Box<str>>> {
        let Found::Present(known) = &self.found else { return None };
        known.children.as_ref().map(|children| &children.names)
    }

    pub(super) fn may_be_directory(&self) -> bool {
        match &self.found {
            Found::Present(known) if !self.kept().children => {
                let has_data = known.stat.data_length > 0;
                !is_ephemeral(&known.stat) && (known.stat.num_children > 0 || !has_data)
            }
            Found::Absent => false,
            _ => true,
        }
    }

    pub(super) fn cost(&self, path: &str) -> usize {
        let Found::Present(present) = &self.found else { return ENTRY_OVERHEAD + path.len() };
        let acl = present.acl.iter().flatten();
        let acl: usize = acl.map(|acl| ITEM_OVERHEAD + acl.scheme.len() + acl.id.len()).sum();
        let data = present.data.iter().flatten().map(Bytes::len).sum::<usize>();
        let children = present.children.as_ref().map_or(0, |children| children.cost);
        ENTRY_OVERHEAD + path.len() + acl + data + children
    }

    /// Returns the parts to request. Every lookup needs the ACL, and the type of a znode without
    /// bytes depends on its data.
    pub(super) fn missing(&self) -> Parts {
        let stat_only = Parts { acl: !self.is_confirmed, ..Parts::default() };
        match &self.found {
            Found::Unknown => Parts { acl: true, ..self.wanted },
            Found::Present(known) if !is_ephemeral(&known.stat) => stat_only.union(Parts {
                acl: known.acl.is_none(),
                data: known.data.is_none() && (self.kept().data || known.stat.data_length == 0),
                children: known.children.is_none() && self.needs_children(&known.stat),
            }),
            _ => stat_only,
        }
    }

    /// Returns whether to cache the children: if a program has listed them, or if they are needed
    /// to recognize a lock directory.
    fn needs_children(&self, stat: &Stat) -> bool {
        self.kept().children || may_be_lock_directory(stat)
    }

    /// Records a reply with a stat.
    pub(super) fn record(&mut self, response: &Response) {
        let Some(&stat) = stat_of(response) else { return };
        let mut known = match std::mem::take(&mut self.found) {
            Found::Present(known) if known.stat.czxid == stat.czxid => known,
            _ => Box::default(),
        };
        let old = std::mem::replace(&mut known.stat, stat);
        if old.aversion != stat.aversion {
            known.acl = None;
        }
        if old.mzxid != stat.mzxid {
            known.data = None;
        }
        if old.cversion != stat.cversion {
            known.children = None;
        }

        match response {
            _ if is_ephemeral(&stat) => {}
            Response::Acl { acl, .. } => known.acl = Some(acl.clone()),
            // Copy the data, since a slice would keep the whole network buffer alive.
            Response::Data { data, .. } if self.kept().data || stat.data_length == 0 => {
                known.data = Some(data.as_deref().map(Bytes::copy_from_slice));
            }
            Response::Children { names, .. } if self.needs_children(&stat) => {
                let children = known.children.insert(Names::default());
                for name in names {
                    children.insert(name);
                }
            }
            _ => {}
        }
        self.set(Found::Present(known));
    }

    /// Records that a child was created or deleted. A busy directory would never be up to date if
    /// it had to be read again.
    pub(super) fn child_changed(&mut self, name: &str, exists: bool, zxid: Option<Zxid>) {
        let Found::Present(known) = &mut self.found else { return };
        let Present { stat, children, .. } = &mut **known;
        count_child(stat, exists, zxid);
        match children {
            Some(children) if exists => children.insert(name),
            Some(children) => children.remove(name),
            None => {}
        }
    }

    /// Returns whether the znode is known to have no child of this name.
    pub(super) fn lacks(&self, name: &str) -> bool {
        let Found::Present(known) = &self.found else { return false };
        self.is_confirmed
            && !known.may_show_holder()
            && known.children.as_ref().is_some_and(|children| !children.names.contains(name))
    }

    pub(super) fn answer(&self, read: Read) -> Option<Result<Response, ErrorCode>> {
        let known = match &self.found {
            _ if !self.is_confirmed => return None,
            Found::Absent => return Some(Err(ErrorCode::NoNode)),
            Found::Denied => return Some(Err(ErrorCode::NoAuth)),
            Found::Present(known) if !known.may_show_holder() => known,
            _ => return None,
        };
        let stat = known.stat;
        Some(Ok(match read {
            Read::Stat => Response::Stat(stat),
            Read::Acl => Response::Acl { acl: known.acl.clone()?, stat },
            Read::Data => Response::Data { data: known.data.clone()?, stat },
            Read::Children => {
                let names = known.children.as_ref()?.names.iter();
                Response::Children { names: names.map(|name| name.to_string()).collect(), stat }
            }
        }))
    }
}
