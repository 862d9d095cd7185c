//! Runs the table of [`rules`]. Each rule has a script, the effects of its last step, and a mutation.
//! As for Zab, a mutation changes what goes into the state machine, which then acts as if it lacked
//! the rule. The script must notice that.

mod rules;

use std::sync::Arc;

use hashbrown::HashMap;
use znodefs_core::session_tracker::SessionTracker;
use znodefs_core::zab::{Ensemble, QuorumVerifier, ServerId};
use znodefs_wire::{SessionId, Zxid};

use super::*;
use crate::link::message::{Renewal, Report};
use crate::shared::connection::{Connection, ConnectionId, Phase};

const EPOCH: u32 = 5;
const SESSION: SessionId = SessionId(7);

/// An input of member 1. Its timer has an interval of 100 ms, and it expects a ping every 80.
/// Connections 20 to 29 are those with member 2, and so on.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The time jumps there.
    At(u64),
    /// The time passes until then, with a tick whenever one is due. Only disconnections are shown.
    Until(u64),
    Tick,
    Accept(u64),
    Dial(u64),
    Lose(u64),
    /// A connection, and the number of a ping.
    Ping(u64, u64),
    Pong(u64, u64),
    Busy(u32),
    Lead,
    Follow,
    Stop,
    /// A turn with these voters, and these synced members.
    Turn(&'static [u32], &'static [u32]),
    /// The only client sends something. Its timeout is 900 ms.
    Heard,
    /// Its session is a local one.
    Local,
    /// A report that the learner has sent at 33, and that echoes a time of the leader.
    Reported {
        route: Route,
        epoch: u32,
        echo: u64,
    },
    Answered(Answer),
}

/// A renewal. The leader's clock is 50,000 ms ahead.
#[derive(Clone, Copy, Debug)]
struct Answer {
    route: Route,
    epoch: u32,
    report: u64,
    age: u64,
    has_ended: bool,
}

struct Rule {
    text: &'static str,
    start: &'static [Step],
    script: &'static [Step],
    effects: &'static str,
    /// The position of a step in the script, and what the state machine gets in its place.
    mutation: (usize, &'static [Step]),
}

struct Member {
    keeper: LeaseKeeper,
    now_ms: u64,
    connections: HashMap<SessionId, Arc<Connection>>,
    local: SessionTracker,
}

impl Member {
    fn new() -> Member {
        let peer = "127.0.0.1:1".parse().unwrap();
        let connection = Connection::new(ConnectionId(1), peer, 0, 0, Arc::default());
        connection.outbox().phase = Phase::Established;
        connection.outbox().timeout_ms = 900;
        Member {
            keeper: LeaseKeeper::new(80, 800),
            now_ms: 1_000,
            connections: [(SESSION, Arc::new(connection))].into(),
            local: SessionTracker::new(100),
        }
    }

    /// Takes a step, and describes its effects.
    fn take(&mut self, step: Step) -> Vec<String> {
        match step {
            Step::At(now_ms) => self.now_ms = now_ms,
            Step::Heard => self.connections[&SESSION].last_heard.set(self.now_ms),
            Step::Local => self.local.add(SESSION, 900, self.now_ms),
            Step::Until(end_ms) => {
                let mut effects = self.take(Step::Tick);
                while let Some(due_ms) = self.keeper.deadline().filter(|due_ms| *due_ms <= end_ms) {
                    self.now_ms = due_ms;
                    effects.extend(self.take(Step::Tick));
                }
                effects.retain(|effect| effect.starts_with("disconnect"));
                return effects;
            }
            _ => return self.step(step).into_iter().map(|effect| self.execute(effect)).collect(),
        }
        Vec::new()
    }

    fn step(&mut self, step: Step) -> Vec<Effect> {
        let (voters, synced) = match step {
            Step::Turn(voters, synced) => (voters, synced),
            _ => (rules::ALL, rules::ALL),
        };
        let [voters, synced] =
            [voters, synced].map(|ids| ids.iter().copied().map(ServerId).collect::<Vec<_>>());
        let quorum = QuorumVerifier::Single(Ensemble::new(Zxid::ZERO, voters, []));
        let voters = Voters { own: ServerId(1), quorum: &quorum, synced: &synced };
        let connected = |connection, outgoing| Event::Connected {
            connection,
            peer: ServerId(connection as u32 / 10),
            outgoing,
        };
        let event = match step {
            Step::Tick => {
                Event::Tick(Clients { connections: &self.connections, local: &self.local })
            }
            Step::Accept(connection) => connected(connection, false),
            Step::Dial(connection) => connected(connection, true),
            Step::Lose(connection) => Event::Disconnected(connection),
            Step::Ping(connection, sequence) => Event::PingSent { connection, sequence },
            Step::Pong(connection, sequence) => Event::PingReceived { connection, sequence },
            Step::Busy(peer) => Event::Heartbeat(ServerId(peer)),
            Step::Lead => Event::Serving { leads: true, epoch: Epoch(EPOCH) },
            Step::Follow => Event::Serving { leads: false, epoch: Epoch(EPOCH) },
            Step::Stop => Event::NotServing,
            Step::Turn(..) => Event::Voters(voters),
            Step::Reported { route, epoch, echo } => {
                let sessions = vec![(SESSION, 900)];
                let report =
                    Report { epoch: Epoch(epoch), sent_ms: 33, renewal_ms: echo, sessions };
                Event::Message { route, message: LeaseMessage::Report(report), voters }
            }
            Step::Answered(Answer { route, epoch, report, age, has_ended }) => {
                let renewal = Renewal {
                    epoch: Epoch(epoch),
                    sent_ms: 50_000 + report,
                    report_ms: report,
                    quorum_age_ms: age,
                    ended: Vec::from_iter(has_ended.then_some(SESSION)),
                };
                Event::Message { route, message: LeaseMessage::Renewal(renewal), voters }
            }
            Step::At(_) | Step::Until(_) | Step::Heard | Step::Local => unreachable!("{step:?}"),
        };
        let mut effects = Vec::new();
        self.keeper.step(self.now_ms, event, &mut effects);
        effects
    }

    /// Executes an effect on the client's connection, and describes it.
    fn execute(&self, effect: Effect) -> String {
        match effect {
            Effect::Began { reports } => {
                self.connections[&SESSION].begin_lease(reports, self.now_ms);
                format!("began, reports {reports}")
            }
            Effect::Ended => "ended".into(),
            Effect::Quorum(start) => format!("quorum {start:?}"),
            Effect::Renewed(connection, start) => {
                connection.renewed.set(start);
                format!("renewed {start:?}")
            }
            Effect::Disconnect { connections, unconfirmed_ms } => {
                for connection in &connections {
                    connection.close();
                }
                format!("disconnect at {} after {unconfirmed_ms}", self.now_ms)
            }
            Effect::Round(None) => "round".into(),
            Effect::Round(Some((routes, Report { sent_ms, renewal_ms, sessions, .. }))) => {
                let (count, routes) = (sessions.len(), routes.len());
                format!("report {sent_ms}: sessions {count}, echo {renewal_ms}, routes {routes}")
            }
            Effect::Answer { route, sessions, renewal } => {
                assert_eq!(sessions, [(SESSION, 900)]);
                assert_eq!((renewal.report_ms, renewal.sent_ms), (33, self.now_ms));
                let link = if matches!(route, Route::Quorum(_)) { "quorum" } else { "election" };
                format!("answer on the {link} port, age {}", renewal.quorum_age_ms)
            }
        }
    }
}

/// Returns the effects of the last step.
fn run(parts: &[&[Step]]) -> String {
    let (mut member, mut effects) = (Member::new(), Vec::new());
    for step in parts.concat() {
        effects = member.take(step);
    }
    effects.join("; ")
}

#[test]
fn each_rule_holds() {
    let results = rules::all().map(|rule| (rule, run(&[rule.start, rule.script])));
    let broken = results.filter(|(rule, effects)| rule.effects != effects);
    assert_eq!(Vec::from_iter(broken.map(|(rule, effects)| (rule.text, effects))), []);
}

#[test]
fn the_mutation_of_each_rule_is_caught() {
    for &Rule { text, start, script, effects, mutation: (position, steps) } in rules::all() {
        let mutated = run(&[start, &script[..position], steps, &script[position + 1..]]);
        assert_ne!(mutated, effects, "{text}");
    }
}
