//! A disk in memory for tests and the simulator, with crashes, power failures and injected errors.
//! Deterministic for a given seed. Never used in production.
//!
//! The disk keeps the state seen by the process separate from the durable state. A file's bytes and
//! length are durable after `sync_data`, its name after `sync_dir`. Of later changes, a crash keeps
//! a random choice: none, all, a prefix or any subset, with writes torn at [`SECTOR_LENGTH`]. After
//! a failed `sync_data`, the affected changes may be lost although reads still show them, as on
//! Linux. Bit flips and misdirected writes are silent.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Disk, DiskError, DiskFile, DiskOperation};

/// Length of the sectors that the disk writes atomically, in bytes.
pub(crate) const SECTOR_LENGTH: usize = 512;

/// A disk in memory; clones share it.
#[derive(Clone)]
pub struct MemoryDisk {
    path: PathBuf,
    state: Arc<Mutex<MemoryDiskState>>,
}

/// An error to inject.
#[derive(Clone, Debug)]
pub struct Fault {
    operation: DiskOperation,
    name: String,
    skip: u64,
    times: u64,
    errno: i32,
}

impl Fault {
    /// Fails the next `operation` on any file once with `errno`.
    pub fn new(operation: DiskOperation, errno: i32) -> Fault {
        Fault { operation, name: String::new(), skip: 0, times: 1, errno }
    }

    /// Restricts the fault to files whose names start with `name`.
    pub fn on(self, name: &str) -> Fault {
        Fault { name: name.to_owned(), ..self }
    }

    /// Skips the first `skip` matching operations.
    pub fn after(self, skip: u64) -> Fault {
        Fault { skip, ..self }
    }

    /// Fails `times` operations in a row.
    pub fn times(self, times: u64) -> Fault {
        Fault { times, ..self }
    }
}

struct MemoryDiskState {
    files: HashMap<u64, File>,
    live_names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<NameChange>,
    next_id: u64,
    /// Incremented by every crash, which invalidates open files.
    incarnation: u64,
    random: fastrand::Rng,
    capacity: Option<u64>,
    faults: Vec<Fault>,
    changes: u64,
    syncs: u64,
    /// Number of syncs that a real disk would have run concurrently with others.
    overlapped_syncs: u64,
    /// Number of changes until the power fails; `u64::MAX` while it is off.
    power: Option<u64>,
    /// Name prefix of the file whose next write is misdirected.
    misdirect_next: Option<String>,
    /// The last misdirected write.
    misdirected: Option<MisdirectedWrite>,
    /// Name prefix of the files whose syncs have no effect.
    never_synced: Option<String>,
}

/// A write that the disk stored at the wrong position.
struct MisdirectedWrite {
    /// Name prefix of the affected group of files.
    prefix: String,
    file: u64,
    /// Whether the write was synced, or lost in a crash.
    synced: bool,
    /// Files of the group in which nonzero bytes were synced afterwards.
    followed_in: BTreeSet<u64>,
}

#[derive(Default)]
struct File {
    live: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<ByteChange>,
    handles: u64,
}

enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename { from: String, to: String, id: u64 },
}

enum ByteChange {
    Write(u64, Vec<u8>),
    Lengthen(u64),
    SetLength(u64),
}

/// The unsynced changes that survive a crash.
#[derive(Clone, Copy)]
enum Survival {
    Nothing,
    Everything,
    Prefix,
    Subset,
}

impl MemoryDisk {
    /// Creates an empty disk. `seed` determines the effects of crashes.
    pub fn new(seed: u64) -> MemoryDisk {
        MemoryDisk::at("/memory", seed)
    }

    /// Creates an empty disk with the given path, for a separate log directory.
    pub fn at(path: &str, seed: u64) -> MemoryDisk {
        MemoryDisk {
            path: PathBuf::from(path),
            state: Arc::new(Mutex::new(MemoryDiskState {
                files: HashMap::new(),
                live_names: BTreeMap::new(),
                durable_names: BTreeMap::new(),
                unsynced_names: Vec::new(),
                next_id: 1,
                incarnation: 0,
                random: fastrand::Rng::with_seed(seed),
                capacity: None,
                faults: Vec::new(),
                changes: 0,
                syncs: 0,
                overlapped_syncs: 0,
                power: None,
                misdirect_next: None,
                misdirected: None,
                never_synced: None,
            })),
        }
    }

    /// Restarts the machine: unsynced changes are lost completely or in part, open files become
    /// invalid, and pending faults are cleared.
    pub fn crash(&self) {
        let mut state = self.state.lock();
        state.incarnation += 1;
        state.power = None;
        state.misdirect_next = None;
        if let Some(write) = &mut state.misdirected {
            write.synced = true;
        }
        state.faults.clear();
        state.lose_names();
        let mut ids: Vec<u64> = state.files.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            state.lose_bytes(id);
        }
        let MemoryDiskState { files, live_names, .. } = &mut *state;
        files.retain(|id, _| live_names.values().any(|linked| linked == id));
        for file in files.values_mut() {
            file.handles = 0;
        }
    }

    /// Turns the power off after `count` more changes. The change at that moment may or may not
    /// become durable, and all operations fail until [`MemoryDisk::crash`].
    pub fn cut_power_after(&self, count: u64) {
        self.state.lock().power = Some(count);
    }

    /// Ends a power failure without losing anything, as if only the process had been killed.
    #[cfg(test)]
    pub fn restore_power(&self) {
        self.state.lock().power = None;
    }

    /// Whether the power is off.
    pub fn is_off(&self) -> bool {
        self.state.lock().power == Some(u64::MAX)
    }

    /// Stores the next write to a file whose name starts with `name` at a lower offset, without an
    /// error. Reads return the expected data until the next crash.
    pub fn misdirect(&self, name: &str) {
        self.state.lock().misdirect_next = Some(name.to_owned());
    }

    /// Counts a sync without making anything durable, for a simulated disk that is slow.
    #[cfg(feature = "harness")]
    pub fn count_sync(&self) {
        self.state.lock().syncs += 1;
    }

    /// Lets syncs of all files whose names start with `name` succeed without an effect.
    pub fn ignore_syncs(&self, name: &str) {
        self.state.lock().never_synced = Some(name.to_owned());
    }

    /// Whether a write was misdirected and no existing file of its group was synced with nonzero
    /// bytes afterwards. The replica then cannot distinguish the lost write from an interrupted
    /// one.
    pub fn last_write_was_misdirected(&self) -> bool {
        let state = self.state.lock();
        let exists = |file: &u64| state.files.contains_key(file);
        state.misdirected.as_ref().is_some_and(|write| !write.followed_in.iter().any(exists))
    }

    /// Returns the number of operations that changed the disk.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Returns the number of syncs, counting those that [overlap](Disk::overlap) as one.
    pub(crate) fn sequential_syncs(&self) -> u64 {
        let state = self.state.lock();
        state.syncs - state.overlapped_syncs
    }

    pub fn inject(&self, fault: Fault) {
        self.state.lock().faults.push(fault);
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Limits the total length of all files; `None` for no limit.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.state.lock().capacity = capacity;
    }

    /// Returns the total length of all files in bytes.
    pub fn used(&self) -> u64 {
        self.state.lock().used()
    }

    /// Flips bits of one byte of a file, like bit rot.
    ///
    /// # Panics
    /// If the byte does not exist.
    pub fn flip(&self, name: &str, offset: u64, mask: u8) {
        let mut state = self.state.lock();
        let id = state.live_names[name];
        if let Some(file) = state.files.get_mut(&id) {
            file.live[offset as usize] ^= mask;
            if let Some(byte) = file.durable.get_mut(offset as usize) {
                *byte ^= mask;
            }
        }
    }

    /// Returns the names of all files as seen by the process.
    pub fn names(&self) -> Vec<String> {
        self.state.lock().live_names.keys().cloned().collect()
    }

    /// Returns the contents of a file as seen by the process.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let id = state.live_names.get(name)?;
        Some(state.files[id].live.clone())
    }

    /// Creates a durable file, like an administrator who restores a copy.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut state = self.state.lock();
        let id = state.new_file();
        let file = File { live: bytes.to_vec(), durable: bytes.to_vec(), ..File::default() };
        state.files.insert(id, file);
        state.live_names.insert(name.to_owned(), id);
        state.durable_names.insert(name.to_owned(), id);
    }

    fn error(&self, operation: DiskOperation, name: &str, error: io::Error) -> DiskError {
        DiskError::new(operation, self.path.join(name), error)
    }

    /// Runs one operation unless a fault or a power failure prevents it.
    fn run<T>(
        &self,
        operation: DiskOperation,
        name: &str,
        apply: impl FnOnce(&mut MemoryDiskState) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let mut state = self.state.lock();
        let result = match state.permit(operation, name) {
            Permit::Yes => apply(&mut state),
            Permit::No(error) => Err(error),
            Permit::LastOne => {
                if operation != DiskOperation::Sync && operation != DiskOperation::SyncDirectory {
                    // The caller gets an error in any case.
                    let _ = apply(&mut state);
                }
                Err(power_is_off())
            }
        };
        result.map_err(|error| self.error(operation, name, error))
    }

    fn open_handle(
        &self,
        operation: DiskOperation,
        name: &str,
    ) -> Result<Box<dyn DiskFile>, DiskError> {
        let (id, incarnation) = self.run(operation, name, |state| {
            let id = state.linked(name)?;
            state.files.get_mut(&id).ok_or_else(not_found)?.handles += 1;
            Ok((id, state.incarnation))
        })?;
        Ok(Box::new(MemoryFile { disk: self.clone(), name: name.to_owned(), id, incarnation }))
    }
}

enum Permit {
    Yes,
    No(io::Error),
    LastOne,
}

fn power_is_off() -> io::Error {
    io::Error::other("the power is off")
}

fn not_found() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOENT)
}

fn no_space() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

impl MemoryDiskState {
    fn below(&mut self, bound: usize) -> usize {
        self.random.usize(..bound.max(1))
    }

    fn survival(&mut self) -> Survival {
        match self.below(4) {
            0 => Survival::Nothing,
            1 => Survival::Everything,
            2 => Survival::Prefix,
            _ => Survival::Subset,
        }
    }

    fn permit(&mut self, operation: DiskOperation, name: &str) -> Permit {
        if self.power == Some(0) && !operation.changes_disk() {
            // Reads still work until the change at which the power fails.
            return self.fault(operation, name).map_or(Permit::Yes, Permit::No);
        }
        if self.power == Some(u64::MAX) {
            return Permit::No(power_is_off());
        }
        if operation.changes_disk() {
            self.changes += 1;
            match &mut self.power {
                Some(0) => {
                    self.power = Some(u64::MAX);
                    return Permit::LastOne;
                }
                Some(left) => *left -= 1,
                None => {}
            }
        }
        self.fault(operation, name).map_or(Permit::Yes, Permit::No)
    }

    fn fault(&mut self, operation: DiskOperation, name: &str) -> Option<io::Error> {
        let mut failed = None;
        self.faults.retain_mut(|fault| {
            let hit = fault.operation == operation && name.starts_with(&fault.name);
            if !hit || failed.is_some() {
                return true;
            }
            if fault.skip > 0 {
                fault.skip -= 1;
                return true;
            }
            failed = Some(io::Error::from_raw_os_error(fault.errno));
            fault.times -= 1;
            fault.times > 0
        });
        failed
    }

    fn new_file(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn linked(&self, name: &str) -> io::Result<u64> {
        self.live_names.get(name).copied().ok_or_else(not_found)
    }

    fn used(&self) -> u64 {
        self.files.values().map(|file| file.live.len() as u64).sum()
    }

    /// Whether the capacity allows a file of `length` bytes.
    fn room_for(&self, id: u64, length: u64) -> bool {
        let current = self.files.get(&id).map_or(0, |file| file.live.len() as u64);
        let growth = length.saturating_sub(current);
        self.capacity.is_none_or(|capacity| growth == 0 || self.used() + growth <= capacity)
    }

    fn change(&mut self, id: u64, change: ByteChange) {
        if let Some(file) = self.files.get_mut(&id) {
            change.apply(&mut file.live, &mut |_| true);
            file.unsynced.push(change);
        }
    }

    /// Misdirects the write just made, if requested.
    fn misdirect(&mut self, name: &str, id: u64) {
        if !self.misdirect_next.as_ref().is_some_and(|prefix| name.starts_with(prefix)) {
            return;
        }
        let choice = self.random.u64(..);
        let Some(file) = self.files.get_mut(&id) else { return };
        let Some(ByteChange::Write(offset, bytes)) = file.unsynced.last_mut() else { return };
        if (bytes.len() as u64) < *offset {
            *offset = choice % (*offset - bytes.len() as u64);
            let prefix = self.misdirect_next.take().unwrap_or_default();
            self.misdirected = Some(MisdirectedWrite {
                prefix,
                file: id,
                synced: false,
                followed_in: BTreeSet::new(),
            });
        }
    }

    fn sync_bytes(&mut self, id: u64, name: &str) {
        if let Some(file) = self.files.get_mut(&id) {
            if let Some(write) = &mut self.misdirected
                && name.starts_with(&write.prefix)
                && file.unsynced.iter().any(ByteChange::is_nonzero)
            {
                let own = write.file == id && !std::mem::replace(&mut write.synced, true);
                if !own {
                    write.followed_in.insert(id);
                }
            }
            for change in file.unsynced.drain(..) {
                change.apply(&mut file.durable, &mut |_| true);
            }
        }
    }

    /// Applies a random choice of the unsynced changes to the durable bytes.
    fn settle_bytes(&mut self, id: u64) {
        let Some(mut file) = self.files.remove(&id) else { return };
        let changes = std::mem::take(&mut file.unsynced);
        let survival = self.survival();
        let prefix = self.below(changes.len() + 1);
        for (index, change) in changes.into_iter().enumerate() {
            match survival {
                Survival::Nothing => {}
                Survival::Everything => change.apply(&mut file.durable, &mut |_| true),
                Survival::Prefix if index < prefix => {
                    change.apply(&mut file.durable, &mut |_| true)
                }
                // The last write of the prefix is torn.
                Survival::Prefix if index > prefix => {}
                Survival::Prefix | Survival::Subset => {
                    change.apply(&mut file.durable, &mut |_| self.random.bool());
                }
            }
        }
        self.files.insert(id, file);
    }

    fn lose_bytes(&mut self, id: u64) {
        self.settle_bytes(id);
        if let Some(file) = self.files.get_mut(&id) {
            file.live.clone_from(&file.durable);
        }
    }

    fn lose_names(&mut self) {
        let changes = std::mem::take(&mut self.unsynced_names);
        let survival = self.survival();
        let prefix = self.below(changes.len() + 1);
        for (index, change) in changes.into_iter().enumerate() {
            let survives = match survival {
                Survival::Nothing => false,
                Survival::Everything => true,
                Survival::Prefix => index < prefix,
                Survival::Subset => self.random.bool(),
            };
            if survives {
                change.apply(&mut self.durable_names);
            }
        }
        self.live_names.clone_from(&self.durable_names);
    }

    fn collect_garbage(&mut self) {
        let MemoryDiskState { files, live_names, durable_names, .. } = self;
        files.retain(|id, file| {
            file.handles > 0
                || live_names.values().any(|linked| linked == id)
                || durable_names.values().any(|linked| linked == id)
        });
    }
}

impl NameChange {
    fn apply(self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Link(name, id) => {
                names.insert(name, id);
            }
            NameChange::Unlink(name) => {
                names.remove(&name);
            }
            NameChange::Rename { from, to, id } => {
                names.remove(&from);
                names.insert(to, id);
            }
        }
    }
}

impl ByteChange {
    fn is_nonzero(&self) -> bool {
        matches!(self, ByteChange::Write(_, bytes) if bytes.iter().any(|byte| *byte != 0))
    }

    /// Applies the change; of a write, only the sectors selected by `survives`.
    fn apply(&self, bytes: &mut Vec<u8>, survives: &mut dyn FnMut(usize) -> bool) {
        match self {
            ByteChange::Write(offset, written) => {
                let (mut from, end) = (*offset as usize, *offset as usize + written.len());
                while from < end {
                    let to = end.min((from / SECTOR_LENGTH + 1) * SECTOR_LENGTH);
                    if survives(from) {
                        if bytes.len() < to {
                            bytes.resize(to, 0);
                        }
                        let start = *offset as usize;
                        bytes[from..to].copy_from_slice(&written[from - start..to - start]);
                    }
                    from = to;
                }
            }
            ByteChange::Lengthen(length) => {
                if survives(0) && bytes.len() < *length as usize {
                    bytes.resize(*length as usize, 0);
                }
            }
            ByteChange::SetLength(length) => {
                if survives(0) {
                    bytes.resize(*length as usize, 0);
                }
            }
        }
    }
}

impl Disk for MemoryDisk {
    fn path(&self) -> &Path {
        &self.path
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.run(DiskOperation::List, "", |state| Ok(state.live_names.keys().cloned().collect()))
    }

    fn exists(&self, name: &str) -> Result<bool, DiskError> {
        self.run(DiskOperation::Stat, name, |state| Ok(state.live_names.contains_key(name)))
    }

    fn length(&self, name: &str) -> Result<u64, DiskError> {
        self.run(DiskOperation::Stat, name, |state| {
            let id = state.linked(name)?;
            Ok(state.files[&id].live.len() as u64)
        })
    }

    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_handle(DiskOperation::Open, name)
    }

    fn open_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_handle(DiskOperation::Open, name)
    }

    fn create_new(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        let (id, incarnation) = self.run(DiskOperation::Create, name, |state| {
            if state.live_names.contains_key(name) {
                return Err(io::Error::from_raw_os_error(libc::EEXIST));
            }
            if state.capacity.is_some_and(|capacity| state.used() >= capacity) {
                return Err(no_space());
            }
            let id = state.new_file();
            state.files.insert(id, File { handles: 1, ..File::default() });
            state.live_names.insert(name.to_owned(), id);
            state.unsynced_names.push(NameChange::Link(name.to_owned(), id));
            Ok((id, state.incarnation))
        })?;
        Ok(Box::new(MemoryFile { disk: self.clone(), name: name.to_owned(), id, incarnation }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.run(DiskOperation::Rename, from, |state| {
            let id = state.linked(from)?;
            let change = NameChange::Rename { from: from.to_owned(), to: to.to_owned(), id };
            state.live_names.remove(from);
            state.live_names.insert(to.to_owned(), id);
            state.unsynced_names.push(change);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.run(DiskOperation::Remove, name, |state| {
            state.linked(name)?;
            state.live_names.remove(name);
            state.unsynced_names.push(NameChange::Unlink(name.to_owned()));
            Ok(())
        })
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.run(DiskOperation::SyncDirectory, "", |state| {
            state.syncs += 1;
            state.unsynced_names.clear();
            state.durable_names.clone_from(&state.live_names);
            state.collect_garbage();
            Ok(())
        })
    }

    fn overlap(&self, one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
        let count = |task: &mut dyn FnMut()| {
            let before = self.sequential_syncs();
            task();
            self.sequential_syncs().saturating_sub(before)
        };
        let overlapped = count(one).min(count(other));
        self.state.lock().overlapped_syncs += overlapped;
    }

    fn sync_count(&self) -> u64 {
        self.state.lock().syncs
    }

    fn free_space(&self) -> Result<u64, DiskError> {
        self.run(DiskOperation::FreeSpace, "", |state| {
            Ok(state.capacity.map_or(1 << 40, |capacity| capacity.saturating_sub(state.used())))
        })
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    name: String,
    id: u64,
    incarnation: u64,
}

impl MemoryFile {
    fn run<T>(
        &self,
        operation: DiskOperation,
        apply: impl FnOnce(&mut MemoryDiskState) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        self.disk.run(operation, &self.name, |state| {
            if state.incarnation != self.incarnation {
                return Err(power_is_off());
            }
            apply(state)
        })
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.incarnation == self.incarnation
            && let Some(file) = state.files.get_mut(&self.id)
        {
            file.handles -= 1;
        }
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.run(DiskOperation::Read, |state| {
            let live = &state.files.get(&self.id).ok_or_else(not_found)?.live;
            let rest = live.get(offset as usize..).unwrap_or(&[]);
            let count = rest.len().min(buffer.len());
            buffer[..count].copy_from_slice(&rest[..count]);
            Ok(count)
        })
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let before = self.disk.state.lock().incarnation;
        let length = self.disk.state.lock().files.get(&self.id).map(|file| file.live.len());
        // The kernel copies whole pages, and fails before it changes one.
        let replaces_one_sector =
            offset == 0 && bytes.len() <= SECTOR_LENGTH && length == Some(bytes.len());
        let result = self.run(DiskOperation::Write, |state| {
            if !state.room_for(self.id, offset + bytes.len() as u64) {
                return Err(no_space());
            }
            state.change(self.id, ByteChange::Write(offset, bytes.to_vec()));
            state.misdirect(&self.name, self.id);
            Ok(())
        });
        if let Err(error) = &result
            && error.source.raw_os_error().is_some()
            && before == self.incarnation
            && !replaces_one_sector
        {
            // A failed write may have been written in part.
            let mut state = self.disk.state.lock();
            let count = state.below(bytes.len() + 1);
            if state.room_for(self.id, offset + count as u64) && count > 0 {
                state.change(self.id, ByteChange::Write(offset, bytes[..count].to_vec()));
            }
        }
        result
    }

    fn preallocate(&mut self, length: u64) -> Result<(), DiskError> {
        self.run(DiskOperation::Preallocate, |state| {
            if !state.room_for(self.id, length) {
                return Err(no_space());
            }
            state.change(self.id, ByteChange::Lengthen(length));
            Ok(())
        })
    }

    fn set_length(&mut self, length: u64) -> Result<(), DiskError> {
        self.run(DiskOperation::SetLength, |state| {
            if !state.room_for(self.id, length) {
                return Err(no_space());
            }
            state.change(self.id, ByteChange::SetLength(length));
            Ok(())
        })
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        let result = self.run(DiskOperation::Sync, |state| {
            state.syncs += 1;
            let ignored = state.never_synced.as_ref();
            if ignored.is_none_or(|prefix| !self.name.starts_with(prefix)) {
                state.sync_bytes(self.id, &self.name);
            }
            Ok(())
        });
        if let Err(error) = &result
            && error.source.raw_os_error().is_some()
        {
            // The kernel reports the error once and then considers the pages clean: a retry would
            // succeed without writing them.
            self.disk.state.lock().settle_bytes(self.id);
        }
        result
    }

    fn length(&self) -> Result<u64, DiskError> {
        self.run(DiskOperation::Stat, |state| {
            Ok(state.files.get(&self.id).ok_or_else(not_found)?.live.len() as u64)
        })
    }
}
