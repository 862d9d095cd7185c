//! Full disks and I/O errors at every operation: no acknowledged transaction is lost, no rejected
//! one appears, and no error is ignored.

use super::model::{Model, Step, all_steps};
use super::*;
use crate::persistence::disk::DiskOperation;
use crate::persistence::disk::memory::Fault;

const OPERATIONS: [DiskOperation; 9] = [
    DiskOperation::Open,
    DiskOperation::Create,
    DiskOperation::Write,
    DiskOperation::Preallocate,
    DiskOperation::SetLength,
    DiskOperation::Sync,
    DiskOperation::Rename,
    DiskOperation::Remove,
    DiskOperation::SyncDirectory,
];

/// Runs `steps` with an error at the first, second, … operation of every kind.
fn fail_everywhere(steps: &[Step], errno: i32, times: u64) {
    for operation in OPERATIONS {
        for nth in 0..120 {
            let mut model = Model::on_one_disk(nth);
            model.reopen();
            model.disk.inject(Fault::new(operation, errno).after(nth).times(times));
            model.run_until_stop(steps);
            model.disk.clear_faults();
            // The process exited: restart first the process, then the machine.
            model.reopen();
            model.run(&[Step::Append(vec![10, 600]), Step::Sync, Step::Crash], true);
            model.run(&[Step::Append(vec![1]), Step::Sync, Step::Kill], true);
        }
    }
}

#[test]
fn zookeeper_4882_item_16_a_disk_error_closes_the_log_without_a_gap() {
    fail_everywhere(&all_steps(), libc::EIO, 1);
}

#[test]
fn zookeeper_3701_item_15_a_full_disk_is_never_ignored() {
    fail_everywhere(&all_steps(), libc::ENOSPC, 1);
    fail_everywhere(&all_steps(), libc::ENOSPC, 3);
}

#[test]
fn a_crash_brings_back_nothing_of_a_refused_batch() {
    let batch = [Step::Append(vec![300; 4]), Step::Sync];
    for operation in [DiskOperation::Open, DiskOperation::Write] {
        // The refused batch begins the log, continues a segment, or begins the next one.
        for earlier in 0..5 {
            for seed in 0..24 {
                let mut model = Model::new(seed);
                model.reopen();
                (0..earlier).for_each(|_| model.run(&batch, true));
                model.disk.inject(Fault::new(operation, libc::ENOSPC).on("log."));
                model.run(&batch, true);
                model.crash_when_idle();
                model.reopen();
            }
        }
    }
}

#[test]
fn a_full_disk_of_any_size_recovers_with_more_space() {
    for capacity in (2_000..60_000).step_by(1_111) {
        let mut model = Model::on_one_disk(capacity);
        model.reopen();
        model.disk.set_capacity(Some(capacity));
        model.run_until_stop(&all_steps());
        model.disk.set_capacity(None);
        model.reopen();
        let before = model.len();
        model.run(&[Step::Append(vec![10, 600]), Step::Sync, Step::Crash], true);
        assert_eq!(model.len(), before + 2);
    }
}

#[test]
fn zookeeper_4882_item_16_a_failed_sync_is_not_retried() {
    let disk = MemoryDisk::new(3);
    let mut log = log_with(&disk, 1..=3);
    disk.inject(Fault::new(DiskOperation::Sync, libc::EIO));
    log.append(zxid(4), &payload(4)).unwrap();
    let error = log.write_and_sync().unwrap_err().to_string();
    assert_eq!(error, "cannot fdatasync /memory/log.100000001: Input/output error (os error 5)");
    assert_eq!(log.durable_zxid(), zxid(3));
    let error = log.write_and_sync().unwrap_err();
    assert!(matches!(error, LogError::Poisoned(_)), "{error}");
    assert!(matches!(log.append(zxid(5), b""), Err(LogError::Poisoned(_))));
    assert!(matches!(log.truncate_to(zxid(1)), Err(LogError::Poisoned(_))));
    assert!(matches!(log.roll(), Err(LogError::Poisoned(_))));
}

#[test]
fn recovery_makes_unsynced_transactions_of_a_killed_process_durable() {
    for seed in 0..50 {
        let disk = MemoryDisk::new(seed);
        let mut log = log_with(&disk, 1..=3);
        disk.inject(Fault::new(DiskOperation::Sync, libc::EIO));
        log.append(zxid(4), &payload(4)).unwrap();
        log.write_and_sync().unwrap_err();
        drop(log);
        // Reads still show transaction 4, but the kernel will not write it.
        let log = open_log(&disk).unwrap();
        assert_eq!(log.last_zxid(), zxid(4));
        disk.crash();
        let log = open_log(&disk).unwrap();
        assert_eq!(counters(&log).unwrap(), [1, 2, 3, 4]);
    }
}
