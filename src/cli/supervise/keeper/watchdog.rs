//! Decides when a job under a lock starts, gets SIGTERM and gets SIGKILL. No I/O: times are those of
//! `boot_time`, which keeps running while the machine sleeps, as the servers' clocks do.

use std::time::Duration;

use znodefs_common::program::handover::TERMINATION_GRACE;

use crate::cli::supervise::protocol::{Notice, Term};

/// How long a job that may start waits for a recent confirmation of its lock.
const START_TIMEOUT: Duration = Duration::from_secs(5);

const NO_ANSWER: &str = "no answer from the servers, the session may expire";

/// Each step but `Start` has a message for the user.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Start,
    Terminate(String),
    Kill(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Starting { give_up_at: Duration },
    Running,
    Terminated,
    Killed,
}

pub struct Watchdog {
    stage: Stage,
    term: Term,
    /// Why the lock ends whatever the term says, and when the job must be gone.
    end: Option<(String, Duration)>,
}

impl Watchdog {
    pub fn new(now: Duration) -> Watchdog {
        let term = Term { terminate_at: Duration::ZERO, kill_at: Duration::ZERO };
        Watchdog { stage: Stage::Starting { give_up_at: now + START_TIMEOUT }, term, end: None }
    }

    pub fn note(&mut self, notice: Notice, now: Duration) {
        match notice {
            Notice::Confirmed(term) => self.term = term,
            Notice::Ending(reason) => {
                self.end.get_or_insert((format!("lock lost: {reason}"), now + TERMINATION_GRACE));
            }
            Notice::Lost(reason) => self.end = Some((format!("lock lost: {reason}"), now)),
        }
    }

    /// Returns whether the job was ended, or kept from starting, because of its lock.
    pub fn has_intervened(&self) -> bool {
        matches!(self.stage, Stage::Terminated | Stage::Killed)
    }

    fn kill_at(&self) -> Duration {
        self.end.as_ref().map_or(self.term.kill_at, |(_, at)| self.term.kill_at.min(*at))
    }

    /// Returns when to call [`Watchdog::step`] at the latest.
    pub fn due(&self) -> Option<Duration> {
        match self.stage {
            Stage::Starting { give_up_at } => Some(give_up_at),
            Stage::Running => Some(self.term.terminate_at),
            Stage::Terminated => Some(self.kill_at()),
            Stage::Killed => None,
        }
    }

    pub fn step(&mut self, now: Duration) -> Option<Step> {
        let is_ending = self.end.is_some();
        let reason = self.end.as_ref().map_or(NO_ANSWER, |(reason, _)| reason.as_str());
        let (stage, step) = match self.stage {
            Stage::Starting { .. } if !is_ending && self.term.is_recent(now) => {
                (Stage::Running, Step::Start)
            }
            Stage::Starting { give_up_at } if is_ending || now >= give_up_at => {
                (Stage::Killed, Step::Kill(format!("{reason}; the command does not run")))
            }
            Stage::Running | Stage::Terminated if now >= self.kill_at() => {
                (Stage::Killed, Step::Kill(format!("{reason}; killing the command")))
            }
            Stage::Running if is_ending || now >= self.term.terminate_at => {
                let left = (self.kill_at() - now).as_secs_f64();
                let message = format!(
                    "{reason}; sent SIGTERM to the command, SIGKILL follows in {left:.1} s"
                );
                (Stage::Terminated, Step::Terminate(message))
            }
            Stage::Starting { .. } | Stage::Running | Stage::Terminated | Stage::Killed => {
                return None;
            }
        };
        self.stage = stage;
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use znodefs_client::recipe::lease::Lease;

    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// SIGTERM is due 20 s later, and SIGKILL 25 s later.
    fn confirmed(seconds: u64) -> Notice {
        Notice::Confirmed(Lease::new(at(seconds), at(30)).into())
    }

    fn running() -> Watchdog {
        let mut watchdog = Watchdog::new(at(100));
        watchdog.note(confirmed(100), at(100));
        assert_eq!(watchdog.step(at(100)), Some(Step::Start));
        watchdog
    }

    /// Returns the times of SIGTERM and SIGKILL, if nothing more happens from `now` on.
    fn signals(mut watchdog: Watchdog, now: u64) -> (Option<u64>, u64) {
        let (mut now, mut terminated) = (at(now), None);
        loop {
            match watchdog.step(now) {
                Some(Step::Terminate(_)) => terminated = Some(now.as_secs()),
                Some(Step::Kill(_)) => return (terminated, now.as_secs()),
                step => assert_eq!(step, None),
            }
            now = watchdog.due().unwrap();
        }
    }

    #[test]
    fn sigterm_comes_first_unless_the_lock_may_be_gone() {
        let ending = || Notice::Ending(String::new());
        let lost = || Notice::Lost(String::new());
        for (notices, now, expected) in [
            (vec![], 101, (Some(120), 125)),
            (vec![confirmed(105)], 106, (Some(125), 130)),
            (vec![], 126, (None, 126)),
            (vec![ending()], 101, (Some(101), 103)),
            (vec![ending(), confirmed(101)], 101, (Some(101), 103)),
            (vec![ending()], 124, (Some(124), 125)),
            (vec![lost(), ending()], 101, (None, 101)),
            (vec![ending(), lost()], 101, (None, 101)),
        ] {
            let mut watchdog = running();
            let case = format!("{notices:?} at {now}");
            for notice in notices {
                watchdog.note(notice, at(now));
            }
            assert_eq!(signals(watchdog, now), expected, "{case}");
        }
    }

    #[test]
    fn a_job_starts_only_under_a_recent_confirmation() {
        let waiting = || {
            let mut watchdog = Watchdog::new(at(115));
            watchdog.note(confirmed(100), at(115));
            assert_eq!(watchdog.step(at(115)), None);
            watchdog
        };
        assert_eq!(signals(waiting(), 115), (None, 120));
        let mut watchdog = waiting();
        watchdog.note(confirmed(115), at(116));
        assert_eq!(watchdog.step(at(116)), Some(Step::Start));
    }
}
