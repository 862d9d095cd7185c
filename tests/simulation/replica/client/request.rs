//! The requests of simulated clients.

use bytes::{Bytes, BytesMut};
use znodefs::wire::request::{CreateRequest, put_request};
use znodefs::wire::{AddWatchMode, OpCode, Request, WatchSets};
use znodefs::{Acl, CreateMode, Zxid};
use znodefs_core::zab::ServerId;

use crate::random::Random;
use crate::replica::invariants::watches::Kind;
use crate::replica::world::World;

/// The number of znodes that clients write to. Each may have a few children.
const REGISTERS: usize = 5;

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    Create {
        path: String,
        data: String,
        mode: CreateMode,
    },
    Delete {
        path: String,
        version: i32,
    },
    Set {
        path: String,
        data: String,
        version: i32,
    },
    Check {
        path: String,
        version: i32,
    },
    Multi(Vec<ClientRequest>),
    Exists {
        path: String,
        watch: bool,
    },
    Get {
        path: String,
        watch: bool,
    },
    Children {
        path: String,
        watch: bool,
    },
    Sync,
    SetWatches {
        seen: Zxid,
        watches: Vec<(Kind, String)>,
        recursive: bool,
    },
    WatchAll,
    /// A reconfiguration, with the complete new ensemble or only the changes, based on a version.
    Reconfigure {
        joining: String,
        leaving: String,
        members: String,
        at_once: bool,
        version: Zxid,
    },
    TransferLeader(ServerId),
    Ping,
    Close,
}

/// A pending request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRequest {
    pub xid: i32,
    pub ask: ClientRequest,
    /// The newest state that any client had seen when it was sent. For a `sync`, the last commit.
    pub floor: Zxid,
    pub sent_us: u64,
}

impl ClientRequest {
    /// Returns whether the request is a transaction.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            ClientRequest::Create { .. }
                | ClientRequest::Delete { .. }
                | ClientRequest::Set { .. }
                | ClientRequest::Multi(_)
                | ClientRequest::Reconfigure { .. }
                | ClientRequest::Close
        )
    }

    /// Returns the affected znode.
    pub fn path(&self) -> Option<&str> {
        match self {
            ClientRequest::Create { path, .. }
            | ClientRequest::Delete { path, .. }
            | ClientRequest::Set { path, .. }
            | ClientRequest::Check { path, .. }
            | ClientRequest::Exists { path, .. }
            | ClientRequest::Get { path, .. }
            | ClientRequest::Children { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns the opcode of the reply.
    pub fn op_code(&self) -> OpCode {
        self.with_request(|request| request.op_code())
    }

    /// Encodes the request.
    pub fn encode(&self, xid: i32) -> Vec<u8> {
        let mut out = BytesMut::new();
        self.with_request(|request| put_request(&mut out, xid, request));
        out.to_vec()
    }

    fn with_request<T>(&self, take: impl FnOnce(&Request<'_>) -> T) -> T {
        match self {
            ClientRequest::Multi(operations) => {
                let operations = operations.iter().map(ClientRequest::simple).collect();
                take(&Request::Multi(operations))
            }
            ClientRequest::SetWatches { seen, watches, recursive } => {
                let of = |wanted: Kind| {
                    let found = watches.iter().filter(move |(kind, _)| *kind == wanted);
                    found.map(|(_, path)| path.as_str()).collect()
                };
                let persistent_recursive = if *recursive { vec!["/"] } else { Vec::new() };
                let sets = WatchSets {
                    relative_zxid: *seen,
                    data: of(Kind::Data),
                    exists: of(Kind::Exists),
                    children: of(Kind::Children),
                    persistent: Vec::new(),
                    persistent_recursive,
                };
                take(&Request::SetWatches2(sets))
            }
            other => take(&other.simple()),
        }
    }

    fn simple(&self) -> Request<'_> {
        match self {
            ClientRequest::Create { path, data, mode } => {
                let data = Some(Bytes::copy_from_slice(data.as_bytes()));
                let mut create = CreateRequest::new(path, data, Acl::open(), *mode, 0);
                create.op_code = OpCode::Create2;
                Request::Create(create)
            }
            ClientRequest::Delete { path, version } => Request::Delete { path, version: *version },
            ClientRequest::Set { path, data, version } => Request::SetData {
                path,
                data: Some(Bytes::copy_from_slice(data.as_bytes())),
                version: *version,
            },
            ClientRequest::Check { path, version } => Request::Check { path, version: *version },
            ClientRequest::Exists { path, watch } => Request::Exists { path, watch: *watch },
            ClientRequest::Get { path, watch } => Request::GetData { path, watch: *watch },
            ClientRequest::Children { path, watch } => {
                Request::GetChildren2 { path, watch: *watch }
            }
            ClientRequest::Sync => Request::Sync { path: "/" },
            ClientRequest::WatchAll => {
                let mode = AddWatchMode::PersistentRecursive.code();
                Request::AddWatch { path: "/", mode }
            }
            ClientRequest::Reconfigure { joining, leaving, members, at_once, version } => {
                Request::Reconfig {
                    joining: (!at_once).then_some(joining.as_str()),
                    leaving: (!at_once).then_some(leaving.as_str()),
                    new_members: at_once.then_some(members.as_str()),
                    current_config_id: version.0,
                }
            }
            &ClientRequest::TransferLeader(successor) => Request::TransferLeader { successor },
            ClientRequest::Ping | ClientRequest::Multi(_) | ClientRequest::SetWatches { .. } => {
                Request::Ping
            }
            ClientRequest::Close => Request::CloseSession,
        }
    }
}

fn register(random: &mut Random) -> String {
    format!("/r{}", random.below(REGISTERS))
}

fn some_path(random: &mut Random) -> String {
    let register = register(random);
    match random.below(3) {
        0 => register,
        1 => format!("{register}/c{}", random.below(3)),
        _ => format!("{register}/e{}", random.below(3)),
    }
}

/// Returns a version that is often correct.
fn some_version(random: &mut Random) -> i32 {
    match random.below(3) {
        0 => random.below(4) as i32,
        _ => -1,
    }
}

fn some_write(random: &mut Random, data: &str) -> ClientRequest {
    let data = data.to_owned();
    match random.below(20) {
        0..=1 => {
            ClientRequest::Create { path: register(random), data, mode: CreateMode::Persistent }
        }
        2..=4 => {
            let path = format!("{}/c{}", register(random), random.below(3));
            ClientRequest::Create { path, data, mode: CreateMode::Persistent }
        }
        5..=7 => {
            let path = format!("{}/e{}", register(random), random.below(3));
            ClientRequest::Create { path, data, mode: CreateMode::Ephemeral }
        }
        8 => {
            let path = format!("{}/s-", register(random));
            ClientRequest::Create { path, data, mode: CreateMode::EphemeralSequential }
        }
        9 => {
            let path = format!("{}/e{}/below", register(random), random.below(3));
            ClientRequest::Create { path, data, mode: CreateMode::Persistent }
        }
        10..=12 => {
            let path = some_path(random);
            ClientRequest::Delete { path, version: some_version(random) }
        }
        _ => {
            let path = some_path(random);
            ClientRequest::Set { path, data, version: some_version(random) }
        }
    }
}

fn some_read(random: &mut Random, watch: bool) -> ClientRequest {
    let path = some_path(random);
    match random.below(3) {
        0 => ClientRequest::Exists { path, watch },
        1 => ClientRequest::Get { path, watch },
        _ => ClientRequest::Children { path: register(random), watch },
    }
}

impl World {
    /// Returns a random request.
    pub fn some_request(&mut self, client: usize) -> ClientRequest {
        if self.plan.limits.small && client % 2 == 1 {
            // An isolated leader steps down once a write is not acknowledged. Without writes, only
            // the confirmation of a sync prevents stale reads.
            return if self.client_random.percent(50) {
                ClientRequest::Sync
            } else {
                self.some_read_of(client)
            };
        }
        let watches = !self.clients[client].watches_all;
        let data = format!("{client}-{}", self.clients[client].next_xid);
        let random = &mut self.client_random;
        match random.below(100) {
            0..=44 => some_write(random, &data),
            45..=54 => {
                let count = random.between(2, 4);
                let operation = |random: &mut Random| match random.below(4) {
                    0 => ClientRequest::Check {
                        path: register(random),
                        version: some_version(random),
                    },
                    _ => some_write(random, &data),
                };
                ClientRequest::Multi((0..count).map(|_| operation(random)).collect())
            }
            55..=64 => ClientRequest::Sync,
            65..=79 => some_read(random, watches),
            _ => some_read(random, false),
        }
    }

    /// Returns a random read, with or without a watch.
    pub fn some_read_of(&mut self, client: usize) -> ClientRequest {
        let watches = !self.clients[client].watches_all && self.client_random.percent(30);
        some_read(&mut self.client_random, watches)
    }
}
