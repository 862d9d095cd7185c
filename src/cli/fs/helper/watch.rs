//! Watches whatever a path leads to. Start with [`follow`]. [`wait`] uses the same watches.
//!
//! inotify watches inodes, so this watches each directory on the path's [`Route`], and resolves the
//! path again every second. If the [`View`] differs, it recreates all [`Watches`]. It reports a
//! change only after the watches are in place, so the next run of the command covers any change
//! that they missed. It keeps no descriptor on the mount, which would prevent an unmount.

mod interests;
mod route;
pub mod wait;
mod watches;

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use znodefs_client::recipe::boot_time;

use super::place::{Directory, MountId};
use super::{Context, Error, Result};
use crate::cli::fs::link::{Ask, Replier, Watch, WatchReply};
use route::Route;
use watches::{Effect, Watches};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long events are collected before they are reported.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// How many paths are reported as too long. Other hosts can make any number of them.
const TOO_LONG_MAX: usize = 100;

/// What a path leads to.
#[derive(PartialEq, Eq)]
struct View {
    route: Route,
    mount: MountId,
    is_bound: bool,
    /// The device and the inode of the route's last directory.
    directory: (u64, u64),
    /// A restarted mount can have the numbers of the old one, but never its session.
    session: Option<String>,
}

struct Follower<'a, R: Ask> {
    request: Watch,
    replier: &'a Replier<R>,
    /// Makes a reply of a message for the user.
    notice: fn(String) -> R::Reply,
    /// The last view whose watches were complete.
    view: Option<View>,
    /// `None` if they must be set anew.
    watches: Option<Watches>,
    /// Whether the next look must set them anew. Closing them is slow, so that waits until then.
    are_watches_outdated: bool,
    has_changed: bool,
    is_look_wanted: bool,
    /// The last message to the user, until the trouble is over.
    trouble: Option<String>,
    too_long: HashSet<PathBuf>,
}

/// Returns only if the path cannot be watched.
pub fn follow(request: Watch, replier: &Replier<Watch>) -> Result<WatchReply> {
    let mut follower = Follower::new(request, replier, WatchReply::Notice);
    loop {
        match follower.look() {
            Ok(()) => {
                if std::mem::take(&mut follower.has_changed) {
                    replier.send(WatchReply::Changed);
                }
                follower.end_trouble();
                if std::mem::take(&mut follower.is_look_wanted) {
                    replier.send(WatchReply::Looked);
                }
            }
            Err(error) => follower.endure(error)?,
        }
        follower.collect_events(BATCH_TIME)?;
    }
}

impl<'a, R: Ask> Follower<'a, R> {
    fn new(request: Watch, replier: &'a Replier<R>, notice: fn(String) -> R::Reply) -> Self {
        Follower {
            request,
            replier,
            notice,
            view: None,
            watches: None,
            are_watches_outdated: false,
            has_changed: false,
            is_look_wanted: false,
            trouble: None,
            too_long: HashSet::new(),
        }
    }

    /// Brings the watches up to date.
    fn look(&mut self) -> Result<()> {
        if std::mem::take(&mut self.are_watches_outdated) {
            self.watches = None;
        }
        let mut view = self.resolve()?;
        while self.watches.is_none() || self.view.as_ref() != Some(&view) {
            // First, since a user has few instances of inotify.
            self.watches = None;
            let (device, _) = view.directory;
            let watches = Watches::new(&view.route, device, self.request.is_recursive)?;
            // The path may have changed before its directories were watched.
            let watched = std::mem::replace(&mut view, self.resolve()?);
            if watched == view {
                self.begin(watched, watches);
            }
        }
        self.settle()
    }

    fn end_trouble(&mut self) {
        if self.trouble.take().is_some() {
            self.say("watching again".into());
        }
    }

    fn begin(&mut self, view: View, watches: Watches) {
        let is_same_mount = |old: &View| (&old.mount, &old.session) == (&view.mount, &view.session);
        if !self.view.as_ref().is_some_and(is_same_mount)
            && let Some(events) = missing_events(view.route.directory())
        {
            self.say(format!("the mount does not report all remote changes: {events}"));
        }
        self.view = Some(view);
        self.watches = Some(watches);
        self.has_changed = true;
    }

    fn settle(&mut self) -> Result<()> {
        let Some(watches) = &mut self.watches else { return Ok(()) };
        watches.settle()?;
        for path in std::mem::take(&mut watches.too_long) {
            if self.too_long.len() < TOO_LONG_MAX && self.too_long.insert(path.clone()) {
                self.say(format!("path too long, so it is not watched: {}", path.display()));
            }
        }
        Ok(())
    }

    /// Reports a failed look, and fails if waiting is of no use.
    fn endure(&mut self, error: Error) -> Result<()> {
        let is_outage = error.is_of_outage();
        let is_race = error.is(Errno::ENOENT) || error.is(Errno::ESTALE);
        let is_hopeless = match &self.view {
            // No restart revives a bind mount.
            Some(view) => view.is_bound && error.is_of_dead_mount(),
            None => self.trouble.is_none() && !(is_outage || is_race || error.is_of_dead_mount()),
        };
        if is_hopeless {
            return Err(error);
        }

        // Watches survive an outage.
        if !is_outage {
            self.watches = None;
        }
        let message = format!("{error}; waiting");
        if !is_race && self.trouble.as_ref() != Some(&message) {
            self.trouble = Some(message.clone());
            self.say(message);
        }
        Ok(())
    }

    fn say(&self, message: String) {
        self.replier.send((self.notice)(message));
    }

    fn resolve(&self) -> Result<View> {
        let mut route = Route::at(Path::new("/"));
        route.follow(self.request.path.as_ref())?;
        let directory = Directory::open(route.directory())?;
        let stat = directory.path().metadata().to("open the directory")?;
        // Both ask the mount. The kernel's cache answers for a dead one too.
        let session = match directory.status()? {
            Some(status) => status.connected_session()?.or(self.last_session()),
            None => {
                nix::sys::statfs::statfs(&directory.path()).map(|_| None).to("ask the mount")?
            }
        };
        let is_bound = directory.is_bound();
        let (mount, directory) = (directory.mount, (stat.dev(), stat.ino()));
        Ok(View { route, mount, is_bound, directory, session })
    }

    fn last_session(&self) -> Option<String> {
        self.view.as_ref().and_then(|view| view.session.clone())
    }

    /// Returns when the next look is due: `batch_time` after a change, or after the usual interval.
    fn collect_events(&mut self, batch_time: Duration) -> Result<()> {
        let mut until = boot_time() + LOOK_INTERVAL;
        let mut effect = Effect::None;
        while let Some(left) = until.checked_sub(boot_time()) {
            let events = self.watches.as_ref().map(Watches::descriptor);
            if self.replier.pause(left, events).to("wait for events")? {
                self.is_look_wanted = true;
                break;
            }
            effect = effect.max(self.watches.as_mut().map_or(Effect::None, Watches::read_events));
            if effect != Effect::None {
                until = until.min(boot_time() + batch_time);
            }
        }
        match effect {
            Effect::None => {}
            Effect::Change => self.has_changed = true,
            Effect::Restart => self.are_watches_outdated = true,
        }
        Ok(())
    }
}

fn missing_events(directory: &Path) -> Option<String> {
    let status = Directory::open(directory).ok()?.status().ok()??;
    status.read("events").ok().filter(|events| events != "all")
}
