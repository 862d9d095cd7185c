//! The disk that a replica finds at its start: valid files with arbitrary transactions and blocks,
//! and damaged, truncated, swapped or missing files.

use std::error::Error;
use std::sync::Arc;

use serde::Deserialize;
use znodefs::wire::membership::parse_members;
use znodefs::{Epoch, SessionId, Zxid};
use znodefs_core::codec;
use znodefs_core::tree::SnapshotCursor;
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_server::ServerConfig;
use znodefs_server::harness::{
    Database, Disk, Disks, EnsembleId, Environment, ManualClock, MemoryDisk, Storage,
    StorageOptions, StorageParts, ensemble,
};

use crate::steps::steps;

/// An operation on the disk. Files are selected by number.
#[derive(Debug, Deserialize)]
enum Step<'a> {
    /// The replica logs and applies a transaction.
    Log { body: TxnBody, session_id: i64, time_ms: i64, syncs: bool },
    /// Appends an arbitrary record to the log.
    Record(&'a [u8]),
    /// The replica writes a snapshot with blocks of this length.
    Snapshot { block_length: u8 },
    /// Writes a snapshot with arbitrary blocks.
    Blocks(#[serde(borrow)] Vec<&'a [u8]>),
    /// Restarts the replica.
    Restart,
    /// Cuts the power.
    PowerCut,
    /// Changes a byte of a file's header and corrects the checksum.
    Header { file: u8, at: u8, value: u8 },
    /// Flips bits of a file.
    Flip { file: u8, at: u16, mask: u8 },
    /// Truncates a file or extends it with zeros.
    SetLength { file: u8, length: u16 },
    /// Replaces a file with a copy of another.
    Copy { from: u8, to: u8 },
    /// Deletes a file.
    Remove { file: u8 },
    /// Replaces the content of a file.
    Content { file: u8, content: &'a [u8] },
}

/// The offset of the header's checksum, which covers everything before it.
const HEADER_CHECKSUM: usize = 60;

/// A replica that has committed its whole log, with its storage.
struct Running {
    database: Arc<Database>,
    storage: StorageParts,
}

struct World {
    disk: MemoryDisk,
    environment: Environment,
    config: ServerConfig,
    /// The running replica.
    replica: Option<Running>,
    /// Whether the disk was damaged.
    is_damaged: bool,
}

pub fn run(input: &[u8]) {
    let address = ([127, 0, 0, 1], 2181).into();
    let mut config = ServerConfig::standalone("/memory", address);
    config.log_preallocation = 4 << 10;
    let mut world = World {
        disk: MemoryDisk::new(1),
        environment: Environment {
            clock: Arc::new(ManualClock::at(1_700_000_000_000)),
            random: Arc::new(|bytes| {
                bytes.fill(7);
                Ok(())
            }),
        },
        config,
        replica: None,
        is_damaged: false,
    };
    world.start();
    for step in steps(input) {
        world.take(step);
    }
    world.check();
}

impl World {
    fn disks(&self) -> Disks {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        Disks { data: Arc::clone(&disk), log: disk }
    }

    fn start(&mut self) {
        self.replica = None;
        match self.recover() {
            Ok(replica) => self.replica = Some(replica),
            Err(error) => assert!(self.is_damaged, "{error}"),
        }
    }

    fn recover(&self) -> Result<Running, Box<dyn Error>> {
        let found = ensemble::recover(&self.config, self.disks(), &self.environment)?;
        let database = Arc::clone(&found.database);
        let mut undecodable = None;
        found.replay(|_, payload| match codec::decode::<Txn>(payload) {
            Ok(txn) if undecodable.is_none() => {
                database.tree.write().apply(&txn, &mut |_| {});
            }
            Ok(_) => {}
            Err(error) => undecodable = Some(error),
        })?;
        if let Some(error) = undecodable {
            return Err(error.into());
        }
        drop(found);
        let disks = self.disks();
        let options = StorageOptions {
            preallocate: self.config.log_preallocation,
            ..StorageOptions::new(0, Some(EnsembleId([7; 16])))
        };
        let mut storage = Storage::open(disks.data, disks.log, options)?.into_parts()?;
        let epoch = Epoch(storage.log.last_zxid().epoch().max(storage.epochs.accepted()).0 + 1);
        storage.epochs.set_accepted(epoch)?;
        storage.epochs.set_current(epoch)?;
        Ok(Running { database, storage })
    }

    /// Checks that recovery is repeatable, and starts or rejects a member of an ensemble.
    fn check(&mut self) {
        self.start();
        let Some(replica) = &self.replica else { return };
        let digest = replica.database.tree.read().digest();
        self.start();
        let again = self.replica.take().map(|replica| replica.database.tree.read().digest());
        assert_eq!(again, Some(digest), "a second recovery differs");
        self.config.members =
            parse_members("server.0=a:1:2,server.1=b:1:2,server.2=c:1:2").expect("members");
        self.config.read_only_mode = true;
        if let Err(error) = ensemble::recover(&self.config, self.disks(), &self.environment) {
            drop(error.to_string());
        }
    }

    fn take(&mut self, step: Step<'_>) {
        match step {
            Step::Restart => self.start(),
            Step::PowerCut => {
                self.disk.crash();
                self.start();
            }
            Step::Log { body, session_id, time_ms, syncs } => {
                self.log(body, SessionId(session_id), time_ms, syncs);
            }
            Step::Record(payload) => {
                self.is_damaged = true;
                self.append(payload, true);
                // The running replica has not applied it.
                self.replica = None;
            }
            Step::Snapshot { block_length } => self.snapshot(usize::from(block_length)),
            Step::Blocks(blocks) => {
                let Some(replica) = &self.replica else { return };
                self.is_damaged = true;
                let last = replica.storage.log.durable_zxid();
                let Ok(mut writer) = replica.storage.snapshots.create(last) else { return };
                let written = blocks.iter().try_for_each(|block| writer.write_block(block));
                if written.is_ok() {
                    // A disk without faults accepts it.
                    let _ = writer.finish(last);
                }
            }
            damage => self.damage(damage),
        }
    }

    fn next_zxid(&self) -> Option<Zxid> {
        let storage = &self.replica.as_ref()?.storage;
        let first = Zxid::new(storage.epochs.current(), 1);
        Some(storage.log.last_zxid().next()?.max(first))
    }

    fn append(&mut self, payload: &[u8], syncs: bool) {
        let (Some(zxid), Some(replica)) = (self.next_zxid(), &mut self.replica) else { return };
        let log = &mut replica.storage.log;
        log.append(zxid, payload).expect("the next transaction");
        if syncs {
            log.write_and_sync().expect("a disk without faults");
        }
    }

    fn log(&mut self, body: TxnBody, session_id: SessionId, time_ms: i64, syncs: bool) {
        let Some(zxid) = self.next_zxid() else { return };
        let origin = TxnOrigin::default();
        let txn = Txn { zxid, session_id, xid: 1, origin, time_ms, body };
        let mut payload = Vec::new();
        codec::encode_into(&txn, &mut payload).expect("a transaction");
        self.append(&payload, syncs);
        if let Some(replica) = &self.replica {
            replica.database.tree.write().apply(&txn, &mut |_| {});
        }
    }

    fn snapshot(&mut self, block_length: usize) {
        let Some(replica) = &mut self.replica else { return };
        replica.storage.log.write_and_sync().expect("a disk without faults");
        let tree = replica.database.tree.read();
        let mut cursor = SnapshotCursor::new(&tree);
        let snapshots = &replica.storage.snapshots;
        let mut writer = snapshots.create(cursor.zxid()).expect("a disk without faults");
        loop {
            let mut block = Vec::new();
            let more = tree.snapshot_block(&mut cursor, block_length, &mut block);
            writer.write_block(&block).expect("a disk without faults");
            if !more {
                break;
            }
        }
        writer.finish(tree.last_applied()).expect("a disk without faults");
    }

    /// Damages files.
    fn damage(&mut self, step: Step<'_>) {
        self.replica = None;
        self.is_damaged = true;
        let names = self.disk.names();
        let name = |number: u8| names[usize::from(number) % names.len()].clone();
        let change = |file: u8, change: &dyn Fn(&mut Vec<u8>)| {
            let name = name(file);
            let mut content = self.disk.contents(&name).unwrap_or_default();
            change(&mut content);
            self.disk.put(&name, &content);
        };
        match step {
            _ if names.is_empty() => {}
            Step::Header { file, at, value } => change(file, &|content| {
                if let Some(header) = content.first_chunk_mut::<64>() {
                    header[usize::from(at) % HEADER_CHECKSUM] = value;
                    let checksum = crc32c::crc32c(&header[..HEADER_CHECKSUM]);
                    header[HEADER_CHECKSUM..].copy_from_slice(&checksum.to_le_bytes());
                }
            }),
            Step::Flip { file, at, mask } => change(file, &|content| {
                let length = content.len().max(1);
                if let Some(byte) = content.get_mut(usize::from(at) % length) {
                    *byte ^= mask;
                }
            }),
            Step::SetLength { file, length } => {
                change(file, &|content| content.resize(length.into(), 0));
            }
            Step::Copy { from, to } => {
                let content = self.disk.contents(&name(from)).unwrap_or_default();
                self.disk.put(&name(to), &content);
            }
            Step::Content { file, content } => self.disk.put(&name(file), content),
            Step::Remove { file } => drop(self.disk.remove(&name(file))),
            _ => {}
        }
    }
}
