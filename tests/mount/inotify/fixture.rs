//! Two mounts of a tree, and inotifywait(1) on one of them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::{Directory, Mount, Process, Ran, Server, Shell, binary, wait_for};

/// The timeout for an event, which usually takes a millisecond.
pub const LIMIT: Duration = Duration::from_secs(20);

/// Turns functions of [`TwoMounts`] into tests on a `znoded` that is never restarted, since an
/// outage merges events.
macro_rules! on_steady_znoded {
    ($($name:ident),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() {
                super::$name(&mut super::TwoMounts::on(&znodefs_tests::Znoded::start()));
            })*
        }
    };
}

/// Like `on_steady_znoded`, and on Debian's ZooKeeper too.
macro_rules! on_both_servers {
    ($($name:ident),* $(,)?) => {
        $crate::fixture::on_steady_znoded![$($name),*];

        mod zookeeper {
            $(#[test] fn $name() {
                super::$name(&mut super::TwoMounts::on(&znodefs_tests::DebianZooKeeper::start()));
            })*
        }
    };
}

/// Like `on_steady_znoded`, on all servers that tell renames.
macro_rules! with_renames {
    ($($name:ident),* $(,)?) => {
        $crate::fixture::on_steady_znoded![$($name),*];
        znodefs_tests::in_production![|servers| &mut super::TwoMounts::on(servers); $($name),*];

        #[test]
        #[ignore = "needs ZooKeeper 3.9 or later: scripts/campaigns/differential runs it"]
        fn zookeeper_reports_renames() {
            $($name(&mut TwoMounts::on(&znodefs_tests::DebianZooKeeper::start()));)*
        }
    };
}

pub(crate) use {on_both_servers, on_steady_znoded, with_renames};

/// A server and two mounts. Changes on `there` must be reported on `here`.
pub struct TwoMounts<'a> {
    pub here: Mount,
    pub there: Mount,
    pub server: &'a dyn Server,
}

impl TwoMounts<'_> {
    pub fn on(server: &dyn Server) -> TwoMounts<'_> {
        let (here, there) = (server.mount(&[]), server.mount(&[]));
        TwoMounts { here, there, server }
    }

    /// Runs `znode` with these arguments.
    #[track_caller]
    pub fn znode(&self, arguments: &[&str]) -> Ran {
        let mut command = Command::new(binary("znode"));
        command.args(["-s", &self.server.address()]).args(arguments);
        Shell::new(Path::new("/")).run(&mut command)
    }
}

/// Lets the mount that contains `path`, if any, catch up with the changes of other clients. Looks
/// up no znode before that.
fn sync_mount_of(path: &Path) {
    let ancestors: Vec<&Path> = path.ancestors().collect();
    if let Some(root) = ancestors.iter().rfind(|it| it.join("@status").exists()) {
        std::fs::File::open(root).and_then(|root| root.sync_data()).expect("a sync");
    }
}

/// `inotifywait -m -r` and its output.
pub struct Inotifywait {
    process: Process,
    root: String,
    _directory: Directory,
}

impl Inotifywait {
    /// Watches a directory recursively, or a file. Syncs its mount first.
    pub fn of(path: &Path) -> Inotifywait {
        Inotifywait::start(path, "-mr")
    }

    pub fn without_subdirectories(path: &Path) -> Inotifywait {
        Inotifywait::start(path, "-m")
    }

    fn start(path: &Path, flags: &str) -> Inotifywait {
        sync_mount_of(path);
        let directory = Directory::new();
        let mut command = Command::new("inotifywait");
        command.args([flags, "--format", "%e %w%f"]);
        command.args(["-e", "create,modify,close_write,delete,delete_self,attrib,move"]);
        command.arg(path);
        let process = Process::spawn(&mut command, &directory.join("events"));
        let watching =
            Inotifywait { process, root: path.display().to_string(), _directory: directory };
        let ready = || watching.process.log_text().contains("Watches established").then_some(());
        wait_for(LIMIT, ready).expect("inotifywait watches");
        watching
    }

    /// Returns the events so far as `EVENT NAME`, with names relative to the watched path.
    pub fn events(&self) -> Vec<String> {
        let log = self.process.log_text();
        let events = log.lines().filter(|line| {
            line.split(' ').next().is_some_and(|word| {
                word.bytes().all(|byte| byte.is_ascii_uppercase() || b",_".contains(&byte))
            })
        });
        let below = |line: &str| {
            let line = line.replace(&format!("{}/", self.root), "").replace(&self.root, ".");
            line.replace("CLOSE_WRITE,CLOSE", "CLOSE_WRITE")
        };
        events.map(below).collect()
    }

    /// Returns the names that have got an event of one kind so far.
    pub fn names_of(&self, kind: &str) -> Vec<String> {
        let name = |event: &String| Some(event.strip_prefix(kind)?.strip_prefix(' ')?.to_string());
        self.events().iter().filter_map(name).collect()
    }

    /// Waits until the directory with this inode number is watched.
    #[track_caller]
    pub fn wait_for_watch(&self, inode: u64, name: &str) {
        let is_watched = || {
            let files = std::fs::read_dir(format!("/proc/{}/fdinfo", self.process.pid()));
            let mut texts = files.ok()?.flatten().flat_map(|it| std::fs::read_to_string(it.path()));
            texts.any(|text| text.contains(&format!(" ino:{inode:x} "))).then_some(())
        };
        assert!(wait_for(LIMIT, is_watched).is_some(), "{name}: {}", self.process.log_text());
    }

    /// Waits for an event for as long as others arrive, and returns all events so far.
    #[track_caller]
    pub fn wait_for(&self, event: &str) -> Vec<String> {
        let mut events = self.events();
        while !events.iter().any(|known| known == event) {
            let more =
                wait_for(LIMIT, || Some(self.events()).filter(|now| now.len() > events.len()));
            events = more.unwrap_or_else(|| panic!("{event} did not come: {events:#?}"));
        }
        events
    }

    /// Waits for the last of these events, and checks that there were no others.
    #[track_caller]
    pub fn expect(&self, expected: &[&str]) {
        let last = expected.last().expect("an event to wait for");
        wait_for(LIMIT, || (self.events().len() >= expected.len()).then_some(()));
        let events = self.wait_for(last);
        assert_eq!(events, expected);
    }
}
