//! Gives the last frame of each write a TLS record of its own.
//!
//! kazoo reads one frame each time that `select` reports data on its socket. It would not notice
//! further frames of a record that OpenSSL has already taken from the socket. While the last record
//! is still there, it reads all frames before it, so these can share records.

use std::io;

use znodefs_client::tls::Transport;

/// Writes the output of a connection, which consists of batches of complete frames.
#[derive(Debug, Default)]
pub(super) struct RecordWriter {
    /// The unsent bytes of the current batch.
    unsent: usize,
    /// The length of its last frame.
    last_frame: usize,
}

impl RecordWriter {
    /// Writes without blocking. `output` is a new batch, or the rest of the current one.
    pub(super) fn try_write(&mut self, stream: &mut Transport, output: &[u8]) -> io::Result<usize> {
        if !stream.is_encrypted() {
            return stream.try_write(output);
        }
        if self.unsent == 0 {
            *self = RecordWriter { unsent: output.len(), last_frame: last_frame(output).len() };
        }
        let count = stream.try_write_split(output, output.len().saturating_sub(self.last_frame))?;
        self.unsent = output.len() - count;
        Ok(count)
    }
}

fn last_frame(mut frames: &[u8]) -> &[u8] {
    while let Some((length, rest)) = frames.split_first_chunk()
        && let Some(later @ [_, ..]) = rest.get(u32::from_be_bytes(*length) as usize..)
    {
        frames = later;
    }
    frames
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_frame_is_found() {
        assert_eq!(last_frame(b"\0\0\0\x02ab\0\0\0\0\0\0\0\x01c"), b"\0\0\0\x01c");
        assert_eq!(last_frame(b"\0\0\0\x02ab"), b"\0\0\0\x02ab");
        assert_eq!(last_frame(b""), b"");
    }
}
