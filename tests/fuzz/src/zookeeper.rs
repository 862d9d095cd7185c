//! The directory of an Apache ZooKeeper server: a snapshot with any content, plain or compressed,
//! and a log with any content or with any transactions.

use std::fs;
use std::path::Path;

use znodefs_server::harness::zookeeper::read_zookeeper_directory;

/// The snapshot of a new server.
const EMPTY: &[u8] = include_bytes!("zookeeper.snapshot");

/// The name of the snapshot, by the first byte. The last one is `EMPTY`.
const SNAPSHOTS: [&str; 4] = ["snapshot.0", "snapshot.0.gz", "snapshot.0.snappy", "snapshot.0"];

/// `ZKLG`, version 2, and the ID of a database.
const LOG_HEADER: &[u8] = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0";

/// The first byte chooses the files, two more are the length of the snapshot; the log follows.
pub fn run(input: &[u8]) {
    let Some((&[kind, high, low], rest)) = input.split_first_chunk::<3>() else { return };
    let length = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
    let (snapshot, log) = rest.split_at(length);
    let name = SNAPSHOTS[usize::from(kind % 4)];
    let snapshot = if kind % 4 == 3 { EMPTY } else { snapshot };
    let log = if kind & 4 == 0 { log.to_vec() } else { records(log) };
    let directory = tempfile::tempdir().expect("a directory");
    let files = directory.path().join("version-2");
    let write = |name: &str, bytes: &[u8]| fs::write(Path::new(&files).join(name), bytes);
    fs::create_dir(&files).expect("a directory in it");
    write(name, snapshot).and_then(|()| write("log.1", &log)).expect("files in it");
    for accepts_damage in [false, true] {
        if let Err(error) = read_zookeeper_directory(directory.path(), accepts_damage) {
            assert!(!error.to_string().is_empty());
        }
    }
}

/// A log of transactions, each after its length in two bytes.
fn records(mut rest: &[u8]) -> Vec<u8> {
    let mut log = LOG_HEADER.to_vec();
    while let Some((length, more)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_be_bytes(*length)).min(more.len());
        let (payload, more) = more.split_at(length);
        log.extend(u64::from(simd_adler32::adler32(&payload)).to_be_bytes());
        log.extend((payload.len() as u32).to_be_bytes());
        log.extend(payload);
        log.push(b'B');
        rest = more;
    }
    log
}
