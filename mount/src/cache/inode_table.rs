//! The inodes that the kernel holds: numbers, names, znodes and lookup counts. A state machine
//! without I/O; the caller passes the servers' answers.
//!
//! An inode is identified by its name (the parent's inode and the file name), by what it shows of
//! the znode, and by the transaction that created the znode, so a recreated znode has another
//! inode. The number is derived from this identity, so it is the same after a forget and on every
//! mount. Only a rename keeps the number of an inode while the kernel holds it, because the kernel
//! continues to use it.

use std::collections::HashMap;
use std::sync::Arc;

use znodefs::path::is_within;
use znodefs::{Acl, Stat, Zxid};

use crate::cache::journal::Moment;
use crate::tree::{Content, Shape, Znode};

/// Each change hashes its path a dozen times.
type FastMap<K, V> = HashMap<K, V, foldhash::fast::RandomState>;

/// The inode number of the root.
pub const ROOT: u64 = 1;

/// Lower numbers are reserved for the root and the status files.
pub(crate) const NUMBER_MIN: u64 = 1 << 10;

/// The state of an inode's znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Presence {
    /// It is not known to be deleted.
    Live,
    /// It was removed or replaced through this mount. Open files remain usable.
    Unlinked,
    /// It was removed by another client. Open files cannot commit changes.
    Gone,
}

/// A name in the directory with the inode number `parent`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dentry<'a> {
    pub parent: u64,
    pub name: &'a str,
}

impl Dentry<'_> {
    pub(crate) fn new(parent: u64, name: &str) -> Dentry<'_> {
        Dentry { parent, name }
    }
}

/// An inode that the kernel holds.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Inode {
    pub number: u64,
    /// The inode number of the parent directory, or its own for the root.
    pub parent: u64,
    pub name: Arc<str>,
    /// The part of the znode that it shows.
    #[serde(rename = "view")]
    pub shape: Shape,
    pub path: Arc<str>,
    /// The last known state of the znode.
    pub znode: Znode,
    /// Whether the znode exists. The kernel may have the inode open after its deletion.
    pub presence: Presence,
    /// Distinguishes inodes with the same number: the transaction that created the first znode of
    /// the inode.
    pub generation: u64,
    /// The moment of the listing that the kernel may have cached.
    pub listed: Option<Moment>,
    /// The shortest length that the kernel may have for it.
    pub shortest: usize,
    /// Whether a program has looked it up, not only the replay helper.
    pub is_accessed: bool,
    /// The last transaction before the latest reported change.
    changed_after: Option<Zxid>,
    /// Whether a reply has shown its deletion before the replay could remove it by its name.
    is_displaced: bool,
    /// Whether its state is from an earlier session, so that a restore may have undone it.
    may_go_back: bool,
    /// The number of lookups that the kernel has not forgotten.
    lookups: u64,
}

impl Inode {
    fn new(number: u64, dentry: Dentry, shape: Shape, path: Arc<str>, znode: Znode) -> Inode {
        Inode {
            number,
            parent: dentry.parent,
            name: dentry.name.into(),
            shape,
            path,
            presence: Presence::Live,
            generation: znode.stat.czxid.0 as u64,
            listed: None,
            shortest: usize::try_from(znode.stat.data_length).unwrap_or(0),
            is_accessed: number == ROOT,
            changed_after: None,
            is_displaced: false,
            may_go_back: false,
            lookups: 0,
            znode,
        }
    }

    /// Returns the czxid, which distinguishes recreated znodes.
    pub(crate) fn czxid(&self) -> Zxid {
        self.znode.stat.czxid
    }

    /// Returns whether its file may not exist yet in an answer as of this transaction. Any change of
    /// a directory's data may have created `@data`.
    pub(crate) fn is_created_after(&self, zxid: Zxid) -> bool {
        let Stat { czxid, mzxid, .. } = self.znode.stat;
        let created = if self.shape == Shape::Data { mzxid } else { czxid };
        created > zxid && !self.may_go_back
    }

    pub(crate) fn is_live(&self) -> bool {
        self.presence == Presence::Live
    }

    /// Returns whether a remote change has made its name mean something else, or nothing.
    pub(crate) fn has_lost_its_name(&self) -> bool {
        self.presence == Presence::Gone || self.shape.is_leaf() && self.znode.stat.num_children > 0
    }

    pub(crate) fn is_root(&self) -> bool {
        self.number == ROOT
    }

    /// Returns the length of the znode's value.
    pub(crate) fn length(&self) -> usize {
        usize::try_from(self.znode.stat.data_length).unwrap_or(0)
    }

    /// Returns the czxid if this is a directory under the znode's own name, for [`Znode::shape`].
    pub(crate) fn held_directory(&self) -> Option<Zxid> {
        (self.shape == Shape::Directory).then_some(self.czxid())
    }

    /// Returns whether programs may watch its entries, or have cached them.
    pub(crate) fn is_accessed_directory(&self) -> bool {
        self.is_accessed && self.shape.is_directory()
    }

    /// Returns whether the last known state lacks a change that was reported, or may lack some that
    /// were not.
    pub(crate) fn is_outdated(&self) -> bool {
        let Stat { czxid, mzxid, pzxid, .. } = self.znode.stat;
        self.changed_after.is_some_and(|after| after >= czxid.max(mzxid).max(pzxid))
            || self.shape.is_directory() && !self.is_accessed
    }

    /// Updates the znode unless the state is outdated, since concurrent requests may be answered in
    /// another order.
    fn see(&mut self, znode: Znode) {
        let held = &self.znode.stat;
        let seen = &znode.stat;
        let is_older = held.czxid == seen.czxid
            && (seen.mzxid < held.mzxid
                || seen.pzxid < held.pzxid
                || seen.aversion < held.aversion);
        if !is_older || self.may_go_back {
            self.may_go_back &= held == seen;
            self.znode = znode;
            self.shortest = self.shortest.min(self.length());
        }
    }
}

/// The inodes that the kernel holds.
#[derive(Default)]
pub(crate) struct InodeTable {
    inodes: FastMap<u64, Inode>,
    /// By directory, the inode last returned for each name.
    names: FastMap<u64, FastMap<Arc<str>, u64>>,
    /// By path, the inodes that show a znode.
    paths: FastMap<Arc<str>, Vec<u64>>,
}

impl InodeTable {
    /// Creates a table with only the root, which is read before it is shown.
    pub(super) fn new() -> InodeTable {
        let mut table = InodeTable::default();
        let root = Znode { acl: Acl::open().into(), ..Znode::default() };
        table.insert(ROOT, Dentry::new(ROOT, ""), Shape::Directory, "/", root);
        table
    }

    /// Returns the inode with this number.
    pub(crate) fn get(&self, number: u64) -> Option<&Inode> {
        self.inodes.get(&number)
    }

    /// Returns the inode last returned for a name.
    pub(crate) fn find(&self, parent: u64, name: &str) -> Option<&Inode> {
        self.inodes.get(self.names.get(&parent)?.get(name)?)
    }

    /// Returns the inodes that show the existing znode at a path.
    pub(crate) fn at_path(&self, path: &str) -> impl Iterator<Item = &Inode> {
        let numbers = self.paths.get(path).into_iter().flatten();
        let inodes = numbers.filter_map(|number| self.inodes.get(number));
        inodes.filter(|inode| inode.is_live())
    }

    /// Returns how a znode is shown under its own name.
    pub(crate) fn shown_shape(&self, znode: &str) -> Option<Shape> {
        self.at_path(znode).map(|inode| inode.shape).find(Shape::is_name)
    }

    /// Records that a program has accessed an inode. Returns it if that is the first time.
    pub(super) fn access(&mut self, number: u64) -> Option<&Inode> {
        let inode = self.inodes.get_mut(&number).filter(|inode| !inode.is_accessed)?;
        inode.is_accessed = true;
        Some(inode)
    }

    /// Records that the znode at a path, or one of its children, has changed after a transaction.
    pub(super) fn note_change(&mut self, path: &str, after: Zxid) {
        for number in self.paths.get(path).into_iter().flatten() {
            if let Some(inode) = self.inodes.get_mut(number) {
                inode.changed_after = Some(after);
            }
        }
    }

    /// Returns the numbers of the inodes that show existing znodes at and below a path, sorted.
    pub(crate) fn within(&self, path: &str) -> Vec<u64> {
        let is_within = |inode: &&Inode| inode.is_live() && is_within(&inode.path, path);
        // Only directories need a search of all inodes.
        let mut numbers: Vec<u64> = match self.at_path(path).any(|inode| inode.shape.is_directory())
        {
            true => self.iter().filter(is_within).map(|inode| inode.number).collect(),
            false => self.at_path(path).map(|inode| inode.number).collect(),
        };
        numbers.sort_unstable();
        numbers
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Inode> {
        self.inodes.values()
    }

    /// Returns the path from the root to an inode, without slashes at its ends, or `None` if it has
    /// none.
    pub(crate) fn shown_path(&self, number: u64) -> Option<String> {
        let mut names = Vec::new();
        let mut inode = self.get(number)?;
        while inode.number != ROOT {
            if self.names.get(&inode.parent)?.get(&inode.name) != Some(&inode.number) {
                return None;
            }
            names.push(&*inode.name);
            inode = self.get(inode.parent)?;
        }
        names.reverse();
        Some(names.join("/"))
    }

    /// Removes the name of an inode after a remote change. With `lives_on` the znode still exists
    /// but is shown as something else.
    pub(crate) fn vanish(&mut self, number: u64, lives_on: bool) {
        self.detach(number, if lives_on { Presence::Live } else { Presence::Gone });
    }

    /// Records a deletion that a reply has shown.
    fn displace(&mut self, number: u64) {
        self.detach(number, Presence::Gone);
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.is_displaced = inode.presence == Presence::Gone;
        }
    }

    /// Returns the deleted inodes at a path that no replay has removed, each only once.
    pub(crate) fn take_displaced(&mut self, path: &str) -> Vec<(u64, Shape)> {
        let take = |number: &u64| {
            let inode = self.inodes.get_mut(number)?;
            std::mem::take(&mut inode.is_displaced).then_some((inode.number, inode.shape))
        };
        self.paths.get(path).into_iter().flatten().filter_map(take).collect()
    }

    /// Counts another lookup of an inode that the kernel holds, under whatever name.
    pub(crate) fn look_up_again(&mut self, number: u64) -> Option<&Inode> {
        let inode = self.inodes.get_mut(&number)?;
        inode.lookups += 1;
        Some(inode)
    }

    fn unindex(&mut self, number: u64, path: &str) {
        if let Some(numbers) = self.paths.get_mut(path) {
            numbers.retain(|known| *known != number);
            if numbers.is_empty() {
                self.paths.remove(path);
            }
        }
    }

    /// Lets the next state of each znode be older than the known one.
    pub(super) fn expect_restore(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.may_go_back = true);
    }

    /// Returns the number of inodes.
    pub(crate) fn len(&self) -> usize {
        self.inodes.len()
    }

    /// Returns how a znode is shown under its own name in a directory.
    pub(crate) fn shape_of(&self, parent: u64, name: &str, znode: &Znode) -> Shape {
        znode.shape(self.find(parent, name).and_then(Inode::held_directory))
    }

    /// Returns the inode for a lookup that the kernel is about to get, and counts the lookup.
    /// Another znode or shape with the same name is another inode. If a successor has overtaken the
    /// answer, that keeps the name, and the returned inode is already deleted.
    pub(super) fn add_lookup(
        &mut self,
        dentry: Dentry,
        shape: Shape,
        path: &str,
        znode: Znode,
    ) -> &Inode {
        let Dentry { parent, name } = dentry;
        let number = self.number(parent, name, shape, znode.stat.czxid);
        if !self.inodes.contains_key(&number) {
            match self.find(parent, name) {
                Some(same) if same.czxid() == znode.stat.czxid => self.vanish(same.number, true),
                Some(successor) if successor.is_created_after(znode.stat.czxid) => {
                    return self.insert_gone(Inode::new(number, dentry, shape, path.into(), znode));
                }
                Some(replaced) => self.displace(replaced.number),
                None => {}
            }
            self.insert(number, dentry, shape, path, znode.clone());
        }
        let inode = self.inodes.get_mut(&number).expect("found or inserted above");
        inode.see(znode);
        inode.lookups += 1;
        inode
    }

    fn insert(&mut self, number: u64, dentry: Dentry, shape: Shape, path: &str, znode: Znode) {
        let inode = Inode::new(number, dentry, shape, path.into(), znode);
        self.names.entry(inode.parent).or_default().insert(inode.name.clone(), number);
        self.paths.entry(inode.path.clone()).or_default().push(number);
        self.inodes.insert(number, inode);
    }

    /// Returns a new inode for a znode that no longer exists, and counts its lookup. Neither its
    /// name nor its path leads to it, so it displaces no successor.
    pub(crate) fn add_ghost(&mut self, dentry: Dentry, shape: Shape, path: &str) -> &Inode {
        let number = self.free_number(derive_number(dentry.parent, dentry.name, shape, Zxid(-1)));
        self.insert_gone(Inode::new(number, dentry, shape, path.into(), Znode::default()))
    }

    fn insert_gone(&mut self, new: Inode) -> &Inode {
        let gone = Inode { presence: Presence::Gone, lookups: 1, ..new };
        self.inodes.entry(gone.number).or_insert(gone)
    }

    /// Returns whether the kernel holds a directory at a path other than the one with this number,
    /// be it deleted or under another name.
    pub(crate) fn has_other_directory(&self, path: &str, number: Option<u64>) -> bool {
        let others = self.paths.get(path).into_iter().flatten().filter(|it| Some(**it) != number);
        others.filter_map(|other| self.get(*other)).any(|inode| inode.shape.is_directory())
    }

    /// Returns the number of an entry in a listing, whether or not the kernel holds it.
    pub(crate) fn number(&self, parent: u64, name: &str, shape: Shape, czxid: Zxid) -> u64 {
        match self.find(parent, name) {
            Some(inode) if inode.shape == shape && inode.czxid() == czxid => inode.number,
            _ => self.free_number(derive_number(parent, name, shape, czxid)),
        }
    }

    /// Returns the first free number from `wanted`.
    fn free_number(&self, wanted: u64) -> u64 {
        let mut number = wanted;
        while self.inodes.contains_key(&number) {
            number = number.wrapping_add(1).max(NUMBER_MIN);
        }
        number
    }

    /// Forgets `lookups` of an inode. Returns it if these were the last.
    pub(super) fn forget(&mut self, number: u64, lookups: u64) -> Option<Inode> {
        if number == ROOT {
            return None;
        }
        let inode = self.inodes.get_mut(&number)?;
        inode.lookups = inode.lookups.saturating_sub(lookups);
        if inode.lookups > 0 {
            return None;
        }
        self.detach(number, Presence::Live);
        let forgotten = self.inodes.remove(&number)?;
        self.unindex(number, &forgotten.path);
        Some(forgotten)
    }

    /// Updates an inode's znode. `None` or another czxid means that the znode was deleted; the
    /// inode then keeps its last state.
    pub(crate) fn update(&mut self, number: u64, seen: Option<Znode>) -> Option<&Inode> {
        let inode = self.inodes.get_mut(&number)?;
        match seen {
            _ if inode.presence != Presence::Live => {}
            Some(znode) if number == ROOT || znode.stat.czxid == inode.czxid() => inode.see(znode),
            _ => self.displace(number),
        }
        self.inodes.get(&number)
    }

    /// Records the stat after a write to an inode's znode, or of a newer value that was read.
    pub(crate) fn note_content(&mut self, number: u64, content: &Content) {
        let Some(known) = self.get(number).map(|inode| &inode.znode) else { return };
        // The version belongs to the cached ACL, which may be outdated.
        let stat = Stat { aversion: known.stat.aversion, ..content.stat };
        let znode = Znode { stat, acl: known.acl.clone(), null_data: Some(content.data.is_none()) };
        self.update(number, Some(znode));
    }

    /// Records that the kernel gets a listing read at this moment, or `None` if it is unknown which
    /// one it has cached.
    pub(crate) fn listed(&mut self, number: u64, taken: Option<Moment>) {
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.listed = taken;
        }
    }

    /// Records that the kernel has at least this length for a file.
    pub(super) fn note_extended(&mut self, number: u64, length: usize) {
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.shortest = length.min(inode.length());
        }
    }

    /// Removes a name after a local change, and returns the number of its inode if the kernel holds
    /// it.
    pub(crate) fn unlink(&mut self, parent: u64, name: &str) -> Option<u64> {
        let number = self.find(parent, name)?.number;
        self.detach(number, Presence::Unlinked);
        Some(number)
    }

    /// Removes an inode's name, and its znode if that was deleted.
    fn detach(&mut self, number: u64, presence: Presence) {
        let Some(inode) = self.inodes.get_mut(&number) else { return };
        if inode.is_live() && number != ROOT {
            inode.presence = presence;
        }
        let Some(names) = self.names.get_mut(&inode.parent) else { return };
        if names.get(&inode.name) == Some(&number) {
            names.remove(&inode.name);
        }
        if names.is_empty() {
            self.names.remove(&inode.parent);
        }
    }

    /// Renames an inode and replaces any inode with the new name. `created` contains the new stats
    /// of the moved znodes. They were created again or, if a file replaced another one's data, the
    /// target remains with its own `acl`. Returns the number of the replaced inode if the kernel
    /// holds it.
    pub(crate) fn rename(
        &mut self,
        from: Dentry,
        to: Dentry,
        to_path: &str,
        created: &HashMap<String, Stat>,
        acl: Option<Arc<[Acl]>>,
    ) -> Option<u64> {
        let replaced = self.unlink(to.parent, to.name);
        let Some(Inode { number, path: from_path, .. }) =
            self.find(from.parent, from.name).cloned()
        else {
            return replaced;
        };
        self.detach(number, Presence::Live);
        let Some(inode) = self.inodes.get_mut(&number) else { return replaced };
        inode.parent = to.parent;
        inode.name = to.name.into();
        if let Some(acl) = acl {
            inode.znode.acl = acl;
        }
        self.names.entry(to.parent).or_default().insert(inode.name.clone(), number);
        for number in self.within(&from_path) {
            let Some(inode) = self.inodes.get_mut(&number) else { continue };
            let path: Arc<str> = format!("{to_path}{}", &inode.path[from_path.len()..]).into();
            if let Some(stat) = created.get(&*path) {
                inode.znode.stat = *stat;
            }
            let old_path = std::mem::replace(&mut inode.path, path.clone());
            self.unindex(number, &old_path);
            self.paths.entry(path).or_default().push(number);
        }
        replaced
    }

    /// Records the ACL in a state of a znode, unless a newer one is known.
    pub(super) fn note_acl(&mut self, path: &str, state: &Znode) {
        for number in self.paths.get(path).into_iter().flatten() {
            if let Some(Inode { znode, .. }) = self.inodes.get_mut(number)
                && znode.stat.czxid == state.stat.czxid
                && znode.stat.aversion < state.stat.aversion
            {
                znode.acl = state.acl.clone();
                znode.stat.aversion = state.stat.aversion;
            }
        }
    }

    /// Sets the ACL of a znode.
    pub(crate) fn set_acl(&mut self, path: &str, acl: &Arc<[Acl]>) {
        for number in self.paths.get(path).into_iter().flatten() {
            let inode = self.inodes.get_mut(number).filter(|inode| inode.is_live());
            if let Some(inode) = inode {
                inode.znode.acl = acl.clone();
            }
        }
    }

    /// Exchanges the names of two files whose data was exchanged.
    pub(crate) fn exchange(&mut self, one: Dentry, other: Dentry) {
        let inodes = [one, other].map(|Dentry { parent, name }| self.find(parent, name).cloned());
        let [Some(first), Some(second)] = inodes else { return };
        // The znodes keep their places, and only the numbers are exchanged.
        for (inode, place) in [(first.clone(), second.clone()), (second, first)] {
            let number = inode.number;
            let Inode { parent, name, path, znode, .. } = place;
            self.unindex(number, &inode.path);
            self.paths.entry(path.clone()).or_default().push(number);
            self.names.entry(parent).or_default().insert(name.clone(), number);
            self.inodes.insert(number, Inode { parent, name, path, znode, ..inode });
        }
    }

    /// Returns the inodes, each with whether its name leads to it.
    pub(super) fn save(&self) -> Vec<(Inode, bool)> {
        let is_named = |inode: &Inode| {
            self.find(inode.parent, &inode.name).is_some_and(|found| found.number == inode.number)
        };
        self.iter().map(|inode| (inode.clone(), is_named(inode))).collect()
    }

    pub(super) fn load(mut saved: Vec<(Inode, bool)>) -> InodeTable {
        let mut table = InodeTable::default();
        table.inodes.reserve(saved.len());
        table.paths.reserve(saved.len());
        // The order of the table differs between runs.
        saved.sort_by_cached_key(|(inode, _)| (inode.generation, inode.number));
        for (inode, is_named) in saved {
            if is_named {
                table
                    .names
                    .entry(inode.parent)
                    .or_default()
                    .insert(inode.name.clone(), inode.number);
            }
            // No path leads to a ghost.
            if inode.is_live() || inode.znode != Znode::default() {
                table.paths.entry(inode.path.clone()).or_default().push(inode.number);
            }
            table.inodes.insert(inode.number, inode);
        }
        table
    }
}

/// Returns the number for an identity: a mixed 64-bit FNV-1a hash, which is the same in every
/// process.
fn derive_number(parent: u64, name: &str, shape: Shape, czxid: Zxid) -> u64 {
    let header = parent.to_le_bytes().into_iter().chain(czxid.0.to_le_bytes());
    let bytes = header.chain([shape as u8]).chain(name.bytes());
    let mut hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    // The finalizer of splitmix64.
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (hash ^ (hash >> 31)).max(NUMBER_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn znode(czxid: i64) -> Znode {
        let stat = Stat { czxid: Zxid(czxid), data_length: 1, ..Stat::default() };
        Znode { stat, acl: Acl::open().into(), null_data: Some(false) }
    }

    fn directory(czxid: i64) -> Znode {
        let mut znode = znode(czxid);
        znode.stat.data_length = 0;
        znode.null_data = Some(true);
        znode
    }

    fn add(table: &mut InodeTable, parent: u64, path: &str, znode: Znode) -> u64 {
        let shape = znode.shape(None);
        table.add_lookup(Dentry::new(parent, znodefs::path::name(path)), shape, path, znode).number
    }

    #[test]
    fn a_znode_keeps_its_inode_number_after_a_forget() {
        let mut table = InodeTable::new();
        let number = add(&mut table, ROOT, "/a", znode(5));
        assert_eq!(add(&mut table, ROOT, "/a", znode(5)), number);
        table.forget(number, 1);
        assert!(table.get(number).is_some(), "one lookup is left");
        table.forget(number, 1);
        assert!(table.get(number).is_none());
        assert_eq!(add(&mut table, ROOT, "/a", znode(5)), number);
        assert!(number >= NUMBER_MIN);
    }

    #[test]
    fn a_late_answer_leaves_the_name_to_the_successor_unless_a_restore_explains_it() {
        let mut table = InodeTable::new();
        let successor = add(&mut table, ROOT, "/a", znode(6));
        let late = add(&mut table, ROOT, "/a", znode(5));
        assert_eq!(table.get(late).unwrap().presence, Presence::Gone);
        table.forget(late, 1);
        assert_eq!(table.at_path("/a").map(|inode| inode.number).collect::<Vec<_>>(), [successor]);
        assert_eq!(table.find(ROOT, "a").unwrap().number, successor);
        table.expect_restore();
        let restored = add(&mut table, ROOT, "/a", znode(5));
        assert_eq!(table.find(ROOT, "a").unwrap().number, restored);
        assert_eq!(table.get(successor).unwrap().presence, Presence::Gone);
    }

    #[test]
    fn a_recreated_znode_has_another_inode() {
        let mut table = InodeTable::new();
        let old = add(&mut table, ROOT, "/a", znode(5));
        let new = add(&mut table, ROOT, "/a", znode(6));
        assert_ne!(old, new);
        assert_eq!(table.get(old).unwrap().presence, Presence::Gone);
        assert_eq!(table.find(ROOT, "a").unwrap().number, new);
        table.forget(old, 1);
        assert_eq!(table.find(ROOT, "a").unwrap().number, new);
    }

    #[test]
    fn outdated_answers_are_ignored() {
        let mut table = InodeTable::new();
        let at = |mzxid| {
            let mut znode = znode(5);
            znode.stat.mzxid = Zxid(mzxid);
            znode
        };
        let number = add(&mut table, ROOT, "/a", at(8));
        table.update(number, Some(at(7)));
        assert_eq!(table.get(number).unwrap().znode, at(8));
        assert_eq!(add(&mut table, ROOT, "/a", at(6)), number);
        assert_eq!(table.get(number).unwrap().znode, at(8));
        table.update(number, Some(at(9)));
        assert_eq!(table.get(number).unwrap().znode, at(9));
        let mut acl_set = at(9);
        acl_set.stat.aversion = 1;
        table.update(number, Some(acl_set.clone()));
        table.update(number, Some(at(9)));
        assert_eq!(table.get(number).unwrap().znode, acl_set);
    }

    #[test]
    fn a_directory_remains_one_while_the_kernel_holds_it() {
        let mut table = InodeTable::new();
        let number = add(&mut table, ROOT, "/a", directory(5));
        let with_data = znode(5);
        assert_eq!(table.shape_of(ROOT, "a", &with_data), Shape::Directory);
        assert_eq!(table.shape_of(ROOT, "a", &znode(6)), Shape::File, "another znode");
        table.forget(number, 1);
        assert_eq!(table.shape_of(ROOT, "a", &with_data), Shape::File);
    }

    #[test]
    fn a_file_that_gets_children_is_a_directory_with_an_inode_of_its_own() {
        let mut table = InodeTable::new();
        let file = add(&mut table, ROOT, "/a", znode(5));
        let mut parent = znode(5);
        parent.stat.num_children = 1;
        assert_eq!(table.shape_of(ROOT, "a", &parent), Shape::Directory);
        let directory = add(&mut table, ROOT, "/a", parent);
        assert_ne!(file, directory);
        assert_eq!(table.get(file).unwrap().presence, Presence::Live, "its data is still there");
    }

    #[test]
    fn a_deleted_inode_keeps_what_was_known() {
        let mut table = InodeTable::new();
        let number = add(&mut table, ROOT, "/a", znode(5));
        table.unlink(ROOT, "a");
        assert!(table.find(ROOT, "a").is_none());
        let inode = table.update(number, None).unwrap();
        assert_eq!(inode.presence, Presence::Unlinked);
        assert_eq!(inode.czxid(), Zxid(5));
        assert_eq!(table.update(ROOT, None).unwrap().presence, Presence::Live);
    }

    #[test]
    fn a_replaced_znode_counts_as_deleted() {
        let mut table = InodeTable::new();
        let number = add(&mut table, ROOT, "/a", znode(5));
        assert_eq!(table.update(number, Some(znode(5))).unwrap().presence, Presence::Live);
        assert_eq!(table.update(number, Some(znode(9))).unwrap().presence, Presence::Gone);
    }

    #[test]
    fn a_renamed_directory_takes_what_is_below_with_it() {
        let mut table = InodeTable::new();
        let a = add(&mut table, ROOT, "/a", directory(5));
        let b = add(&mut table, a, "/a/b", directory(6));
        let file = add(&mut table, b, "/a/b/f", znode(7));
        let beside = add(&mut table, ROOT, "/ab", znode(8));
        let created = ["/x", "/x/b", "/x/b/f"]
            .map(|path| (path.to_string(), Stat { czxid: Zxid(20), ..Stat::default() }));
        table.rename(
            Dentry::new(ROOT, "a"),
            Dentry::new(ROOT, "x"),
            "/x",
            &HashMap::from(created),
            None,
        );
        assert!(table.find(ROOT, "a").is_none());
        assert_eq!(table.find(ROOT, "x").unwrap().number, a);
        assert_eq!(&*table.get(file).unwrap().path, "/x/b/f");
        assert_eq!(&*table.get(beside).unwrap().path, "/ab");
        // The kernel continues to use the same inodes.
        assert_eq!(add(&mut table, b, "/x/b/f", znode(20)), file);
        assert_eq!(table.get(file).unwrap().generation, 7);
    }

    #[test]
    fn renaming_over_a_file_deletes_the_inode_that_was_there() {
        let mut table = InodeTable::new();
        let source = add(&mut table, ROOT, "/a", znode(5));
        let target = add(&mut table, ROOT, "/b", znode(6));
        let created = HashMap::from([("/b".to_string(), znode(6).stat)]);
        assert_eq!(
            table.rename(Dentry::new(ROOT, "a"), Dentry::new(ROOT, "b"), "/b", &created, None),
            Some(target)
        );
        assert_eq!(table.get(target).unwrap().presence, Presence::Unlinked);
        assert_eq!(table.find(ROOT, "b").unwrap().number, source);
        assert_eq!(add(&mut table, ROOT, "/b", znode(6)), source);
    }

    #[test]
    fn exchanged_files_keep_their_inodes_under_each_others_names() {
        let mut table = InodeTable::new();
        let a = add(&mut table, ROOT, "/a", znode(5));
        let b = add(&mut table, ROOT, "/b", znode(6));
        table.exchange(Dentry::new(ROOT, "a"), Dentry::new(ROOT, "b"));
        assert_eq!(table.find(ROOT, "b").unwrap().number, a);
        assert_eq!(&*table.get(a).unwrap().path, "/b");
        assert_eq!(add(&mut table, ROOT, "/b", znode(6)), a);
        assert_eq!(add(&mut table, ROOT, "/a", znode(5)), b);
    }

    #[test]
    fn views_of_one_znode_are_different_inodes() {
        let mut table = InodeTable::new();
        let shapes = [Shape::File, Shape::Directory, Shape::AsDirectory, Shape::Data];
        let numbers = shapes.map(|shape| table.number(ROOT, "a", shape, Zxid(5)));
        for (index, number) in numbers.iter().enumerate() {
            assert!(!numbers[..index].contains(number));
        }
        let held = table.add_lookup(Dentry::new(ROOT, "a"), Shape::File, "/a", znode(5)).number;
        assert_eq!(held, numbers[0], "a listing and a lookup agree");
    }
}
