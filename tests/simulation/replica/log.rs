//! Records the events of a run for reports: all of them, or those related to a violation.

use std::collections::BTreeSet;

use znodefs::Zxid;
use znodefs::wire::WatchedEvent;

use super::client::request::{ClientRequest, PendingRequest};
use super::invariants::Violation;
use super::invariants::requests::Answer;
use super::member_io::Seen;

/// The maximum number of lines in the report of a failure.
const LINES: usize = 60;

/// How much to record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// No limits.
    Nothing,
    /// Everything, for reports.
    Last,
    /// Everything, printed immediately.
    #[allow(dead_code, reason = "only scripts/campaigns/simulate prints a run")]
    All,
}

/// The recorded lines.
pub struct Log {
    detail: Detail,
    lines: Vec<Line>,
}

struct Line {
    /// Whether the line is a fault, which may be relevant for anything.
    is_fault: bool,
    text: String,
}

impl Log {
    /// Creates an empty log.
    pub fn new(detail: Detail) -> Log {
        Log { detail, lines: Vec::new() }
    }

    /// Records an event.
    pub fn note(&mut self, now: u64, what: impl FnOnce() -> String) {
        self.add(now, false, what);
    }

    /// Records a fault or its end.
    pub fn fault(&mut self, now: u64, what: impl FnOnce() -> String) {
        self.add(now, true, what);
    }

    /// Records an observation of a member.
    pub fn seen(&mut self, now: u64, node: usize, seen: &Seen) {
        self.add(now, false, || {
            let what = match seen {
                Seen::Appended(entries) => {
                    let zxids: Vec<String> =
                        entries.iter().map(|entry| entry.zxid.to_string()).collect();
                    format!("appends {}", zxids.join(" "))
                }
                Seen::Truncated(zxid) => format!("truncates to {zxid}"),
                Seen::Installed(zxid) => format!("installs a snapshot of {zxid}"),
                Seen::Delivered(entries) => {
                    let zxids: Vec<String> =
                        entries.iter().map(|entry| entry.zxid.to_string()).collect();
                    format!("delivers {}", zxids.join(" "))
                }
                Seen::DeliveredFromLog { after, through } => {
                    format!("delivers its log after {after} through {through}")
                }
                Seen::Promised => "promises an epoch".to_owned(),
                Seen::Acknowledged(zxid) => format!("acknowledges {zxid}"),
                Seen::ChangedOver => "changes over to another ensemble".to_owned(),
                Seen::Looks(reason) => format!("looks for a leader: {reason}"),
                Seen::Leads => "is elected".to_owned(),
                Seen::Serves { leader, epoch } => format!("serves; {leader} leads epoch {epoch}"),
                Seen::ServesNoMore => "stops serving".to_owned(),
                Seen::Halts(reason) => format!("halts: {reason}"),
            };
            format!("node {node} {what}")
        });
    }

    /// Records a request.
    pub fn asked(&mut self, now: u64, client: usize, xid: i32, ask: &ClientRequest) {
        if *ask != ClientRequest::Ping {
            self.add(now, false, || format!("client {client} sends {xid}: {ask:?}"));
        }
    }

    /// Records a reply.
    pub fn answered(
        &mut self,
        now: u64,
        client: usize,
        asked: &PendingRequest,
        zxid: Zxid,
        answer: &Answer,
    ) {
        if asked.ask != ClientRequest::Ping {
            let xid = asked.xid;
            let path = asked.ask.path().unwrap_or_default().to_owned();
            self.add(now, false, || {
                format!("client {client} is answered {xid} {path} at {zxid}: {answer:?}")
            });
        }
    }

    /// Records a watch event.
    pub fn heard_event(&mut self, now: u64, client: usize, event: &WatchedEvent) {
        self.add(now, false, || {
            let zxid = event.zxid.map_or("again".to_owned(), |zxid| zxid.to_string());
            format!("client {client} receives {:?} of {} ({zxid})", event.event_type, event.path)
        });
    }

    fn add(&mut self, now: u64, is_fault: bool, what: impl FnOnce() -> String) {
        if self.detail == Detail::Nothing {
            return;
        }
        let (seconds, rest) = (now / 1_000_000, now % 1_000_000);
        let mut text = format!("{seconds:3}.{rest:06} {}", readable(&what()));
        if let Some((end, _)) = text.char_indices().nth(260) {
            text.truncate(end);
        }
        match self.detail {
            Detail::All => println!("{text}"),
            _ => self.lines.push(Line { is_fault, text }),
        }
    }

    /// Returns all lines, to compare runs.
    pub fn lines(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.text.clone()).collect()
    }

    /// Returns the lines related to a violation: those that mention the same objects, and the
    /// faults between them.
    pub fn about(&self, violation: &Violation) -> Vec<&str> {
        let words = words_of(&readable(&violation.detail));
        let concerns = |line: &Line| {
            let text = &line.text;
            line.is_fault || words.iter().any(|word| mentions(text, word))
        };
        let lines: Vec<&str> = self
            .lines
            .iter()
            .filter(|line| concerns(line))
            .map(|line| line.text.as_str())
            .collect();
        lines[lines.len().saturating_sub(LINES)..].to_vec()
    }
}

/// Returns whether a text contains a word that ends there.
fn mentions(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(start, _)| {
        let next = text[start + word.len()..].chars().next();
        next.is_none_or(|next| !next.is_ascii_alphanumeric() && next != '/')
    })
}

/// Returns the nodes, clients, zxids, znodes and sessions mentioned in a text.
fn words_of(text: &str) -> BTreeSet<String> {
    let separated = |c: char| c.is_whitespace() || "\"(),;:{}[]".contains(c);
    let words: Vec<&str> = text.split(separated).filter(|word| !word.is_empty()).collect();
    let mut found = BTreeSet::new();
    for (place, word) in words.iter().enumerate() {
        if word.starts_with("0x") || word.starts_with("/r") {
            found.insert((*word).to_owned());
        }
        if matches!(*word, "node" | "client") && words.get(place + 1).is_some() {
            found.insert(format!("{word} {}", words[place + 1]));
        }
    }
    // If a text mentions other objects, its nodes and clients are too general.
    if found.iter().any(|word| word.starts_with("0x") || word.starts_with('/')) {
        found.retain(|word| !word.starts_with("node"));
    }
    found
}

/// Converts `Zxid(4294967297)` to the usual form.
fn readable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("Zxid(") {
        let number = &rest[start + 5..];
        let Some(end) = number.find(')') else { break };
        shown.push_str(&rest[..start]);
        match number[..end].parse() {
            Ok(zxid) => shown.push_str(&Zxid(zxid).to_string()),
            Err(_) => shown.push_str(&number[..end]),
        }
        rest = &number[end + 1..];
    }
    shown.push_str(rest);
    shown
}
