//! What users are told about a process that takes a lock. Only messages depend on it.

use procfs_core::process::{Stat, StatFlags};

use super::{Caller, inode_of, numbers_in, read_proc, stat_of};

/// Commands that create a lock for the script that runs them, and exit.
const TOOLS: [&str; 6] = ["mkdir", "ln", "mktemp", "dd", "sudo", "timeout"];

/// The maximum number of tools and subshells between a call and its script.
const DEPTH_MAX: usize = 8;

impl Caller {
    /// Returns `PID:PROGRAM` of the script for which the caller acts, or else of the caller.
    pub(crate) fn script(&self) -> Option<String> {
        let acts_for = |child: &Stat| {
            let is_tool = TOOLS.contains(&&*child.comm);
            let is_forked = child.flags & StatFlags::PF_FORKNOEXEC.bits() != 0;
            let parent = (is_tool || is_forked).then(|| stat_of(child.ppid as u32))?;
            parent.filter(|parent| is_tool || parent.comm == child.comm)
        };
        let own = if self.belongs_to(self.thread) { self.thread } else { self.process() };
        let script = std::iter::successors(stat_of(own), acts_for).take(DEPTH_MAX).last()?;
        Some(format!("{}:{}", script.pid, script.comm))
    }

    /// Returns whether the kernel itself keeps a lock for one of the caller's descriptors of an inode.
    /// `/proc/locks` omits a lock in a container once the `flock` that has taken it has exited.
    pub(crate) fn has_local_lock(&self, inode: u64) -> bool {
        numbers_in(&format!("/proc/{}/fdinfo", self.thread))
            .filter_map(|number| read_proc(self.thread, &format!("fdinfo/{number}")))
            .any(|text| inode_of(&text) == Some(inode) && text.contains("\nlock:"))
    }
}
