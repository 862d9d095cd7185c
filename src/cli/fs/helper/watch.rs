//! Watches whatever a path leads to. Start with [`follow`].
//!
//! inotify watches inodes, so this watches each directory on the path's [`Route`], and resolves the
//! path again every second. If the [`View`] differs, or an event may have outdated the watches, it
//! sets all of them anew and then reports a change. The run that follows covers anything it missed.
//! It keeps no descriptor on the mount, which would prevent an unmount.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use nix::errno::Errno;
use notify::event::{AccessKind, AccessMode, ModifyKind};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use znodefs::recipe::boot_time;

use super::place::{Directory, MountEntry, Route};
use super::write::is_temporary;
use super::{Context, Error, Result, reply};
use crate::cli::fs::link::Reply;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long events are collected before they are reported.
const BATCH_TIME: Duration = Duration::from_millis(20);

/// Where [`follow`] gets its input.
static INBOX: Mutex<Option<Sender<Input>>> = Mutex::new(None);

enum Input {
    Event(notify::Result<Event>),
    /// A request for a successful look.
    Look(Sender<()>),
}

/// What a path leads to.
#[derive(PartialEq, Eq)]
struct View {
    route: Route,
    mount: MountEntry,
    /// The device and the inode of the route's last directory.
    directory: (u64, u64),
    /// A restarted mount can have the numbers of the old one, but never its session.
    session: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    None,
    Change,
    /// A change that may need other watches.
    Restructure,
}

struct Follower<'a> {
    path: &'a Path,
    is_recursive: bool,
    inbox: Sender<Input>,
    /// The last view whose watches were complete.
    view: Option<View>,
    /// `None` if the watches must be set anew.
    watcher: Option<RecommendedWatcher>,
    /// The last message to the user, until the trouble is over.
    trouble: Option<String>,
    looks: Vec<Sender<()>>,
}

/// Returns only if the path cannot be watched.
pub fn follow(path: &Path, is_recursive: bool) -> Error {
    let (inbox, inputs) = channel();
    *INBOX.lock().unwrap() = Some(inbox.clone());
    let mut follower = Follower {
        path,
        is_recursive,
        inbox,
        view: None,
        watcher: None,
        trouble: None,
        looks: Vec::new(),
    };
    loop {
        if let Err(error) = follower.look().or_else(|error| follower.endure(error)) {
            return error;
        }
        follower.report_events(&inputs);
    }
}

/// Returns after a look that began later has found the path on a mount.
pub fn wait_for_look() {
    let (done, looked) = channel();
    if let Some(inbox) = &*INBOX.lock().unwrap() {
        let _ = inbox.send(Input::Look(done));
    }
    let _ = looked.recv();
}

impl Follower<'_> {
    fn look(&mut self) -> Result<()> {
        let mut view = self.resolve()?;
        while self.watcher.is_none() || self.view.as_ref() != Some(&view) {
            // First, since a user has few instances of inotify.
            self.watcher = None;
            let watcher = self.watch(&view)?;
            // The path may have changed before its directories were watched.
            let watched = std::mem::replace(&mut view, self.resolve()?);
            if watched == view {
                self.begin(watched, watcher);
            }
        }

        if self.trouble.take().is_some() {
            reply(&Reply::Notice("watching again".into()));
        }
        for look in self.looks.drain(..) {
            let _ = look.send(());
        }
        Ok(())
    }

    fn begin(&mut self, view: View, watcher: RecommendedWatcher) {
        let is_same_mount = |old: &View| (&old.mount, &old.session) == (&view.mount, &view.session);
        if !self.view.as_ref().is_some_and(is_same_mount) {
            warn_of_missing_events(view.route.directory());
        }
        self.view = Some(view);
        self.watcher = Some(watcher);
        reply(&Reply::Changed);
    }

    /// Reports a failed look, and fails if waiting is of no use.
    fn endure(&mut self, error: Error) -> Result<()> {
        let is_outage = error.is(Errno::ETIMEDOUT);
        let is_race = error.is(Errno::ENOENT) || error.is(Errno::ESTALE);
        let is_hopeless = match &self.view {
            // No restart revives a bind mount.
            Some(view) => view.mount.root.is_none() && error.is_of_dead_mount(),
            None => self.trouble.is_none() && !(is_outage || is_race || error.is_of_dead_mount()),
        };
        if is_hopeless {
            return Err(error);
        }

        // Watches survive an outage.
        if !is_outage {
            self.watcher = None;
        }
        let message = format!("{error}; waiting");
        if !is_race && self.trouble.as_ref() != Some(&message) {
            self.trouble = Some(message.clone());
            reply(&Reply::Notice(message));
        }
        Ok(())
    }

    fn resolve(&self) -> Result<View> {
        let route = Route::of(self.path)?;
        let directory = Directory::open(route.directory())?;
        let stat = directory.path().metadata().to("open the directory")?;
        // Both ask the mount. The kernel's cache answers for a dead one too.
        let session = match directory.status()? {
            Some(status) if status.read("state")? == "connected" => Some(status.session_id()?),
            Some(_) => self.view.as_ref().and_then(|view| view.session.clone()),
            None => {
                nix::sys::statfs::statfs(&directory.path()).map(|_| None).to("ask the mount")?
            }
        };
        Ok(View { route, mount: directory.mount, directory: (stat.dev(), stat.ino()), session })
    }

    fn watch(&self, View { route, .. }: &View) -> Result<RecommendedWatcher> {
        let inbox = self.inbox.clone();
        let forward = move |event| drop(inbox.send(Input::Event(event)));
        let mut watcher = notify::recommended_watcher(forward).map_err(explain)?;
        let mut add =
            |path: &Path| watcher.watch(path, RecursiveMode::NonRecursive).map_err(explain);

        for directory in route.steps.iter().filter_map(|step| step.parent()) {
            // The next look finds what an unwatched one hides.
            if Directory::open(directory).is_ok() {
                let _ = add(directory);
            }
        }
        add(route.directory())?;

        // notify's own recursion skips a directory that it cannot list, as in an outage.
        let mut pending = Vec::new();
        if self.is_recursive && route.is_directory {
            pending = subdirectories(&route.end)?;
        }
        while let Some(directory) = pending.pop() {
            match add(&directory).and_then(|()| subdirectories(&directory)) {
                Ok(inner) => pending.extend(inner),
                // It is gone, or closed to the command too. Its parent reports when that changes.
                Err(Error::Call {
                    errno: Errno::ENOENT | Errno::ENOTDIR | Errno::EACCES, ..
                }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(watcher)
    }

    /// Reports changes until the next look is due.
    fn report_events(&mut self, inputs: &Receiver<Input>) {
        let mut until = boot_time() + LOOK_INTERVAL;
        let mut effect = Effect::None;
        while let Some(left) = until.checked_sub(boot_time())
            && let Ok(input) = inputs.recv_timeout(left)
        {
            match input {
                Input::Look(done) => {
                    self.looks.push(done);
                    break;
                }
                Input::Event(event) => effect = effect.max(self.effect_of(event)),
            }
            if effect != Effect::None {
                until = until.min(boot_time() + BATCH_TIME);
            }
        }
        match effect {
            Effect::None => {}
            Effect::Change => reply(&Reply::Changed),
            Effect::Restructure => self.watcher = None,
        }
    }

    fn effect_of(&self, event: notify::Result<Event>) -> Effect {
        let (Some(view), Ok(event)) = (&self.view, event) else { return Effect::Restructure };
        if event.need_rescan() {
            return Effect::Restructure;
        }
        let effects = event.paths.iter().map(|path| {
            let needs_watch = || self.is_recursive && may_be_directory(path);
            effect_on(&view.route, event.kind, path, needs_watch)
        });
        effects.max().unwrap_or(Effect::None)
    }
}

/// Decides what an event at `path` means. `needs_watch` tells whether that is a directory to watch.
fn effect_on(
    route: &Route,
    kind: EventKind,
    path: &Path,
    needs_watch: impl Fn() -> bool,
) -> Effect {
    let is_of_name = match kind {
        EventKind::Create(_) | EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)) => {
            true
        }
        EventKind::Modify(_) | EventKind::Access(AccessKind::Close(AccessMode::Write)) => false,
        EventKind::Access(_) | EventKind::Any | EventKind::Other => return Effect::None,
    };
    if is_of_name && route.steps.iter().any(|step| step == path) {
        Effect::Restructure
    } else if !path.starts_with(&route.end) || path.file_name().is_some_and(is_temporary) {
        Effect::None
    } else if needs_watch() {
        Effect::Restructure
    } else {
        Effect::Change
    }
}

/// In an outage, nothing says what a new name is.
fn may_be_directory(path: &Path) -> bool {
    match path.symlink_metadata() {
        Ok(stat) => stat.is_dir(),
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

fn subdirectories(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in directory.read_dir().to("list a directory")? {
        let entry = entry.to("list a directory")?;
        match entry.file_type().to("list a directory") {
            Ok(kind) if kind.is_dir() => found.push(entry.path()),
            Err(error) if !error.is(Errno::ENOENT) => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

fn explain(error: notify::Error) -> Error {
    let limit = |name| Error::Refused(format!("cannot watch: limit reached (raise {name})"));
    let errno = match error.kind {
        notify::ErrorKind::MaxFilesWatch => return limit("fs.inotify.max_user_watches"),
        notify::ErrorKind::Io(error) => error.raw_os_error().map_or(Errno::EIO, Errno::from_raw),
        notify::ErrorKind::PathNotFound => Errno::ENOENT,
        _ => Errno::EIO,
    };
    if errno == Errno::EMFILE {
        return limit("fs.inotify.max_user_instances");
    }
    Error::Call { action: "watch", errno }
}

fn warn_of_missing_events(directory: &Path) {
    if let Ok(Some(status)) = Directory::open(directory).and_then(|directory| directory.status())
        && let Ok(events) = status.read("events")
        && events != "all"
    {
        reply(&Reply::Notice(format!("the mount does not report all remote changes: {events}")));
    }
}

#[cfg(test)]
mod tests {
    use notify::event::{CreateKind, DataChange, MetadataKind};

    use super::*;

    #[test]
    fn only_changes_of_the_route_and_below_its_end_count() {
        let steps = ["/m", "/m/current", "/m/v1"].map(PathBuf::from).into();
        let route = Route { steps, end: "/m/v1".into(), is_complete: true, is_directory: true };
        let create = EventKind::Create(CreateKind::Any);
        for (kind, path, effect) in [
            (create, "/m/current", Effect::Restructure),
            (create, "/m/v10", Effect::None),
            (create, "/m/v1/f", Effect::Change),
            (create, "/m/v1/.znode-write.1.a", Effect::None),
            (EventKind::Modify(ModifyKind::Data(DataChange::Any)), "/m/v1/f", Effect::Change),
            (EventKind::Modify(ModifyKind::Metadata(MetadataKind::Any)), "/m", Effect::None),
            (EventKind::Access(AccessKind::Open(AccessMode::Any)), "/m/v1/f", Effect::None),
        ] {
            assert_eq!(effect_on(&route, kind, Path::new(path), || false), effect, "{path}");
        }
    }
}
