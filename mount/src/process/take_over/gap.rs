//! The *gap* of a take-over: the watch events that occur after the predecessor stops receiving
//! events and before the successor starts. Servers do not resend them to a resumed session, so the
//! successor records them in a separate session.

use std::collections::BTreeMap;
use std::sync::Arc;

use znodefs_client::{Delivery, FilterNews, SessionState, Sink};
use znodefs_mount_core::events::echo::{ZnodeChange, ZnodeChangeKind};
use znodefs_mount_core::events::rename_detector::{Detected, RenameDetector};
use znodefs_wire::filter::{Description, EventDetail};
use znodefs_wire::{WatchedEvent, Zxid};

use crate::fuse::session::{EventPosition, EventStream, RootEvents};
use crate::kernel::mutex::{Mutex, order};

/// The maximum number of watch events to record during a take-over. Beyond that, a comparison finds
/// the changes.
const RECORDED_MAX: usize = 1 << 18;

/// The events of a session that watches the tree during a take-over.
#[derive(Default)]
pub(super) struct Recording {
    /// The transaction after which all changes are recorded; `None` if some are missing.
    pub since: Option<Zxid>,
    events: Vec<WatchedEvent>,
}

impl Recording {
    pub(super) fn record(&mut self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::Event(event) if self.events.len() < RECORDED_MAX => {
                self.events.push(event.clone());
            }
            Delivery::Event(_) | Delivery::State(_) => self.since = None,
            _ => {}
        }
    }

    /// Returns the new paths of directories that the filtered watch misses: another host has run
    /// `mv a b` before the successor's subscription to `a` took effect, so nothing follows `b`.
    /// `followed` has the zxid of each subscription. `counts` selects the events that may be part
    /// of a rename.
    pub(super) fn escaped(
        &self,
        mut followed: BTreeMap<Arc<str>, Zxid>,
        counts: impl Fn(&WatchedEvent) -> bool,
    ) -> Vec<Arc<str>> {
        const NEVER: Zxid = Zxid(i64::MAX);
        let mut detector = RenameDetector::default();
        for event in self.events.iter().filter(|event| counts(event)) {
            let Some(kind) = ZnodeChangeKind::of(event.event_type) else { continue };
            let change =
                ZnodeChange { path: event.path.clone(), kind, zxid: event.zxid, after: Zxid::ZERO };
            let Detected::Rename(rename) = detector.step(&change, 0) else { continue };
            let later = followed.range(rename.from.clone()..);
            let near = later.take_while(|(path, _)| path.starts_with(&*rename.from));
            let moved = near.filter_map(|(path, since)| Some((rename.new_path(path)?, *since)));
            for (path, since) in moved.collect::<Vec<_>>() {
                // On the server, a subscription moves with a rename only if it existed before the
                // rename.
                followed.entry(path.into()).or_insert(if since < rename.zxid {
                    since
                } else {
                    NEVER
                });
            }
        }
        followed.into_iter().filter(|(_, since)| *since == NEVER).map(|(path, _)| path).collect()
    }

    /// Returns the recorded watch events after `from`, up to the zxid `up_to`; `None` if some are
    /// missing or the servers send no zxids. Events of markers do not advance the position, but are
    /// included because they confirm renames.
    pub(super) fn between(
        self,
        from: EventPosition,
        up_to: Zxid,
        is_marker: impl Fn(&WatchedEvent) -> bool,
    ) -> Option<Vec<WatchedEvent>> {
        if EventPosition::end_of(self.since?) > from {
            // The recording has begun too late.
            return None;
        }

        let mut position = EventPosition::default();
        let mut between = Vec::new();
        for event in self.events {
            let zxid = event.zxid?;
            let is_new = if is_marker(&event) {
                EventPosition::end_of(zxid) > from
            } else {
                position.advance(zxid);
                position > from
            };
            if is_new && zxid <= up_to {
                between.push(event);
            }
        }
        Some(between)
    }
}

/// The watch events that the session has missed during a take-over, up to the zxid `end`.
pub(super) struct Gap {
    pub events: Vec<WatchedEvent>,
    pub end: Zxid,
}

enum Delayed {
    /// The server's flag for the next event of the filtered watch: whether that event completes a
    /// rename.
    Verdict(Option<bool>),
    Event(WatchedEvent),
    State(SessionState),
}

/// Buffers the watch events and state changes of the resumed session until the take-over is
/// complete.
#[derive(Clone)]
pub(super) struct Backlog {
    outside: RootEvents,
    events: Arc<EventStream>,
    delayed: Arc<Mutex<Option<Vec<Delayed>>, order::TakeOver>>,
}

impl Sink for Backlog {
    fn deliver(&mut self, delivery: Delivery<'_>) {
        self.outside.take(delivery);
        let mut delayed = self.delayed.lock();
        match (delayed.as_mut(), delivery) {
            (Some(delayed), Delivery::Event(event)) => delayed.push(Delayed::Event(event.clone())),
            (Some(delayed), Delivery::State(state)) => delayed.push(Delayed::State(state)),
            (Some(delayed), Delivery::Filter(FilterNews::Detail(detail))) => {
                delayed.push(Delayed::Verdict(detail.is_rename))
            }
            (Some(_), _) => {}
            (None, _) => self.events.deliver(delivery),
        }
    }
}

impl Backlog {
    pub(super) fn new(outside: RootEvents, events: Arc<EventStream>) -> Backlog {
        Backlog { outside, events, delayed: Arc::new(Mutex::new(Some(Vec::new()))) }
    }

    /// Delivers the watch events that were missed during the take-over, then the buffered ones, and
    /// stops buffering.
    pub(super) fn release(&self, gap: Option<Gap>) {
        let mut guard = self.delayed.lock();
        let mut delayed = guard.take().unwrap_or_default().into_iter();
        let mut end = None;
        if let Some(gap) = gap {
            // Skip the resumed session's `Connected`: no event was lost, so the file system need
            // not see a reconnection.
            delayed.next();
            for event in &gap.events {
                self.events.deliver(Delivery::Event(event));
            }
            end = Some(gap.end);
        }

        let mut verdict = None;
        for delayed in delayed {
            match delayed {
                Delayed::Verdict(is_rename) => verdict = Some(is_rename),
                // The gap has delivered this event already.
                Delayed::Event(event) if event.zxid.is_some() && event.zxid <= end => {
                    verdict = None
                }
                Delayed::Event(event) => {
                    if let Some(is_rename) = verdict.take() {
                        let mut detail = EventDetail::new(false, Description::Withheld);
                        detail.is_rename = is_rename;
                        self.events.deliver(Delivery::Filter(FilterNews::Detail(&detail)));
                    }
                    self.events.deliver(Delivery::Event(&event));
                }
                Delayed::State(state) => self.events.deliver(Delivery::State(state)),
            }
        }
    }
}
