//! Removed files that a program still uses through a descriptor, a bind mount or as its executable.
//! As on a local disk, they can be read and opened again. Servers cannot store them, so their
//! contents remain in this process until the kernel forgets the inode.
//!
//! A file removed by another client keeps the content that was last read here, since the servers
//! have deleted it when the removal is reported.

use std::future::Future;

use bytes::Bytes;
use fuser::Errno;
use znodefs::client::Operations;

use super::Filesystem;
use super::create::{Opened, open_mode, wanted_to_open};
use crate::kernel::caller::Caller;
use crate::open_file::handle_table::FileHandle;
use crate::open_file::{Commit, OpenFile, Value};
use crate::view::inode_table::{Inode, Presence};
use crate::view::value_cache::CachedValue;

impl Filesystem {
    /// `OPEN` of a removed file. Only for programs that hold the file: return `ESTALE` first, after
    /// which the kernel looks up the name again.
    pub fn open_removed(&self, caller: Caller, number: u64, flags: i32) -> Result<Opened, Errno> {
        let mode = open_mode(flags);
        let inode = self.inode(number)?;
        if inode.presence == Presence::Live || inode.view.is_directory() {
            return Err(Errno::ESTALE);
        }
        self.check(caller, &inode.znode, false, wanted_to_open(flags))?;
        let content = self.removed_content(&inode).ok_or(Errno::ESTALE)?;
        let opener = if mode.write { caller.process() } else { caller.thread };
        let value = Value { data: content, version: inode.znode.stat.version };
        let mut file = OpenFile::new(mode, opener, Some(value));
        file.detach(None);
        Ok(self.add_file(number, file, &inode.znode.stat))
    }

    /// Returns the content of a removed file from any place that still has it.
    fn removed_content(&self, inode: &Inode) -> Option<Bytes> {
        if let Some(content) = self.removed_file(inode.number) {
            return Some(content);
        }
        let last_read = self.view.lock().values.last(&inode.path);
        let last_read = last_read
            .filter(|value| value.stat.czxid == inode.czxid())
            .map(|value| value.data.unwrap_or_default());
        let open = || {
            let files = self.handles.files_of(inode.number);
            files.iter().find_map(|file| file.file.lock().last_value())
        };
        let empty = (inode.znode.stat.data_length == 0).then(Bytes::new);
        let content = last_read.or_else(open).or(empty)?;
        self.keep_removed(inode, content.clone());
        Some(content)
    }

    /// Returns the cached content of a removed file.
    pub(super) fn removed_file(&self, inode: u64) -> Option<Bytes> {
        let kept = self.view.lock().removed.last(&inode)?;
        Some(kept.data.unwrap_or_default())
    }

    /// Caches the content of a file that is being removed.
    pub(super) fn keep_removed(&self, inode: &Inode, content: Bytes) {
        let value = CachedValue { data: Some(content), stat: inode.znode.stat };
        self.view.lock().removed.insert(inode.number, value, self.clock.now());
    }

    /// Returns the content of a file that is about to be removed, for [`Filesystem::keep_saved`]. A
    /// request for it is sent before this returns.
    pub(super) fn save_content(
        &self,
        inode: Option<Inode>,
    ) -> impl Future<Output = Option<(Inode, Bytes)>> + use<> {
        let inode = inode.filter(|inode| !inode.view.is_directory());
        let known = inode.as_ref().and_then(|inode| {
            let is_empty = inode.znode.stat.data_length == 0;
            let value = self.known_value(inode).map(|value| value.data.unwrap_or_default());
            value.or_else(|| is_empty.then(Bytes::new))
        });
        let asked = match (&inode, &known) {
            (Some(inode), None) => Some(self.znodes.get_data(&inode.path, false)),
            _ => None,
        };
        async move {
            let content = match asked {
                // Without an answer there is nothing to keep.
                Some(asked) => asked.await.ok().map(|(data, _)| data.unwrap_or_default()),
                None => known,
            };
            inode.zip(content)
        }
    }

    /// Caches the content of a removed file.
    pub(super) fn keep_saved(&self, saved: Option<(Inode, Bytes)>) {
        if let Some((inode, content)) = saved {
            self.keep_removed(&inode, content);
        }
    }

    /// Commits changes to a file that was removed here, for all of its descriptors.
    pub(super) fn commit_removed(&self, handle: &FileHandle, inode: &Inode, pending: Commit) {
        let content = pending.apply(self.removed_file(inode.number));
        self.keep_removed(inode, content.clone());
        for file in self.handles.files_of(inode.number) {
            file.file.lock().replace_detached(content.clone());
        }
        handle.file.lock().end_commit_detached(content);
    }
}
