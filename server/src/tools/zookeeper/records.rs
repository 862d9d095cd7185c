//! Decodes the records in Apache ZooKeeper's logs and snapshots. No I/O.

use std::sync::Arc;

use bytes::Bytes;
use znodefs_core::tree::OwnerKind;
use znodefs_core::txn::{Txn, TxnBody, TxnChange, TxnOrigin};
use znodefs_wire::{Acl, Decoder, Permissions, SessionId, WireError, Zxid};

/// The only version of digests that this program compares.
pub(crate) const DIGEST_VERSION: i32 = 2;
/// Length of an encoded digest: version and number.
const DIGEST_LENGTH: usize = 12;

/// The types of transactions, which are the opcodes of requests.
mod kind {
    pub(crate) const ERROR: i32 = -1;
    pub(crate) const CREATE_SESSION: i32 = -10;
    pub(crate) const CLOSE_SESSION: i32 = -11;
    pub(crate) const CREATE: i32 = 1;
    pub(crate) const DELETE: i32 = 2;
    pub(crate) const SET_DATA: i32 = 5;
    pub(crate) const SET_ACL: i32 = 7;
    pub(crate) const CHECK: i32 = 13;
    pub(crate) const MULTI: i32 = 14;
    pub(crate) const CREATE2: i32 = 15;
    pub(crate) const RECONFIG: i32 = 16;
    pub(crate) const CREATE_CONTAINER: i32 = 19;
    pub(crate) const DELETE_CONTAINER: i32 = 20;
    pub(crate) const CREATE_TTL: i32 = 21;
}

/// A decoded transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoggedTxn {
    pub txn: Txn,
    /// The digest of the tree after the transaction, if the server computed digests.
    pub digest: Option<i64>,
}

/// Decodes a transaction that takes up all of `payload`.
pub(crate) fn decode_txn(payload: &Bytes) -> Result<LoggedTxn, WireError> {
    let decoder = &mut Decoder::new(payload);
    let session_id = SessionId(decoder.read_long()?);
    let xid = decoder.read_int()?;
    let zxid = Zxid(decoder.read_long()?);
    let time_ms = decoder.read_long()?;
    let kind = decoder.read_int()?;
    let body = body(decoder, kind, session_id)?;
    let digest = match decoder.remaining() {
        0 => None,
        _ => {
            let (version, digest) = (decoder.read_int()?, decoder.read_long()?);
            (version == DIGEST_VERSION).then_some(digest)
        }
    };
    let origin = TxnOrigin::default();
    Ok(LoggedTxn { txn: Txn { zxid, session_id, xid, origin, time_ms, body }, digest })
}

fn body(decoder: &mut Decoder<'_>, kind: i32, session_id: SessionId) -> Result<TxnBody, WireError> {
    Ok(match kind {
        kind::ERROR => TxnBody::Error(decoder.read_int()?),
        kind::CREATE_SESSION => TxnBody::CreateSession { timeout_ms: decoder.read_int()? },
        // Before 3.6, and with `closeSessionTxn.enabled=false`, it has no record.
        kind::CLOSE_SESSION if matches!(decoder.remaining(), 0 | DIGEST_LENGTH) => {
            TxnBody::CloseSession { ephemerals: Vec::new() }
        }
        kind::CLOSE_SESSION => {
            TxnBody::CloseSession { ephemerals: decoder.read_vector(4, read_text)? }
        }
        kind::MULTI => multi(decoder, session_id)?,
        kind::RECONFIG => match change(decoder, kind::SET_DATA, session_id)? {
            TxnChange::SetData { data, .. } => {
                let data = data.unwrap_or_default();
                TxnBody::Reconfig { members: String::from_utf8_lossy(&data).into_owned(), data }
            }
            other => TxnBody::Change(other),
        },
        kind => TxnBody::Change(change(decoder, kind, session_id)?),
    })
}

/// Decodes a multi. If it contains an error, it has failed as a whole.
fn multi(decoder: &mut Decoder<'_>, session_id: SessionId) -> Result<TxnBody, WireError> {
    let parts = decoder
        .read_vector(8, |decoder| Ok((decoder.read_int()?, decoder.read_buffer()?)))?
        .into_iter()
        .map(|(kind, record)| (kind, record.unwrap_or_default()));
    let parts: Vec<(i32, Bytes)> = parts.collect();
    if parts.iter().any(|(kind, _)| *kind == kind::ERROR) {
        let code = |(kind, record): &(i32, Bytes)| match *kind {
            kind::ERROR => Decoder::new(record).read_int(),
            _ => Ok(0),
        };
        return Ok(TxnBody::MultiError(parts.iter().map(code).collect::<Result<_, _>>()?));
    }
    let changes = parts.iter().map(|(kind, record)| {
        let decoder = &mut Decoder::new(record);
        change(decoder, *kind, session_id)
    });
    Ok(TxnBody::Multi(changes.collect::<Result<_, _>>()?))
}

fn change(
    decoder: &mut Decoder<'_>,
    kind: i32,
    session_id: SessionId,
) -> Result<TxnChange, WireError> {
    let path = read_text(decoder)?;
    Ok(match kind {
        kind::CREATE | kind::CREATE2 | kind::CREATE_CONTAINER | kind::CREATE_TTL => {
            let data = decoder.read_buffer()?;
            let acl = read_acl(decoder)?;
            let is_ephemeral =
                matches!(kind, kind::CREATE | kind::CREATE2) && decoder.read_boolean()?;
            let parent_child_counter = decoder.read_int()?;
            let owner = match kind {
                kind::CREATE_CONTAINER => OwnerKind::Container,
                kind::CREATE_TTL => OwnerKind::Ttl { ttl_ms: decoder.read_long()? },
                _ if is_ephemeral => OwnerKind::Ephemeral(session_id),
                _ => OwnerKind::Persistent,
            };
            let ephemeral_owner = owner.to_stored();
            let with_stat = false;
            TxnChange::Create { path, data, acl, ephemeral_owner, parent_child_counter, with_stat }
        }
        kind::DELETE | kind::DELETE_CONTAINER => TxnChange::Delete { path },
        kind::SET_DATA => {
            TxnChange::SetData { path, data: decoder.read_buffer()?, version: decoder.read_int()? }
        }
        kind::SET_ACL => {
            TxnChange::SetAcl { path, acl: read_acl(decoder)?, aversion: decoder.read_int()? }
        }
        kind::CHECK => {
            decoder.read_int()?;
            TxnChange::Check
        }
        other => return Err(WireError::UnknownOpCode(other)),
    })
}

/// Decodes an access control list. Null stands for the open list.
pub(crate) fn read_acl(decoder: &mut Decoder<'_>) -> Result<Arc<[Acl]>, WireError> {
    let list = decoder.read_vector(12, |decoder| {
        let permissions = Permissions(decoder.read_int()?);
        Ok(Acl { permissions, scheme: read_text(decoder)?, id: read_text(decoder)? })
    })?;
    Ok(list.into())
}

/// Decodes a string. Java encodes a character above U+FFFF as two surrogates of three bytes each.
pub(crate) fn read_text(decoder: &mut Decoder<'_>) -> Result<String, WireError> {
    let bytes = decoder.read_buffer()?.unwrap_or_default();
    if let Ok(text) = std::str::from_utf8(&bytes) {
        return Ok(text.to_owned());
    }
    let mut units = Vec::new();
    let mut rest = &bytes[..];
    while let [first, tail @ ..] = rest {
        let (length, bits) = match first {
            0..0x80 => (0, u16::from(*first)),
            0xc0..0xe0 => (1, u16::from(first & 0x1f)),
            0xe0..0xf0 => (2, u16::from(first & 0x0f)),
            _ => return Err(WireError::NotUtf8),
        };
        let more = tail.get(..length).ok_or(WireError::NotUtf8)?;
        if more.iter().any(|byte| byte & 0xc0 != 0x80) {
            return Err(WireError::NotUtf8);
        }
        units.push(more.iter().fold(bits, |bits, byte| bits << 6 | u16::from(byte & 0x3f)));
        rest = &tail[length..];
    }
    String::from_utf16(&units).map_err(|_| WireError::NotUtf8)
}
