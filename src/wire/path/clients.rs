//! The list of a replica's clients, an extension of `znoded`. No I/O.
//!
//! A superuser reads it page by page, with `getData` of a [`path`]. Other clients get `NoAuth`. A
//! server without the extension answers `NoNode`, whereas an unknown opcode would make it close the
//! connection. A page has a stat of zeros, so a znode of that name cannot pass for one.

use bytes::{BufMut, Bytes, BytesMut};

use crate::jute::{put_buffer, put_ustring};
use crate::{Decoder, Encode, SessionId, WireError};

/// The start of the paths of pages. It is that of a marker, so all mounts hide it.
pub const PREFIX: &str = "/zookeeper/znodefs-clients-";

/// Returns the path of the page at `cursor`, which is 0 for the first.
pub fn path(cursor: u64) -> String {
    format!("{PREFIX}{cursor}")
}

/// Returns the cursor of a [`path`].
pub fn parse(path: &str) -> Option<u64> {
    path.strip_prefix(PREFIX)?.parse().ok()
}

/// A part of the list.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The cursor of the next page; 0 after the last.
    pub next: u64,
    pub entries: Vec<Entry>,
}

/// A connection with a session.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    pub session: SessionId,
    /// The client's IP address and port.
    pub address: String,
    /// The subject of its verified certificate.
    pub subject: Option<String>,
    /// The requests on this connection so far.
    pub requests: u64,
    pub watches: u64,
    pub ephemerals: u64,
}

const ENTRY_LENGTH_MIN: usize = 4 * size_of::<u64>() + 2 * size_of::<i32>();

impl Encode for Page {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.next);
        out.put_i32(self.entries.len() as i32);
        for entry in &self.entries {
            out.put_i64(entry.session.0);
            put_ustring(out, &entry.address);
            put_buffer(out, entry.subject.as_deref().map(str::as_bytes));
            out.put_u64(entry.requests);
            out.put_u64(entry.watches);
            out.put_u64(entry.ephemerals);
        }
    }
}

impl Page {
    /// Decodes the data of a page. Ignores what a later version may append.
    pub fn decode(data: &Bytes) -> Result<Page, WireError> {
        let mut decoder = Decoder::new(data);
        let next = decoder.read_long()? as u64;
        let entries = decoder.read_vector(ENTRY_LENGTH_MIN, |decoder| {
            Ok(Entry {
                session: SessionId(decoder.read_long()?),
                address: decoder.read_ustring()?.into(),
                subject: decoder.read_nullable_ustring()?.map(String::from),
                requests: decoder.read_long()? as u64,
                watches: decoder.read_long()? as u64,
                ephemerals: decoder.read_long()? as u64,
            })
        })?;
        Ok(Page { next, entries })
    }
}
