//! The read-only files in `@status` at the root, which describe the mount. Nothing is cached.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType};
use znodefs_client::{SessionState, format_address};
use znodefs_mount_core::cache::ROOT;
use znodefs_mount_core::files::open_file::{OpenMode, slice};
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::naming;

use super::call::{Answer, Call};
use crate::failure::{Result, require};
use crate::files::handles::Handles;
use crate::inotify::supervisor::{EventsDefect, ReplayHelper, WatchRefusal};
use crate::kernel::mutex::Mutex;
use crate::ops::Filesystem;
use crate::ops::access::want;
use crate::ops::cacheable::{LookupOutcome, Validity};
use crate::ops::directories::{DirectoryEntry, ListingValidity};
use crate::ops::files::Opened;
use crate::ops::locking::requests;
use crate::ops::lookup::LookupReply;
use crate::tree::stale::{Link, Staleness};

/// The inode number of `@status`. Its files are numbered consecutively after it.
const DIRECTORY: InodeNo = InodeNo(ROOT.0 + 1);

/// The files in `@status`; `stale` exists only with `-o stale`. The position determines the inode
/// number, which must survive a take-over, so new files go last.
const FILES: [(&str, File); 8] = [
    ("state", File::State),
    ("session", File::Session),
    ("server", File::Server),
    ("stats", File::Stats),
    ("events", File::Events),
    ("watch", File::Watch),
    ("stale", File::Stale),
    ("problems", File::Problems),
];

#[derive(Clone, Copy)]
enum File {
    State,
    Session,
    Server,
    Stats,
    Events,
    Watch,
    Stale,
    Problems,
}

/// Returns whether a call is about `@status` or one of its files.
pub(super) fn concerns(inode: InodeNo, call: &Call) -> bool {
    let is_status =
        |InodeNo(number)| (DIRECTORY.0..=DIRECTORY.0 + FILES.len() as u64).contains(&number);
    match call {
        Call::Lookup(name) if inode == ROOT => name == naming::STATUS,
        Call::Rename { new_parent, .. } => is_status(inode) || is_status(*new_parent),
        _ => is_status(inode),
    }
}

#[derive(Default)]
pub(super) struct Status {
    helper: Option<Arc<ReplayHelper>>,
    /// Why the mount has no watch, if the servers support persistent watches.
    pub watch_refusal: OnceLock<WatchRefusal>,
    /// The number of the kernel's requests about the tree.
    requests: AtomicU64,
    /// The number of FUSE requests that have failed with ETIMEDOUT.
    pub timeouts: AtomicU64,
    /// Problems outside the file system, such as a metrics port that cannot be opened.
    pub of_process: Mutex<Vec<String>>,
    /// The open files, with their texts at the time of opening.
    pub open: Handles<Bytes>,
}

impl Status {
    pub(super) fn new(helper: Option<Arc<ReplayHelper>>) -> Status {
        Status { helper, ..Status::default() }
    }

    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_failure(&self, errno: Errno) {
        self.timeouts.fetch_add((errno == Errno::ETIMEDOUT).into(), Ordering::Relaxed);
    }

    /// Returns the problems that name no file.
    pub(super) fn general_problems(&self, fs: &Filesystem) -> Vec<String> {
        let defect = self.helper.as_ref().and_then(|helper| helper.defect());
        let mut problems = fs.tree.service().problems();
        problems
            .extend(defect.map(|defect| format!("inotify events for remote changes: {defect}")));
        problems.extend(self.watch_refusal.get().copied().map(super::problems::of_refusal));
        problems.extend(super::problems::of_watch(fs));
        problems.extend(self.of_process.lock().clone());
        problems
    }

    pub(super) fn counts(&self, fs: &Filesystem) -> Vec<(&'static str, usize)> {
        let view = fs.cache.lock();
        let counts = [
            ("requests", self.requests.load(Ordering::Relaxed) as usize),
            ("requests_sent", fs.tree.requests_sent() as usize),
            ("values_requested_ahead", fs.prefetcher.values_requested()),
            ("commits", fs.committer.commits() as usize),
            ("lost_writes", fs.committer.loss_count()),
            ("inodes", view.inodes().count()),
            ("open_handles", fs.files.len() + fs.listings.open_count() + self.open.len()),
        ];
        let stale = fs.tree.stale().into_iter().flat_map(|stale| stale.sizes());
        counts.into_iter().chain(view.sizes()).chain(stale).collect()
    }

    pub(super) fn answer(&self, fs: &Filesystem, inode: InodeNo, call: &Call) -> Result<Answer> {
        let exists = |(name, _): &(&str, InodeNo)| *name != "stale" || fs.tree.stale().is_some();
        let numbers = || (DIRECTORY.0 + 1..).map(InodeNo);
        let files = || FILES.map(|(name, _)| name).into_iter().zip(numbers()).filter(exists);
        Ok(match call {
            Call::Lookup(name) => {
                let file = files().find(|(file, _)| name == file).map(|(_, number)| number);
                let number = if inode == ROOT { DIRECTORY } else { file.ok_or(Errno::ENOENT)? };
                let attributes = self.attributes(fs, number);
                let entry = LookupReply { attributes, generation: 0, as_of: None };
                Answer::Entry(LookupOutcome::Found(entry, Validity::default()))
            }
            Call::GetAttributes(_) => {
                Answer::Attributes((self.attributes(fs, inode), Duration::ZERO))
            }
            Call::Access(wanted) => {
                require(wanted & want::WRITE == 0, Errno::EACCES).map(|()| Answer::Done)?
            }
            Call::Open(flags) if OpenMode::of(*flags).write => {
                fs.access.check_writable()?;
                return Err(Errno::EACCES.into());
            }
            Call::Open(_) => {
                let handle = self.open.insert(inode, self.text(fs, inode).into());
                Answer::Opened(Opened { handle, is_stream: false, needs_flush: false })
            }
            Call::Read { handle, offset, length, .. } => Answer::Data(slice(
                &*self.open.get(*handle).ok_or(Errno::EBADF)?,
                *offset as usize,
                *length,
            )),
            Call::Release(handle) => {
                self.open.remove(*handle);
                Answer::Done
            }
            Call::OpenDirectory(_) => Answer::OpenedDirectory((HandleNo(0), ListingValidity::None)),
            Call::ReadDirectory { offset, add, .. } => {
                let names = [(".", DIRECTORY), ("..", ROOT)].into_iter().chain(files()).enumerate();
                for (index, (name, number)) in names.skip(*offset as usize) {
                    let is_full = add(&DirectoryEntry::new(number, index, kind_of(number), name));
                    if is_full {
                        break;
                    }
                }
                Answer::Done
            }
            Call::Ask(_, question) => Answer::Data(requests::answer_in_status(fs, question)?),
            Call::ListXattr => Answer::Data(Bytes::new()),
            Call::Flush(..)
            | Call::Fsync(_)
            | Call::Unlock(..)
            | Call::FsyncDirectory
            | Call::ReleaseDirectory(_) => Answer::Done,
            Call::SetAttributes(..) => Err(Errno::EPERM)?,
            Call::GetXattr(_) | Call::SetXattr(_, None, _) => Err(Errno::ENODATA)?,
            Call::SetXattr(..) | Call::Lock { .. } | Call::TestLock(_) | Call::Allocate => {
                Err(Errno::EOPNOTSUPP)?
            }
            Call::ReadLink
            | Call::Mknod(..)
            | Call::Mkdir(..)
            | Call::Symlink(..)
            | Call::Create { .. }
            | Call::Unlink(_)
            | Call::Rmdir(_)
            | Call::Rename { .. }
            | Call::Write { .. }
            | Call::Statfs => Err(Errno::EACCES)?,
        })
    }

    fn attributes(&self, fs: &Filesystem, number: InodeNo) -> FileAttr {
        let (perm, size) =
            if number == DIRECTORY { (0o555, 0) } else { (0o444, self.text(fs, number).len()) };
        FileAttr { size: size as u64, ..fs.access.attributes(number, kind_of(number), perm) }
    }

    fn text(&self, fs: &Filesystem, number: InodeNo) -> String {
        let service = fs.tree.service();
        let staleness = fs.tree.stale().and_then(|stale| stale.staleness());
        match FILES.get(number.0.wrapping_sub(DIRECTORY.0 + 1) as usize).map(|(_, file)| file) {
            Some(File::State) => String::from(match service.state() {
                SessionState::Connected if staleness.is_none() => "connected\n",
                SessionState::Connected | SessionState::Connecting | SessionState::Suspended => {
                    "suspended\n"
                }
                SessionState::Expired | SessionState::AuthFailed | SessionState::Closed => "lost\n",
            }),
            Some(File::Session) => {
                let timeout_ms = service.session_timeout().as_millis();
                format!("id {}\ntimeout_ms {timeout_ms}\n", service.session_id())
            }
            Some(File::Server) => service.server().map_or_else(String::new, |server| {
                format!("{}\n", format_address(&server.ip().to_string(), server.port()))
            }),
            Some(File::Problems) => {
                let problems = self.general_problems(fs).into_iter();
                problems.chain(super::problems::of_files(fs)).map(|line| line + "\n").collect()
            }
            Some(File::Stale) => staleness.map_or_else(String::new, describe_staleness),
            Some(File::Watch) => String::from(match service.state() {
                SessionState::Connected
                    if service.is_filtered() && !service.has_filter_overflowed() =>
                {
                    "filtered\n"
                }
                SessionState::Connected if self.helper.is_some() => "unfiltered\n",
                _ => "none\n",
            }),
            Some(File::Events) => {
                let refusal = *self.watch_refusal.get().unwrap_or(&WatchRefusal::Unsupported);
                let no_watch = Some(EventsDefect::NoWatch(refusal));
                let defect = self.helper.as_ref().map_or(no_watch, |helper| helper.defect());
                defect.map_or_else(|| "all\n".into(), |defect| format!("{defect}\n"))
            }
            Some(File::Stats) | None => {
                let lines =
                    self.counts(fs).into_iter().map(|(name, count)| format!("{name} {count}\n"));
                lines.chain([format!("last_zxid {}\n", service.last_zxid())]).collect()
            }
        }
    }
}

fn describe_staleness(Staleness { since, until, is_over, link }: Staleness) -> String {
    let [since, until] =
        [since, until].map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    let source = match link {
        _ if is_over => "none",
        Link::ReadOnly => "server",
        _ => "memory",
    };
    format!("since {since}\nuntil {until}\nsource {source}\n")
}

fn kind_of(number: InodeNo) -> FileType {
    if number > DIRECTORY { FileType::RegularFile } else { FileType::Directory }
}
