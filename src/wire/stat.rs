//! The metadata of a znode. No I/O.

#[doc(hidden)]
pub mod size;

use crate::jute::{Decoder, Encode, WireError};
use crate::zxid::{SessionId, Zxid};
use bytes::{BufMut, BytesMut};

/// The metadata of a znode (`Stat`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Stat {
    /// The transaction that created the znode.
    pub czxid: Zxid,
    /// The transaction that last set the data, including the creation.
    pub mzxid: Zxid,
    /// The creation time in milliseconds since 1970, by the leader's clock.
    pub ctime: i64,
    /// The time of `mzxid` in milliseconds since 1970, by the leader's clock.
    pub mtime: i64,
    /// The number of changes to the data.
    pub version: i32,
    /// The number of created and deleted children.
    pub cversion: i32,
    /// The number of changes to the ACL.
    pub aversion: i32,
    /// The session that owns an ephemeral znode; 0 for other znodes.
    pub ephemeral_owner: SessionId,
    /// The length of the data in bytes; also 0 for null data.
    pub data_length: i32,
    /// The number of children.
    pub num_children: i32,
    /// The transaction that last created or deleted a child, or created the znode.
    pub pzxid: Zxid,
}

impl Stat {
    const ENCODED_LENGTH: usize = 6 * 8 + 5 * 4;

    /// Decodes the record.
    pub fn decode(decoder: &mut Decoder<'_>) -> Result<Stat, WireError> {
        Ok(Stat {
            czxid: Zxid(decoder.read_long()?),
            mzxid: Zxid(decoder.read_long()?),
            ctime: decoder.read_long()?,
            mtime: decoder.read_long()?,
            version: decoder.read_int()?,
            cversion: decoder.read_int()?,
            aversion: decoder.read_int()?,
            ephemeral_owner: SessionId(decoder.read_long()?),
            data_length: decoder.read_int()?,
            num_children: decoder.read_int()?,
            pzxid: Zxid(decoder.read_long()?),
        })
    }
}

impl Encode for Stat {
    fn encode(&self, out: &mut BytesMut) {
        // One append is much faster than eleven, and most replies contain a stat.
        let mut record = [0; Stat::ENCODED_LENGTH];
        let mut rest = &mut record[..];
        rest.put_i64(self.czxid.0);
        rest.put_i64(self.mzxid.0);
        rest.put_i64(self.ctime);
        rest.put_i64(self.mtime);
        rest.put_i32(self.version);
        rest.put_i32(self.cversion);
        rest.put_i32(self.aversion);
        rest.put_i64(self.ephemeral_owner.0);
        rest.put_i32(self.data_length);
        rest.put_i32(self.num_children);
        rest.put_i64(self.pzxid.0);
        out.extend_from_slice(&record);
    }
}
