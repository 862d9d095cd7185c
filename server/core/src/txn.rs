//! Transactions. The request processor prepares them, the log stores them, and the tree applies
//! them. No I/O.
//!
//! A transaction contains results instead of conditions (ATC 2010 paper, section 4.1): absolute
//! versions, the path with its sequential suffix, and the time. So transactions are idempotent,
//! which fuzzy snapshots require.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_wire::{Acl, SessionId, Zxid};

use crate::codec;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The position in the order of transactions.
    pub zxid: Zxid,
    /// The session of the client, or 0 for internal transactions.
    pub session_id: SessionId,
    /// The client's number for the request.
    pub xid: i32,
    /// The connection through which the request arrived.
    pub origin: TxnOrigin,
    /// The time at which the leader prepared the transaction, in milliseconds since 1970.
    pub time_ms: i64,
    pub body: TxnBody,
}

/// Identifies the connection to which the reply must be sent. Internal transactions have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnOrigin {
    /// The server id, or 0 for none.
    pub server: u8,
    /// The number of the connection on this server.
    pub connection: u64,
}

/// Returns the version and the members from an encoded reconfiguration. Decodes only the beginning
/// of other transactions.
pub fn reconfiguration(payload: &[u8]) -> Option<(Zxid, String)> {
    /// The fields before the body of a [`Txn`], and the variant of the body.
    type Head = (Zxid, SessionId, i32, TxnOrigin, i64, u32);
    let (head, _) = codec::decode_front::<Head>(payload).ok()?;
    if head.5 != RECONFIG_VARIANT {
        return None;
    }
    let txn: Txn = codec::decode(payload).ok()?;
    match txn.body {
        TxnBody::Reconfig { members, .. } => Some((txn.zxid, members)),
        _ => None,
    }
}

/// The encoded variant of [`TxnBody::Reconfig`].
const RECONFIG_VARIANT: u32 = 6;

/// The operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnBody {
    /// A failed request with its error code.
    Error(i32),
    /// A failed multi with a code for each operation: 0 before the failed one and -2 after it.
    MultiError(Vec<i32>),
    CreateSession {
        /// The negotiated timeout in milliseconds.
        timeout_ms: i32,
    },
    /// Closes a session and deletes its ephemeral znodes.
    CloseSession {
        /// Paths of the session's ephemeral znodes.
        ephemerals: Vec<String>,
    },
    /// Changes the tree.
    Change(TxnChange),
    /// Makes several changes atomically.
    Multi(Vec<TxnChange>),
    /// Changes the configuration of the ensemble.
    Reconfig {
        /// Lines `server.N=…`, without the `version=` line.
        members: String,
        /// The new data of `/zookeeper/config`: the members and the version.
        data: Bytes,
    },
}

impl TxnBody {
    /// Returns the number of affected znodes, which determines how long applying takes.
    pub fn change_count(&self) -> usize {
        match self {
            TxnBody::Change(_) | TxnBody::Reconfig { .. } => 1,
            TxnBody::Multi(changes) => changes.len(),
            TxnBody::CloseSession { ephemerals } => ephemerals.len(),
            TxnBody::Error(_) | TxnBody::MultiError(_) | TxnBody::CreateSession { .. } => 0,
        }
    }
}

/// A change of the tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnChange {
    Create {
        /// The path with the sequential suffix.
        path: String,
        /// The data, or `None` if it is null.
        #[serde(default, deserialize_with = "codec::shared::optional")]
        data: Option<Bytes>,
        /// The normalized access control list.
        acl: Arc<[Acl]>,
        /// The encoded [`OwnerKind`](crate::tree::OwnerKind).
        ephemeral_owner: i64,
        /// The number of children ever created below the parent, including this one.
        parent_child_counter: i32,
        /// Whether the reply contains a stat.
        with_stat: bool,
    },
    Delete {
        path: String,
    },
    /// Replaces the data of a znode.
    SetData {
        path: String,
        /// The new data, or `None` if it is null.
        #[serde(default, deserialize_with = "codec::shared::optional")]
        data: Option<Bytes>,
        /// The new version.
        version: i32,
    },
    /// Replaces the access control list of a znode.
    SetAcl {
        path: String,
        /// The normalized new list.
        acl: Arc<[Acl]>,
        /// The new ACL version.
        aversion: i32,
    },
    /// A successful version check in a multi, which changes nothing.
    Check,
}

/// An identity of a connection, which ACL entries can refer to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// The scheme, such as `ip`, `digest` or `super`.
    pub scheme: String,
    /// The id in the format of the scheme.
    pub id: String,
}

/// The scheme of the superuser, which ACL entries cannot use.
pub const SUPER_SCHEME: &str = "super";

impl Identity {
    /// Returns the identity of the superuser, which has all permissions.
    pub fn superuser() -> Identity {
        Identity { scheme: SUPER_SCHEME.into(), id: String::new() }
    }

    /// Returns whether this is the superuser.
    pub fn is_superuser(&self) -> bool {
        self.scheme == SUPER_SCHEME
    }
}

/// An open session in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// The id of the session.
    pub session_id: SessionId,
    pub timeout_ms: i32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reconfigurations_are_recognised() {
        let change = TxnChange::Delete { path: "/a".into() };
        let members = String::from("server.1=a:1:2:participant\n");
        let bodies = [
            TxnBody::Error(-101),
            TxnBody::MultiError(vec![0, -2]),
            TxnBody::CreateSession { timeout_ms: 4000 },
            TxnBody::CloseSession { ephemerals: vec!["/e".into()] },
            TxnBody::Change(change.clone()),
            TxnBody::Multi(vec![change]),
            TxnBody::Reconfig { members: members.clone(), data: Bytes::from_static(b"version=9") },
        ];
        let count = bodies.len();
        for (number, body) in bodies.into_iter().enumerate() {
            let (zxid, session_id) = (Zxid(0x3_0000_0007), SessionId(-5));
            let origin = TxnOrigin { server: 2, connection: 70_000 };
            let txn = Txn { zxid, session_id, xid: 300, origin, time_ms: 1_700_000_000_000, body };
            let mut bytes = Vec::new();
            codec::encode_into(&txn, &mut bytes).unwrap();
            let expected = (number + 1 == count).then(|| (zxid, members.clone()));
            assert_eq!(reconfiguration(&bytes), expected, "{:?}", txn.body);
        }
        assert_eq!(reconfiguration(b""), None);
    }
}
