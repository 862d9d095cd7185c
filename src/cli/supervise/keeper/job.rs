//! The processes of a job, as their keeper sees them: forks the first one, and signals all.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::unistd::{ForkResult, Pid, fork, getpgid, getppid, getsid, setpgid};

use super::kill_switch::KillSwitch;
use crate::cli::supervise::fork::exit;
use crate::cli::supervise::process_tree::{
    children, descendants, ignores, is_in_group, numbers_in, signal_all,
};
use crate::cli::supervise::protocol::{Extent, LateVariables, Plan, Report};

/// A stopped process handles SIGTERM only after it is continued.
const TERMINATION: [Signal; 2] = [Signal::SIGTERM, Signal::SIGCONT];

pub struct Job {
    /// The PID of the first process, and its process group.
    pub group: Pid,
    /// Set when the first process is reaped. The kernel may then reuse its PID.
    pub status: Option<ExitStatus>,
    /// The process group of `znode`.
    caller: Pid,
    pub variables: LateVariables,
    /// A line with `variables` lets the first process run the program. It answers with an error, or
    /// closes the socket.
    gate: Option<UnixStream>,
    is_gate_open: bool,
    _kill_switch: Option<KillSwitch>,
}

impl Job {
    /// Forks the first process, with the signal mask `mask`. It waits for [`Job::start`].
    ///
    /// Then closes the descriptors that only the job needs. Each close may wait for a mount, and so
    /// must precede the job. The process must have a single thread.
    pub fn fork(plan: &Plan, mask: SigSet) -> io::Result<Job> {
        prctl::set_child_subreaper(true)?;
        let caller = getpgid(Some(getppid()))?;
        let (gate, other_end) = UnixStream::pair()?;
        // SAFETY: no other thread exists, so the child may do anything.
        let ForkResult::Parent { child } = (unsafe { fork() })? else {
            drop(gate);
            let Err(error) = run_program(plan, &other_end, mask);
            let _ = (&other_end).write_all(error.to_string().as_bytes());
            exit();
        };
        drop(other_end);
        setpgid(child, child)?;

        let kept = [Some(plan.orders), plan.notices, plan.locked_file, Some(gate.as_raw_fd())];
        close(numbers_in("/proc/self/fd").into_iter().filter(|fd| !kept.contains(&Some(*fd))));
        // The working directory would keep its mount busy.
        std::env::set_current_dir("/")?;

        gate.set_nonblocking(true)?;
        let kill_switch = (plan.death_signal == Signal::SIGKILL).then(|| KillSwitch::new(child));
        Ok(Job {
            group: child,
            status: None,
            caller,
            variables: Vec::new(),
            gate: Some(gate),
            is_gate_open: false,
            _kill_switch: kill_switch.transpose()?,
        })
    }

    pub fn start(&mut self) {
        self.is_gate_open = true;
        if let Some(gate) = &mut self.gate {
            // Fails if a signal has ended the process, whose status then says so.
            let _ = gate.write_all(format!("{}\n", serde_json::json!(self.variables)).as_bytes());
        }
    }

    pub fn has_begun(&self) -> bool {
        self.is_gate_open
    }

    /// Returns the descriptor that is ready when [`Job::result_of_start`] is.
    pub fn gate(&self) -> Option<BorrowedFd<'_>> {
        self.gate.as_ref().filter(|_| self.is_gate_open).map(AsFd::as_fd)
    }

    /// Returns `Started` or `NotStarted`, once.
    pub fn result_of_start(&mut self) -> Option<Report> {
        let mut reason = [0; 256];
        let length = match self.gate.as_mut().filter(|_| self.is_gate_open)?.read(&mut reason) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            length => length.unwrap_or(0),
        };
        self.gate = None;
        let reason = String::from_utf8_lossy(&reason[..length]).into_owned();
        Some(if length == 0 { Report::Started } else { Report::NotStarted(reason) })
    }

    pub fn signal_group(&self, signal: Signal) {
        let is_member = |process: &Pid| is_in_group(*process, self.group);
        if self.status.is_none() || descendants(Pid::this()).iter().any(is_member) {
            let _ = killpg(self.group, signal);
        }
    }

    /// Returns the processes that this user may not signal.
    pub fn signal_all(&self, signal: Signal) -> Vec<Pid> {
        signal_all(&children(Pid::this()), signal, self.caller)
    }

    pub fn terminate_all(&self) {
        for signal in TERMINATION {
            self.signal_all(signal);
        }
    }

    /// Sends SIGTERM to the processes that `signal` to the job's group would miss: its background jobs, and
    /// the orphans in other groups, as under timeout(1). Daemons are left alone.
    pub fn terminate_unreached(&self, signal: Signal) {
        let mut background = descendants(Pid::this());
        background.retain(|&process| is_in_group(process, self.group) && ignores(process, signal));
        let mut outside = children(Pid::this());
        outside.retain(|&orphan| !is_in_group(orphan, self.group) && !is_daemon(orphan));

        for signal in TERMINATION {
            for process in &background {
                let _ = kill(*process, signal);
            }
            signal_all(&outside, signal, self.caller);
        }
    }

    /// Returns the job's daemons, if nothing else is left of it.
    pub fn sole_daemons(&self) -> Option<Vec<Pid>> {
        let orphans = self.status.map(|_| children(Pid::this()))?;
        orphans.iter().copied().all(is_daemon).then_some(orphans)
    }
}

/// A daemon is a process that has left the session.
fn is_daemon(process: Pid) -> bool {
    getsid(Some(process)) != getsid(None)
}

/// The life of the first process, up to its program.
fn run_program(plan: &Plan, gate: &UnixStream, mask: SigSet) -> io::Result<!> {
    let withheld = plan.locked_file.filter(|_| plan.extent == Extent::Command);
    close([Some(plan.orders), plan.notices, withheld].into_iter().flatten());
    prctl::set_pdeathsig(plan.death_signal)?;
    mask.thread_set_mask()?;
    // Fails if the keeper has died, perhaps before the death signal was set.
    let mut line = String::new();
    BufReader::new(gate).read_line(&mut line)?;
    let variables: LateVariables = serde_json::from_str(&line)?;

    let (program, arguments) = plan.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    Err(command.args(arguments).envs(plan.environment.iter().cloned()).envs(variables).exec())
}

fn close(descriptors: impl Iterator<Item = RawFd>) {
    for descriptor in descriptors {
        // SAFETY: these descriptors are inherited, and nothing in this process uses them.
        unsafe { libc::close(descriptor) };
    }
}
