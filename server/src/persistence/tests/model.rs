//! A model of a replica's storage. Each step records the histories that a crash may leave, and
//! [`Model::reopen`] checks the disk against them.
//! The "tree" is the list of all transactions; a snapshot contains one block for each.

use znodefs_wire::{Epoch, Zxid};

use super::*;
use crate::persistence::log::thread;
use crate::persistence::storage::{self, Storage};
use crate::persistence::{SnapshotReader, StorageError, StorageParts, purge};

pub(crate) type Entry = (Zxid, Vec<u8>);

/// An operation on the storage.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Appends transactions with payloads of these lengths, without syncing.
    Append(Vec<usize>),
    /// Syncs the appended transactions.
    Sync,
    /// Writes a fuzzy snapshot whose zxid is this many transactions old.
    Snapshot { back: usize },
    /// Truncates the log by this many transactions.
    Truncate { back: usize },
    /// Purges all but this many snapshots.
    Purge { keep: usize },
    /// Installs a snapshot: removes some transactions and adds others of a new leader.
    Install { back: usize, new: usize },
    /// Promises and adopts the next epoch.
    Epoch,
    /// Restarts after a clean shutdown.
    Restart,
    /// Kills and restarts the process.
    Kill,
    /// Crashes and restarts the machine.
    Crash,
}

/// The process must exit, because the state on disk is unknown.
pub(crate) struct Stop;

pub(crate) struct Model {
    /// The disk for faults: `data`, `log` or both.
    pub disk: MemoryDisk,
    data: MemoryDisk,
    log: MemoryDisk,
    parts: Option<StorageParts>,
    /// All transactions that may exist.
    history: Vec<Entry>,
    /// Number of transactions that must exist.
    certain: usize,
    /// Another history that may exist instead.
    alternative: Option<Vec<Entry>>,
    /// Possible values of acceptedEpoch and currentEpoch.
    epochs: [(Epoch, Epoch); 2],
    /// Makes every payload unique.
    unique: u64,
    new_epoch: bool,
}

impl Model {
    /// The seed also decides whether the log has a disk of its own, and which of the two fails.
    pub(crate) fn new(seed: u64) -> Model {
        let data = MemoryDisk::new(seed);
        let log = if seed.is_multiple_of(3) { data.clone() } else { MemoryDisk::at("/log", !seed) };
        Model {
            disk: if seed % 3 == 1 { log.clone() } else { data.clone() },
            data,
            log,
            parts: None,
            history: Vec::new(),
            certain: 0,
            alternative: None,
            epochs: [(Epoch(0), Epoch(0)); 2],
            unique: 0,
            new_epoch: true,
        }
    }

    pub(crate) fn on_one_disk(seed: u64) -> Model {
        Model::new(3 * seed)
    }

    /// Returns the number of transactions.
    pub(crate) fn len(&self) -> usize {
        self.history.len()
    }

    /// Runs the steps. When the process exits, restarts it or, with `crash`, the machine.
    pub(crate) fn run(&mut self, steps: &[Step], crash: bool) {
        for step in steps {
            if self.parts.is_none() || self.step(step).is_err() {
                if crash {
                    self.crash();
                }
                self.reopen();
            }
        }
    }

    /// Runs the steps until the process exits.
    pub(crate) fn run_until_stop(&mut self, steps: &[Step]) {
        for step in steps {
            if self.step(step).is_err() || self.disk.is_off() {
                break;
            }
        }
        self.parts = None;
    }

    pub(crate) fn step(&mut self, step: &Step) -> Result<(), Stop> {
        match step {
            Step::Append(lengths) => self.append(lengths),
            Step::Sync => self.sync(),
            Step::Snapshot { back } => self.snapshot(*back),
            Step::Truncate { back } => self.truncate(*back),
            Step::Purge { keep } => {
                let parts = self.parts.as_ref().ok_or(Stop)?;
                // A failed purge can be retried.
                let _ = purge(&parts.snapshots, &parts.reader, *keep);
                Ok(())
            }
            Step::Install { back, new } => self.install(*back, *new),
            Step::Epoch => self.next_epoch(),
            Step::Restart => {
                self.shut_down()?;
                self.try_reopen()
            }
            Step::Kill => self.try_reopen(),
            Step::Crash => {
                self.crash();
                self.try_reopen()
            }
        }
    }

    pub(crate) fn shut_down(&mut self) -> Result<(), Stop> {
        self.sync()?;
        self.parts.take().ok_or(Stop)?.log.close().map_err(|_| Stop)
    }

    /// Crashes the machine.
    pub(crate) fn crash(&mut self) {
        self.parts = None;
        self.data.crash();
        self.log.crash();
    }

    /// Crashes the machine between two operations, which must undo none of the finished ones.
    #[track_caller]
    pub(crate) fn crash_when_idle(&mut self) {
        let before = self.files();
        self.crash();
        assert_eq!(self.files(), before, "the crash has undone a finished operation");
    }

    /// Returns the names and checksums of the files that a start reads, without their unused space.
    fn files(&self) -> Vec<(String, u32)> {
        let mut files = Vec::new();
        for disk in [&self.data, &self.log] {
            for name in disk.names().into_iter().filter(|name| !name.ends_with(".tmp")) {
                let bytes = disk.contents(&name).unwrap();
                let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                files.push((name, crc32c::crc32c(&bytes[..used])));
            }
        }
        files
    }

    /// Checks what a start does not read, but a learner or a fallback to an older snapshot would.
    pub(crate) fn check_no_gap(&self) {
        let StorageParts { reader, snapshots, .. } = self.parts.as_ref().unwrap();
        let logged = reader.read_after(reader.base()).unwrap().map(|record| record.unwrap().0);
        let expected = self.history.iter().map(|(zxid, _)| *zxid);
        assert!(logged.eq(expected.filter(|zxid| *zxid > reader.base())));
        for snapshot in snapshots.list().unwrap() {
            assert!(snapshot.zxid >= reader.base(), "{} lacks the log after it", snapshot.name);
        }
    }

    fn append(&mut self, lengths: &[usize]) -> Result<(), Stop> {
        let log = &mut self.parts.as_mut().ok_or(Stop)?.log;
        for length in lengths {
            let last = log.last_zxid();
            let zxid = if std::mem::take(&mut self.new_epoch) {
                Zxid::new(Epoch(last.epoch().0 + 1), 1)
            } else {
                last.next().unwrap()
            };
            self.unique += 1;
            let mut payload = self.unique.to_le_bytes().repeat(length / 8 + 1);
            payload.truncate(8 + length);
            log.append(zxid, &payload).map_err(|_| Stop)?;
            self.history.push((zxid, payload));
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Stop> {
        let log = &mut self.parts.as_mut().ok_or(Stop)?.log;
        match log.write_and_sync() {
            Ok(durable) => {
                assert_eq!(durable, log.last_zxid());
                self.certain = self.history.len();
                Ok(())
            }
            Err(LogError::DiskFull { .. }) => {
                log.discard_pending();
                // Rejected transactions must never reappear.
                self.history.truncate(self.certain);
                Ok(())
            }
            Err(_) => Err(Stop),
        }
    }

    fn zxid_at(&self, count: usize) -> Zxid {
        count.checked_sub(1).map_or(Zxid::ZERO, |index| self.history[index].0)
    }

    fn snapshot(&mut self, back: usize) -> Result<(), Stop> {
        self.sync()?;
        let parts = self.parts.as_mut().ok_or(Stop)?;
        parts.log.roll_after_batch();
        let parts = self.parts.as_ref().ok_or(Stop)?;
        let zxid = self.zxid_at(self.certain.saturating_sub(back)).max(parts.reader.base());
        let newest = self.zxid_at(self.certain);
        let write = || {
            let mut writer = parts.snapshots.create(zxid)?;
            for (zxid, payload) in &self.history[..self.certain] {
                writer.write_block(&[&zxid.0.to_le_bytes()[..], payload].concat())?;
            }
            writer.finish(newest)
        };
        // A failed snapshot changes neither older ones nor the log.
        let _ = write();
        Ok(())
    }

    fn truncate(&mut self, back: usize) -> Result<(), Stop> {
        self.history.truncate(self.certain);
        let before = self.certain;
        self.certain = before.saturating_sub(back);
        let zxid = self.zxid_at(self.certain);
        let parts = self.parts.as_mut().ok_or(Stop)?;
        match thread::truncate(&mut parts.log, &parts.snapshots, zxid) {
            Ok(last) => {
                assert_eq!(last, zxid);
                self.history.truncate(self.certain);
                self.new_epoch = true;
                Ok(())
            }
            Err(crate::persistence::log::thread::LogThreadError::Log(
                LogError::NotReachingBack { .. },
            )) => {
                self.certain = before;
                parts.log.discard_pending();
                Ok(())
            }
            Err(_) => Err(Stop),
        }
    }

    fn install(&mut self, back: usize, new: usize) -> Result<(), Stop> {
        self.history.truncate(self.certain);
        let epoch = Epoch(self.zxid_at(self.certain).epoch().0 + 1);
        let mut installed = self.history[..self.certain.saturating_sub(back)].to_vec();
        for counter in 1..=new as u32 + 1 {
            self.unique += 1;
            installed.push((Zxid::new(epoch, counter), self.unique.to_le_bytes().to_vec()));
        }
        let zxid = installed[installed.len() - 1].0;
        let parts = self.parts.as_mut().ok_or(Stop)?;
        parts.log.discard_pending();
        self.alternative = Some(installed.clone());
        let write = || {
            let mut writer = parts.snapshots.create_installed(zxid)?;
            for (zxid, payload) in &installed {
                writer.write_block(&[&zxid.0.to_le_bytes()[..], payload].concat())?;
            }
            writer.finish(zxid)
        };
        let info = write().map_err(|_| Stop)?;
        self.alternative = None;
        self.certain = installed.len();
        self.history = installed;
        parts.log.reset(info.generation, zxid).map_err(|_| Stop)?;
        parts.snapshots.begin_generation(info.generation).map_err(|_| Stop)
    }

    fn next_epoch(&mut self) -> Result<(), Stop> {
        let epochs = &mut self.parts.as_mut().ok_or(Stop)?.epochs;
        let next = Epoch(epochs.accepted().0 + 1);
        self.epochs[1] = (next, self.epochs[0].1);
        epochs.set_accepted(next).map_err(|_| Stop)?;
        assert_eq!(epochs.accepted(), next);
        self.epochs = [(next, self.epochs[0].1), (next, next)];
        epochs.set_current(next).map_err(|_| Stop)?;
        self.epochs[0] = self.epochs[1];
        Ok(())
    }

    /// Restarts and checks the history; the start must succeed.
    pub(crate) fn reopen(&mut self) {
        if let Err(error) = self.start() {
            panic!("the start was refused: {error}");
        }
    }

    fn try_reopen(&mut self) -> Result<(), Stop> {
        self.start().map_err(|_| Stop)
    }

    /// Starts, possibly with disk errors, and checks the history after success.
    pub(crate) fn start(&mut self) -> Result<(), StorageError> {
        self.parts = None;
        let storage = Storage::open(shared(&self.data), shared(&self.log), storage_options())?;
        let restored = storage.restore(load)?;
        let (zxid, mut found) = restored.unwrap_or_default();
        storage.replay_after(zxid, |zxid, payload| {
            let entry = (zxid, payload.to_vec());
            if found.last().is_some_and(|(last, _)| *last >= zxid) {
                // Ignore transactions that the fuzzy snapshot already contains.
                assert!(found.contains(&entry), "{zxid} differs between snapshot and log");
            } else {
                found.push(entry);
            }
            Ok(())
        })?;
        assert_eq!(storage.last_zxid(), found.last().map_or(Zxid::ZERO, |(zxid, _)| *zxid));
        assert_eq!(storage.is_empty(), found.is_empty());
        self.check_history(found);
        let parts = storage.into_parts()?;
        let epochs = (parts.epochs.accepted(), parts.epochs.current());
        assert!(self.epochs.contains(&epochs), "{epochs:?} is not in {:?}", self.epochs);
        self.epochs = [epochs; 2];
        self.parts = Some(parts);
        self.new_epoch = !self.unique.is_multiple_of(3);
        Ok(())
    }

    fn check_history(&mut self, found: Vec<Entry>) {
        if self.alternative.take().is_some_and(|alternative| alternative == found) {
            self.history.clone_from(&found);
        }
        let describe = |entries: &[Entry]| -> String {
            entries.iter().map(|(zxid, payload)| format!("{zxid}+{} ", payload.len())).collect()
        };
        assert!(
            self.history.starts_with(&found) && found.len() >= self.certain.min(self.history.len()),
            "found {}\nof {}\nwhere {} are certain",
            describe(&found),
            describe(&self.history),
            self.certain
        );
        self.certain = found.len();
        self.history = found;
    }
}

fn load(reader: &mut SnapshotReader) -> Result<Vec<Entry>, storage::CallerError> {
    let mut entries = Vec::new();
    while let Some(block) = reader.next_block()? {
        let (zxid, payload) = block.split_first_chunk::<8>().ok_or("short block")?;
        entries.push((Zxid(i64::from_le_bytes(*zxid)), payload.to_vec()));
    }
    Ok(entries)
}

/// Returns a sequence with every step at least twice.
pub(crate) fn all_steps() -> Vec<Step> {
    use Step::*;
    vec![
        Append(vec![10]),
        Sync,
        Append(vec![100, 0, 700]),
        Sync,
        Epoch,
        Append(vec![2000, 1000, 1500]),
        Sync,
        Append(vec![5]),
        Snapshot { back: 2 },
        Append(vec![40; 20]),
        Sync,
        Truncate { back: 12 },
        Append(vec![30, 30]),
        Sync,
        Append(vec![1200; 5]),
        Snapshot { back: 1 },
        Append(vec![1200; 4]),
        Sync,
        Append(vec![1300; 4]),
        Sync,
        Truncate { back: 10 },
        Append(vec![9]),
        Snapshot { back: 0 },
        Append(vec![9, 9]),
        Snapshot { back: 0 },
        Purge { keep: 2 },
        Append(vec![600; 9]),
        Sync,
        Restart,
        Epoch,
        Append(vec![10, 10]),
        Sync,
        Install { back: 5, new: 2 },
        Append(vec![10, 3000]),
        Sync,
        Append(vec![10, 3000]),
        Kill,
        Append(vec![64]),
        Snapshot { back: 1 },
        Purge { keep: 1 },
        Append(vec![8, 8]),
        Sync,
        Truncate { back: 1 },
        Append(vec![8]),
        Sync,
        Crash,
        Append(vec![500; 3]),
        Sync,
    ]
}
