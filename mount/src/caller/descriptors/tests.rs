//! Counts the reader's accesses to `/proc`, and compares its answers with full scans of real shells.

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use znodefs_mount_core::process::Opening;

use super::*;
use crate::caller::process::Proc;
use crate::caller::processes::Processes;
use crate::caller::thread::{find_open, has_closed};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reads {
    pub scans: usize,
    pub descriptors: usize,
    pub fdinfos: usize,
}

thread_local!(static READS: Cell<Reads> = Cell::default());

pub(super) fn count(add: impl FnOnce(&mut Reads)) {
    let mut reads = READS.get();
    add(&mut reads);
    READS.set(reads);
}

fn reads_of(ask: impl FnOnce()) -> Reads {
    READS.take();
    ask();
    READS.take()
}

/// Returns a new file with its device and inode.
fn new_file() -> (File, Option<u64>, InodeNo) {
    let file = tempfile::tempfile_in("/dev/shm").unwrap();
    let metadata = file.metadata().unwrap();
    (file, Some(metadata.dev()), InodeNo(metadata.ino()))
}

#[test]
fn a_scan_skips_sockets_and_the_next_search_reads_one_descriptor() {
    let _sockets: Vec<_> = (0..300).map(|_| UnixDatagram::unbound().unwrap()).collect();
    let (file, _, inode) = new_file();
    let own = ThreadId::main_of(std::process::id());

    let first = reads_of(|| assert_eq!(find_open(own, inode), Some(true)));
    assert!(first.descriptors > 300 && first.fdinfos <= first.descriptors - 300, "{first:?}");
    let second = reads_of(|| assert_eq!(find_open(own, inode), Some(true)));
    assert_eq!(second, Reads { scans: 0, descriptors: 1, fdinfos: 1 });

    drop(file);
    assert_eq!(reads_of(|| assert!(has_closed(own, inode))).scans, 1, "for all threads");
}

#[test]
fn a_question_about_many_files_scans_once_and_the_next_reads_only_these() {
    let files: Vec<_> = (0..100).map(|_| new_file()).collect();
    let ask = || {
        let mut scans = Scans::default();
        for (_, device, inode) in &files {
            assert_eq!(
                scans.count(ThreadId::main_of(std::process::id()), *device, *inode, 1),
                Some(1)
            );
        }
    };
    assert_eq!(reads_of(ask).scans, 1);
    assert_eq!(reads_of(ask), Reads { scans: 0, descriptors: 100, fdinfos: 100 });
}

#[test]
fn a_holder_that_receives_an_older_file_is_found_to_have_it() {
    let proc = Proc::default();
    let process = proc.lineage(ThreadId::main_of(std::process::id()))[0];
    let count = |device, inode| {
        let older = Opening { inode, thread: ThreadId(1), time: Duration::ZERO };
        proc.count_open_with(&mut Scans::default(), process, device, older, 1)
    };
    let (_own, device, own) = new_file();
    assert_eq!(count(device, own), Some(1));

    let (_received, _, received) = new_file();
    assert_eq!(reads_of(|| assert_eq!(count(device, own), Some(1))).scans, 0);
    assert_eq!(count(device, received), Some(1));
}

#[test]
fn nothing_is_known_of_a_process_that_proc_does_not_show() {
    for thread in [0, i32::MAX as u32].map(ThreadId) {
        HINTS.lock().put((thread, InodeNo(7)), 0);
        assert_eq!(find_open(thread, InodeNo(7)), None);
        assert_eq!(Scans::default().count(thread, None, InodeNo(7), 1), None);
    }
}

/// Nested shells that read the same input. The innermost runs the commands.
struct Shells {
    outermost: Child,
    output: BufReader<ChildStdout>,
    pids: Vec<u32>,
}

impl Shells {
    fn start(directory: &std::path::Path) -> Shells {
        let mut shell = Command::new("sh");
        shell.current_dir(directory).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut outermost = shell.spawn().unwrap();
        let output = BufReader::new(outermost.stdout.take().unwrap());
        let mut shells = Shells { pids: vec![outermost.id()], outermost, output };
        shells.run(":");
        shells
    }

    fn run(&mut self, command: &str) {
        writeln!(self.outermost.stdin.as_ref().unwrap(), "{command}; echo $$").unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        let innermost = line.trim().parse().unwrap();
        let outer = self.pids.iter().take_while(|pid| **pid != innermost).count();
        self.pids.splice(outer.., [innermost]);
    }
}

impl Drop for Shells {
    fn drop(&mut self) {
        // This closes the input, which ends all shells.
        let _ = self.outermost.wait();
    }
}

/// Returns a process's descriptors of a file, by stat(2) of each.
fn full_scan(thread: ThreadId, device: u64, inode: InodeNo) -> Vec<Descriptor> {
    let is_it = |number: &u32| {
        let file = std::fs::metadata(format!("/proc/{thread}/fd/{number}"));
        file.is_ok_and(|file| (file.dev(), file.ino()) == (device, inode.0))
    };
    let numbers = crate::caller::numbers_in(&format!("/proc/{thread}/fd"));
    numbers.filter(is_it).map(|number| Descriptor { thread, number }).collect()
}

/// Asks one of the questions about two processes, and compares the answer with full scans.
fn check(
    scans: &mut Scans,
    question: usize,
    [pid, other]: [ThreadId; 2],
    device: u64,
    inode: InodeNo,
) {
    let [own, others] = [pid, other].map(|pid| full_scan(pid, device, inode));
    let shares = |one: &Descriptor, all: &[Descriptor]| {
        all.iter().any(|other| other.is_same_file(*one) == Some(true))
    };
    let files = (0..own.len()).filter(|index| !shares(&own[*index], &own[..*index])).count();
    match question {
        0 => assert_eq!(find_open(pid, inode), Some(files > 0)),
        1..=3 => {
            let count = scans.count(pid, Some(device), inode, question);
            assert_eq!(count, Some(files.min(question)));
        }
        4 => assert_eq!(scans.count(pid, Some(device + 1), inode, 1), Some(0)),
        _ => {
            let is_other =
                |one: &Descriptor| own.iter().all(|own| own.is_same_file(*one) == Some(false));
            let is_apart = !others.is_empty() && others.iter().all(is_other);
            assert_eq!(scans.is_apart(pid, other, Some(device), inode), is_apart);
        }
    }
}

#[test]
fn the_reader_agrees_with_full_scans_while_descriptors_come_move_and_go() {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let files = ["0", "1", "2"]
        .map(|name| File::create(directory.path().join(name)).unwrap().metadata().unwrap());

    for seed in 0..10 {
        println!("seed {seed}");
        let mut draws = 0..;
        let mut below = |limit: usize| {
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            (hasher.hash_one((seed, draws.next())) % limit as u64) as usize
        };
        let mut shells = Shells::start(directory.path());
        for _ in 0..150 {
            let (number, source) = (3 + below(7), 3 + below(7));
            let innermost = shells.pids[shells.pids.len() - 1];
            let has_source = std::fs::exists(format!("/proc/{innermost}/fd/{source}")).unwrap();
            shells.run(&match below(10) {
                0 | 1 => format!("exec {number}< {}", below(files.len())),
                2 | 3 if has_source => format!("exec {number}<&{source}"),
                4 if has_source => format!("exec {number}<&{source} {source}<&-"),
                5 => format!("exec {number}<&0"),
                6 if shells.pids.len() < 4 => "sh -c 'echo $$; exec sh'".into(),
                7 if shells.pids.len() > 1 => "exit".into(),
                _ => format!("exec {number}<&-"),
            });

            for _ in 0..4 {
                let mut scans = Scans::default();
                for _ in 0..3 {
                    let pids = [(); 2].map(|()| ThreadId(shells.pids[below(shells.pids.len())]));
                    let file = &files[below(files.len())];
                    if below(8) == 0 {
                        // The hint of an earlier process with this PID.
                        HINTS.lock().put((pids[0], InodeNo(file.ino())), below(10) as u32);
                    }
                    check(&mut scans, below(8), pids, file.dev(), InodeNo(file.ino()));
                }
            }
        }
    }
}
