//! The mount's calls to the kernel: cache invalidations, and the replay of remote changes on the
//! mountpoint.

use std::ffi::OsStr;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use znodefs_file_view::FileKind;
use znodefs_mount::harness::{
    Forget, InodeNo, Kernel, ReplayAction, ReplayCommand, ReplayError, Waiting,
};

use super::{EntryEvent, FileEvent, Machine, NEVER, Origin};
use crate::mount::mutations::Mutation;

impl Machine {
    /// Executes a command of the replay helper on the mountpoint.
    async fn repeat(&self, command: ReplayCommand) -> Result<(), Errno> {
        let (mut held, by, fs) = (self.held(), Origin::Helper, self.filesystem());
        let parent = self.walk(by, &command.directory, &mut held).await?;
        let (name, os_name) = (command.name.as_str(), OsStr::new(&command.name));
        if let ReplayAction::RenameFrom { directory, name: old_name } = &command.action {
            let old_parent = self.walk(by, directory, &mut held).await?;
            return self.repeat_rename((old_parent, old_name), (parent, name)).await;
        }
        if command.action == ReplayAction::LookUp {
            return self.look_up(by, parent, name, false, false).await.map(drop);
        }
        if let ReplayAction::Modify
        | ReplayAction::ModifyLink
        | ReplayAction::Close
        | ReplayAction::Touch
        | ReplayAction::Write = command.action
        {
            let inode = self.look_up(by, parent, name, false, false).await?;
            let inode = inode.ok_or(Errno::ENOENT)?;
            self.resize(inode, parent, name)?;
            let is_write = command.action == ReplayAction::Write;
            let is_skipped = is_write && self.mutation == Some(Mutation::SkipRepeatedEvents);
            if (is_write || command.action == ReplayAction::Modify) && !is_skipped {
                self.notify(inode, FileEvent::Modify);
            }
            if matches!(command.action, ReplayAction::Modify | ReplayAction::Close) {
                self.notify(inode, FileEvent::CloseWrite);
                self.notify_entry(parent, EntryEvent::CloseWrite, name);
            }
            return Ok(());
        }
        let lock = self.lock_of(parent);
        let _alone = lock.write().await;
        let kind = match command.action {
            ReplayAction::BeginFile | ReplayAction::CreateFile { .. } => FileKind::File,
            ReplayAction::CreateDirectory => FileKind::Directory,
            ReplayAction::CreateLink => FileKind::Link,
            _ => {
                let inode = self.look_up(by, parent, name, true, false).await?;
                held.add(inode.ok_or(Errno::ENOENT)?);
                fs.replayed_removal(parent, os_name)?;
                self.drop_cached_name(parent, name);
                self.directory_changed(parent);
                self.notify_entry(parent, EntryEvent::Delete, name);
                self.announce(parent, name);
                return Ok(());
            }
        };
        if self.look_up(by, parent, name, true, true).await?.is_some() {
            return Err(Errno::EEXIST);
        }
        let entry = fs.replayed_creation(parent, os_name, kind)?;
        let version = self.caches.lock().version;
        let inode = self.add_inode(entry, Duration::ZERO, version);
        self.keep_name(parent, name, Some(inode), Duration::ZERO);
        self.directory_changed(parent);
        self.announce(parent, name);
        self.notify_entry(parent, EntryEvent::Create, name);
        if let ReplayAction::CreateFile { .. } = command.action {
            self.notify_entry(parent, EntryEvent::CloseWrite, name);
        }
        match command.action {
            ReplayAction::CreateFile { is_empty: false } => self.resize(inode, parent, name),
            _ => Ok(()),
        }
    }

    /// rename(2) by the helper.
    async fn repeat_rename(&self, from: (InodeNo, &str), to: (InodeNo, &str)) -> Result<(), Errno> {
        let (mut held, by) = (self.held(), Origin::Helper);
        let _first = self.lock_of(from.0.min(to.0)).write_owned().await;
        let _second = if from.0 == to.0 {
            None
        } else {
            Some(self.lock_of(from.0.max(to.0)).write_owned().await)
        };
        let inode = self.look_up(by, from.0, from.1, true, false).await?.ok_or(Errno::ENOENT)?;
        held.add(inode);
        // Linux never takes the target of a rename from its cache.
        let target = self.look_up(by, to.0, to.1, true, true).await?;
        self.filesystem()
            .replayed_rename((from.0, OsStr::new(from.1)), (to.0, OsStr::new(to.1)))?;
        assert_eq!(target, None, "the target survives");
        self.move_name(inode, from, to);
        Ok(())
    }

    /// ftruncate(2) by the helper.
    fn resize(&self, inode: InodeNo, parent: InodeNo, name: &str) -> Result<(), Errno> {
        let attributes = self.filesystem().replayed_attributes(inode)?;
        if let Some(known) = self.caches.lock().inodes.get_mut(&inode) {
            known.attributes = attributes;
            known.until_us = NEVER;
        }
        self.announce(parent, name);
        Ok(())
    }
}

/// The kernel as the mount sees it.
pub struct Notified(pub Arc<Machine>);

impl Kernel for Notified {
    fn forget(&self, what: Forget) -> io::Result<()> {
        let machine = &self.0;
        let (number, is_listing) = match what {
            Forget::Attributes(number) => (number, false),
            Forget::Listing(number) => (number, true),
        };
        if machine.mutation != Some(Mutation::KeepAttributes) {
            machine.forget_attributes(number);
        }
        if is_listing
            && machine.mutation != Some(Mutation::KeepListings)
            && let Some(known) = machine.caches.lock().inodes.get_mut(&number)
        {
            known.listing = None;
            known.changes += 1;
        }
        Ok(())
    }

    fn expire_names(&self, directory: InodeNo, names: Vec<String>) -> Waiting<()> {
        let machine = self.0.clone();
        Box::pin(async move {
            let delay = machine.random.pick(&[50, 50, 50, 5000]);
            machine.clock.sleep_us(machine.random.around(delay)).await;
            for name in names {
                let lock = machine.lock_of(directory);
                let _alone = lock.write().await;
                if let Some(known) = machine.caches.lock().names.get_mut(&(directory, name)) {
                    known.until_us = NEVER;
                }
            }
        })
    }

    fn drop_name(&self, directory: InodeNo, name: &str) -> Waiting<()> {
        let (machine, name) = (self.0.clone(), name.to_string());
        Box::pin(async move {
            let lock = machine.lock_of(directory);
            let _alone = lock.write().await;
            machine.drop_cached_name(directory, &name);
            machine.directory_changed(directory);
        })
    }

    fn prune(&self, inodes: Vec<InodeNo>) -> Waiting<bool> {
        let machine = self.0.clone();
        Box::pin(async move {
            machine.clock.sleep_us(machine.random.around(100)).await;
            for inode in inodes {
                machine.prune(inode);
            }
            true
        })
    }

    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        let machine = self.0.clone();
        Box::pin(async move {
            machine.clock.sleep_us(machine.random.around(200)).await;
            if machine.mutation == Some(Mutation::SkipReplays) && machine.random.one_in(10) {
                return Ok(());
            }
            machine
                .repeat(command)
                .await
                .map_err(|error| ReplayError::Refused(nix::errno::Errno::from_raw(error.code())))
        })
    }
}
