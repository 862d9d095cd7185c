//! Integration tests of persistence on the simulated disk. Unit tests are next to the code.

mod crash;
mod directories;
mod faults;
mod log;
mod log_damage;
mod misdirected_writes;
mod model;
mod page_cache;
mod snapshots;
mod storage;
mod thread;

use std::sync::Arc;

use znodefs_wire::{Epoch, Zxid};

use super::disk::Disk;
use super::log::{TxnLog, TxnLogOptions};
use super::{EnsembleId, LogError, MemoryDisk, StorageOptions};

pub(crate) const ENSEMBLE: EnsembleId = EnsembleId([0x5a; 16]);

/// Returns options with small segments, so that tests need several.
pub(crate) fn log_options() -> TxnLogOptions {
    TxnLogOptions { preallocate: 4096, zero_ahead: 512, ..TxnLogOptions::new(ENSEMBLE) }
}

pub(crate) fn storage_options() -> StorageOptions {
    StorageOptions { preallocate: 4096, zero_ahead: 512, ..StorageOptions::new(1, Some(ENSEMBLE)) }
}

pub(crate) fn shared(disk: &MemoryDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

pub(crate) fn zxid(counter: u32) -> Zxid {
    Zxid::new(Epoch(1), counter)
}

pub(crate) fn open_log(disk: &MemoryDisk) -> Result<TxnLog, LogError> {
    TxnLog::open(shared(disk), log_options())
}

/// Returns the payload of transaction `counter`, whose length depends on the counter.
pub(crate) fn payload(counter: u32) -> Vec<u8> {
    let mut payload = vec![counter as u8; (counter as usize * 7) % 40];
    payload.extend_from_slice(&counter.to_le_bytes());
    payload
}

/// Appends transactions of epoch 1, one batch each.
pub(crate) fn append_each(log: &mut TxnLog, counters: impl IntoIterator<Item = u32>) {
    for counter in counters {
        append_synced(log, zxid(counter), &payload(counter));
    }
}

fn append_synced(log: &mut TxnLog, zxid: Zxid, payload: &[u8]) {
    log.append(zxid, payload).unwrap();
    log.write_and_sync().unwrap();
}

/// Opens a log and appends transactions of epoch 1, one batch each.
fn log_with(disk: &MemoryDisk, counters: impl IntoIterator<Item = u32>) -> TxnLog {
    let mut log = open_log(disk).unwrap();
    append_each(&mut log, counters);
    log
}

/// Returns the counters of all transactions in the log after checking their payloads.
pub(crate) fn counters(log: &TxnLog) -> Result<Vec<u32>, LogError> {
    let reader = log.reader();
    let mut found = Vec::new();
    for record in reader.read_after(reader.base())? {
        let (zxid, bytes) = record?;
        assert_eq!(bytes, payload(zxid.counter()), "payload of {zxid}");
        found.push(zxid.counter());
    }
    Ok(found)
}

/// Returns the names of the segments, oldest first.
pub(crate) fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.starts_with("log."));
    names.sort_by_key(|name| i64::from_str_radix(&name[4..], 16).unwrap());
    names
}
