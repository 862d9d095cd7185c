//! Decides when a running command is registered, when it is checked, and when it is stopped. No I/O.
//! Times count from the start of the command.
//!
//! Nothing here waits for the servers, so an outage delays neither a check nor the end of a drain.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::ServiceOptions;

/// Equal signals within this time of the first are copies of it. timeout(1) sends two, and our other
/// processes pass on what `pkill znode` or systemd sends them.
const COPY_TIME: Duration = Duration::from_millis(500);

/// When an entry is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Occasion {
    BeforeCommand,
    /// The command runs already, and its check has passed.
    FirstSuccess,
    /// The entry has existed before, and was removed by a failed check or with its session.
    Recovery,
}

/// Why an entry does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Outage,
    /// For example a full quota, a missing permission, or a name that stays taken.
    Refusal,
    /// Another client has deleted it.
    Deletion,
}

/// Returns whether a [`Registry`](super::Registry) tries again, instead of reporting a failure.
pub fn is_retried(occasion: Occasion, obstacle: Obstacle) -> bool {
    match (occasion, obstacle) {
        // That is how an operator takes a server off the list.
        (_, Obstacle::Deletion) => false,
        (Occasion::BeforeCommand, _) => false,
        (Occasion::FirstSuccess, Obstacle::Outage) => true,
        // It has never worked, so the command line may be wrong.
        (Occasion::FirstSuccess, Obstacle::Refusal) => false,
        (Occasion::Recovery, Obstacle::Outage | Obstacle::Refusal) => true,
    }
}

#[derive(Debug)]
pub enum Event {
    /// The time of [`Service::due`] has come. `output` is that of the running check.
    Due {
        output: String,
    },
    /// The check has ended.
    Checked {
        failure: Option<String>,
        output: String,
    },
    Added,
    /// The entry cannot be created, or has ended for good.
    Failed(String),
    /// A signal that stops the command has arrived, and was withheld.
    DrainRequested(Signal),
    /// All processes of the command have exited.
    Exited,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    StartCheck,
    KillCheck,
    Add(Occasion),
    Remove,
    /// Sends this signal to the command.
    Terminate(Signal),
    Say(String),
}

#[derive(Clone, Copy)]
enum Phase {
    /// The next check starts at this time.
    Pausing(Duration),
    /// A check runs. One that survives SIGKILL fails again at each deadline, and delays the next.
    Checking {
        deadline: Duration,
        is_killed: bool,
    },
    Draining {
        since: Duration,
        signal: Signal,
    },
    /// The checks are over, or there are none.
    Idle,
    /// The entry could never be created, so the command is being stopped.
    Refused,
}

pub struct Service<'a> {
    options: &'a ServiceOptions,
    phase: Phase,
    /// Whether the entry should exist.
    is_wanted: bool,
    /// Whether it was ever wanted, so that clients may know the address.
    was_wanted: bool,
    has_existed: bool,
    /// The checks that have failed in a row. A success that does not register the server is ignored,
    /// so a server that passes too seldom is reported, and only once.
    failures: u32,
    /// The checks that have passed since the last failure.
    successes: u32,
}

impl<'a> Service<'a> {
    /// Without a check, the entry exists from the start.
    pub fn new(options: &'a ServiceOptions) -> Service<'a> {
        let exists = options.check.is_none();
        Service {
            options,
            phase: if exists { Phase::Idle } else { Phase::Pausing(Duration::ZERO) },
            is_wanted: exists,
            was_wanted: exists,
            has_existed: exists,
            failures: 0,
            successes: 0,
        }
    }

    pub fn due(&self) -> Option<Duration> {
        match self.phase {
            Phase::Pausing(time) | Phase::Checking { deadline: time, .. } => Some(time),
            Phase::Draining { since, .. } => Some(since + self.drain()),
            Phase::Idle | Phase::Refused => None,
        }
    }

    pub fn is_refused(&self) -> bool {
        matches!(self.phase, Phase::Refused)
    }

    fn drain(&self) -> Duration {
        self.options.drain.unwrap_or_default()
    }

    pub fn step(&mut self, event: Event, now: Duration) -> Vec<Effect> {
        let ServiceOptions { check_interval, check_timeout, .. } = *self.options;
        let mut effects = Vec::new();
        match (event, self.phase) {
            (Event::Due { .. }, Phase::Pausing(_)) => {
                self.phase = Phase::Checking { deadline: now + check_timeout, is_killed: false };
                effects.push(Effect::StartCheck);
            }
            (Event::Due { output }, Phase::Checking { .. }) => {
                self.phase = Phase::Checking { deadline: now + check_timeout, is_killed: true };
                effects.push(Effect::KillCheck);
                let failure = format!("timed out after {} s", check_timeout.as_secs_f64());
                self.note_failure(&failure, &output, &mut effects);
            }
            (Event::Checked { failure, output }, Phase::Checking { is_killed, .. }) => {
                self.phase = Phase::Pausing(now + check_interval);
                match failure {
                    _ if is_killed => {}
                    Some(failure) => self.note_failure(&failure, &output, &mut effects),
                    None => self.note_success(&output, &mut effects),
                }
            }
            (Event::Added, _) => self.has_existed = true,
            (Event::Failed(reason), _) => self.give_up(&reason, &mut effects),

            (Event::DrainRequested(second), Phase::Draining { since, signal }) => {
                if second != signal {
                    self.end_drain(&[signal, second], &mut effects);
                } else if now >= since + COPY_TIME {
                    self.end_drain(&[signal], &mut effects);
                }
            }
            (Event::Due { .. }, Phase::Draining { signal, .. }) => {
                self.end_drain(&[signal], &mut effects);
            }
            (Event::DrainRequested(signal), _) => self.begin_drain(signal, now, &mut effects),
            (Event::Exited, Phase::Draining { .. }) => effects.push(Effect::Say(
                "the command has exited before the end of the drain (in a systemd unit, set \
                 KillMode=mixed)"
                    .into(),
            )),
            (Event::Due { .. } | Event::Checked { .. } | Event::Exited, _) => {}
        }
        effects
    }

    fn note_success(&mut self, output: &str, effects: &mut Vec<Effect>) {
        self.successes = self.successes.saturating_add(1);
        if !self.is_wanted && self.successes >= self.options.check_successes {
            self.is_wanted = true;
            self.was_wanted = true;
            let occasion =
                if self.has_existed { Occasion::Recovery } else { Occasion::FirstSuccess };
            effects.push(Effect::Add(occasion));
            effects.push(say("the check has passed; registering", output));
        }
        if self.is_wanted {
            self.failures = 0;
        }
    }

    fn note_failure(&mut self, failure: &str, output: &str, effects: &mut Vec<Effect>) {
        self.failures = self.failures.saturating_add(1);
        self.successes = 0;
        if self.failures == self.options.check_failures {
            let result = if self.is_wanted { "deregistering" } else { "not registered yet" };
            self.remove(effects);
            let times = match self.failures {
                1 => "once".into(),
                count => format!("{count} times"),
            };
            let message = format!("the check has failed {times} ({failure}); {result}");
            effects.push(say(&message, output));
        }
    }

    fn begin_drain(&mut self, signal: Signal, now: Duration, effects: &mut Vec<Effect>) {
        self.end_checks(effects);
        if self.was_wanted {
            self.phase = Phase::Draining { since: now, signal };
            let seconds = self.drain().as_secs_f64();
            effects.push(Effect::Say(format!("deregistering; {signal} follows in {seconds} s")));
        } else {
            effects.push(Effect::Terminate(signal));
        }
    }

    fn end_drain(&mut self, withheld: &[Signal], effects: &mut Vec<Effect>) {
        self.phase = Phase::Idle;
        effects.extend(withheld.iter().copied().map(Effect::Terminate));
    }

    /// Without a check, a refusal would have kept the command from starting.
    fn give_up(&mut self, reason: &str, effects: &mut Vec<Effect>) {
        self.end_checks(effects);
        if self.has_existed {
            let message = format!("no longer registered: {reason}; the command continues");
            effects.push(Effect::Say(message));
        } else {
            self.phase = Phase::Refused;
            effects.push(Effect::Say(format!("{reason}; stopping the command")));
            effects.push(Effect::Terminate(Signal::SIGTERM));
        }
    }

    /// Removes the entry for good.
    fn end_checks(&mut self, effects: &mut Vec<Effect>) {
        if let Phase::Checking { .. } = self.phase {
            effects.push(Effect::KillCheck);
        }
        self.phase = Phase::Idle;
        self.remove(effects);
    }

    fn remove(&mut self, effects: &mut Vec<Effect>) {
        if self.is_wanted {
            self.is_wanted = false;
            effects.push(Effect::Remove);
        }
    }
}

fn say(message: &str, output: &str) -> Effect {
    Effect::Say(match output {
        "" => message.into(),
        _ => format!("{message}; its output: {output}"),
    })
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal::{SIGQUIT, SIGTERM};

    use super::Effect::{Add, KillCheck, Remove, Say, StartCheck, Terminate};
    use super::Occasion::{FirstSuccess, Recovery};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn options(check: Option<&str>) -> ServiceOptions {
        ServiceOptions {
            check: check.map(Into::into),
            check_interval: 2 * SECOND,
            check_timeout: 5 * SECOND,
            check_successes: 1,
            check_failures: 3,
            drain: Some(30 * SECOND),
            stop_signal: None,
        }
    }

    fn tick(service: &mut Service) -> Vec<Effect> {
        service.step(Event::Due { output: String::new() }, service.due().unwrap())
    }

    fn finish(service: &mut Service, passes: bool) -> Vec<Effect> {
        let failure = (!passes).then(|| "exit status 1".into());
        service.step(Event::Checked { failure, output: "text".into() }, service.due().unwrap())
    }

    fn check(service: &mut Service, passes: bool) -> Vec<Effect> {
        assert_eq!(tick(service), [StartCheck]);
        finish(service, passes)
    }

    fn registered(options: &ServiceOptions) -> Service<'_> {
        let mut service = Service::new(options);
        assert!(matches!(check(&mut service, true)[..], [Add(FirstSuccess), Say(_)]));
        assert_eq!(service.step(Event::Added, SECOND), []);
        service
    }

    #[test]
    fn only_three_failures_in_a_row_remove_the_entry_and_each_change_is_logged_once() {
        let options = options(Some("check"));
        let mut service = registered(&options);
        for passes in [true, false, false, true, false, false] {
            assert_eq!(check(&mut service, passes), []);
        }
        let message =
            "the check has failed 3 times (exit status 1); deregistering; its output: text";
        assert_eq!(check(&mut service, false), [Remove, Say(message.into())]);
        assert_eq!(check(&mut service, false), []);
        assert!(matches!(check(&mut service, true)[..], [Add(Recovery), Say(_)]));
    }

    #[test]
    fn a_check_that_passes_too_seldom_registers_nothing_and_is_reported_once() {
        let options = ServiceOptions { check_successes: 2, ..options(Some("check")) };
        let mut service = Service::new(&options);
        let effects: Vec<_> = (0..20).flat_map(|run| check(&mut service, run % 2 == 0)).collect();
        assert!(matches!(&effects[..], [Say(message)] if message.contains("not registered yet")));
        assert_eq!(check(&mut service, true), []);
        assert!(matches!(check(&mut service, true)[..], [Add(FirstSuccess), Say(_)]));
        for passes in [false, false, true, false, false] {
            assert_eq!(check(&mut service, passes), []);
        }
        assert!(matches!(check(&mut service, false)[..], [Remove, Say(_)]));
    }

    #[test]
    fn a_check_that_never_passes_is_reported_and_needs_no_drain() {
        let options = options(Some("check"));
        let mut service = Service::new(&options);
        let effects: Vec<_> = (0..9).flat_map(|_| check(&mut service, false)).collect();
        assert!(matches!(&effects[..], [Say(message)] if message.contains("not registered yet")));
        assert_eq!(service.step(Event::DrainRequested(SIGTERM), SECOND), [Terminate(SIGTERM)]);
        assert_eq!(service.due(), None);
    }

    #[test]
    fn a_killed_check_fails_once_and_one_that_cannot_die_fails_at_each_deadline() {
        let options = options(Some("check"));
        let mut service = registered(&options);
        assert_eq!([tick(&mut service), tick(&mut service)], [[StartCheck], [KillCheck]]);
        assert_eq!(finish(&mut service, true), []);
        assert_eq!([tick(&mut service), tick(&mut service)], [[StartCheck], [KillCheck]]);
        assert!(matches!(tick(&mut service)[..], [KillCheck, Remove, Say(_)]));
    }

    #[test]
    fn a_drain_ends_on_time_whatever_a_late_check_says() {
        let options = options(Some("check"));
        let mut service = registered(&options);
        tick(&mut service);
        let effects = service.step(Event::DrainRequested(SIGQUIT), 9 * SECOND);
        assert!(matches!(effects[..], [KillCheck, Remove, Say(_)]));
        assert_eq!(finish(&mut service, true), []);
        assert_eq!(service.due(), Some(39 * SECOND));
        assert_eq!(tick(&mut service), [Terminate(SIGQUIT)]);
        assert_eq!(service.step(Event::Exited, 40 * SECOND), []);
    }

    #[test]
    fn a_second_signal_ends_the_drain_but_a_copy_of_the_first_does_not() {
        let options = options(None);
        let mut service = Service::new(&options);
        assert!(matches!(
            service.step(Event::DrainRequested(SIGTERM), SECOND)[..],
            [Remove, Say(_)]
        ));
        assert_eq!(service.step(Event::DrainRequested(SIGTERM), SECOND + COPY_TIME / 2), []);
        assert_eq!(
            service.step(Event::DrainRequested(SIGTERM), SECOND + COPY_TIME),
            [Terminate(SIGTERM)]
        );
        assert_eq!(service.due(), None);
    }

    #[test]
    fn another_signal_ends_the_drain_at_once_and_both_are_passed_on() {
        let options = options(None);
        let mut service = Service::new(&options);
        service.step(Event::DrainRequested(SIGQUIT), SECOND);
        let effects = service.step(Event::DrainRequested(SIGTERM), SECOND);
        assert_eq!(effects, [Terminate(SIGQUIT), Terminate(SIGTERM)]);
    }

    #[test]
    fn only_an_entry_that_has_never_existed_stops_the_command() {
        let options = options(Some("check"));
        let mut service = registered(&options);
        assert!(matches!(service.step(Event::Failed("".into()), SECOND)[..], [Remove, Say(_)]));
        assert_eq!((service.due(), service.is_refused()), (None, false));

        let mut service = Service::new(&options);
        check(&mut service, true);
        let effects = service.step(Event::Failed("".into()), SECOND);
        assert!(
            matches!(effects[..], [Remove, Say(_), Terminate(SIGTERM)]) && service.is_refused()
        );
    }
}
