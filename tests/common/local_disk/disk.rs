//! A local file system with a shell for each host. Where the guide documents another result, a
//! comment says so.

use std::collections::BTreeMap;

use libc::{EEXIST, EINVAL, EISDIR, ENOENT, ENOTDIR, ENOTEMPTY, EPERM, ESTALE};

use super::{Accepted, Command, Entry, HOSTS, LOCK, NAMES, Name, Operation, Reply, Tree, describe};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    /// Each with its inode number.
    names: BTreeMap<Name, (usize, Entry)>,
    last_inode: usize,
    shells: [Shell; HOSTS],
    pub(super) holder: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Shell {
    /// Descriptor 3, and that of the running command.
    held: Option<Descriptor>,
    redirected: Option<Descriptor>,
    /// Whether its lock was broken, so that it may change nothing until it unlocks.
    is_fenced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Descriptor {
    inode: usize,
    /// How often other hosts have renamed the file since the last write.
    renames: usize,
    /// The file that a rename of another host has put in its place.
    successor: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    NotBegun,
    /// It has opened its file.
    Open,
    Done(Reply),
}

fn is_below(name: &str, directory: &str) -> bool {
    name.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

impl Disk {
    pub(super) fn tree(&self) -> Tree {
        let lock = self.holder.map(|_| (LOCK, Entry::new(None)));
        self.names.iter().map(|(name, (_, entry))| (*name, entry.clone())).chain(lock).collect()
    }

    pub(super) fn take_modes_of_files(&mut self, tree: &Tree) {
        for (name, (_, entry)) in self.names.iter_mut().filter(|(_, it)| it.1.value.is_some()) {
            entry.mode = tree.get(name).map_or(entry.mode, |found| found.mode);
        }
    }

    pub(super) fn inode(&self, name: Name) -> Option<usize> {
        self.names.get(name).map(|(inode, _)| *inode)
    }

    pub(super) fn value_of(&self, inode: usize) -> Option<&String> {
        self.names.values().find(|(number, _)| *number == inode)?.1.value.as_ref()
    }

    pub(super) fn has_descriptor(&self, host: usize) -> bool {
        self.shells[host].held.is_some()
    }

    /// Returns whether a rename leads to one of the names, whatever one other command does before.
    pub(super) fn may_move(&self, from: Name, to: Name) -> bool {
        let is_file = self.names.get(from).is_some_and(|(_, entry)| entry.value.is_some());
        from != to && (is_file || from.contains('/') || !to.contains('/'))
    }

    /// Returns the reply of a command that runs alone.
    pub(super) fn reply(&self, host: usize, command: &Command) -> Reply {
        let (mut disk, mut progress) = (self.clone(), Progress::NotBegun);
        loop {
            match disk.step(host, command, &progress) {
                Progress::Done(reply) => return reply,
                next => progress = next,
            }
        }
    }

    /// Returns whether a read, or a failed lookup, may have found this state.
    pub(super) fn explains(
        &self,
        host: usize,
        command: &Command,
        reply: &Reply,
        lookups_race: bool,
    ) -> bool {
        let mut unfenced = self.clone();
        unfenced.shells[host].is_fenced = false;
        match (unfenced.reply(host, command), reply) {
            // The two names of a path are looked up at different times.
            (Err(ENOENT | ENOTDIR), Err(ENOENT | ENOTDIR)) if lookups_race => true,
            (Err(_), Err(_)) if lookups_race && matches!(command, Command::Move(..)) => true,
            // The directory was removed after it was opened.
            (Err(ENOENT | ENOTDIR), Ok(names)) if matches!(command, Command::List(_)) => {
                names.is_empty()
            }
            (own, _) => own == *reply,
        }
    }

    /// Returns why the next step may fail with ESTALE, without an effect.
    pub(super) fn why_stale(
        &self,
        host: usize,
        command: &Command,
        progress: &Progress,
        follows_renames: bool,
    ) -> Option<Accepted> {
        let Shell { held, redirected, is_fenced } = &self.shells[host];
        let descriptor = match command {
            Command::WriteHeld(_) | Command::ChmodHeld(_) => *held,
            _ => redirected.filter(|_| *progress == Progress::Open),
        };
        match descriptor {
            _ if *is_fenced => Some(Accepted::Fenced),
            Some(open) if self.name_of(open.inode).is_none() => Some(Accepted::RemovedDescriptor),
            // Two quick renames can look like a removal.
            Some(open) if open.renames > usize::from(follows_renames) => {
                Some(Accepted::MissedRename)
            }
            _ => None,
        }
    }

    /// Returns the state after a command has changed the successor of its replaced file, if it may.
    /// The guide: a whole value or a mode that is sent before the mount has heard of the rename, and
    /// any change if the mount cannot recognize renames.
    pub(super) fn after_hitting_successor(
        &self,
        host: usize,
        command: &Command,
        follows_renames: bool,
    ) -> Option<Disk> {
        let (mut disk, own) = (self.clone(), self.shells[host].held);
        let Shell { held, redirected, is_fenced } = &mut disk.shells[host];
        let open = match command {
            _ if *is_fenced => return None,
            Command::Write(..) => redirected.as_mut()?,
            Command::ChmodHeld(_) => held.as_mut()?,
            Command::Append(..) if !follows_renames => redirected.as_mut()?,
            Command::WriteHeld(_) if !follows_renames => held.as_mut()?,
            _ => return None,
        };
        open.inode = open.successor?;
        disk.finish(host, command).ok()?;
        (disk.shells[host].held, disk.shells[host].redirected) = (own, None);
        Some(disk)
    }

    /// Records what a command without an effect on the tree does to its shell.
    pub(super) fn note_failure(&mut self, host: usize, command: &Command) {
        let shell = &mut self.shells[host];
        shell.redirected = None;
        match command {
            Command::Hold(_) | Command::WriteHeld(_) | Command::ChmodHeld(_) => shell.held = None,
            Command::Unlock => shell.is_fenced = false,
            _ => {}
        }
    }

    pub(super) fn step(&mut self, host: usize, command: &Command, progress: &Progress) -> Progress {
        use Command::{Append, Lock, Touch, Write};
        let is_removed = self.shells[host].held.is_some_and(|it| self.name_of(it.inode).is_none());
        let result = match (command, progress) {
            (Command::WriteHeld(_) | Command::ChmodHeld(_), _) if is_removed => Ok(String::new()),
            _ if self.shells[host].is_fenced && !command.is_read() && *command != Lock => {
                Err(ESTALE)
            }
            (Write(name, _) | Append(name, _) | Touch(name), Progress::NotBegun) => {
                match self.open(name) {
                    Ok(descriptor) => {
                        self.shells[host].redirected = Some(descriptor);
                        return Progress::Open;
                    }
                    Err(errno) => Err(errno),
                }
            }
            _ => self.finish(host, command),
        };
        self.shells[host].redirected = None;
        if result.is_err() {
            self.note_failure(host, command);
        }
        Progress::Done(result)
    }

    fn finish(&mut self, host: usize, command: &Command) -> Reply {
        let Shell { held, redirected, .. } = self.shells[host];
        match command {
            // The guide: `>` truncates when it publishes.
            Command::Write(_, value) => self.write(redirected, |_| value.clone()),
            Command::Append(_, value) => self.write(redirected, |old| format!("{old}{value}")),
            Command::Touch(_) => {}
            Command::Hold(name) => self.shells[host].held = Some(self.open(name)?),
            Command::WriteHeld(value) => {
                self.write(held, |old| format!("{old}{value}"));
                self.shells[host].held.iter_mut().for_each(|held| held.renames = 0);
            }
            Command::ChmodHeld(mode) => {
                let name = held.and_then(|held| self.name_of(held.inode)).ok_or(ENOENT)?;
                self.find(name)?.mode = *mode;
            }
            Command::Chmod(name, mode) => self.find(name)?.mode = *mode,
            Command::Move(from, to) => self.rename(host, from, to)?,
            Command::Remove(name) if self.find(name)?.value.is_none() => return Err(EISDIR),
            Command::RemoveDirectory(name) if self.find(name)?.value.is_some() => {
                return Err(ENOTDIR);
            }
            Command::Remove(name) | Command::RemoveDirectory(name) => self.remove(name)?,
            Command::MakeDirectory(name) => self.create(name, None)?,
            Command::Lock if self.holder.is_some() => return Err(EEXIST),
            Command::Lock => (self.holder, self.shells[host].is_fenced) = (Some(host), false),
            Command::Unlock if self.holder == Some(host) => self.holder = None,
            Command::Unlock => return Err(EPERM),
            Command::Read(name) => return self.find(name)?.value.clone().ok_or(EISDIR),
            Command::Stat(name) => {
                return Ok(describe(self.find(name)?.value.as_ref().map(|it| it.len() as u64)));
            }
            Command::List(name) if self.find(name)?.value.is_some() => return Err(ENOTDIR),
            Command::List(name) => return Ok(if self.is_empty(name) { "" } else { "c" }.into()),
        }
        Ok(String::new())
    }

    /// Returns the state after a transaction, if that is valid.
    pub(super) fn after(&self, operations: &[Operation]) -> Option<Disk> {
        let mut disk = self.clone();
        for operation in operations {
            match operation {
                Operation::Create(name, value) => disk.create(name, value.clone()).ok()?,
                Operation::Set(name, value) => {
                    *disk.find(name).ok()?.value.as_mut()? = value.clone()
                }
                Operation::Delete(LOCK) => disk.shells[disk.holder.take()?].is_fenced = true,
                Operation::Delete(name) => disk.remove(name).ok()?,
            }
        }
        Some(disk)
    }

    fn check_parent(&self, name: Name) -> Result<(), i32> {
        let Some((parent, _)) = name.split_once('/') else { return Ok(()) };
        let (_, parent) = self.names.get(parent).ok_or(ENOENT)?;
        if parent.value.is_some() { Err(ENOTDIR) } else { Ok(()) }
    }

    fn find(&mut self, name: Name) -> Result<&mut Entry, i32> {
        self.check_parent(name)?;
        Ok(&mut self.names.get_mut(name).ok_or(ENOENT)?.1)
    }

    fn name_of(&self, inode: usize) -> Option<Name> {
        self.names.iter().find(|(_, (number, _))| *number == inode).map(|(name, _)| *name)
    }

    fn is_empty(&self, directory: Name) -> bool {
        !self.names.keys().any(|name| is_below(name, directory))
    }

    fn create(&mut self, name: Name, value: Option<String>) -> Result<(), i32> {
        self.check_parent(name)?;
        if self.names.contains_key(name) {
            return Err(EEXIST);
        }
        self.last_inode += 1;
        self.names.insert(name, (self.last_inode, Entry::new(value)));
        Ok(())
    }

    fn open(&mut self, name: Name) -> Result<Descriptor, i32> {
        match self.create(name, Some(String::new())) {
            Ok(()) | Err(EEXIST) => {}
            Err(errno) => return Err(errno),
        }
        let (inode, entry) = &self.names[name];
        entry.value.as_ref().ok_or(EISDIR)?;
        Ok(Descriptor { inode: *inode, renames: 0, successor: None })
    }

    /// The data of a removed file goes nowhere.
    fn write(&mut self, descriptor: Option<Descriptor>, new: impl FnOnce(&str) -> String) {
        let is_open =
            |(inode, _): &&mut (usize, Entry)| descriptor.is_some_and(|it| it.inode == *inode);
        if let Some((_, Entry { value: Some(value), .. })) = self.names.values_mut().find(is_open) {
            *value = new(value);
        }
    }

    fn remove(&mut self, name: Name) -> Result<(), i32> {
        self.find(name)?;
        if !self.is_empty(name) {
            return Err(ENOTEMPTY);
        }
        self.names.remove(name);
        Ok(())
    }

    fn rename(&mut self, host: usize, from: Name, to: Name) -> Result<(), i32> {
        self.check_parent(from)?;
        self.check_parent(to)?;
        let is_directory = self.find(from)?.value.is_none();
        let target = self.names.get(to).map(|(inode, entry)| (*inode, entry.value.is_none()));
        match target {
            _ if is_below(to, from) => return Err(EINVAL),
            _ if is_below(from, to) => return Err(ENOTEMPTY),
            Some((_, true)) if !is_directory => return Err(EISDIR),
            Some((_, false)) if is_directory => return Err(ENOTDIR),
            _ if !self.is_empty(to) => return Err(ENOTEMPTY),
            _ => {}
        }
        let source = self.names[from].0;
        let mut moved = Vec::new();
        for old in NAMES.into_iter().filter(|old| *old == from || is_below(old, from)) {
            let Some(file) = self.names.remove(old) else { continue };
            let new = format!("{to}{}", &old[from.len()..]);
            let new = NAMES.into_iter().find(|name| *name == new);
            moved.push(file.0);
            self.names.extend(new.map(|new| (new, file)));
        }
        for (other, shell) in self.shells.iter_mut().enumerate() {
            for open in shell.held.iter_mut().chain(&mut shell.redirected) {
                open.renames += usize::from(other != host && moved.contains(&open.inode));
                if other != host && target == Some((open.successor.unwrap_or(open.inode), false)) {
                    open.successor = Some(source);
                }
            }
        }
        Ok(())
    }
}
