//! The keeper: the parent of a job, which ends it in time. Start with [`main`].
//!
//! As a subreaper it adopts all orphans, so the job has ended exactly when the keeper has no child.
//! It has one thread, and while the job runs it makes no call that a mount, a terminal or another
//! process could delay. It has its own process group, and the confirmations of the lock come to it
//! directly, so it also works while `znode` is stopped or dying. It stays in the session for as
//! long as the job needs job control, which an orphaned process group does not have.

mod job;
mod kill_switch;
mod relay;
mod watchdog;

use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::{Pid, getppid};
use rustix::net::RecvFlags;
use serde::de::DeserializeOwned;
use znodefs_client::recipe::boot_time;
use znodefs_common::program::handover::TERMINATION_GRACE;

use super::channel;
use super::process_tree::{Waited, describe, is_proc_ours, wait_for_any};
use super::protocol::{Extent, Notice, Order, Plan, Report};
use super::signals::is_terminating;
use job::Job;
use relay::{Reached, Relay};
use watchdog::{Step, Watchdog};

/// The time between attempts to kill the remaining processes.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// The time between SIGTERM and SIGKILL for daemons.
const DAEMON_GRACE: Duration = Duration::from_secs(5);
/// The time between checks whether only daemons are left. No event tells that a process has become one.
const DAEMON_INTERVAL: Duration = Duration::from_millis(250);
/// The longest sleep, if nothing is due.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// Meant for `znode`, as by the job's `kill $PPID`.
const PASSED_UP: [Signal; 6] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// What becomes of the processes that no forwarded signal ends.
#[derive(Clone, Copy)]
enum Remains {
    /// They keep the lock for as long as they run.
    Awaited,
    /// A terminating signal has arrived. Daemons may serve the other processes, so they get SIGTERM
    /// once nothing else is left.
    Dismissed,
    /// All have got SIGTERM.
    Terminated { kill_at: Duration },
}

struct Keeper {
    job: Job,
    extent: Extent,
    death_signal: Signal,
    relay: Relay,
    /// From the last [`Order::Continue`].
    round: u64,
    znode: Pid,
    /// The sockets are `None` once the other side has ended.
    orders: Option<OwnedFd>,
    notices: Option<OwnedFd>,
    signals: SignalFd,
    timer: TimerFd,
    /// Only for a job under a lock, from the order to start.
    watchdog: Option<Watchdog>,
    is_killing: bool,
    /// The processes that survive SIGKILL, as last reported.
    unkillable: Vec<Pid>,
    remains: Remains,
}

/// Runs in a [`fork`](super::fork) of `znode`.
pub fn main(plan: &Plan) {
    let orders = inherited(plan.orders);
    match Keeper::new(plan) {
        Ok(keeper) => Keeper { orders: Some(orders), ..keeper }.run(),
        Err(error) => channel::send(orders, &Report::NotStarted(error.to_string()), None),
    }
}

fn inherited(descriptor: RawFd) -> OwnedFd {
    // SAFETY: `znode` has left the descriptor open for this process, which takes it once.
    unsafe { OwnedFd::from_raw_fd(descriptor) }
}

/// Returns the next message that has arrived. Clears `socket` if the other side has ended.
fn next<T: DeserializeOwned>(socket: &mut Option<OwnedFd>) -> Option<T> {
    match channel::receive(socket.as_ref()?, RecvFlags::DONTWAIT) {
        Ok((message, _)) => return Some(message),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        Err(_) => *socket = None,
    }
    None
}

impl Keeper {
    fn new(plan: &Plan) -> io::Result<Keeper> {
        let znode = getppid();
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let job = Job::fork(plan, mask)?;
        let read =
            SigSet::from_iter(PASSED_UP.into_iter().chain([Signal::SIGCHLD, Signal::SIGCONT]));
        Ok(Keeper {
            job,
            extent: plan.extent,
            death_signal: plan.death_signal,
            relay: Relay::new(),
            round: 0,
            znode,
            orders: None,
            notices: plan.notices.map(inherited),
            signals: SignalFd::with_flags(&read, SfdFlags::SFD_NONBLOCK)?,
            timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::empty())?,
            watchdog: None,
            is_killing: false,
            unkillable: Vec::new(),
            remains: Remains::Awaited,
        })
    }

    fn run(mut self) {
        let (command, group) = (self.job.command.as_raw(), self.job.group.as_raw());
        self.report(&Report::Forked { command, group });
        loop {
            self.pass_signals_up();
            self.follow_orders();
            let has_ended = self.reap();
            if let Some(report) = self.job.result_of_start() {
                self.report(&report);
            }
            if has_ended {
                break;
            }
            self.watch_lock();
            self.end_processes();
            self.sleep();
        }

        // A signal to all processes of a service may have ended the job. `znode` must learn of it first.
        self.pass_signals_up();
        let status = self.job.status.map_or(libc::SIGKILL, ExitStatusExt::into_raw);
        let report = Report::Ended { status, is_lock_lost: self.is_lock_lost() };
        if let Some(socket) = &self.orders {
            channel::send(socket, &report, None);
        }
    }

    fn report(&self, report: &Report) {
        if let Some(socket) = &self.orders {
            channel::offer(socket, report);
        }
    }

    fn is_lock_lost(&self) -> bool {
        self.watchdog.as_ref().is_some_and(Watchdog::has_intervened)
    }

    fn pass_signals_up(&mut self) {
        while let Ok(Some(received)) = self.signals.read_signal() {
            let Ok(signal) = Signal::try_from(received.ssi_signo.cast_signed()) else { continue };
            self.relay.note_received(signal, boot_time());
            if PASSED_UP.contains(&signal) && !self.relay.holds(signal) && getppid() == self.znode {
                let _ = kill(self.znode, signal);
            }
        }
    }

    fn follow_orders(&mut self) {
        while let Some(order) = next(&mut self.orders) {
            match order {
                Order::Start(variables) => {
                    self.job.variables = variables;
                    match self.notices {
                        None => self.job.start(),
                        Some(_) => self.watchdog = Some(Watchdog::new(boot_time())),
                    }
                }
                Order::Signal { number, reached } => {
                    let Ok(signal) = Signal::try_from(number) else { continue };
                    let reached =
                        reached.map(Pid::from_raw).map_or(Reached::Nobody, Reached::Group);
                    self.relay.pass(signal, reached, boot_time());
                }
                Order::Continue { round } => {
                    self.round = round;
                    self.relay.pass(Signal::SIGCONT, Reached::Nobody, boot_time());
                }
                Order::SignalUnlessSent(number) => {
                    let Ok(signal) = Signal::try_from(number) else { continue };
                    self.relay.hold(signal, boot_time());
                }
                Order::TerminateUnreached(number) => {
                    let Ok(signal) = Signal::try_from(number) else { continue };
                    self.job.terminate_unreached(signal);
                }
                Order::Dismiss => self.dismiss(),
                Order::LeaveSession => self.job.leave_session(),
                Order::Kill => self.is_killing = true,
            }
            self.forward_due_signals();
        }
        self.forward_due_signals();
        if self.orders.is_none() && !self.is_killing {
            self.outlive_znode();
        }
    }

    fn forward_due_signals(&mut self) {
        while let Some((signal, reached)) = self.relay.take(boot_time()) {
            match reached {
                Reached::Nobody => self.job.signal_groups(signal, None),
                Reached::Group(group) => self.job.signal_groups(signal, Some(group)),
                Reached::Service => self.job.signal_outside_service(signal),
            }
            if is_terminating(signal) {
                self.dismiss();
            }
        }
    }

    fn dismiss(&mut self) {
        self.job.continue_if_stopped();
        if matches!(self.remains, Remains::Awaited) {
            self.remains = Remains::Dismissed;
        }
    }

    /// Ends the job, since `znode` has died.
    fn outlive_znode(&mut self) {
        match &mut self.watchdog {
            Some(watchdog) => watchdog.note(Notice::Ending("znode has ended".into()), boot_time()),
            None if matches!(self.remains, Remains::Terminated { .. }) => {}
            // Its processes cannot be found, so only the death signal is left.
            None if !is_proc_ours() => super::fork::exit(),
            None if self.job.has_begun() && self.death_signal != Signal::SIGKILL => {
                self.job.terminate_all();
                self.extent = Extent::All;
                self.remains = Remains::Terminated { kill_at: boot_time() + TERMINATION_GRACE };
            }
            None => self.is_killing = true,
        }
    }

    /// Returns whether the job has ended.
    fn reap(&mut self) -> bool {
        let was_running = self.job.status.is_none();
        loop {
            match wait_for_any(libc::WUNTRACED) {
                Waited::Child(pid, status)
                    if pid == self.job.command && self.job.status.is_none() =>
                {
                    match status.stopped_signal() {
                        Some(signal) => self.report(&Report::Stopped { signal, round: self.round }),
                        None => self.job.status = Some(status),
                    }
                }
                Waited::Child(..) => {}
                Waited::Running => break,
                Waited::NoChildren => return true,
            }
        }

        if self.job.status.is_none() {
            return false;
        }
        // A job that is being ended leaves nothing behind.
        if self.extent == Extent::Command && !self.is_lock_lost() && !self.is_killing {
            return true;
        }
        if was_running {
            self.report(&Report::Outlived);
        }
        false
    }

    fn watch_lock(&mut self) {
        let Some(watchdog) = &mut self.watchdog else { return };
        while let Some(notice) = next(&mut self.notices) {
            watchdog.note(notice, boot_time());
        }
        if self.notices.is_none() {
            watchdog.note(Notice::Ending("the helper process has ended".into()), boot_time());
        }

        match watchdog.step(boot_time()) {
            None => {}
            Some(Step::Start) => self.job.start(),
            Some(Step::Terminate(message)) => {
                self.job.terminate_all();
                self.report(&Report::Losing(message));
            }
            Some(Step::Kill(message)) => {
                self.is_killing = true;
                self.report(&Report::Losing(message));
            }
        }
    }

    fn end_processes(&mut self) {
        if self.is_killing {
            let unkillable = self.job.signal_all(Signal::SIGKILL);
            return self.report_unkillable(unkillable);
        }
        match self.remains {
            Remains::Dismissed if let Some(daemons) = self.job.sole_daemons() => {
                self.report(&Report::Dismissing(format!(
                    "sent SIGTERM to process {}, which the command has left running; SIGKILL \
                     follows in {} s",
                    describe(&daemons),
                    DAEMON_GRACE.as_secs()
                )));
                self.job.terminate_all();
                self.remains = Remains::Terminated { kill_at: boot_time() + DAEMON_GRACE };
            }
            Remains::Terminated { kill_at } if kill_at <= boot_time() => {
                self.job.signal_all(Signal::SIGKILL);
            }
            Remains::Awaited | Remains::Dismissed | Remains::Terminated { .. } => {}
        }
    }

    /// Names the processes that survive SIGKILL. Does so again only after all named ones have
    /// exited, since a script may start new ones all the time.
    fn report_unkillable(&mut self, unkillable: Vec<Pid>) {
        if unkillable.is_empty() || unkillable.iter().any(|pid| self.unkillable.contains(pid)) {
            return;
        }
        self.report(&Report::Losing(format!(
            "cannot kill process {}: operation not permitted; the command may run beside the next \
             holder (kill it as root; next time, put sudo before znode, not before the command)",
            describe(&unkillable)
        )));
        self.unkillable = unkillable;
    }

    /// Waits for a message, a signal or the next deadline.
    fn sleep(&self) {
        let now = boot_time();
        let again = now + KILL_INTERVAL;
        let due = [
            self.watchdog.as_ref().and_then(Watchdog::due),
            self.is_killing.then_some(again),
            self.relay.due(),
            match self.remains {
                Remains::Awaited => None,
                Remains::Dismissed => self.job.status.map(|_| now + DAEMON_INTERVAL),
                Remains::Terminated { kill_at } => Some(kill_at.max(again)),
            },
        ];
        let due = due.into_iter().flatten().min().unwrap_or(now + IDLE_INTERVAL);
        // Cannot fail with a valid time. It also clears an earlier expiry.
        let _ =
            self.timer.set(Expiration::OneShot(due.into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME);

        let sources = [
            Some(self.signals.as_fd()),
            Some(self.timer.as_fd()),
            self.orders.as_ref().map(AsFd::as_fd),
            self.notices.as_ref().filter(|_| self.watchdog.is_some()).map(AsFd::as_fd),
            self.job.gate(),
        ];
        let sources = sources.into_iter().flatten();
        let mut sources: Vec<_> = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        // After a failure, the caller finds nothing to do and tries again.
        let _ = poll(&mut sources, PollTimeout::NONE);
    }
}
