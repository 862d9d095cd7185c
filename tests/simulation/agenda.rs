//! The event queue of a run. Time advances from event to event. Events with the same time occur in
//! the order in which they were scheduled.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use slab::Slab;

/// The scheduled events and the current time.
pub struct Agenda<T> {
    now: u64,
    /// The time, the sequence number, and the index of each event.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    planned: Slab<T>,
    sequence: u64,
}

impl<T> Agenda<T> {
    /// Creates an empty queue at time zero.
    pub fn new() -> Agenda<T> {
        Agenda { now: 0, queue: BinaryHeap::new(), planned: Slab::new(), sequence: 0 }
    }

    /// Returns the current time in microseconds.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Schedules an event. A time in the past means now.
    pub fn schedule(&mut self, at: u64, happening: T) {
        let place = self.planned.insert(happening);
        self.sequence += 1;
        self.queue.push(Reverse((at.max(self.now), self.sequence, place)));
    }

    /// Schedules an event after a delay.
    pub fn schedule_in(&mut self, delay: u64, happening: T) {
        self.schedule(self.now + delay, happening);
    }

    /// Returns the time of the next event.
    pub fn next_at(&self) -> Option<u64> {
        self.queue.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Advances to the next event and returns it.
    pub fn pop(&mut self) -> Option<T> {
        let Reverse((at, _, place)) = self.queue.pop()?;
        self.now = at;
        Some(self.planned.remove(place))
    }
}
