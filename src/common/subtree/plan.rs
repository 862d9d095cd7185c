//! Compares an [`Archive`] with the tree. Changes nothing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use znodefs_client::{Client, Error, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::role::rule::{self, Rule};
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, Zxid, condition, path};

use super::archive::{Archive, Entry, Value};
use super::author::{Author, is_masked};
use super::counter::counter_of;
use super::existing::{has_other_type, has_replaced_directory, is_held, is_other_ttl_lock};
use super::exposure::{EXPOSURE_ADVICE, exposure};
use super::inheritance::AclInheritance;
use super::read::{TreeReader, Znode};
use super::review::{AccessReview, Placement};
use super::writes::may_need_two_requests;
use super::{WriteError, absolute, ancestry};
use crate::own_access::grants;

/// The greatest advance of a counter of sequential names.
const ADVANCE_MAX: i64 = 200_000;

/// What becomes of existing znodes. Each choice changes more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Existing {
    Keep,
    /// They get the data and ACLs of the archive.
    Reset,
    /// Those that the archive lacks are deleted.
    Prune,
    /// Those that should be containers or have a TTL, which the protocol does not show, are created
    /// anew, unless they are the originals or have children in the archive.
    Renew,
}

/// A difference between the archive and a znode. Versions are those that the comparison has seen.
pub enum Change<'a> {
    Create(&'a Entry<'a>),
    /// At least one of the two is set.
    Update {
        data: Option<Replacement<Value<'a>>>,
        acl: Option<Box<Replacement<Vec<Acl>>>>,
    },
    /// The entry has no children, and no update gives the znode its type.
    Recreate(Obsolete, &'a Entry<'a>),
    Delete(Obsolete),
}

impl Change<'_> {
    /// Returns its name in the output of a dry run.
    pub fn verb(&self) -> &'static str {
        match self {
            Change::Create(_) => "create",
            Change::Update { .. } => "change",
            Change::Recreate(..) => "replace",
            Change::Delete(_) => "delete",
        }
    }
}

pub struct Replacement<T> {
    pub old: T,
    pub new: T,
    pub version: i32,
}

/// A znode to delete.
#[derive(Clone, Copy)]
pub struct Obsolete {
    pub(super) version: i32,
    pub(super) length: usize,
    pub is_empty_directory: bool,
}

/// A counter of sequential names to raise before the first creation below its znode.
pub(super) struct Counter {
    /// The child with the [`path::COUNTER_NAME`].
    pub child: String,
    pub from: i32,
    pub to: i32,
}

/// What the comparison remembers of an existing znode.
pub(super) struct Seen {
    /// Equal for znodes on which the client has the same permissions; `None` if everyone has all.
    pub access: Option<u64>,
    pub aversion: i32,
    counter: i32,
}

pub struct Plan<'a> {
    pub archive: &'a Archive<'a>,
    /// By path, so parents come before their children.
    pub changes: BTreeMap<String, Change<'a>>,
    /// Znodes that the client may not read. They and their descendants are left as they are.
    pub unreadable: Vec<String>,
    /// So are the entries in whose place the tree has an ephemeral znode or a lock.
    pub occupied: Vec<String>,
    /// So are the znodes with the mark of a lock with a TTL.
    pub locks: Vec<String>,
    /// The number of other ephemeral znodes and lock directories. They stay, with their ancestors.
    pub ephemerals: usize,
    /// The number of ACLs that are equal except for password hashes, which the servers hide.
    pub masked: usize,
    /// The existing znodes that carry an access rule and are not in the archive. They and their
    /// ancestors are not deleted.
    pub rules: Vec<String>,
    /// The existing znodes whose own access rule differs from that in the archive.
    pub changed_rules: Vec<String>,
    /// The files and links that stand where the archive has a directory.
    pub replaced_directories: Vec<String>,
    /// The number of differences that [`Existing::Keep`] leaves.
    pub left: usize,
    /// Parents whose counters are too high to restore.
    pub reset_counters: Vec<String>,
    pub(super) counters: BTreeMap<&'a str, Counter>,
    pub(super) seen: HashMap<String, Seen>,
    pub(super) author: Author,
    /// Set if the client has a role.
    inheritance: Option<AclInheritance>,
    review: AccessReview,
    /// Whether the user accepts the [objection](Plan::objection).
    pub is_forced: bool,
    /// The ACLs of new znodes, where they differ from those in the archive.
    new_acls: HashMap<String, Vec<Acl>>,
    /// The [conditions](condition) under which existing znodes are changed, by their paths.
    pub(super) conditions: HashMap<String, String>,
    existing: Existing,
    /// The tops of the subtrees that stay as they are.
    kept: HashSet<String>,
    /// The znodes to create anew, unless one of their descendants stays.
    recreations: Vec<(String, Change<'a>)>,
}

impl<'a> Plan<'a> {
    /// Finds the changes that make the tree equal to the archive.
    pub async fn compare(
        client: &Client,
        archive: &'a Archive<'a>,
        existing: Existing,
        mut progress: impl FnMut(),
    ) -> Result<Plan<'a>, WriteError> {
        let Archive { top, entries, .. } = archive;
        let mut plan = Plan::new(archive, existing);
        plan.identify(client).await.map_err(|error| WriteError::request(top, error))?;
        let is_wanted = |path: &str| existing != Existing::Reset || entries.contains_key(path);
        let mut reader =
            TreeReader::new(client, top, is_wanted).data_only_of(|path| entries.contains_key(path));
        loop {
            match reader.next().await {
                Ok(None) => break,
                Ok(Some(znode)) if plan.is_kept(&znode.path) => {}
                Ok(Some(znode)) => plan.visit(client, znode).await?,
                Err((path, error)) => match error.code() {
                    Some(ErrorCode::NoNode) => plan.create_ancestors(client).await?,
                    Some(ErrorCode::NoAuth) => {
                        plan.kept.insert(path.clone());
                        plan.unreadable.push(path);
                    }
                    _ => return Err(WriteError::request(&path, error)),
                },
            }
            progress();
        }
        plan.settle_deletions();
        let missing = entries.iter().filter(|(path, _)| !plan.seen.contains_key(*path));
        let missing = missing.filter(|(path, _)| !plan.is_kept(path));
        let mut creations =
            missing.map(|(path, new)| (path.clone(), Change::Create(new))).collect();
        plan.changes.append(&mut creations);
        plan.raise_counters();
        plan.inherit_rules();
        plan.review_access(client.chroot());
        plan.review_returning_rules(client).await?;
        let sets_acl = |change: &Change<'_>| matches!(change, Change::Update { acl: Some(_), .. });
        if !plan.author.is_known() && plan.changes.values().any(sets_acl) {
            plan.author =
                Author::of(client).await.map_err(|error| WriteError::request(top, error))?;
        }
        Ok(plan)
    }

    fn new(archive: &'a Archive<'a>, existing: Existing) -> Plan<'a> {
        Plan {
            archive,
            changes: BTreeMap::new(),
            unreadable: Vec::new(),
            occupied: Vec::new(),
            locks: Vec::new(),
            ephemerals: 0,
            masked: 0,
            rules: Vec::new(),
            changed_rules: Vec::new(),
            replaced_directories: Vec::new(),
            left: 0,
            reset_counters: Vec::new(),
            counters: BTreeMap::new(),
            seen: HashMap::new(),
            author: Author::default(),
            inheritance: None,
            review: AccessReview::default(),
            is_forced: false,
            new_acls: HashMap::new(),
            conditions: HashMap::new(),
            existing,
            kept: HashSet::new(),
            recreations: Vec::new(),
        }
    }

    /// Asks who the client is, unless that changes the meaning of no ACL.
    async fn identify(&mut self, client: &Client) -> Result<(), Error> {
        let Archive { top, entries, ancestors, .. } = self.archive;
        let mut all = entries.values().chain(ancestors.iter().map(|(_, entry)| entry));
        if client.tls().is_some() || !all.all(|entry| is_open(&entry.acl)) {
            self.author = Author::of(client).await?;
        }
        if self.author.has_role() {
            self.inheritance =
                Some(AclInheritance::above(client, top, self.author.is_superuser()).await?);
        }
        Ok(())
    }

    /// Returns the existing descendants of the top, except those below a znode that stays as it is.
    pub fn found(&self) -> impl Iterator<Item = &String> + Clone {
        self.seen.keys().chain(&self.kept).filter(|path| **path != self.archive.top)
    }

    /// Makes the changes fail if a znode has been replaced after the transaction `zxid`, which its
    /// version need not show, or if its ACL has changed. This needs `znoded`, and a client without a chroot.
    pub fn pin(&mut self, zxid: Zxid) {
        let existing = self.changes.iter().filter(|(_, it)| !matches!(it, Change::Create(_)));
        self.conditions =
            existing.map(|(path, _)| (path.clone(), condition::path(path, zxid))).collect();
        // A parent that is no longer created has no counter to raise.
        let Plan { counters, changes, seen, .. } = self;
        counters.retain(|path, _| seen.contains_key(*path) || changes.contains_key(*path));
    }

    /// Returns a warning if a forced plan's rules admit readers that the archive's ACLs exclude.
    pub fn widening(&self) -> Option<String> {
        self.review.warning()
    }

    /// Returns a warning if a forced plan opens private files.
    pub fn exposure(&self) -> Option<String> {
        Some(format!("warning: {} {EXPOSURE_ADVICE}", self.exposed()?))
    }

    /// In a closed ensemble, returns the [`exposure`] of the znodes that get an ACL.
    fn exposed(&self) -> Option<String> {
        self.inheritance.as_ref()?;
        exposure(self.changes.iter().filter_map(|(path, change)| match change {
            Change::Create(entry) | Change::Recreate(_, entry) => {
                Some((path, self.acl_of_new(path, entry)))
            }
            Change::Update { acl, .. } => Some((path, &acl.as_ref()?.new[..])),
            Change::Delete(_) => None,
        }))
    }

    /// Lists who would gain access, and the rules that would be lost, unless the plan is forced.
    pub fn objection(&self) -> Option<String> {
        if self.is_forced { None } else { self.review.objection().or_else(|| self.exposed()) }
    }

    /// Fails if there is an [objection](Plan::objection).
    pub fn check_access(&self) -> Result<(), WriteError> {
        let Some(objection) = self.objection() else { return Ok(()) };
        let remedy = if self.review.warning().as_ref() == Some(&objection) {
            "add --force if they may read the saved values"
        } else {
            "first set a rule with 'znode access', or add --force"
        };
        let reason = format!("{objection} ({remedy})");
        Err(WriteError::Refused { path: String::new(), reason })
    }

    fn review_access(&mut self, chroot: Option<&str>) {
        let Some(inheritance) = &self.inheritance else { return };
        let archive = self.archive;
        let top = absolute(chroot, &archive.top);
        let ancestors = archive.ancestors.iter().map(|(path, entry)| (path, entry));
        let created = ancestors.filter(|(path, _)| self.changes.contains_key(*path));
        let mut review = AccessReview::default();
        for (path, entry) in created.chain(&archive.entries).filter(|(path, _)| !self.is_kept(path))
        {
            let from_root = absolute(chroot, path);
            let parent = path::parent(path).and_then(|parent| archive.entries.get(parent));
            let placement = Placement {
                path: &from_root,
                saved: &entry.acl,
                saved_parent: parent.map(|parent| &parent.acl[..]),
                ruled: inheritance.ruled(&from_root),
                has_children: parent.is_none() && archive.has_children(path),
                is_written: self.changes.contains_key(path),
            };
            review.add(&top, &placement);
        }
        self.review = review;
    }

    /// Records a saved access rule as lost if it is restored onto an existing directory with
    /// descendants that the plan does not visit. These would keep their old ACLs.
    async fn review_returning_rules(&mut self, client: &Client) -> Result<(), WriteError> {
        for (top, change) in &self.changes {
            let Change::Update { acl: Some(acl), .. } = change else { continue };
            let from_root = absolute(client.chroot(), top);
            // The root has the servers' own znodes, too.
            if from_root == "/" || rule::is_ruled(&acl.old) || !rule::is_top(&acl.new, &from_root) {
                continue;
            }
            let existing = client.all_children_number(top).await;
            let existing = existing.map_err(|error| WriteError::request(top, error))?;
            let below = self.seen.keys().filter(|seen| *seen != top && path::is_within(seen, top));
            if below.count() < existing as usize {
                self.review.lose(&from_root, &acl.new);
            }
        }
        Ok(())
    }

    /// Returns the ACL with which a znode is created.
    pub(super) fn acl_of_new(&self, path: &str, entry: &'a Entry<'a>) -> &[Acl] {
        self.new_acls.get(path).unwrap_or(&entry.acl)
    }

    fn inherit_rules(&mut self) {
        let Some(inheritance) = &mut self.inheritance else { return };
        for (path, change) in &self.changes {
            if let Change::Create(entry) | Change::Recreate(_, entry) = change {
                self.new_acls
                    .extend(inheritance.of_new(path, entry).map(|acl| (path.clone(), acl)));
            }
        }
    }

    fn is_kept(&self, path: &str) -> bool {
        !self.kept.is_empty() && ancestry(path).any(|ancestor| self.kept.contains(ancestor))
    }

    async fn visit(&mut self, client: &Client, znode: Znode) -> Result<(), WriteError> {
        let entry = self.archive.entries.get(&znode.path);
        let is_ttl_lock = is_other_ttl_lock(&znode, entry);
        if is_ttl_lock || is_held(client, &znode).await? {
            self.locks.extend(is_ttl_lock.then(|| znode.path.clone()));
            self.occupied.extend(entry.map(|_| znode.path.clone()));
            self.ephemerals += usize::from(!is_ttl_lock && entry.is_none());
            self.kept.insert(znode.path);
            return Ok(());
        }
        let keeps = self.existing == Existing::Keep;
        if entry.is_some_and(|entry| has_replaced_directory(&znode, entry)) {
            self.replaced_directories.push(znode.path.clone());
            if keeps {
                self.left += 1;
                self.kept.insert(znode.path);
                return Ok(());
            }
        }
        self.seen.insert(znode.path.clone(), Seen::of(&znode));
        let obsolete = Obsolete {
            version: znode.stat.version,
            length: usize::try_from(znode.stat.data_length).unwrap_or(0),
            is_empty_directory: znode.data.is_none() && znode.stat.num_children == 0,
        };
        let from_root = absolute(client.chroot(), &znode.path);
        let own_rule = |acl: &[Acl]| Rule::of(acl).filter(|rule| rule.top == from_root);
        let has_rule = rule::is_top(&znode.acl, &from_root);
        let Some(entry) = entry else {
            self.rules.extend((has_rule && !keeps).then(|| znode.path.clone()));
            self.changes.insert(znode.path, Change::Delete(obsolete));
            return Ok(());
        };
        if own_rule(&znode.acl) != own_rule(&entry.acl) {
            self.changed_rules.push(znode.path.clone());
        }
        if !has_rule && self.needs_recreation(&znode, entry) {
            self.recreations.push((znode.path.clone(), Change::Recreate(obsolete, entry)));
        }
        let is_unfinished = (obsolete.version, obsolete.length) == (0, 0)
            && may_need_two_requests(client, &znode.path, entry);
        let acl = self.new_acl(&znode, entry, !keeps || is_unfinished);
        let has_new_data = self.archive.load(entry.data)? != znode.data;
        if keeps && !is_unfinished {
            self.left += usize::from(has_new_data || acl.is_some());
        } else if has_new_data || acl.is_some() {
            let old =
                has_new_data.then(|| self.archive.store(znode.data.as_deref())).transpose()?;
            let data =
                old.map(|old| Replacement { old, new: entry.data, version: obsolete.version });
            let version = znode.stat.aversion;
            let acl = acl.map(|new| Box::new(Replacement { old: znode.acl, new, version }));
            self.changes.insert(znode.path, Change::Update { data, acl });
        }
        Ok(())
    }

    /// Returns the ACL to set, if it differs.
    fn new_acl(&mut self, znode: &Znode, entry: &Entry<'_>, is_reset: bool) -> Option<Vec<Acl>> {
        let wanted = if entry.resets_acl { &entry.acl } else { &znode.acl };
        let protected = self
            .inheritance
            .as_mut()
            .map(|inheritance| inheritance.protect(znode, wanted, is_reset));
        let wanted = protected.as_ref().unwrap_or(wanted);
        // Servers reject an empty ACL.
        if *wanted == znode.acl || wanted.is_empty() {
            return None;
        }
        let replacing = |new: &[Acl]| metadata::replacing(new, &znode.acl, &znode.stat);
        let expanded = replacing(&self.author.expand(wanted, &znode.acl));
        if is_masked(&znode.acl) && replacing(&Acl::without_hashes(&expanded)) == znode.acl {
            self.masked += 1;
            return None;
        }
        (expanded != znode.acl).then(|| replacing(wanted))
    }

    fn needs_recreation(&self, znode: &Znode, entry: &Entry<'_>) -> bool {
        let may_have_other_mode = entry.original.is_some_and(|original| {
            original.mode != CreateMode::Persistent && original.czxid != znode.stat.czxid
        });
        let differs = match self.existing {
            Existing::Keep | Existing::Reset => false,
            Existing::Prune => has_other_type(znode, entry),
            Existing::Renew => has_other_type(znode, entry) || may_have_other_mode,
        };
        differs && entry.resets_acl && znode.path != "/" && !self.archive.has_children(&znode.path)
    }

    /// Keeps the ancestors of the znodes that stay.
    fn settle_deletions(&mut self) {
        let staying = self.kept.iter().chain(&self.archive.ignored).chain(&self.rules);
        let staying: HashSet<&str> = staying.flat_map(|path| ancestry(path)).collect();
        let is_deletion = |change: &Change<'_>| matches!(change, Change::Delete(_));
        self.changes.retain(|path, change| !(is_deletion(change) && staying.contains(&**path)));
        if self.existing == Existing::Keep {
            self.left += self.changes.values().filter(|change| is_deletion(change)).count();
            self.changes.retain(|_, change| !is_deletion(change));
        }
        let recreations = self.recreations.drain(..);
        self.changes.extend(recreations.filter(|(path, _)| !staying.contains(&**path)));
    }

    /// Adds the missing ancestors of the top. Fails if the first existing one cannot take them.
    async fn create_ancestors(&mut self, client: &Client) -> Result<(), WriteError> {
        for (path, entry) in &self.archive.ancestors {
            let (data, acl) = tokio::join!(client.get_data(path, false), client.get_acl(path));
            let znode = match data.and_then(|data| Ok((data, acl?))) {
                Ok(((data, stat), (acl, _))) => Znode { path: path.clone(), data, acl, stat },
                Err(error) if error.code() == Some(ErrorCode::NoNode) => {
                    self.changes.insert(path.clone(), Change::Create(entry));
                    continue;
                }
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => break,
                Err(error) => return Err(WriteError::request(path, error)),
            };
            if is_held(client, &znode).await? {
                return Err(WriteError::refused(path, ErrorCode::NoChildrenForEphemerals));
            }
            if has_replaced_directory(&znode, entry) {
                return Err(WriteError::refused(
                    path,
                    "a file or link is in place of this directory",
                ));
            }
            break;
        }
        Ok(())
    }

    /// Makes sure that no sequential name of an archive is given out again.
    fn raise_counters(&mut self) {
        let mut created = HashMap::<&str, i64>::new();
        for (path, change) in &self.changes {
            if let (Change::Create(_), Some(parent)) = (change, path::parent(path)) {
                *created.entry(parent).or_default() += 1;
            }
        }
        let ancestors = self.archive.ancestors.iter().map(|(path, entry)| (path, entry));
        let ancestors = ancestors.filter(|(path, _)| self.changes.contains_key(*path));
        for (path, entry) in ancestors.chain(&self.archive.entries) {
            let counter = entry.original.map_or(entry.counter, |original| original.counter);
            if counter <= 0 {
                continue;
            }
            let created = created.get(path.as_str()).copied().unwrap_or_default();
            // Servers delete an empty container that has had a child.
            let would_expire = entry.original.is_some_and(|it| it.mode == CreateMode::Container)
                && created == 0
                && !self.archive.has_children(path);
            let from = match self.changes.get(path) {
                Some(Change::Recreate(..)) => 0,
                _ => self.seen.get(path).map_or(0, |seen| seen.counter),
            };
            let to = i64::from(counter) - created;
            if to <= i64::from(from) || would_expire || self.is_kept(path) {
                continue;
            }
            if to - i64::from(from) > ADVANCE_MAX || to > i64::from(path::RAISED_COUNTER_MAX) {
                self.reset_counters.push(path.clone());
            } else {
                let child = path::join(path, path::COUNTER_NAME);
                self.counters.insert(path, Counter { child, from, to: to as i32 });
            }
        }
    }
}

impl Seen {
    fn of(Znode { path, acl, stat, .. }: &Znode) -> Seen {
        let access = (!is_open(acl)).then(|| {
            let mut hasher = DefaultHasher::new();
            for entry in acl.iter().filter(|entry| !metadata::is_entry(entry)) {
                entry.hash(&mut hasher);
            }
            // ACLs that look the same without their hashes may differ.
            is_masked(acl).then_some(path).hash(&mut hasher);
            hasher.finish()
        });
        Seen { access, aversion: stat.aversion, counter: counter_of(stat) }
    }
}

/// Returns whether an ACL allows everything, and means the same, for every client.
fn is_open(acl: &[Acl]) -> bool {
    acl.iter().all(|entry| entry.scheme != "auth") && grants(acl, &[], Permissions::ALL)
}
