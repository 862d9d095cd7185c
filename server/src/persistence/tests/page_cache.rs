//! Tests what the log leaves in the page cache, on a real disk.

use std::sync::mpsc;

use bytes::Bytes;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::*;
use crate::persistence::disk::file::FileDisk;
use crate::persistence::storage::Storage;
use crate::persistence::{LogEvent, LogThread};

const MIB: usize = 1 << 20;

/// Returns the bytes that this thread has read from disks, not counting those that were cached.
fn fetched() -> usize {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = counters.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn durable_records_leave_the_page_cache_and_stay_readable() {
    // The directory for temporary files is often in memory.
    let program = std::env::current_exe().unwrap();
    let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
    let is_in_memory = statfs(directory.path()).unwrap().filesystem_type() == TMPFS_MAGIC;
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(directory.path()).unwrap());
    let storage = Storage::open(disk.clone(), disk, StorageOptions::new(1, Some(ENSEMBLE)));
    let parts = storage.unwrap().into_parts().unwrap();
    let (sender, events) = mpsc::channel();
    let on_event = Box::new(move |event, _| drop(sender.send(event)));
    let thread = LogThread::spawn(parts.log, parts.snapshots, on_event).unwrap();
    let payload = |counter| Bytes::from(vec![counter as u8; MIB]);
    for counter in 1..=20 {
        thread.handle().append(vec![(zxid(counter), payload(counter))]);
        assert!(matches!(events.recv().unwrap(), LogEvent::Durable(_)));
    }
    thread.shutdown();

    let before = fetched();
    let records = parts.reader.read_after(Zxid::ZERO).unwrap().map(|record| record.unwrap().1);
    assert!(records.eq((1..=20).map(payload)));
    assert_eq!(fetched() - before >= 12 * MIB, !is_in_memory);
}
