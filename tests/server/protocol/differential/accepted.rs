//! The accepted differences, and the summary by which they are recognized.

use std::collections::BTreeMap;
use std::fmt;

use znodefs::ErrorCode;
use znodefs::wire::{MultiResult, Request, Response};

use super::step::{Call, Step};
use super::subject::{Answer, Observation, Reply};

const LIST: &str = include_str!("accepted.txt");

/// A difference in a few words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub operation: String,
    pub expected: String,
    pub actual: String,
    /// Whether the step changed nothing on both servers.
    pub both_failed: bool,
}

/// The list, with the number of times that each entry applied.
pub struct Accepted {
    entries: BTreeMap<[&'static str; 3], (&'static str, u64)>,
    /// The watches on hidden znodes that only `znoded` has kept.
    kept_watches: u64,
}

impl Accepted {
    /// Parses the list, with the entries for ZooKeeper 3.8 only if `is_old`.
    pub fn load(is_old: bool) -> Accepted {
        let lines = LIST.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let lines = lines.filter_map(|line| match line.strip_prefix("3.8: ") {
            Some(line) => is_old.then_some(line),
            None => Some(line),
        });
        let entry = |line: &'static str| {
            let fields: Vec<&str> = line.split(" | ").map(str::trim).collect();
            let [operation, expected, actual, reason] = fields[..] else {
                panic!("not OPERATION | ZOOKEEPER | ZNODED | REASON: {line}");
            };
            ([operation, expected, actual], (reason, 0))
        };
        Accepted { entries: lines.map(entry).collect(), kept_watches: 0 }
    }

    pub fn count_kept_watch(&mut self) {
        self.kept_watches += 1;
    }

    /// Returns whether a difference is accepted, and counts it.
    pub fn contains(&mut self, found: &Summary) -> bool {
        let key = [found.operation.as_str(), &found.expected, &found.actual];
        let entry = self.entries.iter_mut().find(|(entry, _)| **entry == key);
        entry.map(|(_, (_, count))| *count += 1).is_some()
    }
}

impl fmt::Display for Accepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "accepted differences:")?;
        for ([operation, expected, actual], (reason, count)) in &self.entries {
            writeln!(f, "{count:>7} {operation}: {expected} here {actual}: {reason}")?;
        }
        writeln!(f, "{:>7} watches on hidden znodes that only znoded has kept", self.kept_watches)
    }
}

/// Summarizes the first difference between two observations.
pub fn summary(step: &Step, expected: &Observation, actual: &Observation) -> Summary {
    let new = |operation: String, expected: String, actual: String, both_failed| Summary {
        operation,
        expected,
        actual,
        both_failed,
    };
    if expected.connected != actual.connected {
        let [expected, actual] = [expected, actual].map(|one| format!("{:?}", one.connected));
        return new("connect".into(), expected, actual, false);
    }
    let pairs = expected.replies.iter().zip(&actual.replies);
    let different = step.calls().iter().zip(pairs).find(|(_, (one, other))| one != other);
    let Some((call, (expected, actual))) = different else {
        return new("connect".into(), String::new(), String::new(), false);
    };
    if expected.events != actual.events {
        let [expected, actual] = [expected, actual].map(|reply| format!("{:?}", reply.events));
        return new("events".into(), expected, actual, false);
    }
    let failed = |reply: &Reply| matches!(reply.answer, Answer::Record { result: Err(_), .. });
    let both_failed = failed(expected) && failed(actual) && expected.closed == actual.closed;
    if let Some((operation, [expected, actual])) = in_multi(call, expected, actual) {
        let both_failed = expected != "ok" && actual != "ok";
        return new(operation, expected, actual, both_failed);
    }
    new(call.name(), result(expected), result(actual), both_failed)
}

fn result(reply: &Reply) -> String {
    let text = match &reply.answer {
        Answer::None => return "closed".into(),
        Answer::Undecodable(_) => "undecodable".into(),
        Answer::Record { result: Ok(_), .. } => "ok".into(),
        Answer::Record { result: Err(error), .. } => format!("{error:?}"),
    };
    if reply.closed { text + ", closed" } else { text }
}

/// Returns the operation of a `multi` whose results differ.
fn in_multi(call: &Call, expected: &Reply, actual: &Reply) -> Option<(String, [String; 2])> {
    let [expected, actual] = [expected, actual].map(|reply| match &reply.answer {
        Answer::Record { result: Ok(Response::Multi(results)), .. } => Some(results),
        _ => None,
    });
    let code = |result: &MultiResult| match result {
        MultiResult::Ok(..) => 0,
        MultiResult::Error(code) => *code,
    };
    let (expected, actual) = (expected?, actual?);
    let mut pairs = expected.iter().zip(actual).map(|(one, other)| [one, other].map(code));
    let index = pairs.clone().position(|[one, other]| one != other)?;
    let operation = call.operations().get(index).map(Request::op_code)?;
    let name = |code| ErrorCode::from_code(code).map_or("ok".into(), |error| format!("{error:?}"));
    Some((operation.name().to_string(), pairs.nth(index)?.map(name)))
}
