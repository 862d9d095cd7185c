//! The sessions that a [revocation](crate::role::revocation) concerns, an extension of `znoded`. No I/O.
//!
//! A superuser reads them with `getData` of a [`path`], before or after it publishes that entry. A
//! replica lists the open sessions that were last connected to it, with a key that the entry bars and
//! that the superuser's own authority has issued. Unlike the [list of clients](super::clients), this
//! includes sessions without a connection. A server without the extension answers `NoNode`.

use bytes::{BufMut, Bytes, BytesMut};

use crate::jute::put_ustring;
use crate::{Decoder, Encode, SessionId, WireError};

/// The start of the paths. It is that of a marker, so all mounts hide it.
pub const PREFIX: &str = "/zookeeper/znodefs-keys-";

/// Returns the path that lists the sessions which an entry of the revocation list concerns.
pub fn path(entry: &str) -> String {
    format!("{PREFIX}{entry}")
}

/// The answer of a replica.
#[derive(Debug, PartialEq, Eq)]
pub struct KeySessions {
    /// The longest time in which a session without a connection expires, if no election renews it.
    pub expiry_ms_max: u64,
    /// Only as many as fit into a reply.
    pub sessions: Vec<KeySession>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct KeySession {
    pub id: SessionId,
    /// The subject of its certificate.
    pub subject: String,
    /// The IP address of its last connection.
    pub address: String,
}

const SESSION_LENGTH_MIN: usize = size_of::<i64>() + 2 * size_of::<i32>();

impl Encode for KeySessions {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.expiry_ms_max);
        out.put_i32(self.sessions.len() as i32);
        for session in &self.sessions {
            out.put_i64(session.id.0);
            put_ustring(out, &session.subject);
            put_ustring(out, &session.address);
        }
    }
}

impl KeySessions {
    /// Decodes an answer. Ignores what a later version may append.
    pub fn decode(data: &Bytes) -> Result<KeySessions, WireError> {
        let mut decoder = Decoder::new(data);
        let expiry_ms_max = decoder.read_long()? as u64;
        let sessions = decoder.read_vector(SESSION_LENGTH_MIN, |decoder| {
            Ok(KeySession {
                id: SessionId(decoder.read_long()?),
                subject: decoder.read_ustring()?.into(),
                address: decoder.read_ustring()?.into(),
            })
        })?;
        Ok(KeySessions { expiry_ms_max, sessions })
    }
}
