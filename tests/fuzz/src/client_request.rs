//! Random requests for clients of a target, mostly on a few znodes so that they conflict.

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{Encode, Request, WatchSets};
use znodefs::{Acl, OpCode, Zxid};

/// A request.
#[derive(Debug, Deserialize)]
pub enum ClientRequest<'a> {
    #[serde(borrow)]
    One(Operation<'a>),
    #[serde(borrow)]
    Multi(Vec<Operation<'a>>),
    #[serde(borrow)]
    MultiRead(Vec<Operation<'a>>),
    /// A request with repeated data.
    Large {
        #[serde(borrow)]
        operation: Operation<'a>,
        times: u16,
    },
}

/// The maximum length of generated data.
const DATA_LENGTH_MAX: usize = 600_000;

/// An operation with the fields that any of them may need.
#[derive(Debug, Deserialize)]
pub struct Operation<'a> {
    kind: u8,
    path: u8,
    acl: u8,
    flags: i32,
    number: i64,
    data: Option<&'a [u8]>,
}

const PATHS: [&str; 16] = [
    "/a",
    "/a/b",
    "/a/b/c",
    "/app",
    "/app/a",
    "/",
    "/a/",
    "/app/s-",
    "/zookeeper/quota/a",
    "/zookeeper/quota/a/zookeeper_limits",
    "/zookeeper/quota/a/zookeeper_stats",
    "/zookeeper/config",
    "/zookeeper",
    "/ü",
    "/a/..",
    "",
];

const ACLS: [&str; 6] = [
    "world:anyone:cdrwa",
    "world:anyone:r",
    "auth::cdrwa",
    "digest:a:D/InIHSb7yEEbrWz8b9l71RjZJU=:cdrw",
    "ip:127.0.0.1/8:rw",
    "digest:nonsense:a",
];

impl ClientRequest<'_> {
    /// Returns the opcode and the record.
    pub fn encode(&self) -> (OpCode, Bytes) {
        self.with(|request| {
            let mut record = BytesMut::new();
            request.encode(&mut record);
            (request.op_code(), record.freeze())
        })
    }

    /// Passes the request to a function.
    pub fn with<R>(&self, take: impl FnOnce(&Request<'_>) -> R) -> R {
        match self {
            ClientRequest::One(operation) => take(&operation.request()),
            ClientRequest::Large { operation, times } => {
                let data = operation.data.unwrap_or_default();
                let times = usize::from(*times).min(DATA_LENGTH_MAX / data.len().max(1));
                let data = data.repeat(times);
                take(&Operation { data: Some(&data), ..*operation }.request())
            }
            ClientRequest::Multi(operations) => {
                take(&Request::Multi(operations.iter().map(Operation::request).collect()))
            }
            ClientRequest::MultiRead(operations) => {
                take(&Request::MultiRead(operations.iter().map(Operation::request).collect()))
            }
        }
    }
}

impl Operation<'_> {
    fn request(&self) -> Request<'_> {
        let path = PATHS[usize::from(self.path) % PATHS.len()];
        let acl = || {
            let text = ACLS[usize::from(self.acl) % ACLS.len()];
            Acl::parse_list(text).expect("a list of this file")
        };
        let data = self.data.map(Bytes::copy_from_slice);
        let text = self.data.and_then(|data| std::str::from_utf8(data).ok());
        let (version, watch) = (self.flags, self.flags & 1 == 1);
        let create = |op_code| {
            let (data, acl, flags) = (data.clone(), acl(), self.flags);
            Request::Create(CreateRequest { op_code, path, data, acl, flags, ttl_ms: self.number })
        };
        let sets = || {
            let paths = |bit: i32| if self.flags >> bit & 1 == 1 { vec![path] } else { Vec::new() };
            WatchSets {
                relative_zxid: Zxid(self.number),
                data: paths(0),
                exists: paths(1),
                children: paths(2),
                persistent: paths(3),
                persistent_recursive: paths(4),
            }
        };
        match self.kind % 27 {
            0 => create(OpCode::Create),
            1 => create(OpCode::Create2),
            2 => create(OpCode::CreateContainer),
            3 => create(OpCode::CreateTtl),
            4 => Request::Delete { path, version },
            5 => Request::Exists { path, watch },
            6 => Request::GetData { path, watch },
            7 => Request::SetData { path, data, version },
            8 => Request::GetAcl { path },
            9 => Request::SetAcl { path, acl: acl(), version },
            10 => Request::GetChildren { path, watch },
            11 => Request::GetChildren2 { path, watch },
            12 => Request::Sync { path },
            13 => Request::Ping,
            14 => Request::Check { path, version },
            15 => Request::CheckWatches { path, watcher_type: self.flags },
            16 => Request::RemoveWatches { path, watcher_type: self.flags },
            17 => Request::AddWatch { path, mode: self.flags },
            18 => Request::Auth { scheme: "digest", credential: data.unwrap_or_default() },
            19 => Request::SetWatches(sets()),
            20 => Request::SetWatches2(sets()),
            21 => Request::Sasl { token: data.unwrap_or_default() },
            22 => Request::GetEphemerals { prefix_path: path },
            23 => Request::GetAllChildrenNumber { path },
            24 => Request::WhoAmI,
            25 => Request::Reconfig {
                joining: text.filter(|_| self.flags & 1 == 1),
                leaving: text.filter(|_| self.flags & 2 == 2),
                new_members: text.filter(|_| self.flags & 4 == 4),
                current_config_id: self.number,
            },
            _ => Request::CloseSession,
        }
    }
}
