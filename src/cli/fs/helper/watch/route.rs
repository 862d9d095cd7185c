//! Resolves a path step by step, to find every name that it depends on. Each of them needs an
//! inotify watch, and the kernel's own path resolution does not reveal them.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use znodefs_file_view::names::split_suffix;

use crate::cli::fs::helper::place::{Directory, LINKS_MAX, is_in_proc};
use crate::cli::fs::helper::{Context, Result};

/// The lookups that resolve a path.
#[derive(Debug, PartialEq, Eq)]
pub struct Route {
    /// Each name that was looked up, as a path whose only links are in `/proc`. The last may be missing.
    pub steps: Vec<PathBuf>,
    /// The result, or the first name that is missing or no directory.
    pub end: PathBuf,
    pub is_directory: bool,
    /// Whether the path continues after `end`.
    pub has_rest: bool,
}

impl Route {
    /// Begins at a directory whose own path has no links.
    pub fn at(directory: &Path) -> Route {
        Route { steps: Vec::new(), end: directory.into(), is_directory: true, has_rest: false }
    }

    /// Follows a path. After a failure, the route has the steps so far.
    pub fn follow(&mut self, path: &Path) -> Result<()> {
        self.follow_while(path, |_| true)
    }

    /// Like [`Route::follow`], but ends before a name that `may_enter` rejects.
    pub fn follow_while(&mut self, path: &Path, may_enter: impl Fn(&Path) -> bool) -> Result<()> {
        let names = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
        let mut pending = names(path);
        let mut links = 0;
        while self.is_directory
            && let Some(name) = pending.pop()
        {
            if name == ".." {
                self.leave();
            } else if name == "/" {
                self.end = name.into();
            } else if !may_enter(&self.end.join(&name)) {
                break;
            } else if name != "."
                && let Some(target) = self.enter(name)?
            {
                pending.extend(names(&target));
                links += 1;
            }
            if links > LINKS_MAX {
                return Err(Errno::ELOOP).to("resolve the path");
            }
        }
        self.has_rest = !pending.is_empty();
        Ok(())
    }

    fn leave(&mut self) {
        // Only the kernel knows what is above the target of a link in `/proc`.
        if self.end.is_symlink() || self.end.ends_with("..") {
            self.end.push("..");
        } else {
            self.end.pop();
        }
    }

    /// Moves on to a name, unless it is a link. Then it returns the link's target.
    fn enter(&mut self, name: OsString) -> Result<Option<PathBuf>> {
        let step = self.end.join(self.without_suffix(name));
        self.steps.push(step.clone());
        self.is_directory = match step.symlink_metadata() {
            Ok(found) if found.is_symlink() && is_in_proc(&self.end) => step.is_dir(),
            Ok(found) if found.is_symlink() => return step.read_link().map(Some).to("read a link"),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            found => found.to("resolve the path")?.is_dir(),
        };
        self.end = step;
        Ok(None)
    }

    /// On a mount, `NAME@eph` shows `NAME`, and events have only that name.
    fn without_suffix(&self, name: OsString) -> OsString {
        match name.to_str().and_then(split_suffix) {
            Some((plain, _)) if !plain.is_empty() && Directory::open(&self.end).is_ok() => {
                plain.into()
            }
            _ => name,
        }
    }

    /// Returns the last directory that it has reached.
    pub fn directory(&self) -> &Path {
        if self.is_directory { &self.end } else { self.end.parent().unwrap_or(&self.end) }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_route_has_each_link_and_ends_at_the_first_missing_name() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("releases/v1")).unwrap();
        symlink("./releases/v1", top.join("current")).unwrap();
        symlink(top.join("loop"), top.join("loop")).unwrap();
        let follow = |path: &str| {
            let mut route = Route::at(&top);
            route.follow(Path::new(path)).map(|()| route)
        };

        let route = follow("current/../new@eph").unwrap();
        let steps = ["current", "releases", "releases/v1", "releases/new@eph"];
        assert_eq!(route.steps, steps.map(|step| top.join(step)));
        assert_eq!(route.directory(), top.join("releases"));

        assert_eq!(follow("missing/file").unwrap().end, top.join("missing"));
        assert!(follow("loop").unwrap_err().is(Errno::ELOOP));
        assert_eq!(follow("/proc/self/cwd/..").unwrap().end, Path::new("/proc/self/cwd/.."));
    }
}
