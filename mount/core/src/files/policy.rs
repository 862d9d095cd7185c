//! The commit policy: which open files a system call commits, and who gets the error. No I/O. The
//! table in `docs/semantics.md` is tested against it.

use super::open_file::OpenFile;
use super::open_file::usage::Usage;

/// An event that may commit open files. Each variant's comment names a program that needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// After a write or an ftruncate(2): `dd oflag=sync`.
    Change,
    /// Before a write without `O_APPEND` or an ftruncate(2), since the offset of appended bytes is
    /// unknown until their commit: programs that clear the flag with fcntl(2).
    Overwrite,
    /// A close(2). `is_last` if the process has no other descriptor of the file: `{ a; b; } > f`
    /// closes a duplicate before the first write.
    Close { is_last: bool },
    /// A shell closes one of its descriptors of a file, and has another: `exec 3> f; echo a >&3`.
    CloseOfDuplicate,
    /// `RELEASE`, after the last descriptor was closed: `(date) > f`, whose opener writes nothing.
    Release,
    /// An fsync(2). `has_written` is false for sync(1), which opens the file itself.
    Fsync { has_written: bool },
    /// Another open(2) of the file: git reads a pack while it writes it, and programs pass
    /// temporary files to commands.
    Open,
    /// A truncate(2), which must apply after earlier writes, or a chmod(2), whose new ACL may
    /// forbid a later commit: `install`.
    ChangeByName,
    /// A utimensat(2), whose times must apply after earlier writes: `cp -p`, `tar`.
    SetTimes,
    /// A rename(2): programs rename a new file before they close it.
    Rename,
    /// An unlock or a conversion to a shared lock: SQLite.
    Unlock,
    /// A close has ended a lock of the process: `(flock 9; exec 8>f; echo x >&8; exec 9>&-) 9<f`.
    /// Also used when the process or a descendant removes the znode of an unfenced lock.
    LockClosed,
    /// The process or a descendant removes any other directory, which may be a lock too:
    /// `{ mkdir lock; next-number; rmdir lock; } >> f`.
    RemoveDirectory,
    /// A lock under which the file was written ends, as in dash's `flock lock next-number >> f`, or
    /// the next writer holds other locks.
    OtherLocks,
    /// Another handle commits a partial change, which this handle's older truncation would erase if
    /// it were committed afterwards: `(echo x >> f) > f`.
    LaterChange,
    /// The mount stops. Only appends are committed, since other changes may be half of a value.
    Stop,
    /// The mount stops, and the file is empty in the tree at this version: `job > log`.
    StopOfEmpty { version: i32 },
    /// A file that stays open is [due](OpenFile::due): `daemon >> log`.
    Timer,
    /// A log is opened, or appended to through another handle, so its buffered lines are committed
    /// at once: `exec >> log; echo ERROR; grep ERROR log`.
    OtherUse,
}

impl Trigger {
    /// Returns whether this trigger sets an interim value again, so that other mounts report a
    /// close. That must happen before a lock ends, or the new version would be a conflict for the
    /// next holder.
    pub fn completes(self) -> bool {
        use Trigger::{Close, LockClosed, OtherLocks, Release, SetTimes, Stop, Unlock};
        matches!(self, Close { .. } | Release | Stop | SetTimes | Unlock | LockClosed | OtherLocks)
    }
}

/// How an open file is related to the system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relation {
    /// Whether the system call was made through this file handle.
    pub is_named: bool,
    /// Whether the calling process has opened the handle; `None` if caller or opener is unknown.
    pub is_callers: Option<bool>,
}

/// Who gets the error of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorRecipient {
    /// The calling program. The changes are dropped, unless a later attempt may succeed.
    Caller,
    /// The program that has written the changes. They stay buffered, and its own commit gets the
    /// error.
    Writer,
    /// The calling program and the writer. `ESTALE`, for a conflict or a lost lock, goes only to
    /// the writer.
    Both,
    /// Only the mount's log, since no system call waits for the result.
    Log,
}

/// Returns whether to commit an open file, and who gets the error.
pub fn decide(trigger: Trigger, file: &OpenFile, relation: Relation) -> Option<ErrorRecipient> {
    let Relation { is_named, is_callers } = relation;
    // An interim commit in flight counts as buffered data, since a failure puts its changes back.
    let is_interim = file.stream.is_interim && !file.is_changed();
    let is_changed = file.is_changed() || is_interim;
    let has_data = file.has_data() || is_interim;
    let is_appending = file.is_appending() || is_interim;
    let has_callers_data = is_callers == Some(true) && has_data;
    let may_be_callers = is_callers != Some(false) && is_changed;

    let (commits, recipient) = match trigger {
        // Writes to a removed file are applied at once, since that needs no server.
        Trigger::Change => {
            let is_due = file.is_written_through() || file.is_detached() || file.stream.has_failed;
            (is_named && is_due, ErrorRecipient::Caller)
        }
        Trigger::Overwrite => (is_named && file.has_appended(), ErrorRecipient::Caller),
        Trigger::Close { is_last } => {
            let is_redirection = matches!(file.usage, Usage::Redirection { .. });
            let publishes = is_last || file.has_data() && !is_redirection;
            (is_named && may_be_callers && publishes, ErrorRecipient::Caller)
        }
        Trigger::CloseOfDuplicate => (is_named, ErrorRecipient::Caller),
        Trigger::Release => (is_named, ErrorRecipient::Log),
        Trigger::Fsync { .. } if is_named => (true, ErrorRecipient::Caller),
        Trigger::Fsync { has_written } => (!has_written && has_data, ErrorRecipient::Both),
        Trigger::Open if !has_callers_data => {
            (file.is_changed() && file.is_shared_early(), ErrorRecipient::Writer)
        }
        Trigger::Open | Trigger::ChangeByName => (has_callers_data, ErrorRecipient::Caller),
        Trigger::SetTimes => (may_be_callers, ErrorRecipient::Both),
        Trigger::Rename => (is_changed, ErrorRecipient::Caller),
        Trigger::Unlock => (is_named && is_changed || has_callers_data, ErrorRecipient::Caller),
        Trigger::LockClosed => (has_callers_data, ErrorRecipient::Writer),
        Trigger::RemoveDirectory => (has_callers_data && is_appending, ErrorRecipient::Writer),
        Trigger::OtherLocks => (is_named, ErrorRecipient::Both),
        Trigger::LaterChange => (!is_named && file.is_truncating(), ErrorRecipient::Writer),
        Trigger::Stop => {
            let may_be_half = file.usage == Usage::ShellDescriptor && !file.is_log();
            (is_appending && !may_be_half, ErrorRecipient::Log)
        }
        Trigger::StopOfEmpty { .. } => (is_named, ErrorRecipient::Log),
        Trigger::Timer => (is_named, ErrorRecipient::Writer),
        Trigger::OtherUse => (!is_named && is_appending, ErrorRecipient::Writer),
    };
    commits.then_some(recipient)
}

#[cfg(test)]
mod tests {
    use libc::{O_APPEND, O_RDWR, O_SYNC, O_TRUNC, O_WRONLY};

    use super::*;
    use crate::files::open_file::OpenMode;
    use crate::kernel::ThreadId;

    /// The rows of the table in `docs/semantics.md`, with whether the request has a file handle and
    /// a PID.
    const ROWS: [(&str, Trigger, bool, bool); 14] = [
        ("after `write`", Trigger::Change, true, true),
        ("`close` by the", Trigger::Close { is_last: false }, true, true),
        ("its last `close`", Trigger::Close { is_last: true }, true, true),
        ("the end of the last", Trigger::Release, true, false),
        ("`fsync`, `fdatasync`", Trigger::Fsync { has_written: true }, true, true),
        ("`fsync` through", Trigger::Fsync { has_written: false }, true, true),
        ("`open`", Trigger::Open, false, true),
        ("`truncate`", Trigger::ChangeByName, false, true),
        ("setting times", Trigger::SetTimes, false, true),
        ("`rename`", Trigger::Rename, false, true),
        ("unlocking", Trigger::Unlock, true, true),
        ("a `close` that ends", Trigger::LockClosed, false, true),
        ("the end of a fenced lock", Trigger::OtherLocks, true, false),
        ("the commit of", Trigger::LaterChange, true, false),
    ];

    /// The cells of the documented table, each with the letters of the [`samples`] that it stands
    /// for.
    const WORDS: [(&str, &str); 7] = [
        ("", ""),
        ("all", "twasmx"),
        ("data", "wasm"),
        ("truncations", "t"),
        ("synchronous", "s"),
        ("temporary", "mx"),
        ("data, temporary", "wasmx"),
    ];

    fn samples() -> [(char, OpenFile); 6] {
        let open = |flags| OpenFile::new(OpenMode::of(flags), ThreadId(1), None);
        let written = |mut file: OpenFile| file.write(1, b"x", 9).map(|()| file).unwrap();
        let mut extended = open(O_RDWR);
        extended.truncate(5, 9).unwrap();
        [
            ('t', open(O_WRONLY | O_TRUNC)),
            ('w', written(open(O_WRONLY))),
            ('a', written(open(O_WRONLY | O_APPEND))),
            ('s', written(open(O_WRONLY | O_SYNC))),
            ('m', written(OpenFile::created_exclusively(OpenMode::of(O_RDWR), ThreadId(1)))),
            ('x', extended),
        ]
    }

    #[test]
    fn the_triggers_that_the_table_omits_commit_only_appends() {
        let relation = Relation { is_named: true, is_callers: Some(true) };
        for trigger in [Trigger::Overwrite, Trigger::RemoveDirectory, Trigger::Stop] {
            for (letter, file) in samples() {
                assert_eq!(
                    decide(trigger, &file, relation).is_some(),
                    letter == 'a',
                    "{trigger:?}"
                );
            }
        }
    }

    #[test]
    fn the_documented_table_is_the_policy() {
        let page = include_str!("../../../../docs/semantics.md");
        let table = page.lines().skip_while(|line| !line.starts_with("| occasion |")).skip(2);
        let rows: Vec<_> = table.take_while(|line| line.starts_with('|')).collect();
        assert_eq!(rows.len(), ROWS.len());
        for (row, (start, trigger, has_descriptor, has_process)) in rows.into_iter().zip(ROWS) {
            let (mut expected, mut recipients) = (Vec::new(), Vec::new());
            for (is_named, is_callers) in [(true, true), (false, true), (false, false)] {
                let relation = Relation { is_named, is_callers: has_process.then_some(is_callers) };
                let mut letters = String::new();
                for (letter, file) in samples().iter().filter(|_| has_descriptor || !is_named) {
                    let recipient = decide(trigger, file, relation);
                    letters.extend(recipient.map(|_| letter));
                    recipients
                        .extend(recipient.map(|recipient| format!("{recipient:?}").to_lowercase()));
                }
                expected.push(WORDS.iter().find(|word| word.1 == letters).expect(row).0);
            }
            recipients.dedup();
            let (cells, recipients): (Vec<_>, _) =
                (row.split('|').map(str::trim).collect(), recipients.join(", "));
            assert!(cells[1].starts_with(start), "{row}");
            assert_eq!((&cells[2..5], cells[5]), (&expected[..], &*recipients), "{row}");
        }
    }
}
