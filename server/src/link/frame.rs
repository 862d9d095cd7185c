//! Encoding of frames between replicas: version, length, checksum and payload. No I/O.

/// Version of the frames and the messages in them. Replicas with different versions reject each
/// other in the handshake. `ensemble::tests` fails if a message changes without this number.
pub(crate) const VERSION: u16 = 4;

/// Length of the header in bytes: magic number u16, version u16, payload length u32 and CRC-32C of
/// the payload u32, all little-endian.
pub const HEADER_LENGTH: usize = 12;

const MAGIC: u16 = 0x5a4c;

/// The first byte of every frame in any version.
pub(crate) const FIRST_BYTE: u8 = MAGIC.to_le_bytes()[0];

/// The second byte of every frame.
pub(crate) const SECOND_BYTE: u8 = MAGIC.to_le_bytes()[1];

/// An error when decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("invalid frame: not the protocol between replicas")]
    NotAFrame,
    #[error(
        "one replica speaks version {0} of the protocol between replicas, the other version \
         {VERSION}: run the same version of znoded on both"
    )]
    Version(u16),
    #[error("frame of {length} bytes exceeds the limit of {limit}")]
    TooLong { length: usize, limit: usize },
    #[error("frame checksum mismatch: data corrupted in transit")]
    Checksum,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Length of the payload in bytes.
    pub length: usize,
    checksum: u32,
}

impl Header {
    /// Decodes a header; rejects a length over `limit` before any allocation.
    pub(crate) fn decode(bytes: &[u8; HEADER_LENGTH], limit: usize) -> Result<Header, FrameError> {
        let half = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        if half(0) != MAGIC {
            return Err(FrameError::NotAFrame);
        }
        if half(2) != VERSION {
            return Err(FrameError::Version(half(2)));
        }
        let length = word(4) as usize;
        if length > limit {
            return Err(FrameError::TooLong { length, limit });
        }
        Ok(Header { length, checksum: word(8) })
    }

    /// Checks the payload against the header.
    pub(crate) fn check(&self, payload: &[u8]) -> Result<(), FrameError> {
        if crc32c::crc32c(payload) == self.checksum { Ok(()) } else { Err(FrameError::Checksum) }
    }
}

pub fn put_frame(out: &mut Vec<u8>, payload: &[u8]) {
    out.reserve(HEADER_LENGTH + payload.len());
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    out.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(frame: &[u8]) -> [u8; HEADER_LENGTH] {
        frame[..HEADER_LENGTH].try_into().unwrap()
    }

    #[test]
    fn a_frame_round_trips_and_every_bit_flip_is_detected() {
        let mut frame = Vec::new();
        put_frame(&mut frame, b"proposal");
        let decoded = Header::decode(&header(&frame), 100).unwrap();
        assert_eq!(decoded.length, 8);
        assert_eq!(decoded.check(&frame[HEADER_LENGTH..]), Ok(()));
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let noticed = match Header::decode(&header(&damaged), 100) {
                Err(_) => true,
                Ok(decoded) => {
                    decoded.length != 8 || decoded.check(&damaged[HEADER_LENGTH..]).is_err()
                }
            };
            assert!(noticed, "bit {bit}");
        }
    }

    #[test]
    fn another_version_has_its_own_error() {
        let mut frame = Vec::new();
        put_frame(&mut frame, b"");
        frame[2] = 9;
        assert_eq!(Header::decode(&header(&frame), 100), Err(FrameError::Version(9)));
    }
}
