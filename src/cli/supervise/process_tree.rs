//! The processes of a command, read from /proc: its process group and all descendants.
//!
//! The process group alone is not enough. Shells with job control and timeout(1) put children into
//! groups of their own, and daemons leave the session.

use std::collections::HashSet;

use nix::errno::Errno;
use nix::sys::prctl::get_child_subreaper;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getpid};
use procfs_core::FromRead;
use procfs_core::process::{Stat, StatFlags};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProcessInfo {
    pid: Pid,
    parent: Pid,
    group: Pid,
    is_zombie: bool,
}

/// Identifies the processes of a command.
#[derive(Clone, Debug)]
pub struct ProcessTree {
    /// The process group of the command, which is also the PID of its first process.
    pub group: Pid,
    /// Children of this process that are older than the command and do not belong to it.
    pub earlier_children: Vec<Pid>,
}

impl ProcessTree {
    /// Returns the running processes, including the first one.
    pub fn running(&self) -> Vec<Pid> {
        if self.has_ended() {
            return Vec::new();
        }
        members(&processes(), self, getpid())
    }

    /// Returns true if that is certain without reading all processes. In this order, since the first
    /// process leaves its children to us as it exits.
    fn has_ended(&self) -> bool {
        let is_known = |child: &Pid| *child == self.group || self.earlier_children.contains(child);
        get_child_subreaper() == Ok(true)
            && !is_running_child(self.group)
            && listed_children().is_some_and(|children| children.iter().all(is_known))
    }

    /// Returns whether processes are left, and none of them can run its program again.
    pub fn is_dying(&self) -> bool {
        let running = self.running();
        !running.is_empty() && running.into_iter().all(is_dying)
    }

    pub fn signal_group(&self, signal: Signal) {
        // Fails only if no process is left in the group.
        let _ = killpg(self.group, signal);
    }

    /// Kills all processes found now. Repeat it until none is running: a process that is being
    /// forked may be missed. Returns those that this user may not signal, as after sudo(8).
    pub fn kill(&self) -> Vec<Pid> {
        self.signal_group(Signal::SIGKILL);
        let mut running = self.running();
        // With hidepid, /proc does not show the processes of other users.
        if running.is_empty() && is_running_child(self.group) {
            running.push(self.group);
        }
        running.retain(|pid| kill(*pid, Signal::SIGKILL) == Err(Errno::EPERM));
        running
    }
}

/// The kernel turns a fatal signal into a pending SIGKILL, until the process begins to exit.
fn is_dying(pid: Pid) -> bool {
    Stat::from_file(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        let is_killed = stat.signal & (1 << (libc::SIGKILL - 1)) != 0;
        is_killed || stat.flags & StatFlags::PF_EXITING.bits() != 0
    })
}

fn is_running_child(pid: Pid) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::Pid(pid), flags) == Ok(WaitStatus::StillAlive)
}

/// Returns `PID (PROGRAM)`, or only the PID if /proc does not show the process.
pub fn describe(pid: Pid) -> String {
    match Stat::from_file(format!("/proc/{pid}/stat")) {
        Ok(stat) => format!("{pid} ({})", stat.comm),
        Err(_) => pid.to_string(),
    }
}

/// Returns the children of this process.
pub fn own_children() -> Vec<Pid> {
    if let Some(children) = listed_children() {
        return children;
    }
    let own = getpid();
    processes().into_iter().filter(|process| process.parent == own).map(|child| child.pid).collect()
}

/// Returns the children of this process, zombies included, if the kernel lists them.
fn listed_children() -> Option<Vec<Pid>> {
    let mut children = Vec::new();
    for thread in std::fs::read_dir("/proc/self/task").ok()? {
        let list = std::fs::read_to_string(thread.ok()?.path().join("children")).ok()?;
        for pid in list.split_whitespace() {
            children.push(Pid::from_raw(pid.parse().ok()?));
        }
    }
    Some(children)
}

/// Returns the running processes among `all` that belong to a command. `ancestor` started the
/// command and adopts its orphans.
fn members(all: &[ProcessInfo], tree: &ProcessTree, ancestor: Pid) -> Vec<Pid> {
    let descendants = family(all, &[ancestor], &tree.earlier_children);
    let belongs = |process: &&ProcessInfo| {
        let is_member = process.group == tree.group || descendants.contains(&process.pid);
        process.pid != ancestor && !process.is_zombie && is_member
    };
    all.iter().filter(belongs).map(|process| process.pid).collect()
}

/// Returns these processes and their descendants.
pub fn with_descendants(roots: &[Pid]) -> HashSet<Pid> {
    family(&processes(), roots, &[])
}

/// Returns `roots` and their descendants among `all`, without the branches of `excluded`.
fn family(all: &[ProcessInfo], roots: &[Pid], excluded: &[Pid]) -> HashSet<Pid> {
    let mut family: HashSet<Pid> = roots.iter().copied().collect();
    // A child can have a lower PID than its parent, so repeat until no process is added.
    loop {
        let known = family.len();
        let children = all
            .iter()
            .filter(|process| family.contains(&process.parent) && !excluded.contains(&process.pid));
        let children: Vec<Pid> = children.map(|process| process.pid).collect();
        family.extend(children);
        if family.len() == known {
            return family;
        }
    }
}

/// Returns whether this process adopts orphans and all its children have exited.
fn has_no_descendants() -> bool {
    // Without `WEXITED`, only children that still run count.
    let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    get_child_subreaper() == Ok(true)
        && waitid(Id::All, flags | WaitPidFlag::__WALL) == Err(Errno::ECHILD)
}

/// Returns the processes of the machine, unless none can be a descendant: reading them takes longer
/// than taking a lock.
fn processes() -> Vec<ProcessInfo> {
    if has_no_descendants() {
        return Vec::new();
    }
    let pids = numbers_in("/proc").into_iter();
    pids.filter_map(|pid| {
        // Fails if the process has exited since.
        let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
        Some(ProcessInfo {
            pid: Pid::from_raw(pid),
            parent: Pid::from_raw(stat.ppid),
            group: Pid::from_raw(stat.pgrp),
            is_zombie: matches!(stat.state, 'Z' | 'X'),
        })
    })
    .collect()
}

/// Returns the numeric names in a directory of /proc, such as PIDs or descriptors.
pub fn numbers_in(directory: &str) -> Vec<i32> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32, group: i32) -> ProcessInfo {
        let [pid, parent, group] = [pid, parent, group].map(Pid::from_raw);
        ProcessInfo { pid, parent, group, is_zombie: false }
    }

    fn member_pids(all: &[ProcessInfo]) -> Vec<i32> {
        let (group, earlier_children) = (Pid::from_raw(20), vec![Pid::from_raw(15)]);
        let tree = ProcessTree { group, earlier_children };
        members(all, &tree, Pid::from_raw(10)).into_iter().map(Pid::as_raw).collect()
    }

    #[test]
    fn job_control_groups_orphans_and_daemons_belong_to_the_command() {
        let all = [
            process(10, 1, 10),
            process(20, 10, 20),
            // Run by timeout(1) in a group of its own; its parent has a higher PID.
            process(11, 22, 22),
            process(22, 20, 22),
            // An orphan of the group, adopted by init.
            process(23, 1, 20),
            // A daemon adopted by the ancestor, and its child.
            process(25, 10, 25),
            process(26, 25, 25),
            // Not part of the command.
            process(15, 10, 10),
            process(16, 15, 10),
            process(9, 1, 9),
        ];
        assert_eq!(member_pids(&all), [20, 11, 22, 23, 25, 26]);
    }

    #[test]
    fn zombies_are_not_running() {
        let all = [process(10, 1, 10), ProcessInfo { is_zombie: true, ..process(20, 10, 20) }];
        assert_eq!(member_pids(&all), [0; 0]);
    }
}
