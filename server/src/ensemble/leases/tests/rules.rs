//! The rules of leases. Each script begins at 1,000 ms.

use znodefs_core::zab::ServerId;

use super::Step::*;
use super::{Answer, EPOCH, Route, Rule, Step};

pub(super) const ALL: &[u32] = &[1, 2, 3];
const TURN: Step = Turn(ALL, ALL);
const QUORUM: Route = Route::Quorum(20);
const ELECTION: Route = Route::Election(ServerId(2));

/// Member 2 has followed at 1,000.
const LEADING: &[Step] = &[Accept(20), Lead, TURN];
/// The report of 1,000 is on its way to member 2. It names no session.
const FOLLOWING: &[Step] = &[Dial(20), Follow, Tick];
/// The answer to that report.
const FIRST: Answer =
    Answer { route: QUORUM, epoch: EPOCH, report: 1_000, age: 0, has_ended: false };

const fn report(echo: u64) -> Step {
    Reported { route: QUORUM, epoch: EPOCH, echo }
}

const fn answer(report: u64) -> Step {
    Answered(Answer { report, ..FIRST })
}

pub(super) fn all() -> impl Iterator<Item = &'static Rule> {
    [LEADER, LEARNER, SESSIONS, DISCONNECTIONS].into_iter().flatten()
}

/// When a quorum has followed, and which reports are answered.
const LEADER: &[Rule] = &[
    Rule {
        text: "an answer counts from the time of its ping",
        start: LEADING,
        script: &[At(1_100), Ping(20, 1), At(1_500), Pong(20, 1), TURN],
        effects: "quorum At(1100)",
        mutation: (0, &[At(1_500)]),
    },
    Rule {
        text: "a later ping does not date the answer to an earlier one",
        start: LEADING,
        script: &[At(1_100), Ping(20, 1), At(1_200), Ping(20, 2), Pong(20, 1), TURN],
        effects: "quorum At(1100)",
        mutation: (3, &[Pong(20, 1), Ping(20, 1)]),
    },
    Rule {
        text: "an old answer confirms no later ping",
        start: LEADING,
        script: &[At(1_100), Ping(20, 2), Pong(20, 1), TURN],
        effects: "",
        mutation: (2, &[Pong(20, 2)]),
    },
    Rule {
        text: "a report counts from the renewal that it echoes",
        start: LEADING,
        script: &[At(1_500), report(1_200)],
        effects: "quorum At(1200); answer on the quorum port, age 300",
        mutation: (1, &[report(1_500)]),
    },
    Rule {
        text: "an echo from the future counts from now",
        start: LEADING,
        script: &[At(1_500), report(9_000)],
        effects: "quorum At(1500); answer on the quorum port, age 0",
        mutation: (0, &[At(9_000)]),
    },
    Rule {
        text: "the answer takes the route of its report",
        start: LEADING,
        script: &[Reported { route: ELECTION, epoch: EPOCH, echo: 0 }],
        effects: "answer on the election port, age 0",
        mutation: (0, &[report(0)]),
    },
    Rule {
        text: "a report of another epoch gets no answer",
        start: LEADING,
        script: &[Reported { route: QUORUM, epoch: EPOCH - 1, echo: 0 }],
        effects: "",
        mutation: (0, &[report(0)]),
    },
    Rule {
        text: "a learner that was dropped gets no answer",
        start: LEADING,
        script: &[Lose(20), Reported { route: ELECTION, epoch: EPOCH, echo: 0 }],
        effects: "",
        mutation: (0, &[]),
    },
    Rule {
        text: "a leader that has stepped down does not answer",
        start: LEADING,
        script: &[Stop, report(0)],
        effects: "",
        mutation: (0, &[]),
    },
    Rule {
        text: "a minority confirms nothing",
        start: &[],
        script: &[Accept(20), Lead, Turn(&[1, 2, 3, 4, 5], ALL)],
        effects: "",
        mutation: (2, &[TURN]),
    },
    Rule {
        text: "an observer confirms nothing",
        start: LEADING,
        script: &[At(1_100), Accept(40), Turn(ALL, &[1, 2, 4])],
        effects: "",
        mutation: (2, &[Turn(&[1, 2, 4], &[1, 2, 4])]),
    },
    Rule {
        text: "a follower counts only once it is synced",
        start: LEADING,
        script: &[At(1_100), Accept(30), Turn(ALL, &[1, 2])],
        effects: "",
        mutation: (2, &[TURN]),
    },
    Rule {
        text: "a second connection counts only once it has replaced the first",
        start: LEADING,
        script: &[At(1_100), Accept(21), TURN],
        effects: "",
        mutation: (1, &[Lose(20), Accept(21)]),
    },
    Rule {
        text: "the only voter has unlimited leases",
        start: &[],
        script: &[Lead, Turn(&[1], &[1])],
        effects: "quorum Unlimited",
        mutation: (1, &[TURN]),
    },
    Rule {
        text: "they are limited from the moment at which it needs others",
        start: &[],
        script: &[Lead, Turn(&[1], &[1]), At(2_000), TURN],
        effects: "quorum At(2000)",
        mutation: (3, &[Turn(&[1], &[1])]),
    },
];

/// When and where a learner reports, and which answers it accepts.
const LEARNER: &[Rule] = &[
    Rule {
        text: "a new leader has confirmed nothing yet",
        start: &[],
        script: &[Dial(20), Follow],
        effects: "began, reports true; quorum Unconfirmed",
        mutation: (1, &[Lead]),
    },
    Rule {
        text: "what the former leader has confirmed does not count under the next",
        start: FOLLOWING,
        script: &[answer(1_000), Lose(20), Stop, Dial(30), Follow, Until(3_000)],
        effects: "disconnect at 1300 after 300",
        mutation: (4, &[]),
    },
    Rule {
        text: "a renewal counts from its report",
        start: FOLLOWING,
        script: &[At(1_500), answer(1_000)],
        effects: "quorum At(1000)",
        mutation: (1, &[answer(1_500)]),
    },
    Rule {
        text: "the quorum's age counts, also from before the start of the process",
        start: FOLLOWING,
        script: &[Answered(Answer { age: 1_300, ..FIRST })],
        effects: "quorum At(-300)",
        mutation: (0, &[Answered(Answer { age: 1_000, ..FIRST })]),
    },
    Rule {
        text: "a leader that no quorum has confirmed confirms nothing",
        start: FOLLOWING,
        script: &[Answered(Answer { age: u64::MAX, ..FIRST })],
        effects: "quorum Unconfirmed",
        mutation: (0, &[Answered(FIRST)]),
    },
    Rule {
        text: "a late renewal shortens no lease",
        start: FOLLOWING,
        script: &[Until(1_100), answer(1_100), answer(1_000)],
        effects: "quorum At(1100)",
        mutation: (1, &[]),
    },
    Rule {
        text: "a renewal of another epoch is ignored",
        start: FOLLOWING,
        script: &[Answered(Answer { epoch: EPOCH - 1, ..FIRST })],
        effects: "",
        mutation: (0, &[Answered(FIRST)]),
    },
    Rule {
        text: "a renewal for an earlier connection is ignored",
        start: FOLLOWING,
        script: &[Answered(Answer { route: ELECTION, report: 999, ..FIRST })],
        effects: "",
        mutation: (0, &[Answered(Answer { route: ELECTION, ..FIRST })]),
    },
    Rule {
        text: "a renewal for an earlier process, whose clock was ahead, is ignored",
        start: FOLLOWING,
        script: &[answer(5_000)],
        effects: "",
        mutation: (0, &[At(5_000), answer(5_000)]),
    },
    Rule {
        text: "a renewal from another member is ignored",
        start: FOLLOWING,
        script: &[Answered(Answer { route: Route::Election(ServerId(3)), ..FIRST })],
        effects: "",
        mutation: (0, &[Answered(FIRST)]),
    },
    Rule {
        text: "a report echoes the newest renewal, and needs one route while answers are prompt",
        start: FOLLOWING,
        script: &[answer(1_000), At(1_100), Tick],
        effects: "report 1100: sessions 0, echo 51000, routes 1",
        mutation: (0, &[]),
    },
    Rule {
        text: "reports also take the election link while the quorum connection is late",
        start: FOLLOWING,
        script: &[Answered(Answer { route: ELECTION, ..FIRST }), At(1_100), Tick],
        effects: "report 1100: sessions 0, echo 51000, routes 2",
        mutation: (0, &[Answered(FIRST)]),
    },
    Rule {
        text: "a report waits for most of the interval",
        start: FOLLOWING,
        script: &[At(1_074), Tick],
        effects: "",
        mutation: (0, &[At(1_075)]),
    },
];

/// Which sessions a learner reports, and which of them an answer renews.
const SESSIONS: &[Rule] = &[
    Rule {
        text: "a session is reported until an answer arrives",
        start: FOLLOWING,
        script: &[Heard, Until(1_100), At(1_200), Tick],
        effects: "report 1200: sessions 1, echo 0, routes 2",
        mutation: (1, &[Until(1_100), answer(1_100)]),
    },
    Rule {
        text: "a silent client's session is not reported again",
        start: FOLLOWING,
        script: &[Heard, Until(1_100), answer(1_100), At(1_200), Tick],
        effects: "report 1200: sessions 0, echo 51100, routes 1",
        mutation: (3, &[At(1_200), Heard]),
    },
    Rule {
        text: "a session is renewed from the time of the report",
        start: FOLLOWING,
        script: &[Heard, Until(1_200), answer(1_100)],
        effects: "renewed At(1100); quorum At(1100)",
        mutation: (2, &[answer(1_200)]),
    },
    Rule {
        text: "only a report that names a session renews it",
        start: FOLLOWING,
        script: &[Heard, Until(1_100), answer(1_000)],
        effects: "quorum At(1000)",
        mutation: (2, &[answer(1_100)]),
    },
    Rule {
        text: "the reports on their way renew a client that goes on sending",
        start: FOLLOWING,
        script: &[Heard, Until(1_200), Heard, answer(1_100), answer(1_200)],
        effects: "renewed At(1200); quorum At(1200)",
        mutation: (2, &[]),
    },
    Rule {
        text: "a session that has ended is not renewed",
        start: FOLLOWING,
        script: &[
            Heard,
            Until(1_100),
            Answered(Answer { report: 1_100, has_ended: true, ..FIRST }),
        ],
        effects: "quorum At(1100)",
        mutation: (2, &[answer(1_100)]),
    },
    Rule {
        text: "a local session needs no leader",
        start: FOLLOWING,
        script: &[Local, Heard, At(1_100), Tick],
        effects: "renewed At(1100); report 1100: sessions 0, echo 0, routes 2",
        mutation: (0, &[]),
    },
];

/// When a client whose timeout is 900 ms is sent to another member.
const DISCONNECTIONS: &[Rule] = &[
    Rule {
        text: "a client is disconnected when its lease ends",
        start: FOLLOWING,
        script: &[answer(1_000), Until(3_000)],
        effects: "disconnect at 1600 after 600",
        mutation: (0, &[]),
    },
    Rule {
        text: "so is a client of the leader",
        start: LEADING,
        script: &[Until(3_000)],
        effects: "disconnect at 1600 after 600",
        mutation: (0, &[Turn(&[1], &[1]), Until(3_000)]),
    },
    Rule {
        text: "the first round trip may take a third of the timeout, whatever the uptime",
        start: &[],
        script: &[Dial(20), Follow, Until(3_000)],
        effects: "disconnect at 1300 after 300",
        mutation: (1, &[At(0), Follow, At(1_000)]),
    },
    Rule {
        text: "an idle client that speaks again may wait for its renewal",
        start: FOLLOWING,
        script: &[Until(1_200), answer(1_200), Until(1_700), Heard, answer(1_700), Until(3_000)],
        effects: "disconnect at 2000 after 300",
        mutation: (4, &[]),
    },
    Rule {
        text: "a member that was paused first reads the answers in its sockets",
        start: FOLLOWING,
        script: &[At(5_000), Until(6_000)],
        effects: "disconnect at 5200 after 4200",
        mutation: (0, &[Follow, At(5_000)]),
    },
    Rule {
        text: "clients wait for a busy leader",
        start: FOLLOWING,
        script: &[Until(1_200), Busy(2), Until(3_000)],
        effects: "disconnect at 1400 after 400",
        mutation: (1, &[]),
    },
    Rule {
        text: "they do not wait for another busy member",
        start: FOLLOWING,
        script: &[Until(1_200), Busy(3), Until(3_000)],
        effects: "disconnect at 1300 after 300",
        mutation: (1, &[Busy(2)]),
    },
    Rule {
        text: "a member that does not serve leaves its clients to `quorum.holdClients`",
        start: FOLLOWING,
        script: &[Stop, Until(3_000)],
        effects: "",
        mutation: (0, &[]),
    },
];
