//! Describes the process that takes a lock, and finds the background jobs that keep running after
//! that process has exited.

use std::collections::HashSet;

use nix::errno::Errno;
use nix::unistd::{Pid, getpgid};
use procfs_core::process::{Stat, StatFlags};
use znodefs_common::program::helper::JOB_KEEPER;
use znodefs_mount_core::kernel::{InodeNo, RawPid, ThreadId};
use znodefs_mount_core::process::{Job, TICK};

use super::thread::process_of;
use super::{descriptors, is_in_proc, is_thread_of, numbers_in, stat_of, status_of};

/// Commands that create a lock for the script that runs them, and exit.
const TOOLS: [&str; 6] = ["mkdir", "ln", "mktemp", "dd", "sudo", "timeout"];

/// The maximum number of tools and subshells between a call and its script.
const DEPTH_MAX: usize = 8;

pub(super) fn script(thread: ThreadId) -> Option<String> {
    // A tool acts for its parent, and so does a subshell: a fork with its parent's name.
    let acts_for = |child: &Stat| {
        let is_tool = TOOLS.contains(&&*child.comm);
        let is_forked = child.flags & StatFlags::PF_FORKNOEXEC.bits() != 0;
        let parent =
            (is_tool || is_forked).then(|| stat_of(ThreadId::main_of(child.ppid as u32)))?;
        parent.filter(|parent| is_tool || parent.comm == child.comm)
    };
    let guess = thread.as_pid();
    let own = if is_thread_of(guess, thread) { guess } else { process_of(thread) };
    let script =
        std::iter::successors(stat_of(ThreadId::main_of(own)), acts_for).take(DEPTH_MAX).last()?;
    Some(format!("{}:{}", script.pid, script.comm))
}

pub(super) fn local_locks(thread: ThreadId) -> HashSet<InodeNo> {
    // `/proc/locks` omits a lock in a container once the `flock` that has taken it has exited.
    if !is_in_proc(thread) {
        return HashSet::new();
    }
    let Ok(all) = descriptors::scan(thread) else { return HashSet::new() };
    all.flatten().filter(|open| open.has_lock).filter_map(|open| open.inode).collect()
}

pub(crate) fn job_of(script: ThreadId) -> Option<Job> {
    let script = stat_of(script)?;
    let ticks = znodefs_client::recipe::boot_time().as_millis() / TICK.as_millis();
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    let last_pid = load.split_whitespace().last()?.parse().ok()?;
    let parent = (!leads_its_group(&script)).then_some(script.ppid);
    Some(Job { group: script.pgrp, parent, start: (ticks as u64, last_pid) })
}

/// The group of a job of `znode` has no leader, so its command counts as one. PIDs are assigned in a
/// cycle, and only that of the command lies between those of its keeper and its group.
fn leads_its_group(process: &Stat) -> bool {
    let after_parent = |pid: i32| pid.wrapping_sub(process.ppid).cast_unsigned();
    let has_keeper = || {
        stat_of(ThreadId::main_of(process.ppid as u32))
            .is_some_and(|it| it.comm == JOB_KEEPER.title)
    };
    process.pid == process.pgrp
        || (after_parent(process.pid) < after_parent(process.pgrp) && has_keeper())
}

/// Returns whether the processes from the script's parent up to the group's leader still run.
/// Otherwise their children are orphans too, and look like the script's.
fn are_callers_running(job: Job) -> bool {
    let of = |pid: i32| stat_of(ThreadId::main_of(pid as u32));
    job.parent.is_none_or(|parent| {
        std::iter::successors(of(parent), |child| of(child.ppid))
            .take_while(|caller| caller.pgrp == job.group && caller.state != 'Z')
            .any(|caller| leads_its_group(&caller))
    })
}

/// Returns a younger process of the group that has lost its parent.
pub(crate) fn find_orphan(job: Job) -> Option<RawPid> {
    // An orphan's parent is process 1 of a namespace, or a subreaper such as systemd, the keeper of a
    // job, or `znode` after its keeper. One in the group has children of its own there.
    let is_reaper = |parent: i32, session| {
        let thread = ThreadId::main_of(parent as u32);
        let pids = status_of(thread).and_then(|status| status.nspid).unwrap_or_default();
        let Some(stat) = stat_of(thread) else {
            // A keeper exits together with its command.
            return getpgid(Some(Pid::from_raw(parent))) == Err(Errno::ESRCH);
        };
        let is_ours = [JOB_KEEPER.title, "znode"].contains(&&*stat.comm);
        stat.pgrp != job.group && (pids.last() == Some(&1) || stat.session != session || is_ours)
    };
    let is_orphan = |stat: &Stat| {
        stat.state != 'Z'
            && (stat.starttime, stat.pid) > job.start
            && is_reaper(stat.ppid, stat.session)
    };
    // getpgid(2) never waits, unlike a read of a stranger's `stat`.
    let group = Ok(Pid::from_raw(job.group));
    let members =
        numbers_in("/proc").filter(|pid| getpgid(Some(Pid::from_raw(*pid as i32))) == group);
    let orphan = members.map(ThreadId::main_of).filter_map(stat_of).find(is_orphan)?;
    are_callers_running(job).then_some(orphan.pid as RawPid)
}
