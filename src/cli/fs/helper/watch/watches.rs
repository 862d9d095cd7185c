//! The inotify watches for one [`Route`]: on its steps, on the directories at its end, and on the routes
//! of the links in those. An event about a name makes only that name *pending*, and
//! [`Watches::settle`] then watches what is there now.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use znodefs_common::mount_request::is_temporary;

use super::interests::{Interests, Part, WatchId};
use super::route::Route;
use crate::cli::fs::helper::place::Directory;
use crate::cli::fs::helper::{Context, Error, Result};

const OF_NAME: ReadFlags = ReadFlags::CREATE
    .union(ReadFlags::DELETE)
    .union(ReadFlags::MOVED_FROM)
    .union(ReadFlags::MOVED_TO);
const OF_CONTENT: ReadFlags =
    ReadFlags::MODIFY.union(ReadFlags::ATTRIB).union(ReadFlags::CLOSE_WRITE);

/// Stands for the watched path itself among the [`Interests`].
const WATCHED: &str = "";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    None,
    Change,
    /// The watched path may lead elsewhere, or events were lost.
    Restart,
}

pub struct Watches {
    inotify: OwnedFd,
    interests: Interests,
    /// The end of the route.
    top: PathBuf,
    /// The device of the mount.
    device: u64,
    is_recursive: bool,
    pending: BTreeSet<PathBuf>,
    /// The paths that a `chmod` at or above them may open.
    closed: BTreeSet<PathBuf>,
    /// The paths that exceed `PATH_MAX`, until the caller takes them.
    pub too_long: Vec<PathBuf>,
}

impl Watches {
    pub fn new(route: &Route, device: u64, is_recursive: bool) -> Result<Watches> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK);
        let mut watches = Watches {
            inotify: inotify.map_err(explain)?,
            interests: Interests::default(),
            top: route.end.clone(),
            device,
            is_recursive,
            pending: BTreeSet::new(),
            closed: BTreeSet::new(),
            too_long: Vec::new(),
        };
        for step in &route.steps {
            if *step == route.end && !route.is_directory {
                watches.watch_step(Path::new(WATCHED), route, step)?;
            } else if step.parent().is_some_and(|directory| Directory::open(directory).is_ok()) {
                // The next look finds what an unwatched directory on the way hides.
                let _ = watches.watch_step(Path::new(WATCHED), route, step);
            }
        }
        if route.is_directory {
            watches.watch_directory(&route.end)?;
        }
        watches.settle().map(|()| watches)
    }

    /// Returns a descriptor that is readable when events have arrived.
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }

    /// Watches the pending paths. After a failure, the next call continues.
    pub fn settle(&mut self) -> Result<()> {
        while let Some(path) = self.pending.pop_first() {
            let earlier = self.interests.forget(&path);
            for closed in below(&self.closed, &path) {
                self.closed.remove(&closed);
            }
            let result = self.visit(&path);
            for watch in earlier {
                if self.interests.of_watch(watch).next().is_none() {
                    let _ = inotify::remove_watch(&self.inotify, watch);
                }
            }

            let Err(error) = result else { continue };
            match error.errno() {
                // The directory above reports when that changes.
                Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE | Errno::ELOOP) => {}
                Some(Errno::EACCES) => drop(self.closed.insert(path)),
                Some(Errno::ENAMETOOLONG) => self.too_long.push(path),
                _ => {
                    self.pending.insert(path);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn visit(&mut self, path: &Path) -> Result<()> {
        if path == self.top {
            return self.watch_directory(path);
        }
        let kind = path.symlink_metadata().to("watch")?.file_type();
        if kind.is_symlink() {
            self.watch_link(path)
        } else if kind.is_dir() && self.is_recursive {
            self.watch_directory(path)
        } else {
            Ok(())
        }
    }

    fn watch_directory(&mut self, directory: &Path) -> Result<()> {
        let watch = self.add(directory)?;
        self.interests.add(directory, watch, Part::Entries);
        for entry in directory.read_dir().to("list a directory")? {
            let entry = entry.to("list a directory")?;
            let is_plain = entry
                .file_type()
                .is_ok_and(|kind| kind.is_file() || (kind.is_dir() && !self.is_recursive));
            if !is_plain {
                self.pending.insert(entry.path());
            }
        }
        Ok(())
    }

    fn watch_link(&mut self, link: &Path) -> Result<()> {
        let (Some(directory), Some(name)) = (link.parent(), link.file_name()) else {
            return Ok(());
        };
        // Another mount may hang. Only those above this one can lead back to it.
        let may_enter = |step: &Path| {
            let device = cached_device(step);
            device.is_none() || link.ancestors().any(|above| cached_device(above) == device)
        };
        let resolve = || {
            let mut route = Route::at(directory);
            let result = route.follow_while(Path::new(name), may_enter);
            (route, result)
        };

        let (route, result) = resolve();
        for step in route.steps.iter().skip(1) {
            // Not on the local disk, where a link to `/dev/null` would change all the time.
            if step.parent().unwrap_or(step).metadata().to("watch")?.dev() == self.device {
                match self.watch_step(link, &route, step) {
                    // It may still be searched.
                    Err(error) if error.is(Errno::EACCES) => {}
                    watched => watched?,
                }
            }
        }
        // The route may have changed before its directories were watched.
        if resolve().0 != route {
            self.pending.insert(link.into());
        }
        match result {
            // What another host has put into a link must not stop the watch.
            Err(error) if !error.is_of_outage() && !error.is(Errno::EACCES) => Ok(()),
            result => result,
        }
    }

    /// Makes `path` depend on a step of its route.
    fn watch_step(&mut self, path: &Path, route: &Route, step: &Path) -> Result<()> {
        let (Some(directory), Some(name)) = (step.parent(), step.file_name()) else {
            return Ok(());
        };
        let watch = self.add(directory)?;
        self.interests.add(path, watch, Part::Step(name.into()));
        if step == route.end {
            self.interests.add(path, watch, Part::End(name.into()));
        }
        Ok(())
    }

    fn add(&self, directory: &Path) -> Result<WatchId> {
        let events = WatchFlags::from_bits_truncate((OF_NAME | OF_CONTENT).bits());
        inotify::add_watch(&self.inotify, directory, events | WatchFlags::ONLYDIR).map_err(explain)
    }

    /// Handles some of the events that have arrived. Makes no call on the mount.
    pub fn read_events(&mut self) -> Effect {
        let mut buffer = [MaybeUninit::uninit(); 16 * 1024];
        let mut reader = Reader::new(&self.inotify, &mut buffer);
        let mut events = Vec::new();
        while let Ok(event) = reader.next() {
            let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()).to_owned());
            events.push((event.wd(), event.events(), name.unwrap_or_default()));
            if reader.is_buffer_empty() {
                break;
            }
        }
        let effects = events.iter().map(|(watch, flags, name)| self.note(*watch, *flags, name));
        effects.max().unwrap_or(Effect::None)
    }

    /// Handles one event. `name` is empty if it is about the directory itself.
    fn note(&mut self, watch: WatchId, flags: ReadFlags, name: &OsStr) -> Effect {
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            return Effect::Restart;
        }
        let of_part = |part| self.interests.of_part(watch, part);
        let entries = of_part(Part::Entries).filter(|_| !is_temporary(name));
        let entries: Vec<_> = entries.map(|directory| directory.join(name)).collect();
        let mut is_change = !entries.is_empty();

        let mut outdated = Vec::new();
        if flags.contains(ReadFlags::IGNORED) {
            outdated.extend(self.interests.of_watch(watch).map(PathBuf::from));
        } else if flags.intersects(OF_NAME) {
            outdated.extend(of_part(Part::Step(name.into())).map(PathBuf::from).chain(entries));
        } else {
            is_change |= of_part(Part::End(name.into())).next().is_some();
            if flags.contains(ReadFlags::ATTRIB) {
                let links = of_part(Part::Step(name.into()));
                outdated
                    .extend(links.filter(|link| self.closed.contains(*link)).map(PathBuf::from));
                outdated.extend(entries.iter().flat_map(|entry| below(&self.closed, entry)));
            }
        }

        if outdated.iter().any(|path| path == Path::new(WATCHED)) {
            return Effect::Restart;
        }
        is_change |= !outdated.is_empty();
        self.pending.extend(outdated);
        if is_change { Effect::Change } else { Effect::None }
    }
}

/// Returns the paths at and below `top`.
fn below(paths: &BTreeSet<PathBuf>, top: &Path) -> Vec<PathBuf> {
    paths.range(top.to_path_buf()..).take_while(|path| path.starts_with(top)).cloned().collect()
}

fn explain(errno: rustix::io::Errno) -> Error {
    let limit = |name| Error::Refused(format!("cannot watch: limit reached (raise {name})"));
    match Errno::from_raw(errno.raw_os_error()) {
        Errno::ENOSPC => limit("fs.inotify.max_user_watches"),
        Errno::EMFILE => limit("fs.inotify.max_user_instances"),
        errno => Error::Call { action: "watch", errno },
    }
}

/// Returns the device of a name, without asking the file system that is mounted there.
fn cached_device(path: &Path) -> Option<(u32, u32)> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let found = statx(CWD, path, flags, StatxFlags::empty()).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor))
}
