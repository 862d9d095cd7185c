//! What `znode fs` may ask of a mount, beyond ordinary reads and writes. Both programs use this module.
//!
//! | request | system call |
//! |---|---|
//! | [`ask_leader`] | `F_GETLK` |
//! | [`check_lock`] | a read past the end of every file |
//! | [`catch_up`] | `fdatasync` of a directory |
//! | [`refresh`] | a `setxattr` that must fail |
//! | [`is_temporary`] | the name of a new file |
//! | each [`Request`] | an `ioctl` on an open file or directory |
//!
//! After an upgrade, a new `znode` talks to the old mount until that is restarted, so the system
//! call of a request must never change. A mount answers a [`Request`] that it does not know with
//! `ENOTTY`.
//!
//! The caller puts a [`Question`] as JSON into the buffer of the `ioctl`. The mount returns the
//! total length of the [`Answer`] and one part of its JSON. It keeps a long answer, so that further
//! calls can fetch the remaining parts.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{AtFlags, CWD, StatxFlags, XattrFlags, lsetxattr, statx};
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use serde::{Deserialize, Serialize};

use crate::claims::Claim;

/// The offset of [`check_lock`].
pub const CHECK_OFFSET: u64 = 1 << 40;

/// Begins the names for which [`is_temporary`] holds.
pub const TEMPORARY_PREFIX: &str = ".znode-write.";

/// The number of an `ioctl` has 13 bits for this on some architectures.
const BUFFER_LENGTH: usize = 8000;
const COMMAND: Opcode = opcode::read_write::<[u8; BUFFER_LENGTH]>(b'z', 0x6b);
const PART_LENGTH_MAX: usize = BUFFER_LENGTH - size_of::<u64>();

/// How often to begin again when the mount has forgotten a long answer, as in a take-over.
const ATTEMPTS_MAX: usize = 3;

/// Returns whether a name is that of a temporary file of `znode fs`. The command succeeds only after it
/// has stored and renamed the file, so the mount lists no loss of its data as a problem.
pub fn is_temporary(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
}

/// Returns when the leader has answered a request of the mount's session. Raises no event.
pub fn ask_leader(file: &File) -> io::Result<()> {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    Ok(fcntl(file, FcntlArg::F_GETLK(&mut lock)).map(drop)?)
}

/// Fails with `ESTALE` if the lock of the file is lost, and with `ENOTCONN` from the moment the mount
/// begins to stop. The mount then [waits](crate::program::handover) for the holder. Asks no server.
pub fn check_lock(file: &File) -> io::Result<()> {
    file.read_at(&mut [0], CHECK_OFFSET).map(drop)
}

/// Returns when the mount knows all changes that were complete before the call.
pub fn catch_up(directory: &File) -> io::Result<()> {
    directory.sync_data()
}

/// Makes the mount and the kernel read a file's ACL again. Apache ZooKeeper reports no change of it.
pub fn refresh(path: &Path) {
    let _ = lsetxattr(path, c"user.none", b"", XattrFlags::CREATE | XattrFlags::REPLACE);
    let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::SYMLINK_NOFOLLOW;
    let _ = statx(CWD, path, flags, StatxFlags::MODE);
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// See [`prepare_lock`].
    PrepareLock { program: String, limit: u32 },
    /// See [`fencing_token`].
    FencingToken,
    /// See [`value_length_max`].
    ValueLengthMax,
    /// See [`locks`].
    Locks,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Done,
    Number(u64),
    Locks(Vec<Claim>),
}

/// Makes later locks of this open file name the caller's parent, with `program`, as their holder. If
/// `limit` exceeds 1, a shared lock waits while that many shared ones with a limit precede it.
pub fn prepare_lock(file: &File, program: &str, limit: u32) -> io::Result<()> {
    let program = program.chars().take(libc::NAME_MAX as usize).collect();
    ask(file, &Request::PrepareLock { program, limit }).map(drop)
}

/// Returns the transaction in which the lock of this open file has entered its queue. Fails with
/// `ESTALE` if it holds none.
pub fn fencing_token(file: &File) -> io::Result<u64> {
    ask_number(file, &Request::FencingToken)
}

/// Returns the length of the longest file. `@status` answers too.
pub fn value_length_max(directory: &File) -> io::Result<u64> {
    ask_number(directory, &Request::ValueLengthMax)
}

/// Returns the locks at and below an open file or directory, in the directories that the caller may
/// list. Their paths are file names relative to it, and empty for its own.
pub fn locks(top: &File) -> io::Result<Vec<Claim>> {
    match ask(top, &Request::Locks)? {
        Answer::Locks(claims) => Ok(claims),
        Answer::Done | Answer::Number(_) => Err(Errno::BADMSG.into()),
    }
}

fn ask_number(file: &File, request: &Request) -> io::Result<u64> {
    match ask(file, request)? {
        Answer::Number(number) => Ok(number),
        Answer::Done | Answer::Locks(_) => Err(Errno::BADMSG.into()),
    }
}

fn ask(file: &File, request: &Request) -> io::Result<Answer> {
    let (mut answer, mut attempts) = (Vec::new(), 1);
    loop {
        let mut buffer = [0; BUFFER_LENGTH];
        let question = Question { request: request.clone(), offset: answer.len() };
        serde_json::to_writer(&mut buffer[..], &question)?;
        // SAFETY: the number of the command has the length of the buffer, and any bytes are valid.
        match unsafe { ioctl(file, Updater::<COMMAND, _>::new(&mut buffer)) } {
            Err(Errno::AGAIN) if attempts < ATTEMPTS_MAX => {
                (answer, attempts) = (Vec::new(), attempts + 1);
                continue;
            }
            result => result?,
        }

        let (length, part) = buffer.split_first_chunk().ok_or(Errno::BADMSG)?;
        let missing = (u64::from_le_bytes(*length) as usize).saturating_sub(answer.len());
        answer.extend(&part[..missing.min(part.len())]);
        if missing <= part.len() {
            return Ok(serde_json::from_slice(&answer).or(Err(Errno::BADMSG))?);
        }
    }
}

/// One `ioctl`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub request: Request,
    /// How much of the answer the caller has. If the mount has forgotten the rest, it fails with `EAGAIN`.
    pub offset: usize,
}

impl Question {
    /// Returns `None` for the commands of other programs, and for the requests of later releases.
    pub fn decode(command: u32, buffer: &[u8]) -> Option<Question> {
        let json = buffer.split(|byte| *byte == 0).next()?;
        (command == COMMAND).then(|| serde_json::from_slice(json).ok())?
    }

    /// Returns the content of the buffer for an [encoded](Answer::encode) answer, and whether a further
    /// question is needed.
    pub fn reply(&self, answer: &[u8]) -> (Vec<u8>, bool) {
        let rest = answer.get(self.offset..).unwrap_or_default();
        let part = &rest[..rest.len().min(PART_LENGTH_MAX)];
        ([&(answer.len() as u64).to_le_bytes(), part].concat(), part.len() < rest.len())
    }
}

impl Answer {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an answer has no maps")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_requests_are_decoded_and_any_offset_is_answered() {
        let buffer = b"{\"request\":\"Locks\",\"offset\":9}\0\0";
        let question = Question::decode(COMMAND, buffer).unwrap();
        assert_eq!(question, Question { request: Request::Locks, offset: 9 });
        assert_eq!(question.reply(b"short"), (5_u64.to_le_bytes().into(), false));
        assert_eq!(Question::decode(COMMAND + 1, buffer), None);
        for buffer in [&b""[..], b"\xff", b"{\"request\":\"Later\",\"offset\":0}"] {
            assert_eq!(Question::decode(COMMAND, buffer), None);
        }
    }
}
