//! Job control: carries out what the [`policy`] says about a signal, and moves the terminal.

use nix::sys::signal::{Signal, raise};
use nix::unistd::{Pid, getpgrp, getsid};

use super::{ChildCommand, Stage};
use crate::cli::supervise::policy::{self, Action, Command, Event, Foreground};
use crate::cli::supervise::process_tree::{is_in_group, is_proc_ours, is_stopped};
use crate::cli::supervise::protocol::Order;
use crate::cli::supervise::signals;
use crate::cli::supervise::terminal::Terminal;
use crate::cli::supervise::witness::{Key, Witness};

/// A signal, and the call that stops us with it.
pub(super) type Stop = (Signal, fn(Signal));

impl ChildCommand {
    pub(super) fn command_state(&self) -> Command {
        if self.stage == Stage::Running { Command::Runs } else { Command::HasExited }
    }

    pub(super) fn foreground(&self) -> Foreground {
        self.terminal.as_ref().map_or(Foreground::NoTerminal, Terminal::foreground)
    }

    /// Withholds the signals that stop a server, until [`ChildCommand::terminate`].
    pub fn drain_first(&mut self, stop_signal: Option<Signal>) {
        self.received = Event::ReceivedBeforeDrain(stop_signal);
    }

    /// Passes a signal on, as if it had just arrived, and withholds no later one.
    pub fn terminate(&mut self, signal: Signal) {
        self.received = Event::Received;
        self.react(self.command_state(), Event::Received, signal);
        if !signals::is_terminating(signal) {
            self.order(&Order::Dismiss);
        }
    }

    pub(super) fn react(&mut self, command: Command, event: Event, signal: Signal) {
        self.react_in(self.group, command, event, signal);
    }

    /// The key that has ended the command may be read after its exit, so the group tells the state.
    pub(super) fn react_to_key(&mut self, (signal, group): Key) {
        let command = if group == getpgrp() { Command::HasExited } else { Command::Runs };
        self.react_in(group, command, Event::Key, signal);
    }

    /// `group` is where the witness was at the time.
    fn react_in(&mut self, group: Pid, command: Command, event: Event, signal: Signal) {
        let actions = policy::actions(command, self.foreground(), event, signal);
        if !actions.is_empty() {
            self.exit.note(signal);
        }
        let number = signal as i32;
        for action in actions {
            match action {
                Action::Forward => self.order(&Order::Signal { number, reached: None }),
                Action::ForwardUnlessSent => self.order(&Order::SignalUnlessSent(number)),
                Action::Drain => self.drain_request = Some(signal),
                Action::ForwardToRest => {
                    self.order(&Order::Signal { number, reached: Some(group.as_raw()) });
                }
                Action::TerminateUnreached => self.order(&Order::TerminateUnreached(number)),
                Action::SignalCaller => {
                    // The caller's shell takes the terminal next, and we must not take it from that.
                    if self.stage == Stage::Ended {
                        self.take_terminal();
                    }
                    signals::signal_own_group(signal);
                }
                Action::DieLater => self.exit.is_interrupted = true,
                Action::Stop => self.stop_or_defer((signal, signals::stop)),
                Action::StopWithCaller => self.stop_or_defer((signal, signals::stop_own_group)),
                Action::Resume => {
                    self.offer_terminal();
                    self.continue_job();
                }
                Action::GiveTerminal => {
                    self.expects_late_stop = true;
                    self.give_terminal();
                    self.follow_command();
                    self.continue_job();
                }
            }
        }
    }

    pub(super) fn continue_job(&mut self) {
        self.deferred_stop = None;
        self.round += 1;
        self.order(&Order::Continue { round: self.round });
    }

    pub(super) fn resume_witness(&self) {
        if let Some(witness) = &self.witness {
            witness.resume();
        }
    }

    fn stop_or_defer(&mut self, stop: Stop) {
        // A signal that we have forwarded comes back through the witness.
        let stop = self.deferred_stop.take().unwrap_or(stop);
        let is_running =
            self.stage == Stage::Running && is_proc_ours() && !is_stopped(self.command);
        if self.holds_session && is_running {
            self.deferred_stop = Some(stop);
            self.resume_witness();
        } else {
            self.stop(stop);
        }
    }

    fn stop(&mut self, (signal, stop): Stop) {
        self.round += 1;
        self.take_terminal();
        stop(signal);
        // If the witness has stopped for the same reason, that is over too.
        self.resume_witness();

        let is_orphaned = self.terminal.is_some() && signals::is_group_orphaned();
        self.expects_late_stop = is_orphaned;
        if signal == Signal::SIGTSTP {
            // The kernel may have discarded our stop, but not that of the job. The job is not continued
            // at once, since `kill %1` has sent a SIGTERM that must come first.
            let _ = raise(Signal::SIGCONT);
        } else if is_orphaned {
            // As our child, the witness would keep the job's group from being orphaned.
            self.dismiss_witness();
            self.order(&Order::LeaveSession);
        }
    }

    /// The command may have stopped alone, or before the witness. Both count as a stop of the group.
    pub(super) fn react_to_stop(&mut self, signal: Signal, round: u64) {
        let is_new = round == self.round;
        if is_new && signal != Signal::SIGSTOP && self.witness.is_some() {
            self.react(Command::Runs, Event::Stopped, signal);
        } else if is_new && let Some(stop) = self.deferred_stop.take() {
            self.stop(stop);
        } else {
            self.undo_needless_stop(signal);
        }
    }

    /// Continues a command that would not have stopped in our process group.
    fn undo_needless_stop(&mut self, signal: Signal) {
        let is_late = signal == Signal::SIGSTOP && self.expects_late_stop;
        if is_late {
            self.expects_late_stop = false;
        }
        if is_late || (signal == Signal::SIGTSTP && signals::is_group_orphaned()) {
            self.continue_job();
        }
    }

    /// Gives the terminal to a command that wants it, if we are in the foreground.
    pub(super) fn offer_terminal(&mut self) {
        if self.stage == Stage::Running && self.terminal.as_ref().is_some_and(Terminal::is_wanted) {
            self.give_terminal();
        }
    }

    fn give_terminal(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.hand_over(self.group);
        }
    }

    fn take_terminal(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
        }
    }

    /// Lets the terminal follow a command that has formed a process group, as in `timeout 60 vi`.
    /// Returns whether it has moved.
    pub(super) fn follow_command(&mut self) -> bool {
        let must_move = self.foreground() == Foreground::Job
            && self.group != self.command
            && is_in_group(self.command, self.command)
            && getsid(Some(self.command)) == getsid(None);
        if must_move {
            self.group = self.command;
            // Move the terminal first, or Ctrl-C could reach an empty group.
            self.give_terminal();
            if let Some(witness) = &self.witness {
                witness.move_to(self.group);
            }
        }
        must_move
    }

    /// Takes the terminal for good from the processes that the command has left behind.
    pub(super) fn end_job_control(&mut self) {
        self.take_terminal();
        if let Some(witness) = &self.witness {
            witness.move_to(getpgrp());
            self.order(&Order::LeaveSession);
        }
    }

    pub(super) fn dismiss_witness(&mut self) {
        for key in self.witness.take().map(Witness::dismiss).unwrap_or_default() {
            self.react_to_key(key);
        }
    }
}
