//! Reads the fence files that the mounts of earlier releases have written, from the samples of
//! `tests/server/upgrade/data/record`.

use std::fs;
use std::path::Path;
use std::process::Command;

use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::{Lock, LockId, LockKind, Registry};

use crate::process::fence_files::read;

/// Checks a lock against the line of `/proc/PID/stat` that its holder has saved.
fn check(lock: &Lock, sample: &Path) {
    let name = lock.path.split('/').nth(2).unwrap();
    let stat = fs::read_to_string(sample.join("holders").join(name)).unwrap();
    let stat: Vec<&str> = stat.split(' ').collect();
    let (pid, started_ms) = (stat[0], stat[21].parse::<u128>().unwrap() * 10);
    let process = match (name, &lock.holder, &lock.kind) {
        ("pid" | "area", Holder::Nearest(all), LockKind::Znode(znode)) => {
            assert!(znode.is_directory && znode.excludes && lock.is_znode_at(&lock.path));
            assert_eq!(znode.process.as_ref(), all.last());
            znode.process
        }
        ("fcntl", Holder::Orphan(_, Some(owner)), LockKind::File(_, (0, 9))) => Some(*owner),
        ("flock", Holder::Orphan(_, None), LockKind::File(_, (0, _)))
        | ("fd", Holder::Orphan(_, None), LockKind::Znode(_)) => None,
        _ => panic!("{name} has become {:?}", lock.holder),
    };
    if let Some(process) = process {
        assert_eq!((&*process.pid.to_string(), process.started.as_millis()), (pid, started_ms));
    }
    if let Holder::Orphan(file, _) = &lock.holder {
        assert_eq!(file.opening.thread.to_string(), pid);
        assert!(file.device.is_some() && file.opening.time.as_millis() >= started_ms);
    }
    assert!(lock.is_lost() && lock.since.as_millis() >= started_ms);
}

#[test]
fn each_release_has_its_locks_restored_with_their_holders() {
    let samples = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/server/upgrade/data/releases");
    let mut archives: Vec<_> = fs::read_dir(samples).unwrap().map(Result::unwrap).collect();
    archives.retain(|archive| !archive.file_name().to_string_lossy().starts_with("0.1.0"));
    assert!(!archives.is_empty());
    for archive in archives {
        println!("{}", archive.path().display());
        let sample = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xf").arg(archive.path()).args(["./fences", "./holders"]).current_dir(&sample);
        assert!(tar.status().unwrap().success());
        let mut registry = Registry::default();
        let files = fs::read_dir(sample.path().join("fences")).unwrap();
        for (id, file) in (1..).zip(files) {
            registry.restore(LockId(id), read(&file.unwrap().path()).unwrap());
        }
        registry.fenced().for_each(|lock| check(lock, sample.path()));
        let holders = fs::read_dir(sample.path().join("holders")).unwrap();
        assert_eq!(registry.fenced().count(), holders.count());
    }
}
