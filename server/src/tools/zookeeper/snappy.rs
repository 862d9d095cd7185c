//! Reads what Java's `SnappyOutputStream` writes: a header of 16 bytes, then raw Snappy blocks,
//! each after its length (4 bytes, big-endian). The crate `snap` reads only the other framing.

use std::io::{self, Read};

/// Followed by two version numbers.
const MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const HEADER_LENGTH: usize = 16;

/// Snappy copies at most 64 bytes with an element of 3 bytes.
const EXPANSION_MAX: usize = 32;

/// Decompresses a stream.
pub(crate) struct SnappyReader<R> {
    source: R,
    block: Vec<u8>,
    /// Position in the block.
    at: usize,
    has_begun: bool,
}

impl<R: Read> SnappyReader<R> {
    pub(crate) fn new(source: R) -> SnappyReader<R> {
        SnappyReader { source, block: Vec::new(), at: 0, has_begun: false }
    }

    /// Reads the next block; returns `false` at the end.
    fn next_block(&mut self) -> io::Result<bool> {
        if !self.has_begun {
            let mut header = [0; HEADER_LENGTH];
            self.source.read_exact(&mut header)?;
            if !header.starts_with(MAGIC) {
                return Err(invalid("not a Snappy stream"));
            }
            self.has_begun = true;
        }
        let mut length = Vec::new();
        self.source.by_ref().take(4).read_to_end(&mut length)?;
        let Some(&length) = length.first_chunk::<4>() else {
            return if length.is_empty() { Ok(false) } else { Err(invalid("truncated block")) };
        };
        let length = u32::from_be_bytes(length) as usize;
        let mut compressed = Vec::new();
        self.source.by_ref().take(length as u64).read_to_end(&mut compressed)?;
        if compressed.len() < length {
            return Err(invalid("truncated block"));
        }
        let claimed = snap::raw::decompress_len(&compressed);
        if claimed.is_ok_and(|claimed| claimed > length.saturating_mul(EXPANSION_MAX)) {
            return Err(invalid("invalid length of a block"));
        }
        let block = snap::raw::Decoder::new().decompress_vec(&compressed);
        self.block = block.map_err(|error| invalid(&error.to_string()))?;
        self.at = 0;
        Ok(true)
    }
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

impl<R: Read> Read for SnappyReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.block.len() {
            if !self.next_block()? {
                return Ok(0);
            }
        }
        let length = out.len().min(self.block.len() - self.at);
        out[..length].copy_from_slice(&self.block[self.at..self.at + length]);
        self.at += length;
        Ok(length)
    }
}
