//! A simulated network: links that lose and delay notifications, and connections that keep order,
//! stall during partitions and break at different times on each side. Independent of the messages.

use std::collections::VecDeque;

use crate::random::Random;

/// A side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that has connected.
    Learner,
    /// The side that has accepted.
    Leader,
}

impl Side {
    /// Returns the other side.
    pub fn other(self) -> Side {
        match self {
            Side::Learner => Side::Leader,
            Side::Leader => Side::Learner,
        }
    }
}

/// Something sent on a connection.
#[derive(Debug)]
pub enum Wire<T> {
    /// A message.
    Message(T),
    /// The sender has closed the connection.
    Close,
}

#[derive(Debug)]
struct Channel<T> {
    /// Sent items with their arrival times.
    queue: VecDeque<(u64, Wire<T>)>,
    /// Whether the arrival of the first item is scheduled.
    scheduled: bool,
}

/// The process at one side of a connection.
#[derive(Clone, Copy, Debug)]
pub struct End {
    /// The node.
    pub node: usize,
    /// The incarnation of the process. A restarted node must not receive messages for the previous
    /// one.
    pub incarnation: u32,
    /// Whether the process still has the connection open.
    pub open: bool,
}

/// One connection.
#[derive(Debug)]
pub struct Connection<T> {
    learner: End,
    leader: End,
    to_leader: Channel<T>,
    to_learner: Channel<T>,
}

impl<T> Connection<T> {
    /// Returns one of its ends.
    pub fn end(&self, side: Side) -> End {
        match side {
            Side::Learner => self.learner,
            Side::Leader => self.leader,
        }
    }

    fn end_mut(&mut self, side: Side) -> &mut End {
        match side {
            Side::Learner => &mut self.learner,
            Side::Leader => &mut self.leader,
        }
    }

    fn channel(&mut self, to: Side) -> &mut Channel<T> {
        match to {
            Side::Learner => &mut self.to_learner,
            Side::Leader => &mut self.to_leader,
        }
    }
}

/// The latency of messages.
#[derive(Clone, Copy, Debug)]
pub struct Latency {
    /// The minimum in microseconds.
    pub min_us: u64,
    /// The usual maximum in microseconds.
    pub max_us: u64,
    /// One in this many messages takes up to fifty times as long; 0 for none.
    pub spike_one_in: u64,
}

/// All links and connections.
pub struct Network<T> {
    nodes: usize,
    /// Blocked directions, from row to column.
    blocked: Vec<bool>,
    connections: Vec<Option<Connection<T>>>,
    /// How long messages take.
    pub latency: Latency,
    /// A participant, and its additional delay in microseconds to those with lower numbers.
    pub distant: Option<(usize, u64)>,
    /// The percentage of lost notifications.
    pub loss_percent: u64,
    /// The number of sent items.
    pub sent: u64,
}

/// The result of an arrival.
#[derive(Debug)]
pub enum Arrival<T> {
    /// Nothing arrives, or the direction is blocked.
    Nothing,
    /// A message for the process.
    Message(T),
    /// The other side has closed the connection.
    Closed,
    /// The receiver no longer exists. The sender will notice that.
    Refused,
}

impl<T> Network<T> {
    /// Creates a network without faults.
    pub fn new(nodes: usize, latency: Latency) -> Network<T> {
        Network {
            nodes,
            blocked: vec![false; nodes * nodes],
            connections: Vec::new(),
            latency,
            distant: None,
            loss_percent: 0,
            sent: 0,
        }
    }

    /// Blocks or unblocks a direction between two nodes.
    pub fn set_blocked(&mut self, from: usize, to: usize, blocked: bool) {
        self.blocked[from * self.nodes + to] = blocked;
    }

    /// Returns whether a direction is blocked.
    pub fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.blocked[from * self.nodes + to]
    }

    /// Returns whether both directions work.
    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        !self.is_blocked(a, b) && !self.is_blocked(b, a)
    }

    /// Returns the latency of the next message in microseconds.
    pub fn delay(&mut self, random: &mut Random) -> u64 {
        let Latency { min_us, max_us, spike_one_in } = self.latency;
        let usual = random.between(min_us, max_us);
        if spike_one_in > 0 && random.one_in(spike_one_in) {
            usual * random.between(2, 50)
        } else {
            usual
        }
    }

    /// Like [`Network::delay`], between two participants.
    pub fn delay_between(&mut self, one: usize, other: usize, random: &mut Random) -> u64 {
        let distant = self.distant.filter(|(node, _)| *node == one.max(other));
        self.delay(random) + distant.map_or(0, |(_, delay)| delay)
    }

    /// Creates a connection and returns its number.
    pub fn connect(&mut self, learner: (usize, u32), leader: (usize, u32)) -> usize {
        let end = |(node, incarnation)| End { node, incarnation, open: true };
        let channel = || Channel { queue: VecDeque::new(), scheduled: false };
        self.connections.push(Some(Connection {
            learner: end(learner),
            leader: end(leader),
            to_leader: channel(),
            to_learner: channel(),
        }));
        self.connections.len() - 1
    }

    /// Returns a connection, unless it was removed.
    pub fn connection(&self, number: usize) -> Option<&Connection<T>> {
        self.connections.get(number)?.as_ref()
    }

    /// Returns which side of a connection belongs to this process.
    pub fn side_of(&self, number: usize, node: usize, incarnation: u32) -> Option<Side> {
        let connection = self.connection(number)?;
        [Side::Learner, Side::Leader].into_iter().find(|side| {
            let end = connection.end(*side);
            end.node == node && end.incarnation == incarnation && end.open
        })
    }

    /// Returns when the last item that is on its way to a side arrives, or 0.
    pub fn free_at(&self, number: usize, to: Side) -> u64 {
        let Some(connection) = self.connection(number) else { return 0 };
        let channel =
            if to == Side::Leader { &connection.to_leader } else { &connection.to_learner };
        channel.queue.back().map_or(0, |(at, _)| *at)
    }

    /// Sends an item, which occupies the connection for `transmission_us`. Returns the time of the next arrival if it must be scheduled.
    pub fn send(
        &mut self,
        number: usize,
        from: Side,
        wire: Wire<T>,
        now: u64,
        transmission_us: u64,
        random: &mut Random,
    ) -> Option<u64> {
        self.sent += 1;
        let known = self.connection(number)?;
        let delay = self.delay_between(known.learner.node, known.leader.node, random);
        let at = (now + delay).max(self.free_at(number, from.other())) + transmission_us;
        let connection = self.connections.get_mut(number)?.as_mut()?;
        connection.channel(from.other()).queue.push_back((at, wire));
        self.schedule(number, from.other())
    }

    /// Schedules the arrival of the first item unless that was done.
    fn schedule(&mut self, number: usize, to: Side) -> Option<u64> {
        let connection = self.connections.get_mut(number)?.as_mut()?;
        let (from_node, to_node) = (connection.end(to.other()).node, connection.end(to).node);
        if self.blocked[from_node * self.nodes + to_node] {
            return None;
        }
        let channel = connection.channel(to);
        if channel.scheduled {
            return None;
        }
        let (at, _) = channel.queue.front()?;
        channel.scheduled = true;
        Some(*at)
    }

    /// Processes an arrival. Returns the time of the next one.
    pub fn arrive(&mut self, number: usize, to: Side) -> (Arrival<T>, Option<u64>) {
        let Some(connection) = self.connections.get_mut(number).and_then(Option::as_mut) else {
            return (Arrival::Nothing, None);
        };
        connection.channel(to).scheduled = false;
        let (from_node, to_node) = (connection.end(to.other()).node, connection.end(to).node);
        if self.blocked[from_node * self.nodes + to_node] {
            return (Arrival::Nothing, None);
        }
        let open = connection.end(to).open;
        let Some((_, wire)) = connection.channel(to).queue.pop_front() else {
            return (Arrival::Nothing, None);
        };
        let arrival = match (open, wire) {
            (true, Wire::Message(message)) => Arrival::Message(message),
            (true, Wire::Close) => Arrival::Closed,
            (false, Wire::Message(_)) => Arrival::Refused,
            (false, Wire::Close) => Arrival::Nothing,
        };
        let next = self.schedule(number, to);
        (arrival, next)
    }

    /// Closes a process's end.
    pub fn release(&mut self, number: usize, side: Side) {
        let Some(slot) = self.connections.get_mut(number) else { return };
        if let Some(connection) = slot {
            connection.end_mut(side).open = false;
            if !connection.learner.open && !connection.leader.open {
                *slot = None;
            }
        }
    }

    /// Returns the connections that this incarnation of a node has open on that side.
    pub fn connections_of(&self, node: usize, incarnation: u32) -> Vec<(usize, Side)> {
        (0..self.connections.len())
            .filter_map(|number| Some((number, self.side_of(number, node, incarnation)?)))
            .collect()
    }

    /// Returns the connections with both ends open.
    pub fn open_connections(&self) -> Vec<usize> {
        let whole = |connection: &Connection<T>| connection.learner.open && connection.leader.open;
        (0..self.connections.len())
            .filter(|number| self.connection(*number).is_some_and(whole))
            .collect()
    }

    /// Returns the arrivals to schedule after directions were unblocked: connection, side and time.
    pub fn resume(&mut self) -> Vec<(usize, Side, u64)> {
        let mut due = Vec::new();
        for number in 0..self.connections.len() {
            for side in [Side::Learner, Side::Leader] {
                if let Some(at) = self.schedule(number, side) {
                    due.push((number, side, at));
                }
            }
        }
        due
    }
}
