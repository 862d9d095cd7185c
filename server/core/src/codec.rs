//! The encoding of records in the log, in snapshots and in messages between replicas: bincode 2 in
//! its standard configuration. Replicas use bincode only here, so that it can be replaced. No I/O.

pub mod shared;

use bincode::config::{self, Configuration, Limit};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The largest size of a decoded record in bytes. It limits what a corrupted length can allocate,
/// but exceeds the limit for client frames because a transaction may be larger than its request
/// (ZOOKEEPER-3496).
pub const RECORD_LENGTH_MAX: usize = 64 << 20;

const CONFIGURATION: Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    Limit<RECORD_LENGTH_MAX>,
> = config::standard().with_limit::<RECORD_LENGTH_MAX>();

/// A failure to encode or decode a record.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The record cannot be encoded.
    #[error("cannot encode record: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    /// The record cannot be decoded.
    #[error("cannot decode record: {0}")]
    Decode(#[from] bincode::error::DecodeError),
    /// Bytes follow the record.
    #[error("{0} trailing bytes after record")]
    Trailing(usize),
}

/// Appends a record to `out`.
pub fn encode_into<T: Serialize>(record: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
    bincode::serde::encode_into_std_write(record, out, CONFIGURATION)?;
    Ok(())
}

/// Decodes a record that takes up all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (record, used) = bincode::serde::decode_from_slice(bytes, CONFIGURATION)?;
    if used != bytes.len() {
        return Err(CodecError::Trailing(bytes.len() - used));
    }
    Ok(record)
}

/// Like [`decode`], but [some fields](shared) refer to `bytes` and keep all of them in memory.
pub fn decode_shared<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, CodecError> {
    match shared::with_source(bytes, || decode_front(bytes))? {
        (record, used) if used == bytes.len() => Ok(record),
        (_, used) => Err(CodecError::Trailing(bytes.len() - used)),
    }
}

/// Decodes the record at the start of `bytes`, from which it borrows. Returns it with its encoded
/// length.
pub fn decode_front<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), CodecError> {
    Ok(bincode::serde::borrow_decode_from_slice(bytes, CONFIGURATION)?)
}
