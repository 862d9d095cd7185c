//! Tests of damaged, incomplete and invalidated snapshots, and of the purge.

use znodefs_wire::Zxid;

use super::*;
use crate::persistence::disk::DiskOperation;
use crate::persistence::disk::memory::Fault;
use crate::persistence::file_header::HEADER_LENGTH;
use crate::persistence::log::thread;
use crate::persistence::purge::{Purged, is_purge_urgent};
use crate::persistence::storage::Storage;
use crate::persistence::{SnapshotError, SnapshotInfo, StorageError, StorageParts, purge};

pub(super) fn open(disk: &MemoryDisk) -> Result<Storage, StorageError> {
    Storage::open(shared(disk), shared(disk), storage_options())
}

pub(super) fn open_parts(disk: &MemoryDisk) -> StorageParts {
    open(disk).unwrap().into_parts().unwrap()
}

/// Writes a snapshot with one block that contains `counter`.
fn write(parts: &StorageParts, counter: u32) -> Result<SnapshotInfo, SnapshotError> {
    let mut writer = parts.snapshots.create(zxid(counter))?;
    writer.write_block(format!("state at {counter}").as_bytes())?;
    writer.finish(zxid(counter))
}

fn name(counter: u32) -> String {
    format!("snapshot.1{counter:08x}")
}

/// Writes transactions 1 to 50 with a snapshot and a new segment after every tenth.
fn sample(disk: &MemoryDisk) -> StorageParts {
    let mut parts = open_parts(disk);
    for tens in 0..5 {
        append_each(&mut parts.log, tens * 10 + 1..=tens * 10 + 10);
        parts.log.roll().unwrap();
        write(&parts, tens * 10 + 10).unwrap();
    }
    append_each(&mut parts.log, [51]);
    parts
}

/// Returns the snapshot that a start restores, if any.
fn restored(disk: &MemoryDisk) -> Result<Option<u32>, StorageError> {
    let storage = open(disk)?;
    let restored = storage.restore(|reader| {
        let mut text = String::new();
        while let Some(block) = reader.next_block()? {
            text.push_str(std::str::from_utf8(block)?);
        }
        Ok(text)
    })?;
    let from = restored.as_ref().map_or(0, |(zxid, _)| zxid.counter());
    let mut expected = from;
    storage.replay_after(if from == 0 { Zxid::ZERO } else { zxid(from) }, |zxid, _| {
        expected += 1;
        assert_eq!(zxid.counter(), expected);
        Ok(())
    })?;
    assert_eq!(storage.last_zxid().counter(), expected);
    Ok(restored.map(|(zxid, text)| {
        assert_eq!(text, format!("state at {}", zxid.counter()));
        zxid.counter()
    }))
}

#[test]
fn a_snapshot_of_many_blocks_round_trips() {
    let disk = MemoryDisk::new(1);
    let parts = open_parts(&disk);
    let blocks: Vec<Vec<u8>> = [1, 70_000, 3, 2_500_000, 1 << 20, 9]
        .iter()
        .map(|length| (0..*length).map(|at: u32| (at * 7 + length) as u8).collect())
        .collect();
    let mut writer = parts.snapshots.create(Zxid::ZERO).unwrap();
    for block in &blocks {
        writer.write_block(block).unwrap();
        writer.write_block(&[]).unwrap();
    }
    let info = writer.finish(Zxid::ZERO).unwrap();
    assert_eq!((info.blocks, info.length), (6, disk.length(&info.name).unwrap()));
    let mut reader = parts.snapshots.open(&info).unwrap();
    for block in &blocks {
        assert!(reader.next_block().unwrap().is_some_and(|read| read == block));
    }
    assert!(reader.next_block().unwrap().is_none());
    assert!(reader.next_block().unwrap().is_none());
}

#[test]
fn recovery_skips_a_snapshot_with_any_damaged_byte() {
    let disk = MemoryDisk::new(1);
    drop(sample(&disk));
    let length = disk.length(&name(50)).unwrap();
    for at in 0..length {
        disk.flip(&name(50), at, 0x10);
        assert_eq!(restored(&disk).unwrap(), Some(40), "byte {at}");
        disk.flip(&name(50), at, 0x10);
    }
    assert_eq!(restored(&disk).unwrap(), Some(50));
}

#[test]
fn recovery_skips_a_snapshot_of_the_wrong_length() {
    let disk = MemoryDisk::new(1);
    drop(sample(&disk));
    let whole = disk.contents(&name(50)).unwrap();
    for length in 0..whole.len() {
        disk.put(&name(50), &whole[..length]);
        assert_eq!(restored(&disk).unwrap(), Some(40), "{length} bytes");
    }
    disk.put(&name(50), &[&whole[..], b"more"].concat());
    assert_eq!(restored(&disk).unwrap(), Some(40));
}

#[test]
fn recovery_skips_a_snapshot_that_cannot_be_decoded() {
    let disk = MemoryDisk::new(1);
    drop(sample(&disk));
    let storage = open(&disk).unwrap();
    let restored = storage.restore(|reader| {
        let zxid = reader.info().zxid;
        if zxid.counter() > 25 { Err("no".into()) } else { Ok(zxid) }
    });
    assert_eq!(restored.unwrap(), Some((zxid(20), zxid(20))));
}

#[test]
fn zookeeper_3082_item_17_a_snapshot_on_a_full_disk_replaces_no_valid_one() {
    for operation in
        [DiskOperation::Create, DiskOperation::Write, DiskOperation::Sync, DiskOperation::Rename]
    {
        let disk = MemoryDisk::new(7);
        let mut parts = sample(&disk);
        for counter in 52..60 {
            append_each(&mut parts.log, [counter]);
            disk.inject(Fault::new(operation, libc::ENOSPC).on("snapshot."));
            let error = write(&parts, counter).unwrap_err();
            assert!(matches!(&error, SnapshotError::Disk(error) if error.is_full()), "{error}");
            assert!(!disk.list().unwrap().iter().any(|name| name.ends_with(".tmp")));
            purge(&parts.snapshots, &parts.reader, 3).unwrap();
        }
        drop(parts);
        disk.crash();
        assert_eq!(restored(&disk).unwrap(), Some(50), "{operation}");
        disk.flip(&name(50), 70, 1);
        assert_eq!(restored(&disk).unwrap(), Some(40), "{operation}");
    }
}

#[test]
fn zookeeper_3231_item_18_a_purge_ignores_damaged_snapshots() {
    for keep in 1..=3 {
        let disk = MemoryDisk::new(1);
        let parts = sample(&disk);
        // Damage a block, a trailer and a header of the newest three.
        disk.flip(&name(50), 75, 1);
        disk.flip(&name(40), disk.length(&name(40)).unwrap() - 3, 1);
        disk.flip(&name(30), 20, 1);
        let purged = purge(&parts.snapshots, &parts.reader, keep).unwrap();
        let expected = if keep == 1 { 1 } else { 0 };
        assert_eq!(purged.snapshots, expected, "with {keep} kept");
        drop(parts);
        disk.crash();
        assert_eq!(restored(&disk).unwrap(), Some(20));
    }
}

#[test]
fn a_purge_keeps_the_log_that_a_learner_still_needs() {
    let disk = MemoryDisk::new(1);
    let parts = sample(&disk);
    parts.reader.keep_after(vec![zxid(25)]);
    purge(&parts.snapshots, &parts.reader, 1).unwrap();
    assert_eq!(parts.reader.base(), zxid(20));
    parts.reader.keep_after(Vec::new());
    purge(&parts.snapshots, &parts.reader, 1).unwrap();
    assert_eq!(parts.reader.base(), zxid(50));
}

#[test]
fn the_log_for_a_learner_gives_way_when_the_disk_fills_after_the_purge() {
    let disk = MemoryDisk::new(1);
    let StorageParts { snapshots, reader, .. } = &sample(&disk);
    let is_urgent = |keep, is_full| is_purge_urgent(snapshots, reader, keep, is_full).unwrap();
    reader.keep_after(vec![zxid(5)]);
    purge(snapshots, reader, 2).unwrap();
    assert_eq!(reader.base(), Zxid::ZERO);
    assert!(!is_urgent(2, false) && is_urgent(2, true));

    disk.set_capacity(Some(disk.used() * 3 / 2));
    assert!(is_urgent(2, false));
    assert!(!is_urgent(3, true), "the log stands in for the third snapshot");
    purge(snapshots, reader, 2).unwrap();
    assert_eq!((reader.base(), snapshots.list().unwrap().len()), (zxid(40), 2));
    assert!(!is_urgent(2, true), "the rest must stay");
}

#[test]
fn a_learner_that_is_given_up_takes_no_other_with_it() {
    let base_with = |free| {
        let disk = MemoryDisk::new(1);
        let StorageParts { snapshots, reader, .. } = &sample(&disk);
        reader.keep_after(vec![zxid(5), zxid(45)]);
        disk.set_capacity(Some(disk.used() + free));
        // At the second purge, the first learner may still be receiving its snapshot.
        for _ in 0..2 {
            purge(snapshots, reader, 1).unwrap();
        }
        reader.base()
    };
    let mut bases: Vec<Zxid> = (0..40_000).step_by(400).chain([1 << 30]).map(base_with).collect();
    bases.dedup();
    assert_eq!(bases, [zxid(50), zxid(40), Zxid::ZERO]);
}

#[test]
fn a_short_log_stays_for_a_learner_while_one_more_snapshot_fits() {
    const SNAPSHOT: u64 = 1 << 20;
    let disk = MemoryDisk::new(1);
    let StorageParts { snapshots, reader, .. } = &sample(&disk);
    reader.keep_after(vec![zxid(5)]);
    purge(snapshots, reader, 1).unwrap();
    disk.open(&snapshots.list().unwrap()[0].name).unwrap().set_length(SNAPSHOT).unwrap();
    for (free, is_urgent) in [(SNAPSHOT * 3 / 2, false), (SNAPSHOT, true)] {
        disk.set_capacity(Some(disk.used() + free));
        assert_eq!(is_purge_urgent(snapshots, reader, 1, false).unwrap(), is_urgent, "{free}");
    }
}

#[test]
fn the_history_does_not_displace_the_log_for_a_learner() {
    for (file, base) in [(format!("history.{}", name(1)), Zxid::ZERO), ("other".into(), zxid(50))] {
        let disk = MemoryDisk::new(1);
        let StorageParts { snapshots, reader, .. } = &sample(&disk);
        reader.keep_after(vec![zxid(5)]);
        disk.create_new(&file).unwrap().set_length(1 << 20).unwrap();
        disk.set_capacity(Some(disk.used()));
        purge(snapshots, reader, 1).unwrap();
        assert_eq!(reader.base(), base, "{file}");
    }
}

#[test]
fn a_damaged_snapshot_does_not_keep_a_purge_urgent() {
    for (offset, keep) in [(1, 2), (HEADER_LENGTH as u64 + 10, 2), (1, 5)] {
        let disk = MemoryDisk::new(1);
        let StorageParts { snapshots, reader, .. } = &sample(&disk);
        disk.flip(&name(40), offset, 1);
        assert!(is_purge_urgent(snapshots, reader, keep, true).unwrap());
        purge(snapshots, reader, keep).unwrap();
        assert!(!is_purge_urgent(snapshots, reader, keep, true).unwrap(), "{offset} {keep}");
    }
}

#[test]
fn a_purge_is_urgent_if_only_the_disk_of_the_snapshots_is_short() {
    let (data, log) = (MemoryDisk::new(1), MemoryDisk::new(1));
    let (snapshots, reader) = (sample(&data).snapshots, sample(&log).reader);
    assert!(!is_purge_urgent(&snapshots, &reader, 3, false).unwrap());
    data.set_capacity(Some(data.used()));
    assert!(is_purge_urgent(&snapshots, &reader, 3, false).unwrap());
}

#[test]
fn a_purge_keeps_the_newest_snapshots_and_the_log_after_them() {
    let disk = MemoryDisk::new(1);
    let parts = sample(&disk);
    assert_eq!(segment_names(&disk).len(), 6);
    let purged = purge(&parts.snapshots, &parts.reader, 2).unwrap();
    assert_eq!(purged, Purged { snapshots: 3, segments: 4 });
    assert_eq!(segment_names(&disk), ["log.100000029", "log.100000033"]);
    assert_eq!(purge(&parts.snapshots, &parts.reader, 2).unwrap(), Purged::default());
    assert_eq!(purge(&parts.snapshots, &parts.reader, 3).unwrap(), Purged::default());
    assert_eq!(parts.reader.base(), zxid(40));
    let error = parts.reader.read_after(zxid(39)).err().unwrap();
    assert!(matches!(error, LogError::NotReachingBack { .. }), "{error}");
    drop(parts);
    disk.crash();
    assert_eq!(restored(&disk).unwrap(), Some(50));
    disk.flip(&name(50), 75, 1);
    assert_eq!(restored(&disk).unwrap(), Some(40));
}

#[test]
fn zookeeper_2325_item_19_a_log_without_its_snapshots_is_rejected() {
    let disk = MemoryDisk::new(1);
    let parts = sample(&disk);
    purge(&parts.snapshots, &parts.reader, 2).unwrap();
    drop(parts);
    disk.put(&name(50), b"");
    disk.remove(&name(40)).unwrap();
    let before = disk.list().unwrap();
    let error = open(&disk).err().unwrap();
    assert!(matches!(error, StorageError::SnapshotsMissing { .. }), "{error}");
    assert!(error.to_string().starts_with("the log in /memory starts after transaction 0x1"));
    assert_eq!(disk.list().unwrap(), before, "an error changes nothing");
}

#[test]
fn zookeeper_2325_item_19_a_log_with_only_damaged_snapshots_is_rejected() {
    let disk = MemoryDisk::new(1);
    let parts = sample(&disk);
    purge(&parts.snapshots, &parts.reader, 2).unwrap();
    drop(parts);
    disk.flip(&name(50), 75, 1);
    disk.flip(&name(40), 75, 1);
    let error = restored(&disk).unwrap_err();
    assert!(matches!(error, StorageError::SnapshotsMissing { .. }), "{error}");
}

#[test]
fn a_replica_whose_only_snapshot_is_damaged_does_not_start_empty() {
    let disk = MemoryDisk::new(1);
    let mut installed = open_parts(&disk).snapshots.create_installed(zxid(30)).unwrap();
    installed.write_block(b"state at 30").unwrap();
    let file = installed.finish(zxid(30)).unwrap().name;
    // The header, so that the file is not even listed as a snapshot.
    disk.flip(&file, 0, 1);
    let error = restored(&disk).unwrap_err();
    assert!(matches!(error, StorageError::SnapshotsMissing { .. }), "{error}");
}

#[test]
fn a_complete_log_needs_no_snapshot() {
    let disk = MemoryDisk::new(1);
    drop(sample(&disk));
    for tens in 1..=5 {
        disk.remove(&name(tens * 10)).unwrap();
    }
    assert_eq!(restored(&disk).unwrap(), None);
}

#[test]
fn zookeeper_4837_item_26_a_truncation_removes_newer_snapshots() {
    let disk = MemoryDisk::new(1);
    let mut parts = sample(&disk);
    // A fuzzy snapshot 35, written while 36 to 45 were applied.
    let mut writer = parts.snapshots.create(zxid(35)).unwrap();
    writer.write_block(b"state at 35").unwrap();
    writer.finish(zxid(45)).unwrap();
    assert_eq!(thread::truncate(&mut parts.log, &parts.snapshots, zxid(42)).unwrap(), zxid(42));
    drop(parts);
    disk.crash();
    assert_eq!(restored(&disk).unwrap(), Some(40));
}

#[test]
fn a_snapshot_newer_than_the_log_is_not_restored() {
    let disk = MemoryDisk::new(1);
    let mut parts = sample(&disk);
    let newest = disk.contents(&name(50)).unwrap();
    thread::truncate(&mut parts.log, &parts.snapshots, zxid(42)).unwrap();
    disk.put(&name(50), &newest);
    drop(parts);
    disk.crash();
    let error = restored(&disk).unwrap_err();
    assert!(matches!(error, StorageError::LogMissing { .. }), "{error}");
}

#[test]
fn a_truncation_invalidates_a_snapshot_being_written() {
    let disk = MemoryDisk::new(1);
    let mut parts = sample(&disk);
    let mut writer = parts.snapshots.create(zxid(51)).unwrap();
    writer.write_block(b"state at 51").unwrap();
    thread::truncate(&mut parts.log, &parts.snapshots, zxid(45)).unwrap();
    let error = writer.finish(zxid(51)).unwrap_err();
    assert!(matches!(error, SnapshotError::Overtaken { .. }), "{error}");
    drop(parts);
    assert_eq!(restored(&disk).unwrap(), Some(40));
}

#[test]
fn an_installed_snapshot_invalidates_one_being_written() {
    let disk = MemoryDisk::new(1);
    let mut parts = sample(&disk);
    let mut own = parts.snapshots.create(zxid(51)).unwrap();
    own.write_block(b"state at 51").unwrap();
    let mut installed = parts.snapshots.create_installed(zxid(30)).unwrap();
    installed.write_block(b"state at 30").unwrap();
    let info = installed.finish(zxid(30)).unwrap();
    assert!(matches!(own.finish(zxid(51)), Err(SnapshotError::Overtaken { .. })));
    // The new history counts even if the process exits here.
    drop(parts);
    disk.crash();
    assert_eq!(restored(&disk).unwrap(), Some(30));
    parts = open_parts(&disk);
    assert_eq!(parts.snapshots.generation(), info.generation);
    assert_eq!((parts.log.last_zxid(), disk.list().unwrap().len()), (zxid(30), 2));
}

#[test]
fn a_truncation_without_a_matching_snapshot_changes_nothing() {
    let disk = MemoryDisk::new(1);
    let mut parts = sample(&disk);
    purge(&parts.snapshots, &parts.reader, 2).unwrap();
    disk.flip(&name(40), 75, 1);
    let before = disk.list().unwrap();
    let error = thread::truncate(&mut parts.log, &parts.snapshots, zxid(45)).unwrap_err();
    assert!(error.to_string().contains("no longer contains"), "{error}");
    assert_eq!(disk.list().unwrap(), before);
    append_each(&mut parts.log, [52]);
}
