//! Tests of opening all files of a replica: consistent ones start, others are rejected with a
//! reason.

use znodefs_wire::Epoch;

use super::snapshots::{open, open_parts};
use super::*;
use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::storage::Storage;
use crate::persistence::{CommittedFile, CommittedPosition, ReplicaIdentity, StorageError, files};

#[test]
fn an_empty_directory_gets_a_permanent_identity() {
    let disk = MemoryDisk::new(1);
    let storage = open(&disk).unwrap();
    assert!(storage.is_empty());
    let identity = storage.identity().unwrap();
    assert_eq!((identity.ensemble_id, identity.replica_id), (ENSEMBLE, 1));
    disk.crash();
    let other = StorageOptions { new_ensemble: Some(EnsembleId([9; 16])), ..storage_options() };
    let storage = Storage::open(shared(&disk), shared(&disk), other).unwrap();
    assert_eq!(storage.identity(), Some(identity));
}

#[test]
fn a_new_member_has_no_ensemble_until_it_joins() {
    let disk = MemoryDisk::new(1);
    let joining = StorageOptions { new_ensemble: None, ..storage_options() };
    let mut storage = Storage::open(shared(&disk), shared(&disk), joining).unwrap();
    assert!(storage.identity().is_none() && storage.is_empty());
    storage.join(ENSEMBLE).unwrap();
    storage.join(ENSEMBLE).unwrap();
    let error = storage.join(EnsembleId([1; 16])).unwrap_err();
    assert!(matches!(error, StorageError::OtherEnsemble { .. }), "{error}");
    let mut parts = storage.into_parts().unwrap();
    append_each(&mut parts.log, [1]);
    let storage = Storage::open(shared(&disk), shared(&disk), joining).unwrap();
    assert_eq!((storage.is_empty(), storage.last_zxid()), (false, zxid(1)));
    let disk = MemoryDisk::new(1);
    let storage = Storage::open(shared(&disk), shared(&disk), joining).unwrap();
    assert!(matches!(storage.into_parts(), Err(StorageError::NoEnsemble(_))));
}

#[test]
fn the_directory_of_another_replica_is_rejected() {
    let disk = MemoryDisk::new(1);
    drop(open(&disk).unwrap());
    let other = StorageOptions { replica_id: 2, ..storage_options() };
    let error = Storage::open(shared(&disk), shared(&disk), other).err().unwrap().to_string();
    let expected = "/memory belongs to replica 1, not to 2: correct dataDir or myid";
    assert_eq!(error, expected);
}

#[test]
fn a_log_of_another_ensemble_is_rejected() {
    let (disk, other) = (MemoryDisk::new(1), MemoryDisk::new(2));
    let options = TxnLogOptions { ensemble_id: EnsembleId([1; 16]), ..log_options() };
    append_each(&mut TxnLog::open(shared(&other), options).unwrap(), [1]);
    drop(open(&disk).unwrap());
    let error = Storage::open(shared(&disk), shared(&other), storage_options()).err().unwrap();
    assert!(matches!(error, StorageError::Log(LogError::WrongFile(_))), "{error}");
}

#[test]
fn data_without_an_identity_is_rejected() {
    let disk = MemoryDisk::new(1);
    append_each(&mut open_parts(&disk).log, [1]);
    disk.remove("identity").unwrap();
    let error = open(&disk).err().unwrap();
    assert!(matches!(error, StorageError::IdentityMissing { .. }), "{error}");
    assert!(error.to_string().contains("log.100000001"), "{error}");
}

#[test]
fn errors_name_a_damaged_identity_or_epoch() {
    for name in ["identity", "acceptedEpoch", "currentEpoch"] {
        let disk = MemoryDisk::new(1);
        let mut parts = open_parts(&disk);
        parts.epochs.set_accepted(Epoch(3)).unwrap();
        parts.epochs.set_current(Epoch(3)).unwrap();
        drop(parts);
        for at in 0..disk.length(name).unwrap() {
            disk.flip(name, at, 1);
            let error = open(&disk).err().unwrap().to_string();
            assert!(error.starts_with(&format!("/memory/{name} is damaged")), "{error}");
            disk.flip(name, at, 1);
        }
        open(&disk).unwrap();
    }
}

#[test]
fn epochs_never_decrease_and_must_match_the_log() {
    let disk = MemoryDisk::new(1);
    let mut epochs = open_parts(&disk).epochs;
    epochs.set_accepted(Epoch(5)).unwrap();
    epochs.set_current(Epoch(4)).unwrap();
    assert!(epochs.set_accepted(Epoch(4)).is_err());
    assert!(epochs.set_current(Epoch(3)).is_err());
    assert_eq!((epochs.accepted(), epochs.current()), (Epoch(5), Epoch(4)));
    epochs.check(Zxid::new(Epoch(4), 9)).unwrap();
    // The state after a crash between receiving a leader's history and adopting its epoch.
    epochs.check(Zxid::new(Epoch(5), 1)).unwrap();
    epochs.check(Zxid::new(Epoch(6), 1)).unwrap_err();
}

#[test]
fn snapshots_without_their_log_are_rejected() {
    let disk = MemoryDisk::new(1);
    let mut parts = open_parts(&disk);
    append_each(&mut parts.log, 1..=5);
    parts.snapshots.create(zxid(5)).unwrap().finish(zxid(5)).unwrap();
    append_each(&mut parts.log, 6..=9);
    drop(parts);
    let elsewhere = MemoryDisk::new(2);
    let error = Storage::open(shared(&disk), shared(&elsewhere), storage_options()).err().unwrap();
    assert!(matches!(error, StorageError::LogMissing { .. }), "{error}");
    assert!(error.to_string().contains("was dataLogDir changed?"), "{error}");
    open(&disk).unwrap();
}

#[test]
fn without_force_sync_a_truncated_log_restarts_after_the_snapshot() {
    let disk = MemoryDisk::new(1);
    let options = StorageOptions { force_sync: false, ..storage_options() };
    let open = || Storage::open(shared(&disk), shared(&disk), options);
    let mut parts = open().unwrap().into_parts().unwrap();
    append_each(&mut parts.log, 1..=5);
    parts.snapshots.create(zxid(5)).unwrap().finish(zxid(5)).unwrap();
    drop(parts);
    disk.remove("log.100000001").unwrap();
    for _ in 0..2 {
        assert_eq!(open().unwrap().last_zxid(), zxid(5));
    }
    append_each(&mut open().unwrap().into_parts().unwrap().log, [6]);
    assert_eq!(open().unwrap().last_zxid(), zxid(6));
}

#[test]
fn a_start_removes_incomplete_files() {
    let disk = MemoryDisk::new(1);
    drop(open(&disk).unwrap());
    disk.put("snapshot.100000005.tmp", b"half");
    disk.put("currentEpoch.tmp", b"half");
    drop(open(&disk).unwrap());
    assert_eq!(disk.list().unwrap(), ["identity"]);
}

/// Creates the files of a member whose ensemble has not been formed yet.
fn blank_member(ensemble_id: EnsembleId) -> MemoryDisk {
    let disk = MemoryDisk::new(1);
    let options = StorageOptions::new(3, Some(ensemble_id));
    let mut parts =
        Storage::open(shared(&disk), shared(&disk), options).unwrap().into_parts().unwrap();
    parts.epochs.set_accepted(Epoch(4)).unwrap();
    for (name, kind) in OTHER_FILES {
        let header = FileHeader { kind, flags: 0, ensemble_id, generation: 0, zxid: Zxid::ZERO };
        files::replace(&disk, name, &header, b"of the ensemble").unwrap();
    }
    disk
}

const OTHER_FILES: [(&str, FileKind); 2] =
    [("sessionKey", FileKind::Identity), ("configuration", FileKind::Configuration)];

#[test]
fn an_empty_member_changes_ensembles_atomically() {
    let options = StorageOptions::new(3, None);
    let (lost, formed) = (EnsembleId([1; 16]), EnsembleId([2; 16]));
    let change_over = |disk: &MemoryDisk| -> Result<Storage, StorageError> {
        let identity = ReplicaIdentity { ensemble_id: formed, replica_id: 3 };
        identity.write_over(lost, disk)?;
        Storage::open(shared(disk), shared(disk), options)
    };
    let whole = blank_member(lost);
    let begin = whole.changes();
    change_over(&whole).unwrap();
    let changes = whole.changes() - begin;
    assert!(changes > 5, "{changes}");
    let mut seen = Vec::new();
    for cut in 0..=changes {
        let disk = blank_member(lost);
        disk.cut_power_after(cut);
        let _ = change_over(&disk);
        disk.crash();
        // Interrupt the start, too.
        disk.cut_power_after(cut % 3);
        let _ = Storage::open(shared(&disk), shared(&disk), options).map(drop);
        disk.crash();
        let storage = Storage::open(shared(&disk), shared(&disk), options).unwrap();
        let ensemble_id = storage.identity().unwrap().ensemble_id;
        let (accepted, _) = storage.epochs().unwrap();
        assert_eq!(accepted, if ensemble_id == lost { Epoch(4) } else { Epoch(0) }, "cut {cut}");
        for (name, kind) in OTHER_FILES {
            let found = files::read(&disk, name, kind, Some(ensemble_id));
            assert_eq!(found.unwrap().is_some(), ensemble_id == lost, "{name}, cut {cut}");
        }
        drop(storage);
        if !seen.contains(&ensemble_id) {
            seen.push(ensemble_id);
        }
        // The change eventually succeeds.
        if ensemble_id == lost {
            assert_eq!(change_over(&disk).unwrap().epochs(), Some((Epoch(0), Epoch(0))));
        }
        assert_eq!(ReplicaIdentity::read(&disk).unwrap().unwrap().ensemble_id, formed);
    }
    assert_eq!(seen, [lost, formed]);
}

#[test]
fn an_empty_member_with_a_log_directory_starts_after_a_crash_during_its_change() {
    let (lost, formed) = (EnsembleId([1; 16]), EnsembleId([2; 16]));
    let identity = ReplicaIdentity { ensemble_id: formed, replica_id: 3 };
    let open = |data: &MemoryDisk, log: &MemoryDisk| {
        Storage::open(shared(data), shared(log), StorageOptions::new(3, Some(lost)))
    };
    // The disks lose their power independently. The last cuts come after all changes.
    for (data_cut, log_cut) in (0..25).flat_map(|data| (0..10).map(move |log| (data, log))) {
        let (data, log) = (MemoryDisk::at("/data", log_cut), MemoryDisk::at("/log", data_cut));
        open(&data, &log).unwrap();
        identity.write_over(lost, &data).unwrap();
        data.cut_power_after(data_cut);
        log.cut_power_after(log_cut);
        let is_whole = open(&data, &log).is_ok();
        assert!(is_whole || (data_cut, log_cut) != (24, 9));
        data.crash();
        log.crash();

        let storage =
            open(&data, &log).unwrap_or_else(|error| panic!("{data_cut}, {log_cut}: {error}"));
        assert_eq!(storage.identity(), Some(identity));
        drop(storage);
        let without_log = open(&data, &MemoryDisk::at("/log", 0)).map(drop);
        assert!(matches!(without_log, Err(StorageError::LogNotThere { .. })), "{without_log:?}");
    }
}

/// Creates a member with transactions 1 to 5 of epoch 1, committed up to `committed`, whose disk
/// lost the last one.
fn member_without_last_txn(committed: CommittedPosition) -> MemoryDisk {
    let disk = MemoryDisk::new(1);
    let mut parts = open_parts(&disk);
    append_each(&mut parts.log, 1..=4);
    let before = disk.contents("log.100000001").unwrap();
    append_each(&mut parts.log, [5]);
    parts.epochs.set_accepted(Epoch(1)).unwrap();
    parts.epochs.set_current(Epoch(1)).unwrap();
    CommittedFile::new(shared(&disk), ENSEMBLE).write(committed).unwrap();
    drop(parts);
    disk.put("log.100000001", &before);
    disk
}

#[test]
fn a_member_that_lost_committed_transactions_cannot_vote_until_it_caught_up() {
    let committed = CommittedPosition { zxid: zxid(5), generation: 0, synced: true };
    let disk = member_without_last_txn(committed);
    let mut storage = open(&disk).unwrap();
    let error = storage.check_committed().unwrap_err().to_string();
    assert!(
        error.contains("up to 0x100000005") && error.contains("ends at 0x100000004"),
        "{error}"
    );
    assert!(storage.distrust_if_incomplete().unwrap());
    assert_eq!(storage.epochs(), Some((Epoch(1), Epoch(0))), "acceptedEpoch does not change");
    disk.crash();
    disk.remove("committed").unwrap();
    let mut storage = open(&disk).unwrap();
    assert!(storage.distrust_if_incomplete().unwrap(), "durably");
    let mut parts = storage.into_parts().unwrap();
    append_each(&mut parts.log, [5]);
    parts.epochs.set_accepted(Epoch(2)).unwrap();
    parts.epochs.set_current(Epoch(2)).unwrap();
    drop(parts);
    disk.crash();
    let mut storage = open(&disk).unwrap();
    assert!(!storage.distrust_if_incomplete().unwrap());
    assert_eq!(storage.epochs(), Some((Epoch(2), Epoch(2))));
}

#[test]
fn unsynced_or_replaced_transactions_do_not_count_as_missing() {
    let committed = CommittedPosition { zxid: zxid(5), generation: 0, synced: true };
    for (found, options) in [
        (CommittedPosition { zxid: zxid(4), ..committed }, storage_options()),
        (CommittedPosition { synced: false, ..committed }, storage_options()),
        (CommittedPosition { generation: 1, ..committed }, storage_options()),
        (committed, StorageOptions { force_sync: false, ..storage_options() }),
    ] {
        let disk = member_without_last_txn(found);
        let mut storage = Storage::open(shared(&disk), shared(&disk), options).unwrap();
        assert!(!storage.distrust_if_incomplete().unwrap(), "{found:?}");
        assert_eq!(storage.epochs(), Some((Epoch(1), Epoch(1))));
    }
}
