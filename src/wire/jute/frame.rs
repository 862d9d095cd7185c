//! Frames: a 4-byte length followed by the payload. No I/O.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::WireError;

/// The default of `jute.maxbuffer`, the maximum payload length in bytes.
pub const FRAME_LENGTH_MAX_DEFAULT: usize = 0xf_ffff;

/// Removes the next frame from `input` and returns its payload without copying; `None` if it is
/// incomplete.
///
/// Checks the length before the payload arrives, so that a peer cannot cause an allocation of more
/// than `limit` bytes.
pub fn take_frame(input: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, WireError> {
    let Some(prefix) = input.first_chunk::<4>() else { return Ok(None) };
    let length = i32::from_be_bytes(*prefix);
    if length < 0 || length as usize > limit {
        return Err(WireError::FrameLength { length, limit });
    }
    let length = length as usize;
    if input.len() < 4 + length {
        input.reserve(4 + length - input.len());
        return Ok(None);
    }
    input.advance(4);
    Ok(Some(input.split_to(length).freeze()))
}

/// Appends a frame whose payload is written by `write`.
pub fn put_frame(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_i32(0);
    write(out);
    let length = (out.len() - start - 4) as i32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_up_to_the_limit_are_accepted() {
        let mut input = BytesMut::new();
        put_frame(&mut input, |out| out.put_bytes(7, 10));
        assert_eq!(take_frame(&mut input.clone(), 10).unwrap().unwrap().len(), 10);
        let error = WireError::FrameLength { length: 10, limit: 9 };
        assert_eq!(take_frame(&mut input, 9), Err(error));
    }

    #[test]
    fn incomplete_frames_wait_and_negative_lengths_are_rejected() {
        let mut input = BytesMut::from(&[0, 0, 0, 5, 1, 2][..]);
        assert_eq!(take_frame(&mut input, 100).unwrap(), None);
        input.put_slice(&[3, 4, 5]);
        assert_eq!(take_frame(&mut input, 100).unwrap().unwrap(), &[1, 2, 3, 4, 5][..]);
        let mut input = BytesMut::from(&[255, 255, 255, 255][..]);
        assert!(take_frame(&mut input, 100).is_err());
    }
}
