//! Common helpers: a replica, shells in which `znode` connects to it, and background commands.

use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use znodefs_tests::process::finished_lines;
use znodefs_tests::{
    Directory, Process, Ran, Server, Shell, WireClient, binary, wait_for, wait_until,
};

/// The timeout for events that should happen immediately.
pub const SOON: Duration = Duration::from_secs(20);

/// Shells in a temporary directory.
pub struct Shells {
    pub directory: Directory,
}

impl Shells {
    pub fn new() -> Shells {
        Shells { directory: Directory::new() }
    }

    /// Returns a shell whose `znode` connects to `address`.
    pub fn shell_to(&self, address: &str) -> Shell {
        Shell::new(&self.directory)
            .variable("PATH", search_path())
            .variable("ZNODE_SERVERS", address)
    }

    /// Runs a bash script.
    #[track_caller]
    pub fn sh_to(&self, address: &str, script: &str) -> Ran {
        self.shell_to(address).sh(script)
    }

    /// Starts a bash script in the background. It is killed at the end of the test.
    pub fn start_to(&self, address: &str, script: &str) -> Background {
        let mut command = Command::new("bash");
        command.arg("-c").arg(script).current_dir(&self.directory);
        command.env("PATH", search_path()).env("ZNODE_SERVERS", address);
        let number = std::fs::read_dir(&self.directory).expect("the test's directory").count();
        command.process_group(0);
        Background(Process::spawn(&mut command, &self.directory.join(format!("{number}.log"))))
    }

    /// Returns a path in the test's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the content of a file in the test's directory, or an empty string.
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until a file in the test's directory contains this line.
    #[track_caller]
    pub fn wait_for_line(&self, name: &str, line: &str) {
        let has_line = || finished_lines(&self.path(name)).lines().any(|found| found == line);
        if wait_for(SOON, || has_line().then_some(())).is_none() {
            panic!("not within {SOON:?}: '{line}' in {name}, which has:\n{}", self.read(name));
        }
    }
}

/// A server, and shells that connect to it.
pub struct Service<'a> {
    pub server: &'a mut dyn Server,
    pub shells: Shells,
}

impl Deref for Service<'_> {
    type Target = Shells;

    fn deref(&self) -> &Shells {
        &self.shells
    }
}

impl Service<'_> {
    pub fn of(server: &mut dyn Server) -> Service<'_> {
        Service { server, shells: Shells::new() }
    }

    /// Runs a bash script.
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        self.sh_to(&self.server.address(), script)
    }

    /// Starts a bash script in the background. It is killed at the end of the test.
    pub fn start(&self, script: &str) -> Background {
        self.start_to(&self.server.address(), script)
    }

    pub fn client(&self) -> WireClient {
        WireClient::connect(&self.server.address())
    }

    /// Waits until a znode has this number of children, and returns them.
    #[track_caller]
    pub fn wait_for_children(&self, path: &str, count: usize) -> Vec<String> {
        let mut client = self.client();
        let look = || {
            client.stat(path).filter(|stat| stat.num_children as usize == count)?;
            Some(client.children(path)).filter(|children| children.len() == count)
        };
        let found = wait_for(SOON, look);
        found.unwrap_or_else(|| panic!("not within {SOON:?}: {count} children of {path}"))
    }
}

/// A background script in its own process group, which is killed at the end. Commands started by
/// `znode` are in another group and end with it.
pub struct Background(Process);

impl Deref for Background {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.0
    }
}

impl DerefMut for Background {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.0
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The group may outlive its first process. If not, this has no effect.
        let _ = killpg(Pid::from_raw(self.0.pid() as i32), Signal::SIGKILL);
    }
}

/// Returns a search path with the binaries under test first.
fn search_path() -> String {
    let binaries = binary("znode");
    let directory = binaries.parent().unwrap_or(Path::new("/"));
    format!("{}:/usr/bin:/bin", directory.display())
}

/// Waits until no process has `marker` in its arguments.
#[track_caller]
pub fn wait_until_gone(marker: &str) {
    wait_until(&format!("no process has '{marker}'"), SOON, || count_processes(marker) == 0);
}

/// Returns how many processes of this test have `marker` in their arguments.
pub fn count_processes(marker: &str) -> usize {
    find_processes(marker).len()
}

/// Sends SIGTERM to the processes of this test that have `marker` in their arguments.
pub fn terminate_processes(marker: &str) {
    for process in find_processes(marker) {
        // It may have exited with its parent.
        let _ = kill(process, Signal::SIGTERM);
    }
}

/// Ignores other tests, which may run the same function with another server at the same time.
fn find_processes(marker: &str) -> Vec<Pid> {
    let has = |process: &Pid, file: &str, item: &str| {
        let items = std::fs::read(format!("/proc/{process}/{file}")).unwrap_or_default();
        items.split(|byte| *byte == 0).any(|found| found == item.as_bytes())
    };
    let test =
        std::env::var("NEXTEST_TEST_NAME").ok().map(|name| format!("NEXTEST_TEST_NAME={name}"));
    let entries = std::fs::read_dir("/proc").expect("the list of processes").flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw))
        .filter(|process| has(process, "cmdline", marker))
        .filter(|process| test.as_ref().is_none_or(|test| has(process, "environ", test)))
        .collect()
}
