//! Replays remote changes: a helper process repeats them on the mountpoint, so that the kernel
//! generates real inotify events and updates its caches.
//!
//! This file defines the messages between the mount process and the helper. The helper is in
//! [`helper`], its management in [`process`]. The file system decides what to replay and how to
//! answer the helper's requests.

pub(crate) mod helper;
pub(crate) mod process;
pub(crate) mod replayer;

pub(crate) use helper::HELPER_NAME;
pub use helper::{is_helper, run};
pub use process::ReplayHelper;

/// The number of commands that the helper executes in parallel, each in a different directory.
pub(crate) const WORKERS: usize = 16;

/// The file handle of all files that the helper opens, which need no state.
pub(crate) const HELPER_HANDLE: u64 = u64::MAX;

/// An operation in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayAction {
    /// `open(O_CREAT|O_EXCL)`, followed by a modification unless the file is empty.
    CreateFile {
        /// Whether it has no data.
        is_empty: bool,
    },
    /// `mkdir`.
    CreateDirectory,
    /// `symlink`. The target is not needed.
    CreateLink,
    /// `open` for writing, and a modification.
    Modify,
    /// `unlink`.
    Unlink,
    /// `rmdir`.
    RemoveDirectory,
}

/// A command for the helper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayCommand {
    /// The directory's path relative to the mountpoint, without leading or trailing slash. Empty
    /// for the root.
    pub directory: String,
    /// The name in that directory.
    pub name: String,
    pub action: ReplayAction,
}

/// The maximum length of a frame: the longest path of a znode, with one more `@` in each name.
const FRAME_LENGTH_MAX: usize = 4 << 20;

/// A message from the mount process.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HelperRequest {
    /// The device number (major, minor) of the mount, sent before the first command.
    Arm(u32, u32),
    /// A command with its number.
    Perform(u64, ReplayCommand),
}

impl HelperRequest {
    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        match self {
            HelperRequest::Arm(major, minor) => {
                body.push(0);
                body.extend(major.to_le_bytes());
                body.extend(minor.to_le_bytes());
            }
            HelperRequest::Perform(number, ReplayCommand { directory, name, action }) => {
                let code = match action {
                    ReplayAction::CreateFile { is_empty: true } => 1,
                    ReplayAction::CreateFile { is_empty: false } => 2,
                    ReplayAction::CreateDirectory => 3,
                    ReplayAction::CreateLink => 4,
                    ReplayAction::Modify => 5,
                    ReplayAction::Unlink => 6,
                    ReplayAction::RemoveDirectory => 7,
                };
                body.push(code);
                body.extend(number.to_le_bytes());
                body.extend(directory.as_bytes());
                body.push(0);
                body.extend(name.as_bytes());
            }
        }
        let mut frame = (body.len() as u32).to_le_bytes().to_vec();
        frame.append(&mut body);
        frame
    }

    /// Decodes a frame without its length.
    fn decode(body: &[u8]) -> Option<HelperRequest> {
        let (code, rest) = body.split_first()?;
        if *code == 0 {
            let (major, minor) = rest.split_first_chunk::<4>()?;
            let minor: [u8; 4] = minor.try_into().ok()?;
            return Some(HelperRequest::Arm(u32::from_le_bytes(*major), u32::from_le_bytes(minor)));
        }
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let action = match code {
            1 => ReplayAction::CreateFile { is_empty: true },
            2 => ReplayAction::CreateFile { is_empty: false },
            3 => ReplayAction::CreateDirectory,
            4 => ReplayAction::CreateLink,
            5 => ReplayAction::Modify,
            6 => ReplayAction::Unlink,
            7 => ReplayAction::RemoveDirectory,
            _ => return None,
        };
        let (directory, name) = std::str::from_utf8(rest).ok()?.split_once('\0')?;
        let (directory, name) = (directory.to_string(), name.to_string());
        Some(HelperRequest::Perform(
            u64::from_le_bytes(*number),
            ReplayCommand { directory, name, action },
        ))
    }
}

/// The helper's reply: a command's number and the resulting errno, 0 for success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HelperReply {
    number: u64,
    errno: i32,
}

impl HelperReply {
    const LENGTH: usize = 12;

    fn encode(self) -> [u8; HelperReply::LENGTH] {
        let mut bytes = [0; HelperReply::LENGTH];
        bytes[..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8..].copy_from_slice(&self.errno.to_le_bytes());
        bytes
    }

    fn decode(bytes: [u8; HelperReply::LENGTH]) -> HelperReply {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = bytes;
        HelperReply {
            number: u64::from_le_bytes([a, b, c, d, e, f, g, h]),
            errno: i32::from_le_bytes([i, j, k, l]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_as_encoded() {
        let command =
            |action| ReplayCommand { directory: "a/b".into(), name: "c d".into(), action };
        let actions = [
            ReplayAction::CreateFile { is_empty: true },
            ReplayAction::CreateFile { is_empty: false },
            ReplayAction::CreateDirectory,
            ReplayAction::CreateLink,
            ReplayAction::Modify,
            ReplayAction::Unlink,
            ReplayAction::RemoveDirectory,
        ];
        let orders = actions.map(|action| HelperRequest::Perform(u64::MAX, command(action)));
        for order in orders.into_iter().chain([HelperRequest::Arm(0, 77)]) {
            let frame = order.encode();
            assert_eq!(frame[..4], (frame.len() as u32 - 4).to_le_bytes());
            assert_eq!(HelperRequest::decode(&frame[4..]), Some(order));
        }
        for nonsense in [&b""[..], b"\x00123", b"\x09", b"\x01short"] {
            assert_eq!(HelperRequest::decode(nonsense), None);
        }
        let answer = HelperReply { number: 7, errno: libc::EBUSY };
        assert_eq!(HelperReply::decode(answer.encode()), answer);
    }
}
