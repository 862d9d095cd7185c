//! Decides when the timer commits a file that stays open, and which of its changes. No I/O.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Commit, OpenFile, OpenMode, TooLarge};

/// How long written bytes wait for an interim commit, so that a burst of writes is one commit.
const DELAY: Duration = Duration::from_millis(500);

/// How long data may stay buffered in an open file before the mount logs a warning.
const CLOSE_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The smallest stdio-style buffer. A library flushes a full buffer even in the middle of a line.
const BLOCK_LENGTH_MIN: usize = 1024;

/// A locked file gets interim commits only below this length. That covers PID files, but not
/// databases or values written in blocks, which must not be seen half-written.
const LOCKED_LENGTH_LIMIT: usize = 4096;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Stream {
    /// Whether the file was opened with `O_APPEND`. make(1) sets that flag later, also after `>`.
    is_log: bool,
    /// When the first uncommitted byte was written.
    since: Duration,
    /// When the first byte of the last buffered line was written.
    line_since: Duration,
    /// Whether the last write looked like a full stdio buffer, so that the end of its last line is
    /// still to come.
    is_block: bool,
    /// Whether an interim commit has begun, and no final commit has succeeded since.
    pub(crate) is_interim: bool,
    /// Whether the servers or a fence have refused the last interim commit.
    pub(crate) has_failed: bool,
    pub(crate) in_doubt: Option<InDoubtAppend>,
    /// Whether the servers have refused the `setACL` that marks a value as interim.
    pub(crate) is_unmarked: bool,
    /// Whether the file was created exclusively, and begins with the PID of its writer.
    pub(crate) has_pid: bool,
    /// Whether the warning was logged that buffered data waits for the file's close.
    pub(crate) is_logged: bool,
}

impl Stream {
    pub(super) fn new(mode: OpenMode) -> Stream {
        Stream { is_log: mode.append, ..Stream::default() }
    }
}

/// An append whose outcome is unknown. Its bytes are still at the start of the buffer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InDoubtAppend {
    pub sent: Bytes,
    /// The version and length of the value before the append.
    pub version: i32,
    pub start: usize,
}

/// What the timer has to do for an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// The timer has nothing to do until the program uses the file again.
    Nothing,
    Later,
    /// Commit all but this number of appended bytes.
    Commit {
        withheld: usize,
    },
    /// Log that the changes wait for a close.
    Warning,
}

impl OpenFile {
    /// Like [`OpenFile::write`], and records the time.
    pub fn write_at_time(
        &mut self,
        now: Duration,
        offset: u64,
        bytes: &[u8],
        length_max: usize,
    ) -> Result<(), TooLarge> {
        let is_first = !self.has_data();
        let begins_line = self.changes.appended().last().is_none_or(|last| *last == b'\n');
        self.write(offset, bytes, length_max)?;
        if is_first {
            self.stream.since = now;
        }
        if self.mode.append {
            self.stream.is_block = is_block(bytes);
            if begins_line || bytes.contains(&b'\n') {
                self.stream.line_since = now;
            }
        }
        Ok(())
    }

    /// Returns what the commit timer must do for this file now. `is_locked` tells whether the
    /// handle holds a lock on its znode.
    pub fn due(&self, now: Duration, is_locked: bool) -> Due {
        self.due_after(DELAY, now, is_locked)
    }

    /// Like [`OpenFile::due`], but complete lines are due at once, since another call waits for
    /// them.
    pub fn due_at_once(&self, now: Duration) -> Due {
        let is_locked = false;
        self.due_after(Duration::ZERO, now, is_locked)
    }

    fn due_after(&self, delay: Duration, now: Duration, is_locked: bool) -> Due {
        let Stream { since, line_since, is_block, .. } = self.stream;
        if !self.has_data() || self.stream.has_failed {
            return Due::Nothing;
        }
        if !self.streams(is_locked) {
            return if self.stream.is_logged {
                Due::Nothing
            } else if now < since + CLOSE_WARNING_DELAY {
                Due::Later
            } else {
                Due::Warning
            };
        }
        if now < since + delay {
            return Due::Later;
        }

        // An unfinished last line is withheld, so that readers do not see half of it. It waits for
        // the next block, or else for `DELAY`.
        let appended = self.changes.appended();
        let line = appended.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        // Binary data has no lines.
        let awaits_block = is_block && !line.contains(&0);
        if line.is_empty() || !awaits_block && now >= line_since + DELAY {
            Due::Commit { withheld: 0 }
        } else if line.len() < appended.len() {
            Due::Commit { withheld: line.len() }
        } else if awaits_block {
            Due::Nothing
        } else {
            Due::Later
        }
    }

    /// Returns whether the file gets interim commits: it is a log, or a short lock file.
    fn streams(&self, is_locked: bool) -> bool {
        self.is_log()
            || (is_locked || self.stream.has_pid) && self.size_known() < LOCKED_LENGTH_LIMIT
    }

    /// Returns whether writes append to an existing value, as with `>>`, and are not the parts of a
    /// new value, as with `>`.
    pub fn is_log(&self) -> bool {
        self.mode.append && (self.stream.is_log || !self.begins_value())
    }

    /// Returns whether other mounts take the file for one that is still being written.
    pub fn awaits_completion(&self) -> bool {
        self.is_unfinished() || self.stream.is_interim
    }

    /// Returns whether an interim commit has begun, and no final commit has succeeded since.
    pub fn is_interim(&self) -> bool {
        self.stream.is_interim
    }

    /// Records a final commit. Returns whether an interim one came before it.
    pub fn completed(&mut self) -> bool {
        std::mem::take(&mut self.stream.is_interim)
    }

    /// Delays the next interim commit after a transient failure.
    pub fn postpone_interim(&mut self, now: Duration) {
        self.stream.since = now;
    }

    /// Records that the servers or a fence have refused an interim commit.
    pub fn interim_refused(&mut self) {
        self.stream.has_failed = true;
    }

    pub fn was_interim_refused(&self) -> bool {
        self.stream.has_failed
    }

    /// Records that the servers have refused the `setACL` that marks a value as interim.
    pub fn mark_refused(&mut self) {
        self.stream.is_unmarked = true;
    }

    pub fn may_mark(&self) -> bool {
        !self.stream.is_unmarked
    }

    /// Records that the file was created exclusively, and begins with the PID of its writer.
    pub fn pid_written(&mut self) {
        self.stream.has_pid = true;
    }

    /// Records that the log says that buffered data waits for the file's close.
    pub fn wait_logged(&mut self) {
        self.stream.is_logged = true;
    }

    /// Records that the reply to an interim commit was lost. `append` is `None` for other changes.
    pub fn reply_lost(&mut self, append: Option<InDoubtAppend>) {
        self.stream.in_doubt = append;
    }

    pub fn append_in_doubt(&self) -> Option<&InDoubtAppend> {
        self.stream.in_doubt.as_ref()
    }

    /// Like [`OpenFile::begin_commit`] for a file that stays open. The last `withheld` appended
    /// bytes remain pending.
    pub fn begin_interim_commit(&mut self, withheld: usize) -> Option<Commit> {
        let line = self.changes.split_off_appended(withheld);
        let commit = self.begin_commit();
        self.changes.append(&line);
        self.stream.since = self.stream.line_since;
        self.stream.is_interim |= commit.is_some();
        commit
    }

    /// Returns a commit that sets the last interim value again, so that other mounts report the
    /// close.
    pub fn begin_completion(&mut self) -> Option<Commit> {
        let is_due = self.stream.is_interim && !self.is_changed() && !self.is_abandoned;
        is_due.then(|| self.take_changes())
    }

    /// Records whether an append with a lost reply was applied. If so, its bytes leave the buffer.
    pub fn resolve_in_doubt_append(&mut self, was_applied: bool) {
        let in_doubt = self.stream.in_doubt.take();
        if was_applied && let Some(InDoubtAppend { sent, start, .. }) = in_doubt {
            self.changes.skip_appended(sent.len() - start);
        }
    }
}

/// Guesses whether a write is the flush of a full buffer. C's stdio writes multiples of 1 KiB.
/// Python and C++ write any length, but several lines at once.
fn is_block(bytes: &[u8]) -> bool {
    bytes.len() >= BLOCK_LENGTH_MIN
        && (bytes.len().is_multiple_of(BLOCK_LENGTH_MIN) || bytes.contains(&b'\n'))
}

#[cfg(test)]
mod tests {
    use libc::{O_APPEND, O_RDWR, O_TRUNC, O_WRONLY};

    use super::*;
    use crate::kernel::ThreadId;

    const ALL: Due = Due::Commit { withheld: 0 };

    fn open(flags: i32) -> OpenFile {
        OpenFile::new(OpenMode::of(flags), ThreadId(1), None)
    }

    fn written(mut file: OpenFile, now: Duration, text: &str) -> OpenFile {
        file.write_at_time(now, 0, text.as_bytes(), 1 << 20).unwrap();
        file
    }

    fn log(text: &str) -> OpenFile {
        written(open(O_WRONLY | O_APPEND), Duration::ZERO, text)
    }

    #[test]
    fn later_writes_do_not_delay_the_first() {
        let file = written(log("a\n"), DELAY / 2, "b\n");
        assert_eq!(file.due(DELAY / 2, false), Due::Later);
        assert_eq!(file.due(DELAY, false), ALL);
    }

    #[test]
    fn an_unterminated_line_has_its_own_commit_delay() {
        let mut file = written(log("a\n"), DELAY / 2, "...");
        assert_eq!(file.due(DELAY, false), Due::Commit { withheld: 3 });
        assert_eq!(file.begin_interim_commit(3).unwrap().apply(None), "a\n");
        let file = written(file, DELAY, ".");
        assert_eq!(file.due(DELAY, false), Due::Later);
        assert_eq!(file.due(DELAY / 2 + DELAY, false), ALL);
    }

    #[test]
    fn a_line_that_a_full_buffer_has_cut_waits_for_its_end() {
        for (length, withheld) in [(4096, 6), (8191, 1)] {
            let mut file = log(&"123456789\n".repeat(1000)[..length]);
            assert_eq!(file.due(CLOSE_WARNING_DELAY, false), Due::Commit { withheld });
            file.begin_interim_commit(withheld);
            assert_eq!(file.due(CLOSE_WARNING_DELAY, false), Due::Nothing);
        }
        assert_eq!(log(&"x".repeat(4096)).due(DELAY, false), Due::Nothing);
        assert_eq!(log(&"x".repeat(5000)).due(DELAY, false), ALL);
        assert_eq!(log(&"\0".repeat(4096)).due(DELAY, false), ALL);
    }

    #[test]
    fn a_redirection_waits_for_its_close_even_if_the_program_appends() {
        for mut file in
            [open(O_WRONLY | O_TRUNC), OpenFile::created(OpenMode::of(O_WRONLY), ThreadId(1))]
        {
            file.set_append(true);
            let file = written(file, Duration::ZERO, "a\n");
            assert_eq!(file.due(DELAY, false), Due::Later);
            assert_eq!(file.due(CLOSE_WARNING_DELAY, false), Due::Warning);
        }
        let emptied_log = written(open(O_WRONLY | O_TRUNC | O_APPEND), Duration::ZERO, "a\n");
        assert_eq!(emptied_log.due(DELAY, false), ALL);
    }

    #[test]
    fn of_locked_files_only_short_ones_with_data_are_committed() {
        let due = |text: &str| written(open(O_RDWR), Duration::ZERO, text).due(DELAY, true);
        assert_eq!(due("4711"), ALL);
        assert_eq!(due(&"x".repeat(4096)), Due::Later);
        assert_eq!(open(O_WRONLY | O_TRUNC).due(CLOSE_WARNING_DELAY, true), Due::Nothing);
    }
}
