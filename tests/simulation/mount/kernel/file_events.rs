//! Watches on files and on the entries of directories, and the calls that notify them at the same moments as in Linux.

use fuser::Errno;
use tokio::sync::mpsc;
use znodefs_mount::harness::{Caller, InodeNo};

use super::{Machine, OpenFile, Origin};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileEvent {
    Modify,
    CloseWrite,
}

/// What the watcher of a directory learns about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryEvent {
    Create,
    Delete,
    MovedFrom,
    MovedTo,
    /// Only for the replay helper's closes.
    CloseWrite,
}

impl Machine {
    /// Watches a directory, and returns the inode for [`Machine::take_recorded`].
    pub async fn record(&self, caller: Caller, path: &str) -> Result<InodeNo, Errno> {
        let mut held = self.held();
        let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
        self.caches.lock().recorded.insert(inode, Vec::new());
        // The watch keeps its inode, but not the directories above it.
        held.inodes.pop();
        Ok(inode)
    }

    pub fn take_recorded(&self, directory: InodeNo) -> Vec<(EntryEvent, String)> {
        self.caches.lock().recorded.get_mut(&directory).map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn notify_entry(&self, directory: InodeNo, event: EntryEvent, name: &str) {
        if let Some(recorded) = self.caches.lock().recorded.get_mut(&directory) {
            recorded.push((event, name.into()));
        }
    }

    /// inotify_add_watch(2) for one kind of event.
    pub async fn watch_file(
        &self,
        caller: Caller,
        path: &str,
        event: FileEvent,
    ) -> Result<mpsc::UnboundedReceiver<()>, Errno> {
        let mut held = self.held();
        let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
        let (sender, receiver) = mpsc::unbounded_channel();
        self.caches.lock().file_watchers.insert((inode, event), sender);
        // The watch keeps its inode, but not the directories above it.
        held.inodes.pop();
        Ok(receiver)
    }

    pub(super) fn notify(&self, inode: InodeNo, event: FileEvent) {
        if let Some(watcher) = self.caches.lock().file_watchers.get(&(inode, event)) {
            // The watcher may have ended.
            let _ = watcher.send(());
        }
    }

    /// write(2) at an offset, or with `O_APPEND`.
    pub async fn write_watched(
        &self,
        caller: Caller,
        file: &OpenFile<'_>,
        offset: Option<usize>,
        text: &str,
    ) -> Result<(), Errno> {
        let start = offset.unwrap_or_default() as u64;
        let fs = self.filesystem();
        fs.write_as(caller, file.handle, start, text.as_bytes(), offset.is_none()).await?;
        self.forget_attributes(file.inode);
        self.notify(file.inode, FileEvent::Modify);
        Ok(())
    }

    /// The last close(2), whose event comes between `FLUSH` and `RELEASE`.
    pub async fn close_watched(&self, caller: Caller, file: OpenFile<'_>) {
        self.close_duplicate(caller, &file);
        // Shells ignore the error.
        let _ = self.filesystem().cacheable.flush(caller, file.handle, 0).await;
        self.notify(file.inode, FileEvent::CloseWrite);
        self.clock.sleep_us(self.random.around(100)).await;
        self.filesystem().cacheable.release(file.handle).await;
    }
}
