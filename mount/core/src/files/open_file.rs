//! The state of an open file: its value and its uncommitted changes. No I/O: the caller supplies
//! values and performs commits.

mod late;
mod limits;
pub mod stream;
pub mod usage;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_wire::Zxid;

use super::changes::Changes;
use crate::kernel::{NO_PROCESS, RawPid, ThreadId};
use crate::znode::Content;
pub use late::Committed;
use late::{COMPARED_LENGTH_MAX, LateAttempt};
use stream::Stream;
use usage::{EarlyRead, Usage};

/// How a file was opened.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct OpenMode {
    pub read: bool,
    pub write: bool,
    /// `O_APPEND`: writes are appended to the newest value.
    pub append: bool,
    /// `O_SYNC` or `O_DSYNC`: reads catch up with the leader.
    pub synchronous: bool,
    /// `O_SYNC`, `O_DSYNC` or `-o sync`: every change is committed immediately.
    pub write_through: bool,
    /// `O_TRUNC`: the written data replaces the value.
    pub truncate: bool,
}

impl OpenMode {
    pub fn of(flags: i32) -> OpenMode {
        let access = flags & libc::O_ACCMODE;
        let truncate = flags & libc::O_TRUNC != 0;
        // O_SYNC includes the bit of O_DSYNC.
        let synchronous = flags & libc::O_DSYNC != 0;
        let read = access != libc::O_WRONLY;
        // Linux truncates with any access mode, and requires permission to write.
        let write = access != libc::O_RDONLY || truncate;
        let append = flags & libc::O_APPEND != 0;
        OpenMode { read, write, append, synchronous, write_through: synchronous, truncate }
    }

    /// Returns whether the file is read-only and without `O_SYNC`, so that a cached value will do.
    pub fn is_plain_read(self) -> bool {
        !self.write && !self.synchronous
    }
}

/// A value of the znode with its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The data. Null counts as empty.
    #[serde(with = "crate::state::shared")]
    pub data: Bytes,
    pub version: i32,
}

impl Value {
    pub fn of(Content { data, stat }: Content) -> Value {
        /// Shorter values are copied, so that they do not keep a large network buffer alive.
        const COPIED_MAX: usize = 16 * 1024;
        let data = data.unwrap_or_default();
        let data = if data.len() <= COPIED_MAX { Bytes::copy_from_slice(&data) } else { data };
        Value { data, version: stat.version }
    }
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// The bytes, empty at the end of the file.
    Data(Bytes),
    /// Pass the newest value to [`OpenFile::supply`] and read again.
    NeedsValue,
}

/// Changes to commit with one `setData`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// Sets this value unconditionally.
    Replace(Bytes),
    /// Applies the changes to the newest value, starting with `base`, and retries after concurrent
    /// changes.
    Modify { changes: Changes, base: Option<Value> },
    /// Applies the changes only if the value is still the one that was read.
    ReadModify { changes: Changes, base: Value },
}

impl Commit {
    /// Returns the resulting content of a deleted file. `current` is its content, if known.
    pub(crate) fn apply(self, current: Option<Bytes>) -> Bytes {
        let base = self.base().map(|base| &*base.data);
        self.applied_to(current.as_deref().or(base).unwrap_or_default())
    }

    /// Returns the result of applying the commit to a value.
    pub fn applied_to(&self, value: &[u8]) -> Bytes {
        match self {
            Commit::Replace(data) => data.clone(),
            Commit::Modify { changes, .. } | Commit::ReadModify { changes, .. } => {
                changes.apply(value).into()
            }
        }
    }

    pub fn is_append(&self) -> bool {
        matches!(self, Commit::Modify { changes, .. } if changes.is_append())
    }

    /// Returns the value to which the commit's first attempt applies its changes, if it is known.
    pub fn base(&self) -> Option<&Value> {
        match self {
            Commit::Replace(_) => None,
            Commit::Modify { base, .. } => base.as_ref(),
            Commit::ReadModify { base, .. } => Some(base),
        }
    }

    pub fn into_changes(self) -> Changes {
        let mut whole = Changes::truncation(0);
        match self {
            Commit::Replace(data) => whole.write(0, &data),
            Commit::Modify { changes, .. } | Commit::ReadModify { changes, .. } => return changes,
        }
        whole
    }
}

/// Whether a commit has replaced the whole value, or has modified a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitExtent {
    Whole,
    Part,
}

/// The file would exceed the maximum length of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

/// How much of its value a program has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    #[default]
    Nothing,
    Part,
    All,
}

/// Where reads and writes take place.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Position {
    /// At the kernel's offset.
    #[default]
    Kernel,
    /// A new `@seq` file that was not written yet. Reads return its generated name, of which this
    /// is the unread part. The kernel keeps no offset for such a file.
    Name(Bytes),
    /// A new `@seq` file after its first write, with the offset that the mount keeps for it.
    Cursor(usize),
}

/// How the file came to be open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    Existing,
    /// The handle may write even if the mode forbids it: it has created the file, or was open
    /// before a local chmod.
    Privileged,
    /// Like `Privileged`, for a file that was created with `O_WRONLY` and `O_EXCL`.
    Exclusive,
    /// Like `Privileged`, for a new item of a queue.
    Sequential,
    /// The file was created with `O_RDWR` and `O_EXCL`, as by mkstemp(3).
    Temporary,
}

/// The moment of a close, to tell the later writes of other hosts from earlier ones.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ClosedAt {
    /// The last transaction that the mount had seen.
    pub zxid: Zxid,
    /// The value of `Tree::event_gaps`, which rises with each lost connection.
    pub event_gaps: u64,
}

/// The buffer of one file handle.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OpenFile {
    mode: OpenMode,
    /// The process that opened the file for writing, or the thread that opened it for reading;
    /// `NO_THREAD` if unknown.
    opener: ThreadId,
    origin: Origin,
    position: Position,
    value: Option<Value>,
    progress: Progress,
    /// Whether the next read fetches the newest value, after end of file or an fsync(2).
    take_anew: bool,
    /// Whether the znode was deleted, so that `value` is final.
    detached: bool,
    /// Content that another handle has written to this deleted file. The reader switches to it at
    /// offset 0 or after end of file.
    #[serde(with = "crate::state::shared::optional")]
    next_content: Option<Bytes>,
    changes: Changes,
    /// The changes of the commit that is in flight.
    committing: Option<Changes>,
    /// Whether the file is unchanged since this open created it.
    is_new: bool,
    /// Whether this open created or emptied the file, and this mount has committed no partial
    /// change since. A commit that writes from offset 0 then replaces the whole value.
    starts_empty: bool,
    /// Whether a new value has turned out too large, so that no part of it may be committed.
    pub(crate) is_abandoned: bool,
    /// The length up to which a hard quota or a full tree let the value grow, as last learned.
    pub(crate) quota_length_max: Option<u64>,
    /// When the opener may last have learned the file's length, by its open or an fstat(2). For a
    /// second after that, its first read does not switch to a newer value of another length.
    pub(crate) promised_at: Option<Duration>,
    /// What the mount knew when a close of this file entered the queue of a `hard` mount.
    pub(crate) closed_at: ClosedAt,
    #[serde(default = "LateAttempt::unknown")]
    #[serde(skip_serializing_if = "crate::state::is_for_last_release")]
    late_attempt: LateAttempt,
    pub(crate) stream: Stream,
    pub(crate) early_read: EarlyRead,
    pub(crate) usage: Usage,
}

impl OpenFile {
    /// Creates the state of an opened file. `value` is its value, if known.
    pub fn new(mode: OpenMode, opener: ThreadId, value: Option<Value>) -> OpenFile {
        let changes = if mode.truncate { Changes::truncation(0) } else { Changes::default() };
        OpenFile { mode, opener, value, changes, stream: Stream::new(mode), ..OpenFile::default() }
    }

    /// Creates the state of a new, empty file with version 0.
    pub fn created(mode: OpenMode, opener: ThreadId) -> OpenFile {
        let value = Value { data: Bytes::new(), version: 0 };
        let mode = OpenMode { truncate: false, ..mode };
        let file = OpenFile::new(mode, opener, Some(value));
        OpenFile { origin: Origin::Privileged, is_new: true, starts_empty: !mode.append, ..file }
    }

    /// Like [`OpenFile::created`], for `O_EXCL`.
    pub fn created_exclusively(mode: OpenMode, opener: ThreadId) -> OpenFile {
        let origin = if mode.read { Origin::Temporary } else { Origin::Exclusive };
        OpenFile { origin, ..OpenFile::created(mode, opener) }
    }

    /// Creates the state of a sequential file, which returns its name until something is written.
    /// A write-only one stays seekable, as the `dd` of uutils requires.
    pub fn sequential(mode: OpenMode, opener: ThreadId, name: &str) -> OpenFile {
        let name = Position::Name(format!("{name}\n").into());
        let position = if mode.read { name } else { Position::Kernel };
        OpenFile { position, origin: Origin::Sequential, ..OpenFile::created(mode, opener) }
    }

    pub fn opener(&self) -> ThreadId {
        self.opener
    }

    /// Records that the file is the redirected output of `process`, whose last close will commit
    /// it.
    pub fn redirect(&mut self, process: RawPid) {
        self.opener = ThreadId::main_of(process);
        self.usage = Usage::Redirection { writer: None };
    }

    fn has_read(&self) -> bool {
        self.progress != Progress::Nothing
    }

    pub fn mode(&self) -> OpenMode {
        self.mode
    }

    /// Returns whether this open created the file and nothing has changed since. New times need no
    /// separate commit then.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns whether this handle has created the file for writing, and has changed nothing yet.
    /// Other mounts still wait for a commit to report the close.
    pub fn is_unfinished(&self) -> bool {
        self.is_new && self.mode.write
    }

    /// Returns the value that a readable handle holds, if the program has neither read nor changed
    /// it.
    pub fn unread_value(&self) -> Option<&Value> {
        let is_used = self.has_read() || self.is_changed() || self.committing.is_some();
        if self.mode.read && !is_used && !self.detached { self.value.as_ref() } else { None }
    }

    /// Records a local chmod. As on a disk, a handle that is already open may go on writing.
    pub fn mode_changed(&mut self) {
        self.origin = self.origin.max(Origin::Privileged);
    }

    pub fn was_created_exclusively(&self) -> bool {
        matches!(self.origin, Origin::Exclusive | Origin::Temporary)
    }

    /// Returns whether writing is permitted whatever the mode.
    pub fn overrides_mode(&self) -> bool {
        self.origin != Origin::Existing
    }

    /// Returns whether the file uses its own cursor instead of the kernel's position.
    pub fn has_cursor(&self) -> bool {
        !matches!(self.position, Position::Kernel)
    }

    /// Reads `length` bytes at `offset`, or at the cursor.
    pub fn read(&mut self, offset: u64, length: usize) -> ReadStep {
        let offset = match &mut self.position {
            Position::Name(rest) => return ReadStep::Data(rest.split_to(length.min(rest.len()))),
            Position::Cursor(cursor) => *cursor,
            Position::Kernel => usize::try_from(offset).unwrap_or(usize::MAX),
        };
        if (offset == 0 || self.take_anew)
            && let Some(content) = self.next_content.take()
        {
            self.progress = Progress::Nothing;
            self.replace_detached(content);
        }
        if self.must_take_value(offset) {
            return ReadStep::NeedsValue;
        }

        let content = self.content();
        let part = slice(&content, offset, length);
        self.take_anew = part.is_empty() && length > 0;
        if self.depends_on_value() {
            let is_at_end = offset.saturating_add(part.len()) >= content.len();
            self.progress = if is_at_end { Progress::All } else { Progress::Part };
        }
        if let Position::Cursor(cursor) = &mut self.position {
            *cursor += part.len();
        }
        ReadStep::Data(part)
    }

    /// Returns whether a read needs a new value: without a value, at the start of the file, and
    /// after the end was reached, but never while changes overlay the value.
    fn must_take_value(&self, offset: usize) -> bool {
        if self.detached || !self.depends_on_value() {
            return false;
        }
        let anew = (offset == 0 && self.has_read()) || self.take_anew;
        self.value.is_none() || (anew && self.changes.is_empty() && self.committing.is_none())
    }

    /// Returns whether a read at `offset` through a read-only handle would return end of file
    /// without fetching a newer value.
    pub fn ends_at(&self, offset: u64) -> bool {
        let is_end = self.value.as_ref().is_some_and(|value| value.data.len() as u64 == offset);
        is_end && offset > 0 && !self.take_anew && !self.mode.write
    }

    /// Returns whether the content depends on the znode's value.
    fn depends_on_value(&self) -> bool {
        self.changes.need_value() && self.committing.as_ref().is_none_or(Changes::need_value)
    }

    /// Returns the value with this file's changes.
    pub fn content(&self) -> Bytes {
        let value = self.value.as_ref().map(|value| value.data.clone()).unwrap_or_default();
        let committed = match &self.committing {
            Some(changes) => changes.apply(&value).into(),
            None => value,
        };
        if self.changes.is_empty() { committed } else { self.changes.apply(&committed).into() }
    }

    /// Supplies the value requested by [`ReadStep::NeedsValue`].
    pub fn supply(&mut self, value: Value) {
        self.value = Some(value);
        self.progress = Progress::Nothing;
        self.take_anew = false;
    }

    /// Records that the server has caught up with the leader. Unless reading has begun, the next
    /// read fetches the newest value.
    pub fn synced(&mut self) {
        self.take_anew |= !self.has_read();
    }

    /// Makes the next read take a new value at any offset, after the process has locked the file or
    /// truncated it by name.
    pub fn forget_value(&mut self) {
        self.starts_empty = false;
        if self.changes.is_empty() && !self.detached && self.committing.is_none() {
            self.value = None;
            self.progress = Progress::Nothing;
        }
    }

    /// Updates the version after a rename or a touch, which do not change the value.
    pub fn moved(&mut self, from: i32, to: i32) {
        if let Some(value) = &mut self.value
            && value.version == from
        {
            value.version = to;
        }
    }

    /// Records that the znode was deleted. The file keeps the value that it has, or gets the last
    /// known `content`.
    pub fn detach(&mut self, content: Option<Bytes>) {
        self.detached = true;
        if self.value.is_none()
            && let Some(content) = content
        {
            self.replace_detached(content);
        }
    }

    /// Sets the content of a deleted file, which another of its open files has changed. A
    /// reader in the middle of another value keeps it.
    pub fn replace_detached(&mut self, content: Bytes) {
        let is_other = self.value.as_ref().is_some_and(|value| !content.starts_with(&value.data));
        if is_other && self.has_read() && !self.take_anew && !self.mode.write {
            self.next_content = Some(content);
            return;
        }
        self.next_content = None;
        let version = self.value.as_ref().map_or(0, |value| value.version);
        self.detached = true;
        self.value = Some(Value { data: content, version });
    }

    /// Sets or clears `O_APPEND` for later writes. Appended bytes must be committed before a write
    /// without it ([`OpenFile::has_appended`]).
    pub fn set_append(&mut self, append: bool) {
        self.mode.append = append;
    }

    /// Returns the offset of a write that does not append, and the end of any write.
    pub fn range_of_write(&self, offset: u64, length: usize) -> Option<(usize, usize)> {
        let offset = match self.position {
            Position::Kernel => usize::try_from(offset).ok()?,
            Position::Name(_) => 0,
            Position::Cursor(cursor) => cursor,
        };
        let start = if self.mode.append { self.size_known() } else { offset };
        Some((offset, start.checked_add(length)?))
    }

    /// Writes bytes. The file may grow to `length_max` bytes.
    pub fn write(&mut self, offset: u64, bytes: &[u8], length_max: usize) -> Result<(), TooLarge> {
        let (offset, end) = self.range_of_write(offset, bytes.len()).ok_or(TooLarge)?;
        if end > length_max || self.is_abandoned {
            let overwrites = !self.mode.read && self.changes.writes_start();
            return Err(self.refuse(self.begins_value() || overwrites));
        }

        self.is_new = false;
        self.early_read = EarlyRead::None;
        if self.mode.append {
            self.changes.append(bytes);
        } else {
            self.changes.write(offset, bytes);
        }
        if self.has_cursor() {
            self.position = Position::Cursor(offset + bytes.len());
        }
        Ok(())
    }

    /// Sets the length. Appended bytes must be committed first ([`OpenFile::has_appended`]).
    pub fn truncate(&mut self, length: u64, length_max: usize) -> Result<(), TooLarge> {
        let length = usize::try_from(length).map_err(|_| TooLarge)?;
        self.is_abandoned &= length != 0;
        if length > length_max || self.is_abandoned {
            return Err(self.refuse(self.is_writing_whole()));
        }
        self.is_new = false;
        self.early_read = EarlyRead::None;
        self.changes.truncate(length);
        Ok(())
    }

    /// Fails a change that exceeds the size limit. If the program is writing a whole new value,
    /// also drops the buffered part, so that no cut-off value is committed.
    fn refuse(&mut self, is_new_value: bool) -> TooLarge {
        if is_new_value && !self.is_log() && !self.detached {
            self.changes = Changes::default();
            self.is_new = false;
            self.is_abandoned = true;
        }
        TooLarge
    }

    /// Returns whether an append exceeds the limit because of a value that may be outdated.
    pub fn seems_full(&self, appended: usize, length_max: usize) -> bool {
        self.mode.append && self.depends_on_value() && self.size_known() + appended > length_max
    }

    /// Returns whether appended bytes are uncommitted. Their offset is unknown until then.
    pub fn has_appended(&self) -> bool {
        self.changes.has_appended() || self.committing.as_ref().is_some_and(Changes::has_appended)
    }

    /// Returns the known length of the file, to check the limit.
    pub fn size_known(&self) -> usize {
        let length = self.value.as_ref().map_or(0, |value| value.data.len());
        let committed = self.committing.as_ref().map_or(length, |changes| changes.length(length));
        self.changes.length(committed)
    }

    /// Returns the length of the file if pending changes or the deletion of the znode determine it.
    /// `length` is that of the znode's value.
    pub fn pending_length(&self, length: usize) -> Option<usize> {
        if self.detached && self.value.is_some() {
            return Some(self.size_known());
        }
        if self.changes.is_empty() && self.committing.is_none() {
            return None;
        }
        let committed = self.committing.as_ref().map_or(length, |changes| changes.length(length));
        Some(self.changes.length(committed))
    }

    /// Returns the length of the value that the next read continues, or `None` if it takes a new
    /// one.
    pub fn length_held(&self) -> Option<usize> {
        if !self.mode.read || self.mode.write {
            return None;
        }
        let value = self.value.as_ref()?;
        (self.progress != Progress::All && !self.take_anew).then_some(value.data.len())
    }

    /// Returns the length of a reader's value if none of it was read, and the znode's `version`
    /// shows that the value is outdated.
    pub fn unread_length(&self, version: i32) -> Option<usize> {
        let is_outdated = self.value.as_ref().is_some_and(|value| value.version != version);
        self.length_held().filter(|length| *length > 0 && is_outdated && !self.has_read())
    }

    /// Records that the program is at the end of its value without having read it.
    pub fn skipped_to_end(&mut self) {
        self.progress = Progress::All;
    }

    pub fn is_written_through(&self) -> bool {
        self.mode.write_through
    }

    pub fn is_changed(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Returns whether bytes were written since the last commit.
    pub fn has_data(&self) -> bool {
        self.changes.has_data()
    }

    /// Returns whether the pending changes discard the whole value.
    pub fn is_truncating(&self) -> bool {
        !self.changes.need_value()
    }

    /// Returns whether what is written from now on belongs to a new value.
    pub fn begins_value(&self) -> bool {
        self.starts_empty || self.is_truncating()
    }

    /// Returns whether the pending changes are all of a file that this open has created or emptied.
    pub fn is_writing_whole(&self) -> bool {
        self.is_changed() && self.begins_value()
    }

    /// Returns whether the buffer has a new value of which a [part](OpenFile::is_output) is of use.
    pub fn is_unfinished_output(&self) -> bool {
        self.is_output() && self.has_data() && self.is_writing_whole()
    }

    /// Returns whether appending is the only pending change.
    pub(crate) fn is_appending(&self) -> bool {
        self.changes.is_append()
    }

    /// Returns whether the next commit is a [`Commit::Modify`].
    pub fn is_modifying(&self) -> bool {
        self.is_changed() && !self.is_truncating() && !self.replaces() && !self.is_conditional()
    }

    /// Returns whether the next commit replaces the value, although no truncation is buffered.
    fn replaces(&self) -> bool {
        self.starts_empty && !self.has_read() && self.changes.writes_start()
    }

    /// Returns whether the commit must fail if the znode has changed since this handle read it.
    /// Appends are never conditional.
    pub(crate) fn is_conditional(&self) -> bool {
        self.has_read() && !self.mode.append && !self.changes.is_append()
    }

    /// Returns whether another process's open must commit this handle's changes. That applies to a
    /// temporary file, which programs pass to commands without closing it. It also applies to a
    /// file that was extended and may be mapped: a reader of the shorter, committed value would
    /// shrink `i_size`, which unmaps the end.
    pub(crate) fn is_shared_early(&self) -> bool {
        let length = self.value.as_ref().map_or(0, |value| value.data.len());
        self.origin == Origin::Temporary || (self.mode.read && self.changes.pads(length))
    }

    pub fn has_commit_in_flight(&self) -> bool {
        self.committing.is_some()
    }

    /// Starts to commit all pending changes, if any. Only one commit may be pending.
    pub fn begin_commit(&mut self) -> Option<Commit> {
        (self.is_changed() && self.committing.is_none()).then(|| self.take_changes())
    }

    /// Takes the changes out of the buffer, and chooses the kind of commit.
    fn take_changes(&mut self) -> Commit {
        self.is_new = false;
        let is_conditional = self.is_conditional();
        if self.replaces() {
            self.changes.replace_value();
        }
        self.starts_empty = false;

        let mut changes = std::mem::take(&mut self.changes);
        // A write-only file needs no copy of committed changes.
        if !self.mode.read
            && let Some(whole) = changes.take_whole()
        {
            return Commit::Replace(whole.into());
        }

        self.committing = Some(changes.clone());
        let base = self.value.clone();
        match base {
            Some(base) if is_conditional => Commit::ReadModify { changes, base },
            base if changes.need_value() => Commit::Modify { changes, base },
            _ => Commit::Replace(changes.apply(&[]).into()),
        }
    }

    /// Ends the commit of a deleted file with this content.
    pub fn end_commit_detached(&mut self, content: Bytes) {
        self.committing = None;
        self.replace_detached(content);
    }

    /// Returns whether the znode was deleted.
    pub(crate) fn is_detached(&self) -> bool {
        self.detached
    }

    /// Returns the last known value.
    pub fn last_value(&self) -> Option<Bytes> {
        self.value.as_ref().map(|value| value.data.clone())
    }

    /// Ends a successful commit with the new value.
    pub fn end_commit(&mut self, committed: Value) {
        self.committing = None;
        self.late_attempt = LateAttempt::None;
        self.stream.has_failed = false;
        // A write-only handle needs the value for appends, for the final commit after interim ones,
        // and for a late commit.
        let is_needed = self.mode.read || self.mode.append || self.stream.is_interim;
        self.value =
            (is_needed || committed.data.len() <= COMPARED_LENGTH_MAX).then_some(committed);
    }

    /// Records a value that was committed through another handle.
    pub fn other_committed(&mut self, committed: &Value, extent: CommitExtent) {
        // This handle's buffered truncation is older than that commit and must not erase it, as in
        // `(flock 9; echo new > f) 9> f`.
        self.cancel_truncation();
        self.starts_empty &= extent == CommitExtent::Whole;

        let Some(value) = &self.value else { return };
        let takes_value = if self.mode.write {
            // A writer that has read keeps its old version, so that its commit notices the
            // conflict.
            !self.has_read() && self.committing.is_none()
        } else {
            // A reader only continues with a value that extends its own.
            committed.data.starts_with(&value.data)
        };
        if takes_value && !self.detached && committed.version.wrapping_sub(value.version) > 0 {
            self.value = Some(committed.clone());
        }
    }

    /// Drops this handle's buffered truncation if its opener truncates the file through a second
    /// handle, as the `cp` of uutils does. If the new value is refused, the first handle must not
    /// empty the znode.
    pub fn other_truncated(&mut self, process: RawPid) {
        if self.opener == ThreadId::main_of(process) && process != NO_PROCESS && !self.mode.read {
            self.cancel_truncation();
        }
    }

    fn cancel_truncation(&mut self) {
        if self.changes == Changes::truncation(0) && !self.has_read() {
            self.changes = Changes::default();
            self.starts_empty = true;
        }
    }

    /// Drops the written bytes. A truncation before them remains, for what is written next.
    pub fn discard_data(&mut self) {
        self.stream.has_failed = false;
        self.stream.in_doubt = None;
        let is_truncating = self.is_truncating();
        self.changes = if is_truncating { Changes::truncation(0) } else { Changes::default() };
    }

    /// Ends a failed commit. The changes in `keep` return to the buffer, before any later ones.
    /// With `None` they are lost, which the caller has reported.
    pub fn fail_commit(&mut self, keep: Option<Changes>) {
        self.committing = None;
        if !self.is_abandoned
            && let Some(mut changes) = keep
        {
            changes.extend(&self.changes);
            self.changes = changes;
        } else {
            self.stream.in_doubt = None;
        }
    }
}

pub fn slice(content: &Bytes, offset: usize, length: usize) -> Bytes {
    let start = offset.min(content.len());
    content.slice(start..start.saturating_add(length).min(content.len()))
}

#[cfg(test)]
mod tests;
