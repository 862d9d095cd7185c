//! Turns a [`Plan`] into operations, and divides them into transactions. No I/O.
//!
//! A transaction cannot change ACLs. So those of existing znodes are narrowed first, before new data
//! could be read under an old one, and widened last, when the old data is gone. If a new ACL would
//! lock the client out before its work on the znode is done, the client adds an entry for itself and
//! removes it at the end.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use bytes::Bytes;
use znodefs_client::{Client, Error};
use znodefs_file_view::metadata;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::{is_default, is_private, rule, with_permissions_of};
use znodefs_wire::{Acl, CreateMode, ErrorCode, OpCode, Permissions, Request, path};

use super::archive::{Entry, Original, Value};
use super::plan::{Change, Counter, Obsolete, Plan, Replacement};
use super::{WriteError, ancestry};

/// The bytes of the header of a request, and of an operation in a transaction or its end.
const HEADER_LENGTH: usize = 8;
const OPERATION_HEADER_LENGTH: usize = 9;
/// The bytes of a creation's request besides its data, ACL and paths, at most.
const CREATION_OVERHEAD_MAX: usize = 192;

/// An operation on one znode.
pub(super) struct Write<'a> {
    pub path: &'a str,
    pub kind: Kind<'a>,
    /// The path of the [condition](znodefs_wire::condition) that the znode is the one in the plan,
    /// and the version that its ACL must have.
    condition: Option<(&'a str, i32)>,
    /// Whether the next operation must be in the same transaction.
    continues: bool,
}

pub(super) enum Kind<'a> {
    SetAcl {
        acl: Cow<'a, [Acl]>,
        version: i32,
    },
    Create {
        data: Value<'a>,
        acl: Cow<'a, [Acl]>,
        original: Option<&'a Original>,
    },
    Set {
        data: Value<'a>,
        version: i32,
        old_length: usize,
    },
    Delete {
        version: i32,
        old_length: usize,
    },
    /// See [`path::COUNTER_NAME`].
    RaiseCounter(i32),
}

/// The operations of a plan, in order: ACL changes, deletions, other writes, and ACL changes that
/// widen access.
pub(super) struct Writes<'a> {
    pub all: Vec<Write<'a>>,
    /// Where the deletions are, children first, with the creations that replace a znode.
    pub deletions: Range<usize>,
    /// The index in `all` of the first ACL change that admits new readers. These are ordered
    /// children first.
    pub openings: usize,
    /// The ACLs that admit new readers, with the expected ACL versions, until they are appended to
    /// `all`.
    opened: BTreeMap<&'a str, (Cow<'a, [Acl]>, i32)>,
    /// The final ACLs of the znodes that get an entry for this client.
    pub final_acls: BTreeMap<String, Vec<Acl>>,
    /// The permissions that the client needs on znodes after their ACLs have changed.
    needs: HashMap<&'a str, Permissions>,
    /// The counters that are not raised yet.
    counters: BTreeMap<&'a str, &'a Counter>,
    plan: &'a Plan<'a>,
    client: &'a Client,
    has_counter_extension: bool,
}

/// Returns whether a value may fit only into a request of its own, after its znode's creation.
pub(super) fn may_need_two_requests(client: &Client, path: &str, entry: &Entry<'_>) -> bool {
    let path_length = client.chroot().map_or(0, str::len) + path.len();
    let overhead = CREATION_OVERHEAD_MAX + 2 * path_length + acl_length(&entry.acl);
    entry.data.length() > 0 && overhead + entry.data.length() > client.request_length_max()
}

impl<'a> Writes<'a> {
    pub(super) fn of(
        plan: &'a Plan<'a>,
        client: &'a Client,
        has_counter_extension: bool,
    ) -> Writes<'a> {
        let mut writes = Writes {
            all: Vec::with_capacity(plan.changes.len()),
            deletions: 0..0,
            openings: 0,
            opened: BTreeMap::new(),
            final_acls: BTreeMap::new(),
            needs: needed_permissions(plan, client),
            counters: plan.counters.iter().map(|(path, counter)| (*path, counter)).collect(),
            plan,
            client,
            has_counter_extension,
        };
        writes.add_acls();
        let start = writes.all.len();
        writes.add_deletions();
        writes.deletions = start..writes.all.len();
        writes.add_others();
        writes.openings = writes.all.len();
        for (path, (acl, version)) in std::mem::take(&mut writes.opened).into_iter().rev() {
            writes.push(path, Kind::SetAcl { acl, version });
        }
        writes
    }

    fn add_acls(&mut self) {
        let mut shrinking = HashSet::new();
        for (path, change) in self.plan.changes.iter().rev() {
            if let Change::Delete(_) = change {
                shrinking.extend(path::parent(path));
            }
            let Change::Update { data, acl: Some(acl) } = change else { continue };
            let Replacement { old, new, version } = &**acl;
            let loses_contents = data.is_some() || shrinking.contains(path.as_str());
            let acl = if loses_contents && !rule::covers(old, new, Permissions::READ) {
                self.opened.insert(path, (new.into(), version.wrapping_add(1)));
                self.narrowed(path, old, new).into()
            } else {
                self.with_own_access(path, new)
            };
            self.push(path, Kind::SetAcl { acl, version: *version });
        }
    }

    /// Returns an ACL that allows other clients only what both `old` and `new` do.
    fn narrowed(&self, path: &str, old: &[Acl], new: &[Acl]) -> Vec<Acl> {
        let mut acl: Vec<Acl> = Vec::new();
        for entry in new.iter().chain(old).filter(|entry| entry.scheme != "auth") {
            let [before, after] = [old, new].map(|acl| rule::permissions_of(acl, entry).0);
            let common = Acl { permissions: Permissions(before & after), ..entry.clone() };
            if entry.permissions.0 != 0 && common.permissions.0 != 0 && !acl.contains(&common) {
                acl.push(common);
            }
        }
        let needed = self.needs.get(path).copied().unwrap_or_default();
        let needed = needed.union(Permissions::READ).union(Permissions::ADMIN);
        let author = &self.plan.author;
        let own = author.missing_entry(&acl, needed);
        acl.extend(own.or_else(|| acl.is_empty().then(|| author.entry(needed))));
        acl.extend(new.iter().filter(|entry| metadata::is_entry(entry)).cloned());
        acl
    }

    fn add_deletions(&mut self) {
        let delete = |old: &Obsolete| Kind::Delete { version: old.version, old_length: old.length };
        for (path, change) in self.plan.changes.iter().rev() {
            match change {
                Change::Delete(old) => self.push(path, delete(old)),
                Change::Recreate(old, entry) => {
                    self.push_with_next(path, delete(old));
                    self.create(path, entry);
                    self.raise_counter(path, false);
                }
                Change::Create(_) | Change::Update { .. } => {}
            }
        }
    }

    fn add_others(&mut self) {
        for (path, change) in &self.plan.changes {
            match change {
                Change::Create(entry) => {
                    self.raise_counter(path::parent(path).unwrap_or_default(), true);
                    self.create(path, entry);
                }
                Change::Update { data: Some(data), .. } => {
                    let old_length = data.old.length();
                    self.push(
                        path,
                        Kind::Set { data: data.new, version: data.version, old_length },
                    );
                }
                _ => {}
            }
        }
        for parent in self.plan.counters.keys() {
            self.raise_counter(parent, false);
        }
    }

    fn push(&mut self, path: &'a str, kind: Kind<'a>) {
        self.add(path, kind, false);
    }

    fn push_with_next(&mut self, path: &'a str, kind: Kind<'a>) {
        self.add(path, kind, true);
    }

    fn add(&mut self, path: &'a str, kind: Kind<'a>, continues: bool) {
        let aversion = self.plan.seen.get(path).map(|seen| seen.aversion);
        let aversion = match self.plan.changes.get(path) {
            // The change of the ACL comes first, and checks that.
            Some(Change::Update { acl: Some(_), .. }) => Some(-1),
            Some(Change::Recreate(..)) if !matches!(kind, Kind::Delete { .. }) => None,
            _ => aversion,
        };
        let condition = self.plan.conditions.get(path).map(String::as_str).zip(aversion);
        self.all.push(Write { path, kind, condition, continues });
    }

    fn create(&mut self, path: &'a str, entry: &'a Entry<'a>) {
        let start = self.all.iter().rposition(|write| !write.continues).map_or(0, |last| last + 1);
        let acl = self.plan.acl_of_new(path, entry);
        let parent = path::parent(path).and_then(|parent| self.opened.get(parent));
        // The servers hand down the ACL that the parent has meanwhile.
        if let Some((parent, _)) = parent
            && self.plan.author.has_role()
            && is_default(acl)
        {
            let acl = if is_private(parent) {
                with_permissions_of(acl, parent).into()
            } else {
                acl.into()
            };
            self.opened.insert(path, (acl, 0));
        }
        let acl = self.with_own_access(path, acl);
        self.push(path, Kind::Create { data: entry.data, acl, original: entry.original.as_ref() });
        // A request that sets data has no ACL, so the value may be longer.
        if self.request_length(&self.all[start..]) > self.client.request_length_max()
            && let Some(Write { kind: Kind::Create { data, .. }, .. }) = self.all.last_mut()
        {
            *data = Value::Borrowed(&[]);
            self.push(path, Kind::Set { data: entry.data, version: 0, old_length: 0 });
        }
    }

    /// Only a creation advances a counter. Unless one follows, and the servers let it advance the
    /// counter far enough, this creates and deletes a child that no client can read.
    fn raise_counter(&mut self, parent: &str, creation_follows: bool) {
        let Some(Counter { child, from, to }) = self.counters.remove(parent) else { return };
        let mut creations = to - from;
        if self.has_counter_extension {
            creations = i32::from(!creation_follows);
            self.push_with_next(child, Kind::RaiseCounter(to - creations));
        }
        for _ in 0..creations {
            let acl = Acl::open().into();
            self.push_with_next(child, Kind::Create { data: Value::Null, acl, original: None });
            self.push(child, Kind::Delete { version: -1, old_length: 0 });
        }
    }

    fn with_own_access(&mut self, path: &str, acl: &'a [Acl]) -> Cow<'a, [Acl]> {
        let needed = self.needs.get(path);
        let own = needed.and_then(|needed| self.plan.author.missing_entry(acl, *needed));
        let Some(own) = own else { return acl.into() };
        self.final_acls.insert(path.into(), acl.to_vec());
        [acl, &[own]].concat().into()
    }

    /// Returns the length in bytes of the request for these operations: a multi, or the only one.
    pub(super) fn request_length(&self, writes: &[Write<'_>]) -> usize {
        request_length(writes, self.client.chroot().unwrap_or_default())
    }

    /// Divides operations into transactions of `limit` bytes, also after the servers have expanded
    /// the entries of the scheme `auth`. Operations that belong together may exceed it.
    pub(super) fn batches(&self, range: Range<usize>, limit: usize) -> Vec<Range<usize>> {
        let chroot = self.client.chroot().unwrap_or_default();
        batches(&self.all, range, chroot, limit, self.plan.author.expansion())
    }
}

fn request_length(writes: &[Write<'_>], chroot: &str) -> usize {
    let headers = if writes.len() == 1 { 0 } else { writes.len() + 1 };
    let records: usize = writes.iter().map(|write| write.length(chroot)).sum();
    HEADER_LENGTH + headers * OPERATION_HEADER_LENGTH + records
}

fn batches(
    all: &[Write<'_>],
    range: Range<usize>,
    chroot: &str,
    limit: usize,
    expansion: usize,
) -> Vec<Range<usize>> {
    let length_of = |write: &Write<'_>| {
        let expanded = write.acl().iter().filter(|entry| entry.scheme == "auth").count();
        OPERATION_HEADER_LENGTH + write.length(chroot) + expansion * expanded
    };
    let mut batches: Vec<Range<usize>> = Vec::new();
    let mut used = 0;
    for group in all[range.clone()].split_inclusive(|write| !write.continues) {
        let length: usize = group.iter().map(length_of).sum();
        used += length;
        match batches.last_mut() {
            Some(batch) if used <= limit => batch.end += group.len(),
            last => {
                let start = last.map_or(range.start, |last| last.end);
                batches.push(start..start + group.len());
                used = HEADER_LENGTH + OPERATION_HEADER_LENGTH + length;
            }
        }
    }
    batches
}

/// READ on all ancestors lets a retry find what is left to do.
fn needed_permissions<'a>(plan: &'a Plan<'a>, client: &Client) -> HashMap<&'a str, Permissions> {
    let mut needs = HashMap::<&str, Permissions>::new();
    let mut need = |znode: Option<&'a str>, mut needed: Permissions| {
        for ancestor in znode.into_iter().flat_map(ancestry) {
            let all = needs.entry(ancestor).or_default();
            let is_known = all.intersects(Permissions::READ);
            *all = all.union(std::mem::take(&mut needed)).union(Permissions::READ);
            if is_known {
                break;
            }
        }
    };
    let both = Permissions::CREATE.union(Permissions::DELETE);
    for (path, change) in &plan.changes {
        let (on_parent, sets_data) = match change {
            Change::Create(new) => (Permissions::CREATE, may_need_two_requests(client, path, new)),
            Change::Recreate(_, new) => (both, may_need_two_requests(client, path, new)),
            Change::Delete(_) => (Permissions::DELETE, false),
            Change::Update { data, .. } => (Permissions::READ, data.is_some()),
        };
        need(path::parent(path), on_parent);
        need(sets_data.then_some(path), Permissions::WRITE);
    }
    for parent in plan.counters.keys() {
        need(Some(parent), both);
    }
    needs
}

fn acl_length(acl: &[Acl]) -> usize {
    4 + acl.iter().map(|entry| 12 + entry.scheme.len() + entry.id.len()).sum::<usize>()
}

impl<'a> Write<'a> {
    pub(super) fn data(&self) -> Value<'a> {
        match self.kind {
            Kind::Create { data, .. } | Kind::Set { data, .. } => data,
            _ => Value::Null,
        }
    }

    pub(super) fn acl(&self) -> &[Acl] {
        match &self.kind {
            Kind::SetAcl { acl, .. } | Kind::Create { acl, .. } => acl,
            _ => &[],
        }
    }

    /// Returns the mode and the time to live of a creation.
    pub(super) fn mode(&self) -> (CreateMode, i64) {
        match self.kind {
            Kind::Create { original: Some(original), .. } => (original.mode, original.ttl_ms),
            _ => (CreateMode::Persistent, 0),
        }
    }

    pub(super) fn create_mode(&self) -> CreateMode {
        let (mode, _ttl_ms) = self.mode();
        mode
    }

    /// Returns the numbers of znodes and bytes that it adds to the tree.
    pub(super) fn growth(&self) -> (i64, i64) {
        let length = self.data().length() as i64;
        match self.kind {
            Kind::Create { .. } => (1, length),
            Kind::Set { old_length, .. } => (0, length - old_length as i64),
            Kind::Delete { old_length, .. } => (-1, -(old_length as i64)),
            Kind::SetAcl { .. } | Kind::RaiseCounter(_) => (0, 0),
        }
    }

    pub(super) fn request(&self, data: Option<Bytes>) -> Request<'a> {
        let path = self.path;
        let acl = self.acl().to_vec();
        match self.kind {
            Kind::SetAcl { version, .. } => Request::SetAcl {
                path: self.condition.map_or(path, |(condition, _)| condition),
                acl,
                version,
            },
            Kind::Create { .. } => {
                let (mode, ttl_ms) = self.mode();
                let mut create = CreateRequest::new(path, data, acl, mode, ttl_ms);
                // The reply to this opcode has no stat, so it is never longer than the request.
                if mode == CreateMode::Persistent {
                    create.op_code = OpCode::Create;
                }
                Request::Create(create)
            }
            Kind::Set { version, .. } => Request::SetData { path, data, version },
            Kind::Delete { version, .. } => Request::Delete { path, version },
            Kind::RaiseCounter(version) => Request::Check { path, version },
        }
    }

    /// Returns the check that must precede its [request](Self::request) in the same transaction.
    pub(super) fn check(&self) -> Option<Request<'a>> {
        let (path, version) =
            self.condition.filter(|_| !matches!(self.kind, Kind::SetAcl { .. }))?;
        Some(Request::Check { path, version })
    }

    /// Returns the error for the servers' answer to it.
    pub(super) fn rejected(&self, code: ErrorCode) -> WriteError {
        let operation = self.request(None).op_code();
        WriteError::request(self.path, Error::Service { code, operation, path: self.path.into() })
    }

    /// Returns the length of its record in bytes. A time to live has 8, other numbers have 4.
    fn length(&self, chroot: &str) -> usize {
        let data = 4 + self.data().length();
        let rest = match &self.kind {
            Kind::SetAcl { acl, .. } => acl_length(acl),
            Kind::Create { acl, .. } if self.create_mode().has_ttl() => data + acl_length(acl) + 8,
            Kind::Create { acl, .. } => data + acl_length(acl),
            Kind::Set { .. } => data,
            Kind::Delete { .. } | Kind::RaiseCounter(_) => 0,
        };
        // With its check, even a single operation needs a multi.
        let check =
            self.condition.map_or(0, |(path, _)| 3 * OPERATION_HEADER_LENGTH + 8 + path.len());
        4 + chroot.len() + self.path.len() + rest + 4 + check
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use znodefs_wire::Zxid;
    use znodefs_wire::request::put_request_below;

    #[test]
    fn changes_are_one_transaction_exactly_while_they_fit() {
        let data = Value::Borrowed(b"abc");
        let mode = CreateMode::PersistentWithTtl;
        let original = Original { czxid: Zxid::ZERO, mode, ttl_ms: 9, counter: 0 };
        let kinds = [
            Kind::RaiseCounter(7),
            Kind::Create { data, acl: Acl::open().into(), original: Some(&original) },
            Kind::Create { data, acl: Acl::open().into(), original: None },
            Kind::Set { data, version: 1, old_length: 0 },
            Kind::Delete { version: 1, old_length: 0 },
        ];
        let mut writes =
            kinds.map(|kind| Write { path: "/a", kind, condition: None, continues: false });
        writes[0].continues = true;
        let requests = writes.iter().map(|write| write.request(Some("abc".into())));
        let mut frame = BytesMut::new();
        put_request_below(&mut frame, 1, "/root", &Request::Multi(requests.collect()));
        assert_eq!(request_length(&writes, "/root"), frame.len() - 4);
        let lengths = |limit| {
            batches(&writes, 0..5, "/root", limit, 100).iter().map(Range::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(frame.len() - 4), [5]);
        assert_eq!(lengths(frame.len() - 5), [4, 1]);
        assert_eq!(lengths(1), [2, 1, 1, 1]);
    }
}
