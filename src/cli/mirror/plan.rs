//! Decides what to fetch, and what to change in the copy. A state machine without I/O: it takes
//! events and replies in the order in which the server sent them.
//!
//! A plan lasts for one connection. It begins by *comparing* every znode with the copy, and then
//! examines only the znodes that events name. [`schedule`] puts its steps in order.

mod links;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::hash_map::Entry as Slot;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use znodefs_client::recipe::lock_directory::may_be_lock_directory;
use znodefs_file_view as file_view;
use znodefs_file_view::{FileKind, names};
use znodefs_wire::filter::HIDDEN_CHILD;
use znodefs_wire::{Acl, ErrorCode, EventType, Request, Response, Stat, WatchedEvent, Zxid, path};

use super::entry::{
    Action, Attributes, Deletion, Entry, Listing, Loss, Step, Version, Viewer, link_target,
};
use schedule::{Position, Schedule, Timing};

/// The greatest number of requests in flight.
const WINDOW: usize = 1024;

/// The `since` of the comparison, which may find changes of any age.
const ALWAYS: Zxid = Zxid::ZERO;

/// Why a plan ends. The copy stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// The mirrored znode does not exist.
    Missing,
    /// The host may not read it.
    Denied,
    /// It is a symbolic link.
    Link,
    /// It was deleted and created again.
    Replaced,
    /// A request has failed for a reason that says nothing about its znode.
    Failed(ErrorCode),
}

/// The contents of a file or link, to be written before its step is published.
#[derive(Debug)]
pub struct Staging {
    pub number: u64,
    pub attributes: Attributes,
    pub data: Bytes,
}

/// An entry as it will be after all steps so far.
#[derive(Clone, Copy)]
struct Planned {
    entry: Entry,
    /// The znode that it shows; `None` until the comparison has found one.
    czxid: Option<Zxid>,
    /// Whether it is a directory whatever happens to its children.
    is_settled: bool,
    /// Whether an event has announced a value that is not fetched yet.
    is_unfetched: bool,
    /// The positions of the step that gave it its type, and of its last step.
    created: Position,
    changed: Position,
}

/// The work on one znode.
struct Job {
    znode: Arc<str>,
    /// No later than the oldest change that the job must find.
    since: Zxid,
    read: Read,
}

enum Read {
    /// The ACL with the stat, which shows whether more is needed.
    Acl,
    /// The data of the znode with this ACL and stat.
    Data(Box<(Vec<Acl>, Stat)>),
    Children,
}

impl Read {
    fn expected_length(&self) -> usize {
        let Read::Data(known) = self else { return 0 };
        let (_, stat) = &**known;
        stat.data_length.max(0) as usize
    }
}

pub struct Plan {
    /// The mirrored znode, from the real root.
    top: String,
    /// Whether it is the root of the connect string, as a mount's is.
    is_root: bool,
    viewer: Viewer,
    entries: BTreeMap<Arc<Path>, Planned>,
    /// The entries whose znodes are deleted, until they are examined.
    deleted: HashMap<PathBuf, Deletion>,
    /// Whether the plan follows a start or an outage, and not just an earlier plan.
    has_missed_events: bool,
    /// The znodes whose ACL is wanted or requested, with their `since`. A further event needs no
    /// further job, because it precedes the reply.
    wanted: HashMap<Arc<str>, Zxid>,
    /// The znodes of `wanted` without a request, the oldest first.
    unrequested: VecDeque<Arc<str>>,
    /// The jobs that need a further request.
    continued: VecDeque<Job>,
    in_flight: VecDeque<Job>,
    /// The length of the values in flight.
    expected: usize,
    schedule: Schedule,
    staging: Vec<Staging>,
    staged_count: u64,
    /// The newest transaction in any reply to this plan. Events that precede the first can be of any age.
    last_zxid: Zxid,
    /// The last transaction at the first reply.
    began_at: Option<Zxid>,
    /// The old znodes that an event has reached before the comparison. Each joins the comparison only
    /// once, so that it ends.
    overtaken: HashSet<Arc<str>>,
    /// The last transaction when the comparison had read everything.
    compared_at: Option<Zxid>,
}

impl Plan {
    /// Begins the comparison with the entries of a copy. The watch must be set.
    pub fn new(
        top: &str,
        is_root: bool,
        viewer: Viewer,
        copy: Listing,
        has_missed_events: bool,
    ) -> Plan {
        let (created, changed) = Default::default();
        let planned = |entry| Planned {
            entry,
            czxid: None,
            is_settled: false,
            is_unfetched: false,
            created,
            changed,
        };
        let mut plan = Plan {
            top: top.into(),
            is_root,
            viewer,
            entries: copy.into_iter().map(|(path, entry)| (path, planned(entry))).collect(),
            deleted: HashMap::new(),
            has_missed_events,
            wanted: HashMap::new(),
            unrequested: VecDeque::new(),
            continued: VecDeque::new(),
            in_flight: VecDeque::new(),
            expected: 0,
            schedule: Schedule::default(),
            staging: Vec::new(),
            staged_count: 0,
            last_zxid: Zxid::ZERO,
            began_at: None,
            overtaken: HashSet::new(),
            compared_at: None,
        };
        plan.examine(top, ALWAYS);
        plan
    }

    /// Returns whether all steps of the comparison were taken with [`take_steps`](Self::take_steps).
    pub fn is_compared(&self) -> bool {
        self.compared_at.is_some_and(|zxid| self.schedule.is_done_until(zxid))
    }

    /// Returns the next request to send, unless the values in flight fill `room` bytes.
    pub fn next_request(&mut self, room: usize) -> Option<Request<'_>> {
        if self.in_flight.len() >= WINDOW || self.expected >= room {
            return None;
        }
        let job = self.continued.pop_front().or_else(|| {
            Some(Job { znode: self.unrequested.pop_front()?, since: ALWAYS, read: Read::Acl })
        })?;
        self.expected += job.read.expected_length();
        self.in_flight.push_back(job);
        let Job { znode: path, read, .. } = self.in_flight.back()?;
        Some(match read {
            Read::Acl => Request::GetAcl { path },
            Read::Data(_) => Request::GetData { path, watch: false },
            Read::Children => Request::GetChildren { path, watch: false },
        })
    }

    pub fn take_staging(&mut self) -> Vec<Staging> {
        std::mem::take(&mut self.staging)
    }

    /// Returns the steps that may be published now, in order.
    pub fn take_steps(&mut self) -> Vec<Step> {
        self.schedule.release()
    }

    pub fn event(&mut self, event: &WatchedEvent) {
        // Servers before ZooKeeper 3.9 do not send the zxid.
        let since = event.zxid.unwrap_or(Zxid(self.last_zxid.0.saturating_add(1)));
        let parent = match event.event_type {
            EventType::NodeCreated | EventType::NodeDeleted => path::parent(&event.path),
            HIDDEN_CHILD => Some(&*event.path),
            _ => None,
        };
        // A file becomes a directory with its first child, and may become a file again.
        if let Some(parent) = parent
            && let Some(local) = self.local_path(parent)
            && !self.entries.get(&*local).is_some_and(|planned| planned.is_settled)
        {
            self.examine(parent, since);
        }
        if event.event_type != HIDDEN_CHILD
            && let Some(local) = self.local_path(&event.path)
        {
            let is_write =
                matches!(event.event_type, EventType::NodeCreated | EventType::NodeDataChanged);
            self.schedule.links.event(&local, event.zxid, !is_write);
            if let Some(planned) = self.entries.get_mut(&*local) {
                planned.is_unfetched |= is_write;
                if let (EventType::NodeDeleted, Some(zxid)) = (event.event_type, event.zxid) {
                    self.deleted
                        .insert(local, Deletion { zxid, is_unfetched: planned.is_unfetched });
                }
            }
            self.examine(&event.path, since);
        }
    }

    /// Examines a znode for a change that no event reports.
    pub fn recheck(&mut self, znode: &str) {
        if self.local_path(znode).is_some() {
            self.examine(znode, self.last_zxid);
        }
    }

    /// Handles the reply to the oldest request.
    pub fn reply(&mut self, zxid: Zxid, result: Result<Response, ErrorCode>) -> Result<(), Halt> {
        let Some(mut job) = self.in_flight.pop_front() else { return Ok(()) };
        self.last_zxid = self.last_zxid.max(zxid);
        self.began_at.get_or_insert(zxid);
        self.expected -= job.read.expected_length();
        if let Read::Acl = job.read {
            job.since = self.wanted.remove(&job.znode).unwrap_or(ALWAYS);
        }
        let since = job.since;
        self.advance(job, result)?;
        self.schedule.end_fetch(since);
        if self.compared_at.is_none() && !self.schedule.is_fetching(ALWAYS) {
            self.compared_at = Some(self.last_zxid);
            for (path, _) in self.entries.extract_if(.., |_, planned| planned.czxid.is_none()) {
                let loss = match self.deleted.remove(&*path) {
                    None if self.has_missed_events => Loss::Missed,
                    deletion => Loss::Deleted(deletion),
                };
                self.schedule.remove(path, self.last_zxid, loss);
            }
        }
        Ok(())
    }

    fn advance(&mut self, mut job: Job, result: Result<Response, ErrorCode>) -> Result<(), Halt> {
        let Some(local) = self.local_path(&job.znode) else { return Ok(()) };
        let is_top = *job.znode == *self.top;
        match (&job.read, result) {
            (_, Err(ErrorCode::NoNode)) if is_top => return Err(Halt::Missing),
            (_, Err(ErrorCode::NoAuth)) if is_top => return Err(Halt::Denied),
            (_, Err(ErrorCode::NoNode)) => self.remove(&local),
            (_, Err(ErrorCode::NoAuth)) => self.remove_for(&local, Some(Loss::Denied)),
            (_, Err(code)) => return Err(Halt::Failed(code)),
            (Read::Acl, Ok(Response::Acl { acl, stat })) => {
                if job.since != ALWAYS
                    && self.awaits_comparison(&local, &stat)
                    && self.overtaken.insert(job.znode.clone())
                {
                    job.since = ALWAYS;
                }
                if !self.record(&job, &local, &acl, &stat, None)? {
                    self.continue_with(&job, Read::Data(Box::new((acl, stat))));
                }
            }
            (Read::Data(known), Ok(Response::Data { data, stat })) => {
                let (acl, before) = &**known;
                if (stat.czxid, stat.aversion) == (before.czxid, before.aversion) {
                    self.record(&job, &local, acl, &stat, Some(data))?;
                } else {
                    // New data must not appear with an old mode.
                    self.examine(&job.znode, job.since);
                }
            }
            (Read::Children, Ok(Response::Names(children))) => {
                for name in children.iter().filter(|name| names::is_znode_name(name)) {
                    let child = path::join(&job.znode, name);
                    if self.local_path(&child).is_some() {
                        self.examine(&child, job.since);
                    }
                }
            }
            _ => return Err(Halt::Failed(ErrorCode::MarshallingError)),
        }
        Ok(())
    }

    fn awaits_comparison(&self, local: &Path, stat: &Stat) -> bool {
        self.compared_at.is_none()
            && Some(stat.czxid) <= self.began_at
            && local.parent().is_some_and(|parent| self.directory(parent).is_some())
            && self.entries.get(local).is_none_or(|planned| planned.czxid.is_none())
    }

    fn examine(&mut self, znode: &str, since: Zxid) {
        self.schedule.begin_fetch(since);
        match self.wanted.entry(znode.into()) {
            Slot::Occupied(mut slot) => {
                let earlier = slot.insert(since.min(*slot.get()));
                self.schedule.end_fetch(since.max(earlier));
            }
            Slot::Vacant(slot) => {
                self.unrequested.push_back(slot.key().clone());
                slot.insert(since);
            }
        }
    }

    fn continue_with(&mut self, job: &Job, read: Read) {
        self.schedule.begin_fetch(job.since);
        self.continued.push_back(Job { znode: job.znode.clone(), since: job.since, read });
    }

    /// Returns the path of a znode in the copy; `None` if a mount would not show it below the top.
    fn local_path(&self, znode: &str) -> Option<PathBuf> {
        if !path::is_within(znode, &self.top) {
            return None;
        }
        let below = znode.strip_prefix(&self.top)?;
        let mut directory = self.top.clone();
        let mut local = PathBuf::new();
        for name in below.split('/').filter(|name| !name.is_empty()) {
            if names::is_hidden(&directory, name, true) {
                return None;
            }
            local.push(names::file_name(name, self.is_root && directory == self.top)?);
            directory = path::join(&directory, name);
        }
        Some(local)
    }

    /// Plans the steps for a znode's present state. Returns false if they need its `data`.
    fn record(
        &mut self,
        job: &Job,
        local: &Path,
        acl: &[Acl],
        stat: &Stat,
        data: Option<Option<Bytes>>,
    ) -> Result<bool, Halt> {
        let kind = FileKind::of(stat, acl, data == Some(None));
        let known = self.entries.get(local).and_then(|planned| planned.czxid);
        let kind = match local.parent().map(|parent| self.directory(parent)) {
            None if kind == FileKind::Link => return Err(Halt::Link),
            None if known.is_some_and(|czxid| czxid != stat.czxid) => return Err(Halt::Replaced),
            None => FileKind::Directory,
            // The listing of the parent finds the znode, once that is a directory of the copy.
            Some(None) => return Ok(true),
            _ if file_view::is_unfinished(stat, acl) || file_view::is_abandoned(stat, acl) => {
                self.remove(local);
                return Ok(true);
            }
            _ => kind,
        };
        let file = match kind {
            FileKind::Directory if stat.data_length <= 0 => None,
            FileKind::Directory => Some((local.join(names::DATA), FileKind::File)),
            _ => Some((local.to_owned(), kind)),
        };
        let file = file.map(|(path, kind)| {
            let attributes = self.viewer.attributes(kind, acl);
            (path, Entry { attributes, version: Some(Version::of(stat)) })
        });
        let is_current = |(path, entry): &(PathBuf, Entry)| {
            self.entries.get(&**path).is_some_and(|planned| planned.entry == *entry)
        };
        if data.is_none() && !file.as_ref().is_none_or(is_current) {
            return Ok(false);
        }
        if kind == FileKind::Directory {
            self.record_directory(job, local, acl, stat);
        }
        match file {
            Some((path, entry)) => self.put(&path, entry, stat, job.since, data.flatten()),
            None => self.remove(&local.join(names::DATA)),
        }
        Ok(true)
    }

    fn record_directory(&mut self, job: &Job, local: &Path, acl: &[Acl], stat: &Stat) {
        let is_listed =
            self.directory(local).is_some_and(|directory| directory.czxid == Some(stat.czxid));
        // The disk refuses longer paths.
        let is_reachable = local.as_os_str().len() < libc::PATH_MAX as usize;
        if !is_listed && is_reachable && stat.num_children > 0 {
            self.continue_with(job, Read::Children);
        }
        let attributes = self.viewer.attributes(FileKind::Directory, acl);
        self.put(local, Entry { attributes, version: None }, stat, job.since, None);
    }

    /// Returns a directory that shows a znode.
    fn directory(&self, local: &Path) -> Option<&Planned> {
        let is_directory =
            |planned: &&Planned| planned.entry.attributes.kind == FileKind::Directory;
        self.entries.get(local).filter(|planned| planned.czxid.is_some()).filter(is_directory)
    }

    /// Plans the step that gives a path this entry, unless it has it.
    fn put(&mut self, local: &Path, entry: Entry, stat: &Stat, since: Zxid, data: Option<Bytes>) {
        let Attributes { kind, .. } = entry.attributes;
        let is_directory = kind == FileKind::Directory;
        let is_settled = is_directory && stat.data_length == 0 && !may_be_lock_directory(stat);
        let czxid = Some(stat.czxid);
        if !self.deleted.is_empty() {
            self.deleted.remove(local);
        }
        let old = self.entries.get(local).copied();
        if let Some(planned) = self.entries.get_mut(local).filter(|planned| planned.entry == entry)
        {
            (planned.czxid, planned.is_settled, planned.is_unfetched) = (czxid, is_settled, false);
            return;
        }
        let was_directory = old.is_some_and(|old| old.entry.attributes.kind == FileKind::Directory);
        let removed = self.schedule.cancel_removal(local);
        let mut after = since.max(stat.czxid).max(removed.unwrap_or_default());
        if was_directory && !is_directory {
            self.remove(local);
            self.schedule.cancel_removal(local);
            // It has become a file with the deletion of its last child.
            after = after.max(stat.pzxid);
        }
        // The steps of one path stay in order, and follow the creation of its directory.
        let parent = local.parent().and_then(|parent| self.entries.get(parent));
        let earlier = old.map(|old| old.changed).max(parent.map(|parent| parent.created));
        let earliest = earlier.unwrap_or_default().max(Position::of(after));
        let zxid = since.max(if is_directory { stat.czxid } else { stat.mzxid });
        let changed = Position { zxid, is_link: kind == FileKind::Link }.max(earliest);
        let created = match old {
            Some(old) if was_directory && is_directory => old.created,
            _ => changed,
        };
        let path: Arc<Path> = local.into();
        self.entries.insert(
            path.clone(),
            Planned { entry, czxid, is_settled, is_unfetched: false, created, changed },
        );
        let action = self.stage(local, entry, stat.czxid, data.unwrap_or_default());
        let step = Step { path, action, zxid: Some(zxid) };
        self.schedule.add(step, Timing { since, earliest, position: changed });
    }

    /// Returns the action that gives a path this entry, and stages its contents.
    fn stage(&mut self, local: &Path, entry: Entry, czxid: Zxid, data: Bytes) -> Action {
        let Entry { attributes, version } = entry;
        let Some(version) = version else { return Action::Directory(attributes) };
        let is_link = attributes.kind == FileKind::Link;
        let target = is_link.then(|| link_target(local, &data)).flatten();
        self.staged_count += 1;
        self.staging.push(Staging { number: self.staged_count, attributes, data });
        Action::Install { number: self.staged_count, version, czxid, target }
    }

    /// Plans the removal of a path with all that is below it.
    fn remove(&mut self, local: &Path) {
        self.remove_for(local, None);
    }

    fn remove_for(&mut self, local: &Path, loss: Option<Loss>) {
        let later = self.entries.range::<Path, _>((Bound::Included(local), Bound::Unbounded));
        let paths = later.map(|(path, _)| path).take_while(|path| path.starts_with(local));
        for path in paths.cloned().collect::<Vec<_>>() {
            self.entries.remove(&path);
            let deleted = Loss::Deleted(self.deleted.remove(&*path));
            self.schedule.remove(path, self.last_zxid, loss.unwrap_or(deleted));
        }
    }
}
