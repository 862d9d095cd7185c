//! Reads the system calls of a real program, and works out what a power cut would lose after each.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::process::Command;

use znodefs_tests::process::finished_lines;

/// Returns a command that runs `program` and writes its calls to `trace`.
pub fn traced(program: &Command, trace: &Path) -> Command {
    let calls = "/^(open|mkdir|rename|link|unlink|rmdir|p?write|send|f(data)?sync|ftruncate)";
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-s", "256", "-e", &format!("trace={calls}"), "-o"]).arg(trace);
    // A traced process would survive its tracer.
    command.args(["setpriv", "--pdeathsig=KILL"]);
    command.arg(program.get_program()).args(program.get_args());
    command
}

/// A successful call.
#[derive(Debug)]
pub enum Call {
    Create(PathBuf),
    /// A write to a file or socket, with the start of its data.
    Write(PathBuf, String),
    Truncate(PathBuf),
    Sync(PathBuf),
    /// A rename or a hard link.
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl Call {
    fn parse(line: &str) -> Option<Call> {
        let (call, result) = line.rsplit_once(" = ")?;
        let (name, arguments) = call.split_once('(').filter(|_| !result.starts_with('-'))?;
        let file = PathBuf::from(arguments.split(['<', '>']).nth(1).unwrap_or_default());
        let path = |index: usize| Some(file.join(arguments.split('"').nth(2 * index + 1)?));
        Some(match name {
            "open" | "openat" if arguments.contains("O_CREAT") => Call::Create(path(0)?),
            "mkdir" | "mkdirat" => Call::Create(path(0)?),
            "ftruncate" => Call::Truncate(file),
            "fsync" | "fdatasync" => Call::Sync(file),
            "rename" | "renameat" | "renameat2" | "link" | "linkat" => {
                Call::Rename(path(0)?, path(1)?)
            }
            "unlink" | "unlinkat" | "rmdir" => Call::Remove(path(0)?),
            _ if name.contains("write") || name.starts_with("send") => {
                Call::Write(file, arguments.into())
            }
            _ => return None,
        })
    }
}

/// Returns the calls of all threads. A sync counts when it returns, any other call when it begins.
pub fn calls(trace: &Path) -> Vec<Call> {
    let (text, mut unfinished) = (finished_lines(trace), HashMap::new());
    let mut calls: Vec<String> = Vec::new();
    for (thread, line) in text.lines().filter_map(|line| line.split_once(' ')) {
        let line = line.trim_start();
        if let Some(start) = line.strip_suffix(" <unfinished ...>") {
            unfinished.insert(thread, calls.len());
            calls.push(start.into());
        } else if let Some((name, rest)) = line.split_once(" resumed>") {
            let call = &mut calls[unfinished[thread]];
            call.push_str(rest);
            if name.ends_with("sync") {
                let sync = std::mem::take(call);
                calls.push(sync);
            }
        } else {
            calls.push(line.into());
        }
    }
    calls.iter().filter_map(|call| Call::parse(call)).collect()
}

/// What only the page cache has.
#[derive(Default)]
pub struct Unsynced {
    names: BTreeSet<PathBuf>,
    contents: BTreeSet<PathBuf>,
}

impl Unsynced {
    /// # Panics
    ///
    /// If a file or directory gets a new name before its contents are durable.
    pub fn apply(&mut self, call: &Call) {
        match call {
            Call::Create(path) => self.names.extend([path.clone()]),
            Call::Write(path, _) | Call::Truncate(path) => self.contents.extend([path.clone()]),
            Call::Sync(path) => {
                self.contents.remove(path);
                self.names.retain(|name| name.parent() != Some(path));
            }
            Call::Rename(from, to) => {
                self.names.remove(from);
                self.assert_durable(from, &format!("{call:?}"));
                self.names.insert(to.clone());
            }
            Call::Remove(path) => {
                self.names.remove(path);
                self.contents.remove(path);
            }
        }
    }

    /// Checks that a power cut would lose nothing that matters at or below a path.
    #[track_caller]
    pub fn assert_durable(&self, top: &Path, moment: &str) {
        for (part, paths) in [("name", &self.names), ("contents", &self.contents)] {
            let lost: Vec<_> =
                paths.iter().filter(|it| it.starts_with(top) && matters(it)).collect();
            assert!(lost.is_empty(), "{moment} precedes the sync of the {part} of {lost:?}");
        }
    }
}

/// Returns false for the files that hold only hints, and for a segment that is not in use yet.
pub fn matters(path: &Path) -> bool {
    let hints = ["lock", "clients", "committed", "contact", "next-log.tmp"];
    !hints.iter().any(|name| path.ends_with(name))
}
