//! The watches of a simulated server, with or without filters. The tables are production code.

use std::collections::BTreeMap;

use bytes::Bytes;
use znodefs::wire::filter::{self, EventDetail};
use znodefs::wire::{Decoder, EventType, KeeperState, ReplyHeader, Request, WatchedEvent};
use znodefs_core::tree::access::CheckedReaders;
use znodefs_core::tree::{Applied, DataTree, WatchKind, WatchManager, WatcherId};
use znodefs_core::txn::{Identity, Txn};

use super::ensemble::Packet;
use super::mutations::Mutation;

/// Which servers of a run filter watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filtering {
    None,
    /// As ZooKeeper before 3.9, whose events do not name their transaction either.
    NoneWithoutZxids,
    All,
    /// As during an upgrade. One of the servers with filters has a very low limit.
    Some,
}

impl Filtering {
    /// Draws no random number.
    pub fn of(seed: u64) -> Filtering {
        let none = [Filtering::None, Filtering::NoneWithoutZxids][(seed / 6 % 2) as usize];
        [Filtering::All, Filtering::Some, none][(seed % 3) as usize]
    }
}

pub struct Watches {
    table: WatchManager,
    filters: bool,
    is_mixed: bool,
    sends_zxids: bool,
    mutation: Option<Mutation>,
}

fn watcher(connection: u64) -> WatcherId {
    WatcherId { connection, address: connection as u32, is_service: false }
}

/// With some filters, every third connection reaches a replica of an earlier release.
fn is_older(is_mixed: bool, connection: u64) -> bool {
    is_mixed && connection.is_multiple_of(3)
}

impl Watches {
    pub fn new(filtering: Filtering, server: usize, mutation: Option<Mutation>) -> Watches {
        let mut table = WatchManager::new(1);
        if filtering == Filtering::Some && server == 1 {
            table.limit_per_address(14);
        }
        let filters = filtering == Filtering::All || filtering == Filtering::Some && server > 0;
        let sends_zxids = filtering != Filtering::NoneWithoutZxids;
        Watches { table, filters, is_mixed: filtering == Filtering::Some, sends_zxids, mutation }
    }

    /// Sets the watch of a mount, and returns whether it is filtered.
    pub fn connect(&mut self, connection: u64) -> bool {
        self.table.add("/", watcher(connection), WatchKind::PersistentRecursive);
        self.filters && self.table.start_filter("/", watcher(connection))
    }

    /// Executes a request about the filter, and returns whether it is granted.
    pub fn change_filter(&mut self, connection: u64, path: &str) -> bool {
        let knows_it = self.filters && !is_older(self.is_mixed, connection);
        knows_it && self.table.change_filter(path, watcher(connection)) == Some(true)
    }

    pub fn disconnect(&mut self, connection: u64) {
        self.table.remove_watcher(watcher(connection), usize::MAX);
    }

    /// Whether the server answers requests for descriptions.
    pub fn describes(&self) -> bool {
        self.filters
    }

    pub fn add(&mut self, connection: u64, (path, kind): (&str, WatchKind)) {
        self.table.add(path, watcher(connection), kind);
    }

    /// Follows the directories of a read.
    pub fn follow(&mut self, tree: &DataTree, connection: u64, read: &Request) -> Option<Packet> {
        self.table
            .follow_read(tree, watcher(connection), read, |_| false)
            .err()
            .map(|_| Packet::Widened)
    }

    /// Applies a transaction, and returns the packets for each connection. `writer` is the one that
    /// follows its directories.
    pub fn apply(
        &mut self,
        tree: &mut DataTree,
        txn: &Txn,
        writer: Option<u64>,
    ) -> (Applied, BTreeMap<u64, Vec<Packet>>) {
        let mut packets = BTreeMap::<u64, Vec<Packet>>::new();
        self.table.begin(tree, txn);
        let applied = tree.apply(txn, &mut |event| {
            self.table.raise(&event, &mut |watcher| {
                let event = WatchedEvent {
                    zxid: self.sends_zxids.then_some(event.zxid),
                    event_type: event.event_type,
                    state: KeeperState::SYNC_CONNECTED,
                    path: event.path.to_string(),
                };
                packets.entry(watcher.connection).or_default().push(Packet::Event(event, None));
            });
        });
        let dropped = match self.mutation {
            Some(Mutation::FilterValues) => EventType::NodeDataChanged,
            Some(Mutation::FilterDeletions) => EventType::NodeDeleted,
            Some(Mutation::FilterAcls) => filter::ACL_CHANGED,
            _ => EventType::None,
        };
        let finished = self.table.finish(tree, writer.map(watcher), &mut |watcher, notices| {
            notices.send(
                &mut CheckedReaders::default(),
                &std::sync::Arc::new(vec![Identity::superuser()].into()),
                |frame| {
                    let (event, mut detail) = decode(frame);
                    if let Some(EventDetail { is_rename: told @ Some(_), .. }) = &mut detail {
                        *told = match self.mutation {
                            Some(Mutation::ClaimRenames) => Some(true),
                            _ => told.filter(|_| !is_older(self.is_mixed, watcher.connection)),
                        };
                    }
                    let is_echo = writer == Some(watcher.connection);
                    let is_marker = event.path.starts_with(filter::MARKER_PREFIX);
                    assert!(!is_marker, "a filtered watch reports no markers");
                    if is_echo || event.event_type != dropped {
                        let packet = Packet::Event(event, detail);
                        packets.entry(watcher.connection).or_default().push(packet);
                    }
                    true
                },
            );
        });
        if let Some(writer) = writer.filter(|_| finished.is_err()) {
            packets.entry(writer).or_default().push(Packet::Widened);
        }
        (applied, packets)
    }
}

fn decode(frame: &[u8]) -> (WatchedEvent, Option<EventDetail>) {
    let record = Bytes::copy_from_slice(&frame[4..]);
    let mut decoder = Decoder::new(&record);
    let header = ReplyHeader::decode(&mut decoder).expect("a server's own header");
    let event = WatchedEvent::decode(header.zxid, &mut decoder).expect("a server's own event");
    (event, EventDetail::decode(&mut decoder))
}
