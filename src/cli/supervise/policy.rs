//! What `znode` does about each signal while it has a job, as one table. No I/O.
//!
//! The model is flock(1), which shares a process group with its job. `znode` gives the job its own
//! group, so it forwards signals in both directions: those that it receives go to the job, and
//! those that the terminal sends to the job go to the caller. `tests/cli/fs/differential.py`
//! compares the two, and lists the intended differences.

use nix::sys::signal::Signal::{
    self, SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU,
};

use super::signals::is_terminating;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Runs,
    /// Other processes of the job are left. The terminal is no longer theirs.
    HasExited,
}

/// Who has the controlling terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreground {
    NoTerminal,
    /// The process group of `znode`.
    Caller,
    Job,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// `znode` has received the signal.
    Received,
    /// It has done so with `--drain`, before the end of the drain. Has the value of `--stop-signal`.
    ReceivedBeforeDrain(Option<Signal>),
    /// The terminal has sent it to the group of the [witness](super::witness), for a keypress.
    Key,
    /// It has stopped the witness or the command, and is not SIGSTOP.
    Stopped,
    /// It has killed the command, and was neither received nor seen as a keypress.
    Killed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sends the signal to the job.
    Forward,
    /// Does so unless the job turns out to have it from systemd.
    ForwardUnlessSent,
    /// Withholds it until the [drain](super::registered) is over. It then counts as received.
    Drain,
    /// Sends it to the part of the job that is not in the group of the witness.
    ForwardToRest,
    /// Sends SIGTERM to the processes that the signal would miss.
    TerminateUnreached,
    /// Sends it to the other processes in our group, such as the calling script.
    SignalCaller,
    /// Dies of it in the end, whatever the job does. Only that makes bash end a script.
    DieLater,
    /// Takes the terminal back, and stops until we are continued. If our stop would let a session run
    /// out, it waits for that of the command.
    Stop,
    /// Does so together with the other processes in our group.
    StopWithCaller,
    /// Continues the job, with the terminal if it wants that and we have it.
    Resume,
    /// Gives the terminal to a job that has tried to use it, and continues the job.
    GiveTerminal,
}

pub fn actions(
    command: Command,
    foreground: Foreground,
    event: Event,
    signal: Signal,
) -> &'static [Action] {
    use Action::*;
    use Command::{HasExited, Runs};
    use Event::{Key, Killed, Received, ReceivedBeforeDrain, Stopped};
    use Foreground::{Caller, Job, NoTerminal};

    match (command, foreground, event, signal) {
        (_, _, ReceivedBeforeDrain(_), SIGTERM) => &[Drain],
        (_, NoTerminal, ReceivedBeforeDrain(_), SIGINT) => &[Drain],
        (_, _, ReceivedBeforeDrain(Some(named)), _) if signal == named => &[Drain],
        (_, _, ReceivedBeforeDrain(_), _) => actions(command, foreground, Received, signal),

        (_, _, Received, SIGCONT) => &[Resume],
        (Runs, _, Received, SIGTSTP) => &[Forward, Stop],
        (HasExited, _, Received, SIGTSTP) => &[Stop],
        (_, Caller, Received, SIGINT) => &[Forward, DieLater],
        (_, NoTerminal, Received, _) if is_terminating(signal) => &[ForwardUnlessSent],
        (_, _, Received, _) => &[Forward],

        (Runs, _, Key, SIGINT) => &[ForwardToRest, SignalCaller, DieLater],
        (Runs, _, Key, _) => &[ForwardToRest, SignalCaller],
        (Runs, Caller | Job, Stopped, SIGTTIN | SIGTTOU) => &[GiveTerminal],
        (Runs, _, Stopped, _) => &[ForwardToRest, StopWithCaller],

        // The witness is now in our group, so we have received the signal too.
        (HasExited, _, Key, _) => &[TerminateUnreached],
        (HasExited, _, Stopped, _) => &[],

        // The job has given the terminal away, as a nested `znode` does. Shells conclude the same.
        (_, Job, Killed, SIGINT) => &[SignalCaller, DieLater],
        (_, Job, Killed, SIGQUIT) => &[SignalCaller],
        (_, _, Killed, _) => &[],
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal::{SIGHUP, SIGUSR1, SIGUSR2, SIGWINCH};

    use super::Action::*;
    use super::Command::{HasExited, Runs};
    use super::Event::{Key, Killed, Received, ReceivedBeforeDrain, Stopped};
    use super::Foreground::{Caller, Job, NoTerminal, Other};
    use super::*;

    const ALWAYS: &[Command] = &[Runs, HasExited];
    const ANYWHERE: &[Foreground] = &[NoTerminal, Caller, Job, Other];
    const TERMINATING: &[Signal] = &[SIGINT, SIGTERM, SIGHUP, SIGQUIT];

    #[track_caller]
    fn check(
        commands: &[Command],
        foregrounds: &[Foreground],
        event: Event,
        signals: &[Signal],
        expected: &[Action],
    ) {
        for &command in commands {
            for &foreground in foregrounds {
                for &signal in signals {
                    let found = actions(command, foreground, event, signal);
                    assert_eq!(found, expected, "{command:?}, {foreground:?}, {signal}");
                }
            }
        }
    }

    #[test]
    fn fg_and_bg_resume_the_job() {
        check(ALWAYS, ANYWHERE, Received, &[SIGCONT], &[Resume]);
    }

    #[test]
    fn sigtstp_stops_the_job_and_znode() {
        check(&[Runs], ANYWHERE, Received, &[SIGTSTP], &[Forward, Stop]);
    }

    #[test]
    fn what_the_command_has_left_behind_is_not_stopped() {
        check(&[HasExited], ANYWHERE, Received, &[SIGTSTP], &[Stop]);
    }

    #[test]
    fn sigint_in_the_foreground_counts_as_the_key() {
        check(ALWAYS, &[Caller], Received, &[SIGINT], &[Forward, DieLater]);
    }

    #[test]
    fn a_service_may_have_its_terminating_signal_already() {
        check(ALWAYS, &[NoTerminal], Received, TERMINATING, &[ForwardUnlessSent]);
    }

    #[test]
    fn only_the_signals_that_stop_a_server_wait_for_the_drain() {
        for event in [ReceivedBeforeDrain(None), ReceivedBeforeDrain(Some(SIGWINCH))] {
            check(ALWAYS, ANYWHERE, event, &[SIGTERM], &[Drain]);
            check(ALWAYS, &[NoTerminal], event, &[SIGINT], &[Drain]);
            check(ALWAYS, &[NoTerminal], event, &[SIGQUIT, SIGHUP], &[ForwardUnlessSent]);
            check(ALWAYS, &[Caller], event, &[SIGINT], &[Forward, DieLater]);
            check(ALWAYS, &[Job, Other], event, &[SIGINT, SIGHUP, SIGUSR1], &[Forward]);
            check(ALWAYS, ANYWHERE, event, &[SIGCONT], &[Resume]);
        }
        for named in [SIGINT, SIGQUIT, SIGWINCH] {
            check(ALWAYS, ANYWHERE, ReceivedBeforeDrain(Some(named)), &[named], &[Drain]);
        }
    }

    #[test]
    fn other_signals_are_forwarded_at_once() {
        check(ALWAYS, ANYWHERE, Received, &[SIGUSR1, SIGUSR2, SIGWINCH], &[Forward]);
        check(ALWAYS, &[Job, Other], Received, TERMINATING, &[Forward]);
        check(ALWAYS, &[Caller], Received, &[SIGTERM, SIGHUP, SIGQUIT], &[Forward]);
    }

    #[test]
    fn the_interrupt_key_ends_the_calling_script() {
        check(&[Runs], ANYWHERE, Key, &[SIGINT], &[ForwardToRest, SignalCaller, DieLater]);
    }

    #[test]
    fn a_job_that_survives_the_quit_key_keeps_its_status() {
        check(&[Runs], ANYWHERE, Key, &[SIGQUIT], &[ForwardToRest, SignalCaller]);
    }

    #[test]
    fn a_job_in_the_foreground_gets_the_terminal_when_it_needs_it() {
        check(&[Runs], &[Caller, Job], Stopped, &[SIGTTIN, SIGTTOU], &[GiveTerminal]);
    }

    #[test]
    fn the_caller_stops_with_the_group_of_the_job() {
        let stop = &[ForwardToRest, StopWithCaller];
        check(&[Runs], ANYWHERE, Stopped, &[SIGTSTP], stop);
        check(&[Runs], &[Other], Stopped, &[SIGTTIN, SIGTTOU], stop);
    }

    #[test]
    fn a_key_after_the_command_ends_what_it_has_left_behind() {
        check(&[HasExited], ANYWHERE, Key, &[SIGINT, SIGQUIT], &[TerminateUnreached]);
    }

    #[test]
    fn a_death_by_the_signal_of_a_key_counts_as_that_key_if_the_job_had_the_terminal() {
        check(ALWAYS, &[Job], Killed, &[SIGINT], &[SignalCaller, DieLater]);
        check(ALWAYS, &[Job], Killed, &[SIGQUIT], &[SignalCaller]);
    }

    #[test]
    fn other_deaths_do_not_concern_the_caller() {
        check(ALWAYS, &[Job], Killed, &[SIGTERM, SIGHUP], &[]);
        check(ALWAYS, &[NoTerminal, Caller, Other], Killed, TERMINATING, &[]);
    }

    #[test]
    fn a_stop_after_the_command_is_not_handled_twice() {
        check(&[HasExited], ANYWHERE, Stopped, &[SIGTSTP, SIGTTIN, SIGTTOU], &[]);
    }
}
