//! Tests of damaged logs: recovery removes interrupted writes, rejects damage, and distinguishes
//! the two.

use std::ops::Range;

use znodefs_wire::Zxid;

use super::*;
use crate::persistence::file_header::{HEADER_LENGTH, WrongFile};
use crate::persistence::log::format::{RecordKind, Salt, push_record};

const NAME: &str = "log.100000001";

/// Creates a log of transactions 1 to 6 in one batch each, except that 3 and 4 share one. Returns
/// the disk and the end of each record.
fn sample() -> (MemoryDisk, Vec<usize>) {
    let disk = MemoryDisk::new(1);
    let mut log = log_with(&disk, 1..=2);
    log.append(zxid(3), &payload(3)).unwrap();
    append_each(&mut log, 4..=6);
    let mut ends = vec![HEADER_LENGTH];
    for counter in 1..=6 {
        let length = (24 + payload(counter).len()).next_multiple_of(8);
        ends.push(ends[ends.len() - 1] + length);
    }
    (disk, ends)
}

/// Counts the leading records that are unchanged.
fn whole_records(ends: &[usize], whole: &[u8], bytes: &[u8]) -> u32 {
    let same = |end: &&usize| bytes.get(..**end) == Some(&whole[..**end]);
    ends.iter().take_while(same).count().saturating_sub(1) as u32
}

fn assert_damaged(error: &LogError, file: &str, offset: u64) {
    let text = error.to_string();
    assert!(matches!(error, LogError::Damaged { .. }), "{text}");
    assert!(text.contains(&format!("/memory/{file}: damaged at byte {offset}:")), "{text}");
    assert!(text.contains("znoded repair"), "{text}");
}

#[test]
fn etcd_5230_and_15068_item_39_a_log_truncated_at_any_byte_is_not_damaged() {
    let (disk, ends) = sample();
    let whole = disk.contents(NAME).unwrap();
    let end = ends[6];
    for length in 0..=whole.len().min(end + 100) {
        for preallocated in [false, true] {
            let mut bytes = whole[..length].to_vec();
            if preallocated {
                bytes.resize(whole.len(), 0);
            }
            let disk = MemoryDisk::new(1);
            disk.put(NAME, &bytes);
            let expected = whole_records(&ends, &whole, &bytes);
            let mut log = TxnLog::open(shared(&disk), log_options()).unwrap();
            assert_eq!(counters(&log).unwrap(), (1..=expected).collect::<Vec<_>>());
            // ClickHouse #75197: transactions appended after the removal must be readable.
            append_each(&mut log, expected + 1..=expected + 3);
            disk.crash();
            let log = open_log(&disk).unwrap();
            assert_eq!(counters(&log).unwrap(), (1..=expected + 3).collect::<Vec<_>>());
        }
    }
}

#[test]
fn garbage_after_the_last_batch_is_removed() {
    let (disk, ends) = sample();
    let whole = disk.contents(NAME).unwrap();
    for from in ends[5]..whole.len() {
        let mut bytes = whole.clone();
        for (at, byte) in bytes[from..].iter_mut().enumerate() {
            *byte = (at * 37 + from) as u8 | 1;
        }
        let disk = MemoryDisk::new(1);
        disk.put(NAME, &bytes);
        let log = open_log(&disk).unwrap();
        let expected = whole_records(&ends, &whole, &bytes);
        assert_eq!(counters(&log).unwrap(), (1..=expected).collect::<Vec<_>>());
        assert_eq!(disk.length(NAME).unwrap() as usize, ends[expected as usize]);
    }
}

#[test]
fn a_damaged_early_record_is_an_error_and_never_truncates_the_log() {
    let (disk, ends) = sample();
    for at in 0..ends[5] {
        for mask in [1, 0x80, 0xff] {
            disk.flip(NAME, at as u64, mask);
            let before = disk.contents(NAME);
            let error = open_log(&disk).err().unwrap_or_else(|| panic!("byte {at} went unnoticed"));
            let record = ends.iter().rfind(|end| **end <= at).copied().unwrap_or(0);
            assert_damaged(&error, NAME, record as u64);
            assert_eq!(disk.contents(NAME), before, "an error changes nothing");
            disk.flip(NAME, at as u64, mask);
        }
    }
    assert_eq!(counters(&open_log(&disk).unwrap()).unwrap(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_torn_batch_is_removed_even_if_later_records_are_valid() {
    let (disk, ends) = sample();
    let bytes = disk.contents(NAME).unwrap();
    // In the last batch, the crash left 3 torn and 4 valid.
    let mut torn = bytes[..ends[4]].to_vec();
    torn[ends[2]..ends[3]].fill(0);
    disk.put(NAME, &torn);
    let log = TxnLog::open(shared(&disk), log_options()).unwrap();
    assert_eq!(counters(&log).unwrap(), [1, 2]);
    assert_eq!(disk.length(NAME).unwrap() as usize, ends[2], "record 4 must not come back");
}

#[test]
fn damage_to_the_last_record_is_detected_after_a_clean_shutdown() {
    let (disk, ends) = sample();
    open_log(&disk).unwrap().close().unwrap();
    for at in ends[5]..ends[6] {
        disk.flip(NAME, at as u64, 4);
        assert_damaged(&open_log(&disk).err().unwrap(), NAME, ends[5] as u64);
        disk.flip(NAME, at as u64, 4);
    }
}

#[test]
fn damage_in_an_earlier_segment_is_detected_when_reading() {
    let (disk, ends) = sample();
    let mut log = open_log(&disk).unwrap();
    log.roll().unwrap();
    append_each(&mut log, 7..=9);
    disk.flip(NAME, ends[5] as u64 + 8, 1);
    let log = open_log(&disk).unwrap();
    assert_damaged(&counters(&log).unwrap_err(), NAME, ends[5] as u64);
    // Later transactions are still readable.
    assert_eq!(log.reader().read_after(zxid(6)).unwrap().count(), 3);
}

#[test]
fn a_missing_segment_is_detected() {
    let disk = MemoryDisk::new(1);
    let mut log = open_log(&disk).unwrap();
    append_each(&mut log, 1..=300);
    let names = segment_names(&disk);
    disk.remove(&names[2]).unwrap();
    let log = open_log(&disk).unwrap();
    let error = counters(&log).unwrap_err();
    assert!(matches!(error, LogError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains(&names[1]), "{error}");
}

#[test]
fn a_segment_without_a_durable_header_is_removed() {
    let (disk, _) = sample();
    let mut torn = vec![0; 4096];
    torn[..8].copy_from_slice(b"ZNODELOG");
    disk.put("log.100000007", &torn);
    let mut log = open_log(&disk).unwrap();
    assert_eq!(segment_names(&disk), [NAME]);
    append_each(&mut log, 7..=7);
    assert_eq!(counters(&open_log(&disk).unwrap()).unwrap(), [1, 2, 3, 4, 5, 6, 7]);
}

/// Creates a segment with valid records for `zxids`, one batch each.
fn segment_of(zxids: &[Zxid]) -> MemoryDisk {
    let disk = MemoryDisk::new(1);
    let mut log = log_with(&disk, [1]);
    log.truncate_to(Zxid::ZERO).unwrap();
    let mut bytes = disk.contents(NAME).unwrap();
    for zxid in zxids {
        let mut record = Vec::new();
        push_record(&mut record, *zxid, RecordKind::Txn, &payload(zxid.counter()));
        Salt::new(ENSEMBLE).seal(&mut record, bytes.len() as u64);
        bytes.extend_from_slice(&record);
    }
    disk.put(NAME, &bytes);
    disk
}

#[test]
fn gaps_and_old_zxids_in_the_log_are_damage() {
    for wrong in [&[1, 3][..], &[1, 2, 2], &[1, 2, 1]] {
        let zxids: Vec<Zxid> = wrong.iter().map(|counter| zxid(*counter)).collect();
        let error = open_log(&segment_of(&zxids)).err().unwrap();
        assert!(matches!(error, LogError::Damaged { .. }), "{error}");
    }
    assert_eq!(counters(&open_log(&segment_of(&[zxid(1), zxid(2)])).unwrap()).unwrap(), [1, 2]);
}

#[test]
fn a_record_inside_the_payload_of_a_torn_one_is_ignored() {
    let (disk, ends) = sample();
    let whole = disk.contents(NAME).unwrap();
    let mut log = open_log(&disk).unwrap();
    // A client stores a copy of the log, and the machine crashes during that write.
    let mut stored = vec![0; 16];
    stored.extend_from_slice(&whole[HEADER_LENGTH..ends[6]]);
    append_synced(&mut log, zxid(7), &stored);
    let mut torn = disk.contents(NAME).unwrap();
    torn[ends[6]..ends[6] + 24].fill(0);
    disk.put(NAME, &torn);
    let log = open_log(&disk).unwrap();
    assert_eq!(counters(&log).unwrap(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn another_version_or_ensemble_has_its_own_error() {
    let (disk, _) = sample();
    let foreign = TxnLogOptions { ensemble_id: EnsembleId([1; 16]), ..log_options() };
    let error = TxnLog::open(shared(&disk), foreign).err().unwrap();
    assert!(matches!(error, LogError::WrongFile(WrongFile::Foreign { .. })), "{error}");
    assert!(
        error.to_string().contains("/memory/log.100000001 belongs to ensemble 5a5a"),
        "{error}"
    );
    let mut bytes = disk.contents(NAME).unwrap();
    bytes[8] = 2;
    let checksum = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
    disk.put(NAME, &bytes);
    let error = open_log(&disk).err().unwrap();
    assert!(matches!(error, LogError::WrongFile(WrongFile::Version { found: 2, .. })), "{error}");
    assert!(error.to_string().contains("has format version 2"), "{error}");
}

/// Creates a log whose second and last record has `payload`. Returns the disk, its contents and
/// the place of that record without its padding.
fn ending_with(payload: &[u8]) -> (MemoryDisk, Vec<u8>, Range<usize>) {
    let disk = MemoryDisk::new(1);
    let mut log = log_with(&disk, [1]);
    append_synced(&mut log, zxid(2), payload);
    let start = HEADER_LENGTH + (24 + super::payload(1).len()).next_multiple_of(8);
    let bytes = disk.contents(NAME).unwrap();
    (disk, bytes, start..start + 24 + payload.len())
}

#[test]
fn every_flipped_bit_of_the_last_record_is_damage() {
    // With a sector of zeros and zeros at the end, as an interrupted write would have.
    let (disk, _, record) = ending_with(&[&[7; 3][..], &[0; 1000], &[7, 0, 0, 0, 0, 0]].concat());
    let places = record.clone().filter(|at| *at < record.start + 32 || at % 64 == 0);
    for at in places.chain(record.end - 8..record.end.next_multiple_of(8)) {
        for bit in 0..8 {
            disk.flip(NAME, at as u64, 1 << bit);
            let error = open_log(&disk).err().unwrap_or_else(|| panic!("byte {at}, bit {bit}"));
            assert_damaged(&error, NAME, record.start as u64);
            disk.flip(NAME, at as u64, 1 << bit);
        }
    }
}

#[test]
fn overwritten_bytes_of_the_last_record_are_damage() {
    for last_byte in [0, 9] {
        let (disk, whole, record) = ending_with(&[&[7; 1200][..], &[last_byte]].concat());
        for (length, byte) in [(1, 0xff), (9, 0x55), (100, 0)] {
            let mut bytes = whole.clone();
            bytes[record.start + 40..][..length].fill(byte);
            disk.put(NAME, &bytes);
            assert_damaged(&open_log(&disk).err().unwrap(), NAME, record.start as u64);
        }
    }
}

#[test]
fn a_last_record_with_unwritten_sectors_or_an_unwritten_end_is_an_interrupted_write() {
    // One sector has a single bit, and so has the end.
    let payload = [&[7; 300][..], &[0; 400], &[1], &[0; 400], &[7; 500], &[3, 1]].concat();
    let (disk, whole, record) = ending_with(&payload);
    let sectors = (0..record.end).step_by(512).map(|at| at.max(record.start)..at + 512);
    for unwritten in sectors.chain(record.clone().map(|at| at..record.end)) {
        let mut bytes = whole.clone();
        bytes[unwritten.clone()].fill(0);
        disk.put(NAME, &bytes);
        assert_eq!(counters(&open_log(&disk).unwrap()).unwrap(), [1], "{unwritten:?}");
    }
}
