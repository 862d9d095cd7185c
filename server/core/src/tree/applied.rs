//! Results of applying a transaction: events for watches, and the data for the reply. No I/O.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use znodefs_wire::jute::put_ustring;
use znodefs_wire::request::put_multi_header;
use znodefs_wire::{Acl, ErrorCode, OpCode, Stat, Zxid};
use znodefs_wire::{Encode, EventType};

use crate::txn::{Txn, TxnBody, TxnChange};

/// A change that may trigger watches. Events are raised in ZooKeeper's order.
#[derive(Clone, Copy, Debug)]
pub struct TreeEvent<'a> {
    pub event_type: EventType,
    pub path: &'a str,
    /// The ACL of the znode at the time of the change. Connections that it does not allow to read
    /// get no event.
    pub acl: &'a Arc<[Acl]>,
    pub zxid: Zxid,
}

/// The result of applying a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The request had failed, or, while a log is replayed over a fuzzy snapshot, the change does
    /// not apply to this tree.
    Error(ErrorCode),
    /// Success without a record in the reply.
    Done,
    /// Success with the stat of the znode right after the operation.
    Stat(Stat),
    /// The results of a successful multi, by operation.
    Multi(Vec<MultiApplied>),
    /// A failed multi; the transaction contains the error codes.
    MultiError,
}

/// The result of one operation of a multi: the stat right after it, if it has one.
pub(crate) type MultiApplied = Option<Stat>;

/// Appends the record of the reply to a write, if it has one. Returns the error for the reply's
/// header, after which no record follows.
///
/// A failed multi is not an error in this sense: its record contains the error codes.
pub fn put_reply(txn: &Txn, applied: &Applied, out: &mut BytesMut) -> Result<(), ErrorCode> {
    match (&txn.body, applied) {
        (_, Applied::Error(error)) => return Err(*error),
        (TxnBody::Change(change), Applied::Stat(stat)) => put_change(change, stat, out),
        (TxnBody::Reconfig { data, .. }, Applied::Stat(stat)) => {
            znodefs_wire::jute::put_buffer(out, Some(data));
            stat.encode(out);
        }
        (TxnBody::Multi(changes), Applied::Multi(stats)) => {
            for (change, stat) in changes.iter().zip(stats) {
                put_multi_header(out, multi_op_code(change) as i32, false, 0);
                if let Some(stat) = stat {
                    put_change(change, stat, out);
                }
            }
            put_multi_header(out, -1, true, -1);
        }
        (TxnBody::MultiError(codes), Applied::MultiError) => {
            for &code in codes {
                put_multi_header(out, -1, false, code);
                out.put_i32(code);
            }
            put_multi_header(out, -1, true, -1);
        }
        _ => {}
    }
    Ok(())
}

fn put_change(change: &TxnChange, stat: &Stat, out: &mut BytesMut) {
    match change {
        TxnChange::Create { path, with_stat, .. } => {
            put_ustring(out, path);
            if *with_stat {
                stat.encode(out);
            }
        }
        TxnChange::SetData { .. } | TxnChange::SetAcl { .. } => stat.encode(out),
        TxnChange::Delete { .. } | TxnChange::Check => {}
    }
}

/// Returns the opcode for a change in the reply to a multi: `create2` for every creation that
/// returns a stat.
fn multi_op_code(change: &TxnChange) -> OpCode {
    match change {
        TxnChange::Create { with_stat: true, .. } => OpCode::Create2,
        TxnChange::Create { .. } => OpCode::Create,
        TxnChange::Delete { .. } => OpCode::Delete,
        TxnChange::SetData { .. } => OpCode::SetData,
        TxnChange::SetAcl { .. } => OpCode::SetAcl,
        TxnChange::Check => OpCode::Check,
    }
}
