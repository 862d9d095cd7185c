//! Waits until a path meets a condition. Start with [`until_met`].
//!
//! It reads the path after each change, and also every second if the mount does not report all
//! changes. The result may be stale, or may come from the directory below an unmounted mountpoint,
//! so a condition that seems to be met is [confirmed](confirm).

use std::fs::File;
use std::io::{BufReader, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use znodefs_common::mount_request::{catch_up, is_temporary};
use znodefs_file_view::names::DATA;

use super::route::Route;
use super::{Follower, View, missing_events};
use crate::cli::fs::helper::place::Directory;
use crate::cli::fs::helper::{Context, Result};
use crate::cli::fs::link::{Replier, Wait, WaitReply, Watch};
use crate::cli::watch::condition::{Condition, Found, Subject};

pub fn until_met(path: &Path, mut condition: File, replier: &Replier<Wait>) -> Result<WaitReply> {
    condition.rewind().to("read the condition")?;
    let condition = serde_json::from_reader(BufReader::new(condition)).to("read the condition")?;
    let request = Watch { path: path.into(), is_recursive: false };
    let mut follower = Follower::new(request, replier, WaitReply::Notice);
    loop {
        match look(&mut follower, path, &condition) {
            Ok(true) => return Ok(WaitReply::Met),
            Ok(false) => follower.end_trouble(),
            Err(error) => follower.endure(error)?,
        }
        follower.collect_events(Duration::ZERO)?;
    }
}

/// After a failure, the change stays noted for the next call.
fn look(follower: &mut Follower<'_, Wait>, path: &Path, condition: &Condition) -> Result<bool> {
    if follower.view.is_none() {
        if confirm(&Place::of(path)?, condition)? {
            return Ok(true);
        }
        follower.replier.send(WaitReply::Unmet);
    } else if follower.has_changed || follower.are_watches_outdated {
        // Success needs no new watches. After a failure, the second reading below decides.
        match is_met(path, condition) {
            Ok(true) => return Ok(true),
            Ok(false) => follower.has_changed = false,
            Err(_) => {}
        }
    }
    follower.look()?;
    let lacks_events = |view: &View| missing_events(view.route.directory()).is_some();
    let may_have_changed = follower.has_changed || follower.view.as_ref().is_some_and(lacks_events);
    if may_have_changed && is_met(path, condition)? {
        return Ok(true);
    }
    follower.has_changed = false;
    Ok(false)
}

fn is_met(path: &Path, condition: &Condition) -> Result<bool> {
    let place = Place::of(path)?;
    Ok(place.meets(condition)? && confirm(&place, condition)?)
}

/// Catches up, and then decides. The open directory keeps its mount's number from being reused, so
/// equal numbers prove that the path was resolved on the mount that has caught up.
fn confirm(before: &Place, condition: &Condition) -> Result<bool> {
    catch_up(&File::open(before.directory.path()).to("open the directory")?).to("catch up")?;
    let place = Place::of(before.path)?;
    if place.directory.mount != before.directory.mount {
        return Err(Errno::ESTALE).to("catch up");
    }
    place.meets(condition)
}

/// Where a path leads on a mount.
struct Place<'a> {
    path: &'a Path,
    route: Route,
    /// The last directory of the route.
    directory: Directory,
}

impl Place<'_> {
    fn of(path: &Path) -> Result<Place<'_>> {
        let mut route = Route::at(Path::new("/"));
        route.follow(path)?;
        let directory = Directory::open(route.directory())?;
        Ok(Place { path, route, directory })
    }

    fn meets(&self, condition: &Condition) -> Result<bool> {
        let found = self.read(condition.subject())?;
        let is_dangling = matches!(found, Found::Missing) && self.has_name_on_mount()?;
        Ok(!is_dangling && condition.is_met_by(&found))
    }

    fn read(&self, subject: Subject) -> Result<Found> {
        let directory = self.directory.path();
        if self.route.is_directory {
            return Ok(match subject {
                Subject::Existence => Found::Present,
                Subject::Value => {
                    let data = if_exists(std::fs::read(directory.join(DATA)).to("read"))?;
                    Found::Value(data.unwrap_or_default())
                }
                Subject::Children => Found::Children(count_children(&directory)?),
            });
        }

        let file = directory.join(self.route.end.file_name().unwrap_or_default());
        match if_exists(file.symlink_metadata().to("resolve the path"))? {
            // It has changed since the route was taken.
            Some(found) if !found.is_file() => Err(Errno::ESTALE).to("resolve the path"),
            Some(_) if !self.route.has_rest => Ok(match subject {
                Subject::Existence => Found::Present,
                Subject::Value => Found::Value(std::fs::read(file).to("read")?),
                Subject::Children => Found::Children(0),
            }),
            _ => Ok(Found::Missing),
        }
    }

    /// A link that leads nowhere can be a lock, as after `ln -s "$HOSTNAME" lock`.
    fn has_name_on_mount(&self) -> Result<bool> {
        let Some(name) = if_exists(self.path.symlink_metadata().to("resolve the path"))? else {
            return Ok(false);
        };
        Ok(name.dev() == self.directory.path().metadata().to("open the directory")?.dev())
    }
}

fn count_children(directory: &Path) -> Result<usize> {
    let mut count = 0;
    for entry in directory.read_dir().to("list a directory")? {
        let name = entry.to("list a directory")?.file_name();
        if name != DATA && !is_temporary(&name) {
            count += 1;
        }
    }
    Ok(count)
}

fn if_exists<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is(Errno::ENOENT) || error.is(Errno::ENOTDIR) => Ok(None),
        result => result.map(Some),
    }
}
