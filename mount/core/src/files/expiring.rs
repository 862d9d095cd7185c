//! Remembers the znodes with a TTL that this mount has written, to decide what becomes of a new file
//! that gets such a name after the expiry, and has no suffix. No I/O; time is an input.
//!
//! The new file may be a late renewal, or be meant to last, and either guess would be silently wrong
//! for some script. So it is refused, unless this mount has renewed the old one without a suffix too.
//!
//! Servers do not report why a znode was deleted. If the deletion comes before the TTL can have run
//! out, a client has removed the file, and its TTL is forgotten. Any later deletion counts as an
//! expiry.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use serde::{Deserialize, Serialize};
use znodefs_wire::{CreateMode, Request, Stat, Zxid};

use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::metadata::{Expiry, Metadata};
use crate::znode::Znode;

const FILES_MAX: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();

pub struct ExpiringFiles {
    files: LruCache<String, ExpiringFile>,
    /// This mount's writes that wait for their replies, by request, with the time of their sending.
    pending: Vec<(u64, Duration, Writes)>,
}

/// What one request does to each path.
type Writes = Vec<(String, Write)>;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct ExpiringFile {
    czxid: Zxid,
    time_to_live: Duration,
    /// The earliest time at which the servers may delete the znode.
    ends: Duration,
    /// Whether a watch event has reported that.
    has_expired: bool,
    #[serde(default, skip_serializing_if = "crate::state::is_for_last_release")]
    purpose: Purpose,
}

/// What the mount has seen of the use of a znode with a TTL.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Purpose {
    /// A file that this mount has not renewed under its plain name.
    #[default]
    Unknown,
    /// A file that it has.
    Heartbeat,
    /// A lock, or a znode without the metadata that would tell. The mount never creates it again.
    Lock,
}

/// What becomes of a new file without a suffix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFile {
    Permanent,
    Inherits(Duration),
    Refused,
}

#[derive(Clone, Copy)]
enum Write {
    /// Has the TTL of the new znode, if it has one.
    Creates(Option<(Duration, Purpose)>),
    Renews,
    Removes,
}

impl Purpose {
    fn of(znode: &Znode) -> Purpose {
        if znode.is_renewable() { Purpose::Unknown } else { Purpose::Lock }
    }
}

fn duration(milliseconds: i64) -> Duration {
    Duration::from_millis(milliseconds.try_into().unwrap_or(0))
}

impl Default for ExpiringFiles {
    fn default() -> ExpiringFiles {
        ExpiringFiles { files: LruCache::sparse(FILES_MAX), pending: Vec::new() }
    }
}

impl ExpiringFiles {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns whether a name has a file whose TTL may have ended. After an outage, the mount may have
    /// missed the expiry.
    pub fn is_due(&self, path: &str, now: Duration) -> bool {
        self.files.peek(path).is_some_and(|file| file.ends <= now)
    }

    /// Decides about a new file with a free name, in a directory with this czxid. The names in a
    /// directory are removed with it, so a newer directory has no expired ones.
    pub fn new_file(&self, path: &str, directory: Zxid, now: Duration) -> NewFile {
        let known =
            self.files.peek(path).filter(|file| directory <= file.czxid && file.ends <= now);
        known.map_or(NewFile::Permanent, |file| match file.purpose {
            Purpose::Heartbeat => NewFile::Inherits(file.time_to_live),
            Purpose::Unknown | Purpose::Lock => NewFile::Refused,
        })
    }

    /// Returns the TTL of a file that is not a lock, if the mount has seen it expire and has not seen
    /// another file take its name.
    pub fn expired(&self, path: &str, czxid: Zxid) -> Option<Duration> {
        let file = self.files.peek(path).filter(|file| file.has_expired && file.czxid == czxid)?;
        (file.purpose != Purpose::Lock).then_some(file.time_to_live)
    }

    /// Returns the paths whose deletion the mount must notice.
    pub fn live_paths(&self) -> impl Iterator<Item = &str> {
        self.files.iter().filter(|(_, file)| !file.has_expired).map(|(path, _)| path.as_str())
    }

    /// Records a file that this mount writes, and that was last changed `age` before `now`.
    pub fn learn(&mut self, path: &str, znode: &Znode, now: Duration, age: Duration) {
        let czxid = znode.stat.czxid;
        if let Some(Expiry::TimeToLive { milliseconds }) = Metadata::of(&znode.acl).expiry
            && self.files.peek(path).is_none_or(|known| known.czxid < czxid)
        {
            let (time_to_live, purpose) = (duration(milliseconds), Purpose::of(znode));
            let ends = (now + time_to_live).saturating_sub(age);
            let file = ExpiringFile { czxid, time_to_live, ends, has_expired: false, purpose };
            self.files.put(path.into(), file);
        }
    }

    /// Records that this mount has written a file under its name without a suffix.
    pub fn written_plainly(&mut self, path: &str) {
        if let Some(file) = self.files.peek_mut(path)
            && file.purpose == Purpose::Unknown
        {
            file.purpose = Purpose::Heartbeat;
        }
    }

    /// Records that a path has a znode with this czxid. No watch event may have reported its creation.
    pub fn found(&mut self, path: &str, czxid: Zxid) {
        if self.files.peek(path).is_some_and(|known| known.czxid < czxid) {
            self.forget(path);
        }
    }

    pub fn forget(&mut self, path: &str) {
        self.files.pop(path);
    }

    pub(crate) fn submitted(&mut self, request_id: u64, request: &Request<'_>, now: Duration) {
        let writes = self.writes_of(request);
        if !writes.is_empty() {
            self.pending.push((request_id, now, writes));
        }
    }

    /// Corrects what the watch events of a local write have recorded: they came later than the
    /// write, and did not tell its TTL.
    pub(crate) fn answered(&mut self, request_id: u64, zxid: Option<Zxid>) {
        let answered = self.pending.extract_if(.., |(id, ..)| *id == request_id).next();
        if let Some(((_, sent, writes), zxid)) = answered.zip(zxid) {
            self.apply(writes, zxid, Some(sent));
        }
    }

    /// Records a local write whose reply was lost.
    pub(crate) fn recovered(&mut self, request: &Request<'_>, zxid: Zxid) {
        self.apply(self.writes_of(request), zxid, None);
    }

    pub(crate) fn reported(&mut self, change: &ZnodeChange, now: Duration) {
        let Some(file) = self.files.peek_mut(&change.path) else { return };
        match change.kind {
            ZnodeChangeKind::Changed if !file.has_expired => file.ends = now + file.time_to_live,
            ZnodeChangeKind::Deleted if !file.has_expired && file.ends <= now => {
                file.has_expired = true;
            }
            _ => self.forget(&change.path),
        }
    }

    fn writes_of(&self, request: &Request<'_>) -> Vec<(String, Write)> {
        let (path, write) = match request {
            Request::Multi(operations) => {
                return operations.iter().flat_map(|operation| self.writes_of(operation)).collect();
            }
            Request::Create(create)
                if CreateMode::from_flags(create.flags) == Some(CreateMode::PersistentWithTtl) =>
            {
                let null_data = Some(create.data.is_none());
                let znode = Znode { stat: Stat::default(), acl: create.acl[..].into(), null_data };
                let lifetime = (duration(create.ttl_ms), Purpose::of(&znode));
                return vec![(create.path.into(), Write::Creates(Some(lifetime)))];
            }
            Request::Create(create) => (create.path, Write::Creates(None)),
            Request::SetData { path, .. } => (*path, Write::Renews),
            Request::Delete { path, .. } => (*path, Write::Removes),
            _ => return Vec::new(),
        };
        if self.files.contains(path) { vec![(path.into(), write)] } else { Vec::new() }
    }

    /// If it is unknown when the writes were `sent`, their TTLs may end at any time.
    fn apply(&mut self, writes: Vec<(String, Write)>, zxid: Zxid, sent: Option<Duration>) {
        let end_of = |time_to_live| sent.map_or(Duration::ZERO, |sent| sent + time_to_live);
        for (path, write) in writes {
            match write {
                Write::Creates(Some((time_to_live, purpose))) => {
                    let ends = end_of(time_to_live);
                    let file = ExpiringFile {
                        czxid: zxid,
                        time_to_live,
                        ends,
                        has_expired: false,
                        purpose,
                    };
                    self.files.put(path, file);
                }
                Write::Renews => {
                    if let Some(file) = self.files.get_mut(&path) {
                        file.ends = end_of(file.time_to_live);
                    }
                }
                Write::Creates(None) | Write::Removes => self.forget(&path),
            }
        }
    }

    pub(crate) fn save(&self) -> Vec<(String, ExpiringFile)> {
        self.files.iter().rev().map(|(path, file)| (path.clone(), *file)).collect()
    }

    pub(crate) fn load(&mut self, saved: Vec<(String, ExpiringFile)>) {
        for (path, file) in saved {
            self.files.put(path, file);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use znodefs_wire::Acl;
    use znodefs_wire::request::CreateRequest;

    use super::ZnodeChangeKind::{Changed, Created, Deleted};
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn creation(path: &str, is_lock: bool) -> Request<'_> {
        let expiry = Some(Expiry::TimeToLive { milliseconds: 10_000 });
        let metadata = Metadata { expiry, has_ttl_lock_mark: is_lock, ..Metadata::default() };
        let (acl, mode) = (metadata.stored_in(&Acl::open()), CreateMode::PersistentWithTtl);
        Request::Create(CreateRequest::new(path, Some(Bytes::new()), acl, mode, 10_000))
    }

    fn created(is_lock: bool, zxid: Option<Zxid>) -> ExpiringFiles {
        let mut files = ExpiringFiles::default();
        files.submitted(1, &creation("/f", is_lock), Duration::ZERO);
        files.answered(1, zxid);
        files
    }

    fn report(files: &mut ExpiringFiles, kind: ZnodeChangeKind, second: u64) {
        let change = ZnodeChange { path: "/f".into(), kind, zxid: None, after: Zxid(1) };
        files.reported(&change, Duration::from_secs(second));
    }

    #[test]
    fn only_a_deletion_after_the_time_is_an_expiry() {
        for (events, is_remembered, has_expired) in [
            (&[(Deleted, 10)][..], true, true),
            (&[], true, false),
            (&[(Deleted, 9)], false, false),
            (&[(Changed, 5), (Deleted, 14)], false, false),
            (&[(Changed, 5), (Deleted, 15)], true, true),
            (&[(Deleted, 10), (Created, 11)], false, false),
            (&[(Deleted, 10), (Deleted, 11)], false, false),
        ] {
            let mut files = created(false, Some(Zxid(7)));
            for (kind, second) in events {
                report(&mut files, *kind, *second);
            }
            let expected = if is_remembered { NewFile::Refused } else { NewFile::Permanent };
            assert_eq!(files.new_file("/f", Zxid(1), 10 * TTL), expected, "{events:?}");
            assert_eq!(files.expired("/f", Zxid(7)), has_expired.then_some(TTL), "{events:?}");
            assert_eq!(files.expired("/f", Zxid(6)), None);
            assert_eq!(files.new_file("/f", Zxid(8), 10 * TTL), NewFile::Permanent);
        }
    }

    #[test]
    fn a_local_write_counts_from_its_sending() {
        let mut files = created(false, Some(Zxid(7)));
        let set = Request::SetData { path: "/f", data: None, version: -1 };
        files.submitted(2, &set, Duration::from_secs(5));
        report(&mut files, Changed, 8);
        files.answered(2, Some(Zxid(8)));
        report(&mut files, Deleted, 15);
        assert_eq!(files.expired("/f", Zxid(7)), Some(TTL));
    }

    #[test]
    fn a_plain_write_makes_a_heartbeat_of_a_file_but_not_of_a_lock() {
        for (is_lock, expected) in [(false, NewFile::Inherits(TTL)), (true, NewFile::Refused)] {
            let mut files = created(is_lock, Some(Zxid(7)));
            files.written_plainly("/f");
            report(&mut files, Deleted, 10);
            assert_eq!(files.new_file("/f", Zxid(1), TTL), expected);
            assert_eq!(files.expired("/f", Zxid(7)), (!is_lock).then_some(TTL));
        }
    }

    #[test]
    fn a_newer_znode_frees_the_name_without_an_event() {
        let mut files = created(false, Some(Zxid(7)));
        for (czxid, expected) in [(7, NewFile::Refused), (8, NewFile::Permanent)] {
            files.found("/f", Zxid(czxid));
            assert_eq!(files.new_file("/f", Zxid(1), TTL), expected);
        }
    }

    #[test]
    fn failed_creations_are_not_recorded_and_old_names_are_forgotten() {
        assert!(created(false, None).is_empty());
        let mut files = created(false, Some(Zxid(7)));
        for number in 0..FILES_MAX.get() {
            files.recovered(&creation(&format!("/{number}"), false), Zxid(8));
        }
        assert_eq!([files.is_due("/f", TTL), files.is_due("/0", TTL)], [false, true]);
    }
}
