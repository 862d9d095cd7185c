//! The state of an open file: its value, its uncommitted changes, and when to commit them. No I/O:
//! the caller supplies values and performs commits. The tests show the sequences of closes that the
//! kernel really sends.

pub(crate) mod changes;
pub(crate) mod commit;
pub(crate) mod handle_table;

use bytes::Bytes;

use crate::open_file::changes::Changes;

/// How a file was opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenMode {
    /// Allows reading.
    pub read: bool,
    /// Allows writing.
    pub write: bool,
    /// `O_APPEND`: writes are appended to the newest value.
    pub append: bool,
    /// `O_SYNC` or `O_DSYNC`: every write is committed immediately, and reads catch up with the
    /// leader.
    pub synchronous: bool,
    /// `O_TRUNC`: the written data replaces the value.
    pub truncate: bool,
}

/// A value of the znode with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The data. Null counts as empty.
    pub data: Bytes,
    /// The version.
    pub version: i32,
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
#[derive(Debug, PartialEq, Eq)]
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
    pub fn apply(self, current: Option<Bytes>) -> Bytes {
        let (changes, base) = match self {
            Commit::Replace(data) => return data,
            Commit::Modify { changes, base } => (changes, base),
            Commit::ReadModify { changes, base } => (changes, Some(base)),
        };
        let current = current.or(base.map(|base| base.data)).unwrap_or_default();
        changes.apply(&current).into()
    }
}

/// The file would exceed the maximum length of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

/// The state of a file created with a sequential name, which can be read first.
#[derive(Debug)]
struct NameFirst {
    text: Bytes,
    written: bool,
}

/// An open file.
#[derive(Debug)]
pub struct OpenFile {
    mode: OpenMode,
    /// The process that opened it for writing, or the thread that opened it for reading; 0 if
    /// unknown.
    opener: u32,
    value: Option<Value>,
    /// Whether a program has read from `value`.
    has_read: bool,
    /// Whether a program has read `value` to its end.
    has_read_all: bool,
    /// Whether the next read takes a new value, because a program has reached the end or the server
    /// has caught up.
    take_anew: bool,
    /// Whether the znode was deleted, so that `value` is final.
    detached: bool,
    /// The newer content of a deleted file, for the next pass of a reader.
    next_content: Option<Bytes>,
    changes: Changes,
    /// The changes of a pending commit.
    committing: Option<Changes>,
    /// The cursors of a file from a sequential creation, which has no position in the kernel.
    name_first: Option<NameFirst>,
    cursor: usize,
    /// See [`OpenFile::overrides_mode`].
    overrides_mode: bool,
    /// Whether the file is unchanged since this open created it.
    is_new: bool,
    /// Whether it was created like those of mkstemp(3), with `O_RDWR` and `O_EXCL`.
    is_temporary: bool,
    /// Whether this open created or emptied the file, and this mount has not changed a part of it
    /// since. A commit that writes from the start then replaces the value.
    starts_empty: bool,
}

impl OpenFile {
    /// Creates the state of an opened file. `value` is its value, if known.
    pub fn new(mode: OpenMode, opener: u32, value: Option<Value>) -> OpenFile {
        let changes = if mode.truncate { Changes::truncation(0) } else { Changes::new() };
        OpenFile {
            mode,
            opener,
            value,
            has_read: false,
            has_read_all: false,
            take_anew: false,
            detached: false,
            next_content: None,
            changes,
            committing: None,
            name_first: None,
            cursor: 0,
            overrides_mode: false,
            is_new: false,
            is_temporary: false,
            starts_empty: false,
        }
    }

    /// Creates the state of a new, empty file with version 0.
    pub fn created(mode: OpenMode, opener: u32) -> OpenFile {
        let value = Value { data: Bytes::new(), version: 0 };
        let mode = OpenMode { truncate: false, ..mode };
        let file = OpenFile::new(mode, opener, Some(value));
        OpenFile { overrides_mode: true, is_new: true, starts_empty: !mode.append, ..file }
    }

    /// Like [`OpenFile::created`], for `O_EXCL`.
    pub fn created_exclusively(mode: OpenMode, opener: u32) -> OpenFile {
        OpenFile { is_temporary: mode.read, ..OpenFile::created(mode, opener) }
    }

    /// Creates the state of a sequential file, which returns its name until something is written.
    pub fn sequential(mode: OpenMode, opener: u32, name: &str) -> OpenFile {
        let text = Bytes::from(format!("{name}\n"));
        let name_first = Some(NameFirst { text, written: false });
        OpenFile { name_first, ..OpenFile::created(mode, opener) }
    }

    /// Returns how the file was opened.
    pub fn mode(&self) -> OpenMode {
        self.mode
    }

    /// Returns whether this open created the file and nothing has changed since. New times need no
    /// separate commit then.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Records a chmod on this mount, which does not affect open files.
    pub fn mode_changed(&mut self) {
        self.overrides_mode = true;
    }

    /// Returns whether writing is permitted whatever the mode: this open created the file, or came
    /// before a chmod on this mount.
    pub fn overrides_mode(&self) -> bool {
        self.overrides_mode
    }

    /// Returns whether the file uses its own cursor instead of the kernel's position.
    pub fn has_cursor(&self) -> bool {
        self.name_first.is_some()
    }

    /// Reads `length` bytes at `offset`, or at the cursor.
    pub fn read(&mut self, offset: u64, length: usize) -> ReadStep {
        if let Some(NameFirst { text, written: false }) = &self.name_first {
            let part = slice(text, self.cursor, length);
            self.cursor += part.len();
            return ReadStep::Data(part);
        }
        let offset = match self.name_first {
            Some(_) => self.cursor,
            None => usize::try_from(offset).unwrap_or(usize::MAX),
        };
        if let Some(content) = self.next_content.take_if(|_| offset == 0 || self.take_anew) {
            self.has_read = false;
            self.replace_detached(content);
        }
        if self.must_take_value(offset) {
            return ReadStep::NeedsValue;
        }
        let content = self.content();
        let part = slice(&content, offset, length);
        self.take_anew = part.is_empty() && length > 0;
        self.has_read_all = offset.saturating_add(part.len()) >= content.len();
        self.has_read |= self.depends_on_value();
        if self.has_cursor() {
            self.cursor += part.len();
        }
        ReadStep::Data(part)
    }

    /// Returns whether a read needs a new value: without a value, at the start of the file, and
    /// after the end was reached, but never while changes overlay the value.
    fn must_take_value(&self, offset: usize) -> bool {
        if self.detached || !self.depends_on_value() {
            return false;
        }
        let anew = (offset == 0 && self.has_read) || self.take_anew;
        self.value.is_none() || (anew && self.changes.is_empty() && self.committing.is_none())
    }

    /// Returns whether the content depends on the znode's value.
    fn depends_on_value(&self) -> bool {
        self.changes.need_value() && self.committing.as_ref().is_none_or(Changes::need_value)
    }

    /// Returns the value with this file's changes.
    fn content(&self) -> Bytes {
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
        self.has_read = false;
        self.has_read_all = false;
        self.take_anew = false;
    }

    /// Records that the server has caught up: unless reading has begun, the next read takes a new
    /// value.
    pub fn synced(&mut self) {
        self.take_anew |= !self.has_read;
    }

    /// Makes the next read take a new value at any offset, after the process has locked the file or
    /// truncated it by name.
    pub fn forget_value(&mut self) {
        self.starts_empty = false;
        if self.changes.is_empty() && !self.detached && self.committing.is_none() {
            self.value = None;
            self.has_read = false;
        }
    }

    /// Returns whether this process opened the file, as far as known.
    pub fn is_opened_by(&self, process: u32) -> bool {
        process != 0 && process == self.opener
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
        if let Some(content) = content.filter(|_| self.value.is_none()) {
            self.replace_detached(content);
        }
    }

    /// Sets the content of a deleted file, which another of its open files has changed. A
    /// reader in the middle of another value keeps it.
    pub fn replace_detached(&mut self, content: Bytes) {
        let is_other = self.value.as_ref().is_some_and(|value| !content.starts_with(&value.data));
        if is_other && self.has_read && !self.take_anew && !self.mode.write {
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

    /// Writes bytes. The file may grow to `length_max` bytes.
    pub fn write(&mut self, offset: u64, bytes: &[u8], length_max: usize) -> Result<(), TooLarge> {
        let offset = match &mut self.name_first {
            None => usize::try_from(offset).map_err(|_| TooLarge)?,
            Some(name_first) => {
                // After the first write, the name can no longer be read.
                if !std::mem::replace(&mut name_first.written, true) {
                    self.cursor = 0;
                }
                self.cursor
            }
        };
        let end = if self.mode.append {
            self.size_known() + bytes.len()
        } else {
            offset.checked_add(bytes.len()).ok_or(TooLarge)?
        };
        if end > length_max {
            return Err(TooLarge);
        }
        self.is_new = false;
        if self.mode.append {
            self.changes.append(bytes);
        } else {
            self.changes.write(offset, bytes);
        }
        if self.has_cursor() {
            self.cursor += bytes.len();
        }
        Ok(())
    }

    /// Sets the length. Appended bytes must be committed first ([`OpenFile::has_appended`]).
    pub fn truncate(&mut self, length: u64, length_max: usize) -> Result<(), TooLarge> {
        let length = usize::try_from(length).map_err(|_| TooLarge)?;
        if length > length_max {
            return Err(TooLarge);
        }
        self.is_new = false;
        self.changes.truncate(length);
        Ok(())
    }

    /// Returns whether appended bytes are uncommitted. Their offset is unknown until then.
    pub fn has_appended(&self) -> bool {
        self.changes.has_appended() || self.committing.as_ref().is_some_and(Changes::has_appended)
    }

    /// Returns the known length of the file, to check the limit.
    fn size_known(&self) -> usize {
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
        let value = self.value.as_ref().filter(|_| self.mode.read && !self.mode.write)?;
        (!self.has_read_all && !self.take_anew).then_some(value.data.len())
    }

    /// Returns the thread that opened the file for reading, and [`OpenFile::length_held`].
    pub fn reader(&self) -> Option<(u32, usize)> {
        self.length_held().filter(|_| self.opener != 0).map(|length| (self.opener, length))
    }

    /// Returns whether there are pending changes.
    pub fn is_changed(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Returns whether this process opened the file and has pending changes. It must see them when
    /// it opens the file again.
    pub fn is_written_by(&self, process: u32) -> bool {
        process != 0 && process == self.opener && self.changes.has_data()
    }

    /// Returns whether bytes were written since the last commit.
    pub fn is_written(&self) -> bool {
        self.changes.has_data()
    }

    /// Returns whether the pending changes discard the whole value.
    pub fn is_truncating(&self) -> bool {
        !self.changes.need_value()
    }

    /// Returns whether appending is the only pending change.
    pub fn is_appending(&self) -> bool {
        self.changes.is_append()
    }

    /// Returns whether the next commit is a [`Commit::Modify`].
    pub fn is_modifying(&self) -> bool {
        self.is_changed() && !self.is_truncating() && !self.replaces() && !self.is_conditional()
    }

    fn replaces(&self) -> bool {
        self.starts_empty && !self.has_read && self.changes.writes_start()
    }

    /// After reading, the value must still be the same. Appends do not require that.
    fn is_conditional(&self) -> bool {
        self.has_read && !self.mode.append && !self.changes.is_append()
    }

    /// Returns whether to commit when any local process opens the file. Programs pass temporary
    /// files to commands without closing them. A file that was extended may be mapped, and a
    /// reader of the shorter value would make the kernel unmap its end.
    pub fn commits_at_open(&self) -> bool {
        let length = self.value.as_ref().map_or(0, |value| value.data.len());
        self.is_temporary || (self.mode.read && self.changes.pads(length))
    }

    /// Returns whether to commit at a close by this process. Closes by processes that inherited the
    /// file do not count, since its opener still has it open. A truncation without data is
    /// committed by the opener's last close (`is_last`), because `{ a; b; } > f` closes a duplicate
    /// before the first write.
    pub fn commits_at_flush(&self, process: u32, is_last: impl FnOnce() -> bool) -> bool {
        let by_opener = process == self.opener || process == 0 || self.opener == 0;
        by_opener && self.is_changed() && (self.changes.has_data() || is_last())
    }

    /// Starts to commit all pending changes, if any. Only one commit may be pending.
    pub fn begin_commit(&mut self) -> Option<Commit> {
        if self.changes.is_empty() || self.committing.is_some() {
            return None;
        }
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
            self.value = None;
            return Some(Commit::Replace(whole.into()));
        }
        self.committing = Some(changes.clone());
        let base = self.value.clone();
        Some(match base {
            Some(base) if is_conditional => Commit::ReadModify { changes, base },
            base if changes.need_value() => Commit::Modify { changes, base },
            _ => Commit::Replace(changes.apply(&[]).into()),
        })
    }

    /// Ends the commit of a deleted file with this content.
    pub fn end_commit_detached(&mut self, content: Bytes) {
        self.committing = None;
        self.replace_detached(content);
    }

    /// Returns whether the znode was deleted.
    pub fn is_detached(&self) -> bool {
        self.detached
    }

    /// Returns the last known value.
    pub fn last_value(&self) -> Option<Bytes> {
        self.value.as_ref().map(|value| value.data.clone())
    }

    /// Ends a successful commit with the new value.
    pub fn end_commit(&mut self, committed: Value) {
        self.committing = None;
        // Write-only files only need the value for appends.
        self.value = (self.mode.read || self.mode.append).then_some(committed);
    }

    /// Records that another open file of this mount has committed a value, which `is_whole` unless
    /// it contains parts of the previous one.
    pub fn other_committed(&mut self, committed: &Value, is_whole: bool) {
        // The truncation came first, as in `(flock 9; echo new > f) 9> f`.
        if self.changes == Changes::truncation(0) && !self.has_read {
            self.changes = Changes::new();
            self.starts_empty = true;
        }
        self.starts_empty &= is_whole;
        let Some(value) = &mut self.value else { return };
        let follows = match self.mode.write {
            // A commit after a read must notice the conflict.
            true => !self.has_read && self.committing.is_none(),
            false => committed.data.starts_with(&value.data),
        };
        if follows && !self.detached && committed.version.wrapping_sub(value.version) > 0 {
            *value = committed.clone();
        }
    }

    /// Ends a failed commit. The changes in `keep` remain pending, below later ones; otherwise they
    /// are lost, and the caller has reported that.
    pub fn fail_commit(&mut self, keep: Option<Changes>) {
        self.committing = None;
        if let Some(mut changes) = keep {
            changes.extend(&self.changes);
            self.changes = changes;
        }
    }
}

fn slice(content: &Bytes, offset: usize, length: usize) -> Bytes {
    let start = offset.min(content.len());
    content.slice(start..start.saturating_add(length).min(content.len()))
}

#[cfg(test)]
mod tests;
