//! A stream of all changes to a znode or a subtree, each reported once: from watch events while
//! connected, and by comparing every watched znode after an outage. [`WatchedTree`] finds the
//! differences.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use znodefs::client::{Client, Delivery, Error, SessionState};
use znodefs::wire::{AddWatchMode, EventType, Request, Response, WatchedEvent};
use znodefs::{ErrorCode, OpCode, Stat, Zxid, path};

use super::watched_tree::{TreeChange, WatchedTree};
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::tree::is_marker;

/// The greatest number of comparison requests in flight.
const WINDOW: usize = 500;

/// A znode's stat and children; `None` if it does not exist.
type ZnodeState = Result<Option<(Stat, Vec<String>)>, ErrorCode>;

/// A delivery from the client, in the order in which the server sent it.
enum Input {
    Event(WatchedEvent),
    State(SessionState),
    Reply { request_id: u64, zxid: Zxid, result: ZnodeState },
}

pub enum StreamItem {
    Change(TreeChange),
    /// All znodes that existed when the watch was set, at this transaction, have been reported.
    Ready(Zxid),
}

pub struct ChangeStream {
    pub client: Client,
    path: String,
    is_recursive: bool,
    inputs: mpsc::UnboundedReceiver<Input>,
    tree: WatchedTree,
    watched_since: Zxid,
    /// The newest transaction in any reply.
    last_zxid: Zxid,
    items: VecDeque<StreamItem>,
    /// Paths that the comparison in progress has not requested yet.
    to_compare: Vec<String>,
    /// The comparison's requests in flight, with their paths.
    comparing: HashMap<u64, String>,
    /// Requests in flight for the zxid of a change whose event had none.
    zxid_requests: HashMap<u64, String>,
    is_ready: bool,
    outage: Option<ConnectionOutage>,
}

struct ConnectionOutage {
    since: Instant,
    /// Set on reconnection.
    duration: Duration,
    is_new_session: bool,
    /// The number of changes found by the comparison.
    changes: usize,
}

impl ChangeStream {
    /// Sets the watch and starts to read the existing znodes.
    pub async fn start(
        connector: &Connector<'_>,
        path: &str,
        is_recursive: bool,
    ) -> Result<ChangeStream, Failure> {
        let (sender, inputs) = mpsc::unbounded_channel();
        let sink = move |delivery: Delivery<'_>| {
            if let Some(input) = to_input(delivery) {
                // Fails only after the stream is dropped.
                let _ = sender.send(input);
            }
        };
        let client = connector.open_without_chroot_check(sink, true).await?;
        let mode = match is_recursive {
            true => AddWatchMode::PersistentRecursive,
            false => AddWatchMode::Persistent,
        };
        let request = Request::AddWatch { path, mode: mode.code() };
        let reply = client.submit(&request).await.map_err(|error| {
            Failure::operation(path, error, |code| {
                let is_old = code == ErrorCode::Unimplemented;
                is_old.then(|| "'znode watch' requires ZooKeeper 3.6 or newer".into())
            })
        })?;
        let mut stream = ChangeStream {
            client,
            path: path.to_string(),
            is_recursive,
            inputs,
            tree: WatchedTree::new(is_recursive, reply.zxid),
            watched_since: reply.zxid,
            last_zxid: reply.zxid,
            items: VecDeque::new(),
            to_compare: Vec::new(),
            comparing: HashMap::new(),
            zxid_requests: HashMap::new(),
            is_ready: false,
            outage: None,
        };
        stream.start_comparison();
        Ok(stream)
    }

    /// Waits for the next item. Cancel-safe.
    pub async fn next(&mut self) -> Result<StreamItem, Failure> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Ok(item);
            }
            let Some(input) = self.inputs.recv().await else {
                return Err(Failure::failed(format!("{}: session closed", self.path)));
            };
            self.handle(input)?;
        }
    }

    /// Returns the next item if it is available without waiting.
    pub fn try_next(&mut self) -> Result<Option<StreamItem>, Failure> {
        while self.items.is_empty()
            && let Ok(input) = self.inputs.try_recv()
        {
            self.handle(input)?;
        }
        Ok(self.items.pop_front())
    }

    fn handle(&mut self, input: Input) -> Result<(), Failure> {
        match input {
            Input::Event(event) if self.hides(&event.path) => {}
            // With roles, a znode that the host may read again is reported as created.
            Input::Event(event) if self.is_reopened(&event) => {
                self.to_compare.push(event.path);
                self.send_comparison_requests();
            }
            Input::Event(event) => {
                let change = self.tree.event(&event, self.last_zxid);
                let exists = event.event_type != EventType::NodeDeleted;
                if event.zxid.is_none() && change.is_some() && exists {
                    let request = Request::Exists { path: &event.path, watch: false };
                    let pending = self.client.submit(&request);
                    self.zxid_requests.insert(pending.request_id(), event.path);
                }
                self.items.extend(change.map(StreamItem::Change));
            }
            Input::State(state) => return self.state_changed(state),
            Input::Reply { request_id, zxid, result } => {
                self.last_zxid = self.last_zxid.max(zxid);
                if let Some(path) = self.zxid_requests.remove(&request_id) {
                    if let Ok(Some((stat, _))) = &result {
                        self.tree.confirm(&path, stat);
                    }
                }
                // Replies to an abandoned comparison are no longer in the map.
                else if let Some(path) = self.comparing.remove(&request_id) {
                    self.compare(&path, result)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether a recursive watch reports the creation of a known znode: it has become
    /// readable again, or was replaced during an outage. Its subtree must then be compared to find
    /// missed deletions.
    fn is_reopened(&self, event: &WatchedEvent) -> bool {
        self.is_recursive
            && event.event_type == EventType::NodeCreated
            && self.tree.knows(&event.path)
    }

    /// Returns whether a znode is a marker of a mount that only a watch of `/zookeeper` shows.
    fn hides(&self, znode: &str) -> bool {
        self.path == "/" && is_marker(&self.client, znode)
    }

    fn compare(&mut self, path: &str, state: ZnodeState) -> Result<(), Failure> {
        let changes = match state {
            Ok(Some((stat, mut children))) => {
                children.retain(|name| !self.hides(&path::join(path, name)));
                self.to_compare.extend(children.iter().map(|name| path::join(path, name)));
                self.tree.compare(path, &stat, &children)
            }
            Ok(None) => self.tree.compare_missing(path),
            // Unreadable znodes send no events either.
            Err(ErrorCode::NoAuth) if path != self.path => Vec::new(),
            // It was closed again right after it was opened.
            Err(ErrorCode::NoAuth) if self.is_ready && self.outage.is_none() => Vec::new(),
            // A state change follows and starts another comparison.
            Err(ErrorCode::SessionExpired | ErrorCode::SessionMoved) => return Ok(()),
            Err(code) => {
                let error = Error::Service { code, operation: OpCode::Exists, path: path.into() };
                return Err(Failure::operation(path, error, |_| None));
            }
        };
        if let Some(outage) = &mut self.outage {
            outage.changes += changes.len();
        }
        self.items.extend(changes.into_iter().map(StreamItem::Change));
        self.send_comparison_requests();
        if self.comparing.is_empty() {
            self.comparison_finished();
        }
        Ok(())
    }

    fn state_changed(&mut self, state: SessionState) -> Result<(), Failure> {
        let path = &self.path;
        match state {
            SessionState::Suspended => {
                self.comparing.clear();
                self.to_compare.clear();
                self.zxid_requests.clear();
                print_message(&format!("{path}: connection lost; reconnecting"));
                // A connection lost during the comparison belongs to the same outage.
                self.outage.get_or_insert(ConnectionOutage {
                    since: Instant::now(),
                    duration: Duration::ZERO,
                    is_new_session: false,
                    changes: 0,
                });
            }
            SessionState::Expired => {
                if let Some(outage) = &mut self.outage {
                    outage.is_new_session = true;
                }
            }
            SessionState::Connected => {
                if let Some(outage) = &mut self.outage {
                    outage.duration = outage.since.elapsed();
                    self.start_comparison();
                }
            }
            SessionState::AuthFailed => {
                return Err(Failure::failed(format!("{path}: authentication failed")));
            }
            SessionState::Closed => {
                return Err(Failure::failed(format!("{path}: session closed")));
            }
            SessionState::Connecting => {}
        }
        Ok(())
    }

    /// Reads every watched znode, to find the changes that no event reported.
    fn start_comparison(&mut self) {
        self.comparing.clear();
        self.to_compare = vec![self.path.clone()];
        self.send_comparison_requests();
    }

    fn send_comparison_requests(&mut self) {
        while self.comparing.len() < WINDOW
            && let Some(path) = self.to_compare.pop()
        {
            let request = match self.is_recursive {
                true => Request::GetChildren2 { path: &path, watch: false },
                false => Request::Exists { path: &path, watch: false },
            };
            // The reply arrives as an input, in order with the events.
            let pending = self.client.submit(&request);
            self.comparing.insert(pending.request_id(), path);
        }
    }

    fn comparison_finished(&mut self) {
        if let Some(outage) = self.outage.take() {
            let seconds = outage.duration.as_secs_f64();
            let session = if outage.is_new_session { " with a new session" } else { "" };
            let changes = match outage.changes {
                0 => "no changes".to_string(),
                1 => "1 change".to_string(),
                changes => format!("{changes} changes"),
            };
            print_message(&format!(
                "{}: reconnected after {seconds:.1} s{session}; {changes} during the outage",
                self.path
            ));
        }
        if !std::mem::replace(&mut self.is_ready, true) {
            self.items.push_back(StreamItem::Ready(self.watched_since));
        }
    }
}

fn to_input(delivery: Delivery<'_>) -> Option<Input> {
    match delivery {
        Delivery::Event(event) => Some(Input::Event(event.clone())),
        // Sent only for watches outside the chroot, of which there are none.
        Delivery::OutsideEvent(_) => None,
        Delivery::State(state) => Some(Input::State(state)),
        Delivery::Reply { request_id, op_code, zxid, result } => {
            if !matches!(op_code, OpCode::GetChildren2 | OpCode::Exists) {
                return None;
            }
            let result = match result {
                Ok(Response::Children { names, stat }) => Ok(Some((*stat, names.clone()))),
                Ok(Response::Stat(stat)) => Ok(Some((*stat, Vec::new()))),
                Ok(_) => Err(ErrorCode::MarshallingError),
                Err(ErrorCode::NoNode) => Ok(None),
                Err(code) => Err(code),
            };
            Some(Input::Reply { request_id, zxid, result })
        }
    }
}
