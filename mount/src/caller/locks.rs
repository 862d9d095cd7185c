//! Describes the process that takes a lock, for holder names and warnings. No locking decision
//! depends on it.

use std::collections::HashSet;

use procfs_core::process::{Stat, StatFlags};

use super::{Caller, descriptors, is_in_proc, numbers_in, stat_of};
use crate::kernel::{InodeNo, ThreadId};

/// Commands that create a lock for the script that runs them, and exit.
const TOOLS: [&str; 6] = ["mkdir", "ln", "mktemp", "dd", "sudo", "timeout"];

/// The maximum number of tools and subshells between a call and its script.
const DEPTH_MAX: usize = 8;

impl Caller {
    /// Returns `PID:PROGRAM` of the script for which the caller acts, or else of the caller.
    pub(crate) fn script(&self) -> Option<String> {
        // A tool acts for its parent, and so does a subshell: a fork with its parent's name.
        let acts_for = |child: &Stat| {
            let is_tool = TOOLS.contains(&&*child.comm);
            let is_forked = child.flags & StatFlags::PF_FORKNOEXEC.bits() != 0;
            let parent =
                (is_tool || is_forked).then(|| stat_of(ThreadId::main_of(child.ppid as u32)))?;
            parent.filter(|parent| is_tool || parent.comm == child.comm)
        };
        let guess = self.thread.as_pid();
        let own = if self.belongs_to(guess) { guess } else { self.process() };
        let script = std::iter::successors(stat_of(ThreadId::main_of(own)), acts_for)
            .take(DEPTH_MAX)
            .last()?;
        Some(format!("{}:{}", script.pid, script.comm))
    }

    /// Returns the inodes of the caller's descriptors for which the kernel itself keeps a lock.
    /// `/proc/locks` omits a lock in a container once the `flock` that has taken it has exited.
    pub(crate) fn local_locks(self) -> HashSet<InodeNo> {
        if !is_in_proc(self.thread) {
            return HashSet::new();
        }
        let Ok(all) = descriptors::scan(self.thread) else { return HashSet::new() };
        all.flatten().filter(|open| open.has_lock).filter_map(|open| open.inode).collect()
    }
}

/// A script's process and its process group. Background jobs stay in that group when the script ends.
#[derive(Clone, Copy)]
pub(crate) struct Job {
    group: i32,
    /// The process's start time and PID, which order processes by age.
    start: (u64, i32),
}

impl Job {
    pub(crate) fn of(process: Caller) -> Option<Job> {
        stat_of(process.thread)
            .map(|stat| Job { group: stat.pgrp, start: (stat.starttime, stat.pid) })
    }

    /// Returns `PID:PROGRAM` of a younger process of the group that has lost its parent.
    pub(crate) fn find_orphan(self) -> Option<String> {
        let is_orphan = |stat: &Stat| {
            stat.pgrp == self.group
                && stat.state != 'Z'
                && (stat.starttime, stat.pid) > self.start
                && (stat.ppid == 1
                    || stat_of(ThreadId::main_of(stat.ppid as u32))
                        .is_some_and(|parent| parent.session != stat.session))
        };
        let orphan =
            numbers_in("/proc").map(ThreadId::main_of).filter_map(stat_of).find(is_orphan)?;
        Some(format!("{}:{}", orphan.pid, orphan.comm))
    }
}
