//! The copy on the disk: lists it, and executes the steps of a plan. Each file, link and directory
//! is put in place by a rename. All calls block.

mod receipts;
mod renames;
mod staging;
mod state;
mod subtree;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat, renameat};
use nix::sys::stat::{FileStat, Mode, UtimensatFlags, fstat, lstat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{fsync, geteuid, syncfs};
use tokio::time::Instant;
use znodefs_file_view::FileKind;

use super::entry::{Action, Attributes, Entry, Listing, Loss, Step, Version, link_target};
use super::failures::{Failures, Problems, Reason};
use super::moves::Moves;
use super::privileges::Privileges;
use super::source::Source;
use super::unwritten::Unwritten;
use crate::cli::failure::Failure;
use crate::cli::watch::watched_tree::ChangeKind;
use receipts::Receipts;
use staging::{NEW_DIRECTORY, SINGLE_SYNCS_MAX, StagingArea, set_attributes};
use state::State;
use subtree::{Place, Subtree, has_type, names_in, stat_in};

/// The least step of a file's mtime. Many programs compare milliseconds.
const MTIME_STEP: TimeSpec = TimeSpec::new(0, 1_000_000);

/// A change that readers of the copy can see.
pub type Change = (ChangeKind, Step);

pub struct LocalCopy {
    /// The canonical path.
    pub path: PathBuf,
    pub source: Option<Source>,
    /// The number of files and links, once the copy is listed.
    pub file_count: usize,
    files: Subtree,
    state: State,
    staging: StagingArea,
    receipts: Receipts,
    failures: Failures,
    unwritten: Unwritten,
    moves: Moves,
    privileges: Privileges,
    is_complete: bool,
    /// Whether to record that a command must run, and whether that is recorded.
    has_command: bool,
    is_marked_changed: bool,
}

/// Returns how to make the copy in `directory` accept another source.
pub fn how_to_accept(directory: &Path) -> String {
    let file = directory.join(state::NAME).join(state::SOURCE);
    format!("to replace the copy, delete '{}' and start the mirror again", file.display())
}

impl LocalCopy {
    /// Opens or creates the copy of the znode `top`, and locks it.
    pub fn open(directory: &Path, top: &str, has_command: bool) -> Result<LocalCopy, Failure> {
        let refuse = |reason: &str| {
            Failure::failed(format!("cannot mirror into '{}': {reason}", directory.display()))
        };
        let failed = |error: Errno| refuse(error.desc());
        let path = state::canonical(directory).map_err(state::errno).map_err(failed)?;
        let (root, state) = state::claim(&path).map_err(|reason| refuse(&reason))?;
        let remedy = how_to_accept(&path);
        let source = match state.read(state::SOURCE) {
            Err(Errno::ENOENT) => None,
            read => match serde_json::from_slice::<Source>(&read.map_err(failed)?) {
                Ok(source) if source.path == top => Some(source),
                Ok(Source { path, .. }) => {
                    return Err(refuse(&format!("it is a copy of {path} ({remedy})")));
                }
                Err(_) => return Err(refuse(&format!("its source is unknown ({remedy})"))),
            },
        };
        let reserved = state.reserved(&root).map_err(failed)?;
        Ok(LocalCopy {
            path,
            source,
            file_count: 0,
            files: Subtree::new(root, reserved).map_err(failed)?,
            staging: StagingArea::open(&state).map_err(failed)?,
            receipts: Receipts::load(&state),
            failures: Failures::default(),
            unwritten: Unwritten::default(),
            moves: Moves::default(),
            privileges: Privileges::of_process(),
            is_complete: state.has(state::COMPLETE),
            has_command,
            is_marked_changed: state.has(state::CHANGED),
            state,
        })
    }

    /// Returns whether the copy has ever had all files that its disk accepts.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Records that the copy is complete, unless a file is still to come. A comparison must be
    /// published.
    pub fn check_complete(&mut self) {
        if !self.is_complete && !self.failures.has_temporary() {
            let written = self.state.write(state::COMPLETE, &[]);
            self.check_own(state::COMPLETE, written);
            self.is_complete = !self.failures.has_temporary();
        }
    }

    /// Returns whether the command has not succeeded since the last change.
    pub fn needs_command(&self) -> bool {
        self.has_command && self.is_marked_changed
    }

    pub fn note_command_succeeded(&mut self) {
        self.state.clear(state::CHANGED);
        self.is_marked_changed = false;
    }

    /// Call it before a change, so that a killed mirror runs the command after its restart.
    fn mark_changed(&mut self) {
        if self.has_command && !self.is_marked_changed {
            self.is_marked_changed = self.state.mark(state::CHANGED).is_ok();
        }
    }

    pub fn problems(&self) -> Problems {
        self.failures.describe(&self.path)
    }

    /// Records the failure to write one of the mirror's own files.
    fn check_own(&mut self, name: &str, result: nix::Result<()>) {
        if let Err(error) = result {
            self.failures.add(Path::new(state::NAME).join(name).into(), Reason::Write(error), None);
        }
    }

    /// Prepares for a new plan, and returns all entries. Fails if the copy is gone.
    pub fn survey(&mut self, source: Source) -> Result<Listing, Failure> {
        let found = lstat(&self.path.join(state::NAME).join(state::STAGING));
        let identity = |stat: FileStat| (stat.st_dev, stat.st_ino);
        if found.map(identity) != fstat(&self.staging.files.root).map(identity) {
            let path = self.path.display();
            return Err(Failure::failed(format!("the mirror '{path}' was removed or moved")));
        }
        self.failures = Failures::default();
        self.unwritten.reset();
        let cleared = self.staging.clear();
        self.check_own(state::STAGING, cleared);
        if self.source.as_ref() != Some(&source) {
            let json = serde_json::to_vec(&source).unwrap_or_default();
            let written = self.state.write(state::SOURCE, &json);
            self.source = written.is_ok().then_some(source);
            self.check_own(state::SOURCE, written);
        }
        Ok(self.list())
    }

    /// Returns all entries, and drops the receipts of all other files.
    pub fn list(&mut self) -> Listing {
        let mut entries = Listing::new();
        let mut receipts = self.receipts.emptied();
        let top: Arc<Path> = Path::new("").into();
        if let Ok(stat) = fstat(&self.files.root) {
            entries
                .push((top.clone(), Entry { attributes: self.attributes(&stat), version: None }));
        }
        let mut directories = vec![top];
        while let Some(path) = directories.pop() {
            let (names, directory) =
                match self.files.open(&path).and_then(|opened| Ok((names_in(&opened)?, opened))) {
                    Ok(listed) => listed,
                    Err(error) => {
                        self.failures.add(path, Reason::Write(error), None);
                        continue;
                    }
                };
            for name in names {
                let stat = stat_in(&directory, &name).ok();
                let Some(stat) = stat.filter(|stat| !self.files.is_reserved(stat)) else {
                    continue;
                };
                let child: Arc<Path> = path.join(name).into();
                if has_type(&stat, libc::S_IFDIR) {
                    directories.push(child.clone());
                }
                let version = receipts.keep(&self.receipts, &stat);
                entries.push((child, Entry { attributes: self.attributes(&stat), version }));
            }
        }
        self.receipts = receipts;
        self.file_count = entries
            .iter()
            .filter(|(_, entry)| entry.attributes.kind != FileKind::Directory)
            .count();
        entries
    }

    /// A special file counts as a regular one. It has no receipt, so it is replaced.
    fn attributes(&self, stat: &FileStat) -> Attributes {
        let kind = match stat.st_mode & libc::S_IFMT {
            libc::S_IFDIR => FileKind::Directory,
            libc::S_IFLNK => FileKind::Link,
            _ => FileKind::File,
        };
        let owner = self.privileges.is_root.then_some((stat.st_uid, stat.st_gid));
        Attributes { kind, mode: (stat.st_mode & 0o7777) as u16, owner }
    }

    pub fn stage(&mut self, number: u64, attributes: Attributes, data: &[u8]) {
        self.staging.add(number, attributes, data);
    }

    /// Takes these steps in order, and makes them durable. Returns those that changed something.
    pub fn publish(&mut self, mut steps: Vec<Step>, now: Instant) -> Vec<Change> {
        // A value that is replaced before anything else changes needs no sync.
        steps.dedup_by(|later, earlier| {
            let is_replaced = later.path == earlier.path && later.staged().is_some();
            if !is_replaced {
                return false;
            }
            let Some(number) = earlier.staged() else { return false };
            self.staging.discard_number(number);
            std::mem::swap(later, earlier);
            true
        });
        self.staging.sync(steps.iter().filter_map(Step::staged));
        let mut changes = Vec::new();
        let mut directories = BTreeSet::new();
        let has_command = self.has_command;
        let mut note = |(kind, step): Change| {
            if directories.len() <= SINGLE_SYNCS_MAX {
                directories.extend(step.path.parent().map(Path::to_owned));
                let is_directory = matches!(step.action, Action::Directory(_));
                directories.extend(is_directory.then(|| step.path.to_path_buf()));
            }
            changes.extend(has_command.then_some((kind, step)));
        };
        self.moves.advance(now);
        self.take_all(steps.into(), &mut note);
        self.reclaim_room(note);
        let synced = if directories.len() > SINGLE_SYNCS_MAX {
            syncfs(&self.files.root)
        } else {
            // One that cannot be opened was removed by a later step.
            directories.iter().flat_map(|path| self.files.open(path)).try_for_each(fsync)
        };
        if let Err(error) = synced {
            self.failures.add(Path::new("").into(), Reason::Write(error), None);
        }
        self.receipts.flush(&self.state);
        changes
    }

    fn take_all(&mut self, mut steps: VecDeque<Step>, mut note: impl FnMut(Change)) {
        // The staged files of a new directory can take the room that it needs. They fail with it,
        // so it gets a second attempt before the removals, which may move old files into it.
        let mut directories = BTreeMap::new();
        while let Some(step) = steps.pop_front() {
            directories.remove(&step.path);
            if let Action::Remove(_) = step.action {
                for directory in std::mem::take(&mut directories).into_values() {
                    self.attempt(directory, &mut note);
                }
            }
            let directory = matches!(step.action, Action::Directory(_)).then(|| step.clone());
            self.attempt(step, &mut note);
            if let Some(step) = directory.filter(|step| self.failures.is_delayed(&step.path)) {
                directories.insert(step.path.clone(), step);
            }
            if steps.is_empty() {
                steps.extend(self.failures.take_retries());
            }
        }
    }

    /// Takes one step, and records its result.
    fn attempt(&mut self, step: Step, mut note: impl FnMut(Change)) {
        match self.take(&step, &mut note) {
            Ok(None) => {}
            Ok(Some(kind)) => note((kind, step)),
            Err(reason) => {
                let old_target = self.target_of(&step.path);
                self.failures.add(step.path.clone(), reason, old_target);
                self.note_unwritten(step);
            }
        }
    }

    fn target_of(&self, link: &Path) -> Option<Box<Path>> {
        let place = self.files.place(link).ok()?;
        link_target(link, readlinkat(&place.directory, place.name).ok()?.as_bytes())
    }

    /// Takes one step. `note` gets a change that it makes at another path.
    fn take(
        &mut self,
        step: &Step,
        note: impl FnOnce(Change),
    ) -> Result<Option<ChangeKind>, Reason> {
        let known = self.unwritten.forget(&step.path);
        self.failures.begin(step)?;
        if let Action::Remove(loss @ (Loss::Deleted(_) | Loss::Missed)) = step.action
            && let Some(arrival) = self.move_or_hold(&step.path, loss, known)?
        {
            note(arrival);
            return Ok(Some(ChangeKind::Deleted));
        }
        let is_too_long = step.path.as_os_str().len() >= libc::PATH_MAX as usize;
        match step.action {
            Action::Remove(_) => self.remove(&step.path).map_err(Reason::Removal),
            Action::Skip(number) => {
                self.staging.discard_number(number);
                Err(Reason::Skipped)
            }
            _ if is_too_long => Err(Reason::Write(Errno::ENAMETOOLONG)),
            Action::Directory(attributes) => {
                self.put_directory(&step.path, attributes).map_err(Reason::Write)
            }
            Action::Install { number, version, ref target, .. } => {
                if let Some(target) = target {
                    self.moves.keep_within(target);
                }
                self.install(&step.path, number, version).map_err(Reason::Write)
            }
        }
    }

    fn remove(&mut self, path: &Path) -> nix::Result<Option<ChangeKind>> {
        if let Ok(Place { found: Some(old), .. }) = self.files.place(path) {
            self.receipts.remove(&old);
            self.mark_changed();
        }
        let removed = self.files.remove(path)?;
        self.count_removed(removed);
        Ok(removed.map(|_| ChangeKind::Deleted))
    }

    fn count_removed(&mut self, count: Option<usize>) {
        // A local user may have added files since the listing.
        self.file_count = self.file_count.saturating_sub(count.unwrap_or(0));
    }

    fn put_directory(
        &mut self,
        path: &Path,
        wanted: Attributes,
    ) -> nix::Result<Option<ChangeKind>> {
        let place = path.parent().map(|_| self.files.place(path)).transpose()?;
        let is_new =
            |place: &Place| !place.found.is_some_and(|found| has_type(&found, libc::S_IFDIR));
        let Some(place) = place.filter(is_new) else {
            let directory = self.files.open(path)?;
            let stat = fstat(&directory)?;
            // DIR may belong to another user, as the volume of a container does.
            let is_foreign_root = path.parent().is_none()
                && !self.privileges.sets_owners
                && stat.st_uid != geteuid().as_raw();
            if is_foreign_root || self.attributes(&stat) == wanted {
                return Ok(None);
            }
            self.mark_changed();
            return set_attributes(directory, wanted).map(|()| Some(ChangeKind::Changed));
        };
        // A rename writes the directory's entry `..`.
        let movable = if self.privileges.ignores_modes { wanted.mode } else { wanted.mode | 0o200 };
        let directory = self.staging.add_directory(Attributes { mode: movable, ..wanted });
        let moved = directory.and_then(|directory| {
            let kind = self.move_into(&place, path, NEW_DIRECTORY, true)?;
            set_attributes(directory, wanted).map(|()| Some(kind))
        });
        moved.inspect_err(|_| self.staging.discard(NEW_DIRECTORY))
    }

    fn install(
        &mut self,
        path: &Path,
        number: u64,
        version: Version,
    ) -> nix::Result<Option<ChangeKind>> {
        self.staging.take(number)?;
        let name = number.to_string();
        let staging = &self.staging.files.root;
        let place = self.files.place(path)?;
        let mut new = stat_in(staging, &name)?;
        if let Some(old) = &place.found {
            let is_similar = self.attributes(old) == self.attributes(&new)
                && (old.st_mode, old.st_size) == (new.st_mode, new.st_size);
            let is_link = has_type(&new, libc::S_IFLNK);
            if is_similar
                && let Some(before) = contents(&place.directory, place.name, is_link)
                && Some(before) == contents(staging, name.as_ref(), is_link)
            {
                self.receipts.add(old, version);
                self.staging.discard(&name);
                return Ok(None);
            }
            new = advance_mtime(staging, name.as_ref(), new, old)?;
        }
        let kind = self.move_into(&place, path, &name, false)?;
        self.receipts.add(&new, version);
        self.file_count += 1;
        Ok(Some(kind))
    }

    /// Renames a staged entry to `place`, which is at `path`, whatever is there.
    fn move_into(
        &mut self,
        place: &Place,
        path: &Path,
        name: &str,
        is_directory: bool,
    ) -> nix::Result<ChangeKind> {
        self.mark_changed();
        let staging = &self.staging.files.root;
        let rename = || place.change(|directory, new| renameat(staging, name, directory, new));
        let Some(old) = &place.found else { return rename().map(|()| ChangeKind::Created) };
        let removed = if !is_directory && !has_type(old, libc::S_IFDIR) {
            rename().map(|()| Some(1))?
        } else if place.change(|directory, new| exchange(staging, name, directory, new)).is_ok() {
            // The next comparison clears what stays.
            self.staging.files.remove(Path::new(name)).unwrap_or_default()
        } else {
            // Not every file system can exchange names.
            self.files.remove(path).and_then(|removed| rename().map(|()| removed))?
        };
        self.count_removed(removed);
        self.receipts.remove(old);
        Ok(ChangeKind::Changed)
    }
}

/// Makes a file, which has the stat `new`, newer than the one that it replaces. Returns its stat.
fn advance_mtime(
    directory: &OwnedFd,
    name: &OsStr,
    new: FileStat,
    old: &FileStat,
) -> nix::Result<FileStat> {
    // The kernel's clock for files advances only every few milliseconds, and can be set back.
    let least = TimeSpec::new(old.st_mtime.min(1 << 33), old.st_mtime_nsec) + MTIME_STEP;
    if TimeSpec::new(new.st_mtime, new.st_mtime_nsec) >= least {
        return Ok(new);
    }
    utimensat(directory, name, &TimeSpec::UTIME_OMIT, &least, UtimensatFlags::NoFollowSymlink)?;
    stat_in(directory, name)
}

/// Returns the data of a file or the text of a link; `None` if it cannot be read.
fn contents(directory: &OwnedFd, name: &OsStr, is_link: bool) -> Option<Vec<u8>> {
    if is_link {
        return readlinkat(directory, name).ok().map(OsStringExt::into_vec);
    }
    // A local user may have put a FIFO there meanwhile.
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = File::from(openat(directory, name, flags, Mode::empty()).ok()?);
    let length = file.metadata().ok()?.len();
    let mut data = Vec::new();
    file.take(length.min(i32::MAX as u64)).read_to_end(&mut data).ok().map(|_| data)
}

#[cfg(target_env = "gnu")]
fn exchange(
    directory: &OwnedFd,
    name: &str,
    other: &OwnedFd,
    other_name: &OsStr,
) -> nix::Result<()> {
    nix::fcntl::renameat2(
        directory,
        name,
        other,
        other_name,
        nix::fcntl::RenameFlags::RENAME_EXCHANGE,
    )
}

#[cfg(not(target_env = "gnu"))]
fn exchange(_: &OwnedFd, _: &str, _: &OwnedFd, _: &OsStr) -> nix::Result<()> {
    Err(Errno::ENOSYS)
}
