//! `testdata` contains files that servers of version 3.9.3 wrote under load until they were killed,
//! with snapshots in each compression.

use std::fs;
use std::io::{Cursor, Write};
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;
use znodefs_core::tree::{DataTree, OwnerKind};
use znodefs_core::txn::{Txn, TxnBody, TxnChange, TxnOrigin};
use znodefs_wire::jute::{put_buffer, put_ustring};
use znodefs_wire::{Acl, Permissions, SessionId, Zxid};

use super::directory::ServerFiles;
use super::records::decode_txn;
use super::snappy::SnappyReader;
use super::state::rebuild;
use super::stream::RecordStream;
use super::{digest, log, snapshot};
use crate::tools::report::progress::Progress;

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tools/zookeeper/testdata").join(name)
}

/// Returns a copy that a test can damage.
fn copy_of(name: &str) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("version-2")).unwrap();
    for entry in fs::read_dir(testdata(name).join("version-2")).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), copy.path().join("version-2").join(entry.file_name())).unwrap();
    }
    copy
}

/// Returns the state, or the error message.
fn rebuilt(directory: &Path, accepts_damage: bool) -> Result<DataTree, String> {
    let files = ServerFiles::find(directory, None).unwrap();
    rebuild(&files, accepts_damage).map(|rebuilt| rebuilt.tree).map_err(|error| error.to_string())
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn files_of_killed_servers_have_the_digest_that_the_server_recorded() {
    for name in ["plain", "snappy", "gzip"] {
        let files = ServerFiles::find(&testdata(name), None).unwrap();
        let rebuilt = rebuild(&files, false).unwrap();
        assert!(rebuilt.is_verified && rebuilt.replayed > 50, "{name}");
        let kind = |path: &str| rebuilt.tree.node(path).map(|node| node.kind());
        assert_eq!(kind("/kinds/container"), Some(OwnerKind::Container), "{name}");
        let ttl_ms = 30 * 24 * 3_600_000;
        assert_eq!(kind("/kinds/ttl"), Some(OwnerKind::Ttl { ttl_ms }), "{name}");
        assert_eq!(rebuilt.tree.node("/kinds").unwrap().data(), None);
        assert_eq!(rebuilt.tree.node("/kinds/empty").unwrap().data(), Some(&b""[..]));
        let quota = rebuilt.tree.quota("/q/a").unwrap();
        assert_eq!((quota.limits.count, quota.count, quota.bytes), (100, 3, 8), "{name}");
    }
}

#[test]
fn damage_is_reported_with_file_and_offset() {
    let copy = copy_of("plain");
    let log = copy.path().join("version-2/log.bd");
    change(&log, |bytes| bytes[2000] ^= 1);
    let error = rebuilt(copy.path(), false).unwrap_err();
    assert!(
        error.contains("log.bd: damaged at byte ") && error.contains("--accept-damage"),
        "{error}"
    );
    let tree = rebuilt(copy.path(), true).unwrap();
    assert!(tree.last_applied() >= Zxid(0xbc) && tree.last_applied() < Zxid(0x122));
    fs::remove_file(&log).unwrap();
    fs::remove_file(copy.path().join("version-2/log.50")).unwrap();
    let error = rebuilt(copy.path(), false).unwrap_err();
    assert!(error.contains("no transaction log") && error.contains("--log-dir"), "{error}");
}

#[test]
fn an_interrupted_write_at_the_end_is_not_damage() {
    let copy = copy_of("plain");
    let log = copy.path().join("version-2/log.bd");
    let whole = rebuilt(copy.path(), false).unwrap();
    change(&log, |bytes| {
        // The last record ends 64 bytes before the end of the file.
        let end = bytes.len() - 64;
        bytes[end - 10..end].fill(0);
    });
    let tree = rebuilt(copy.path(), false).unwrap();
    assert_eq!(tree.last_applied().next(), Some(whole.last_applied()));
    // A whole record with a wrong checksum was acknowledged.
    let copy = copy_of("plain");
    let log = copy.path().join("version-2/log.bd");
    change(&log, |bytes| {
        let end = bytes.len() - 64;
        bytes[end - 10] ^= 1;
    });
    let error = rebuilt(copy.path(), false).unwrap_err();
    assert!(error.contains("wrong checksum of a transaction"), "{error}");
}

#[test]
fn a_missing_transaction_is_noticed() {
    let copy = copy_of("plain");
    fs::remove_file(copy.path().join("version-2/log.50")).unwrap();
    let error = rebuilt(copy.path(), false).unwrap_err();
    assert!(error.contains("follows 0xbb"), "{error}");
}

#[test]
fn a_snapshot_without_its_end_is_ignored_if_the_log_suffices() {
    let copy = copy_of("plain");
    let snapshot = fs::read(copy.path().join("version-2/snapshot.bb")).unwrap();
    let newer = copy.path().join("version-2/snapshot.c0");
    fs::write(&newer, &snapshot[..3000]).unwrap();
    let tree = rebuilt(copy.path(), false).unwrap();
    assert_eq!(tree.digest(), rebuilt(&testdata("plain"), false).unwrap().digest());
    // Nothing shows what happened up to this one.
    fs::rename(&newer, copy.path().join("version-2/snapshot.200")).unwrap();
    let error = rebuilt(copy.path(), false).unwrap_err();
    assert!(error.contains("snapshot.200") && error.contains("does not contain"), "{error}");
}

#[test]
fn a_written_snapshot_is_read_back_with_everything() {
    let tree = rebuilt(&testdata("plain"), false).unwrap();
    let mut bytes = Vec::new();
    snapshot::write(&tree, &mut bytes).unwrap();
    let stream = RecordStream::new(Path::new("written"), Box::new(Cursor::new(bytes)));
    let read = snapshot::read(stream, tree.last_applied()).unwrap();
    assert_eq!(read.tree.digest(), tree.digest());
    assert_eq!(read.digest, Some((tree.last_applied(), digest::of_tree(&tree))));
    assert_eq!(read.newest, tree.last_applied());
}

#[test]
fn acl_ids_with_characters_above_u_ffff_are_decoded_from_surrogates() {
    let mut payload = BytesMut::new();
    payload.put_i64(7);
    payload.put_i32(1);
    payload.put_i64(9);
    payload.put_i64(5);
    payload.put_i32(7);
    put_ustring(&mut payload, "/a");
    payload.put_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
    put_ustring(&mut payload, "digest");
    put_buffer(&mut payload, Some(b"\xed\xa0\xbd\xed\xb8\x80:x"));
    payload.put_i32(3);
    let acl = Acl { permissions: Permissions::READ, scheme: "digest".into(), id: "😀:x".into() };
    let body =
        TxnBody::Change(TxnChange::SetAcl { path: "/a".into(), acl: [acl].into(), aversion: 3 });
    let txn = Txn {
        zxid: Zxid(9),
        session_id: SessionId(7),
        xid: 1,
        origin: TxnOrigin::default(),
        time_ms: 5,
        body,
    };
    assert_eq!(decode_txn(&payload.freeze()).unwrap().txn, txn);
}

#[test]
fn a_snappy_block_cannot_claim_more_than_it_contains() {
    let mut stream = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    stream.extend(5_u32.to_be_bytes());
    stream.extend(b"\xff\xff\xff\xff\x0f");
    let read = std::io::read_to_string(SnappyReader::new(&stream[..]));
    assert_eq!(read.unwrap_err().to_string(), "invalid length of a block");
}

/// Damages of a file: changed bytes, and a new length.
fn damages() -> impl Strategy<Value = (Vec<(usize, u8)>, Option<usize>)> {
    let changes = prop::collection::vec((0..20_000_usize, any::<u8>()), 1..5);
    (changes, prop::option::of(0..20_000_usize))
}

fn damaged(mut bytes: Vec<u8>, damages: &(Vec<(usize, u8)>, Option<usize>)) -> Vec<u8> {
    for (place, value) in &damages.0 {
        let place = place % bytes.len();
        bytes[place] = *value;
    }
    bytes.truncate(damages.1.unwrap_or(usize::MAX));
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn damaged_snapshots_never_have_other_contents(damages in damages(), compression in 0..3_usize) {
        let name = ["plain/version-2/snapshot.bb", "snappy/version-2/snapshot.d7.snappy",
            "gzip/version-2/snapshot.74.gz"][compression];
        let read = |path: &Path| {
            let stream = RecordStream::open(path, &Progress::bytes("", None)).unwrap();
            snapshot::read(stream, Zxid(0xffff)).map(|read| read.tree.digest())
        };
        let whole = testdata(name);
        let suffix = &name[name.len() - 7..];
        let mut file = tempfile::Builder::new().suffix(suffix).tempfile().unwrap();
        file.write_all(&damaged(fs::read(&whole).unwrap(), &damages)).unwrap();
        // Compressed files contain bytes without a meaning, and the trailers are optional.
        if let Ok(digest) = read(file.path()) {
            prop_assert_eq!(digest, read(&whole).unwrap());
        }
    }

    #[test]
    fn damaged_logs_never_have_other_transactions(damages in damages()) {
        let whole = fs::read(testdata("plain/version-2/log.bd")).unwrap();
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&damaged(whole, &damages)).unwrap();
        let mut expected = Vec::new();
        let progress = Progress::bytes("", None);
        log::read(&testdata("plain/version-2/log.bd"), &progress, |_, logged| {
            expected.push(logged);
            Ok(())
        }).unwrap();
        let mut place = 0;
        let _ = log::read(file.path(), &progress, |_, logged| {
            place += 1;
            assert_eq!(logged, expected[place - 1]);
            Ok(())
        });
    }

    #[test]
    fn random_transactions_are_rejected_or_decoded(mut bytes in prop::collection::vec(any::<u8>(), 0..300),
        kind in -12..22_i32) {
        if let Some(place) = bytes.get_mut(28..32) {
            place.copy_from_slice(&kind.to_be_bytes());
        }
        let _ = decode_txn(&Bytes::from(bytes));
    }
}

#[test]
fn a_log_from_the_first_transaction_needs_no_snapshot() {
    let copy = copy_of("gzip");
    let expected = rebuilt(copy.path(), false).unwrap();
    fs::remove_file(copy.path().join("version-2/snapshot.74.gz")).unwrap();
    let found = rebuilt(copy.path(), false).unwrap();
    assert_eq!(digest::of_tree(&found), digest::of_tree(&expected));
    assert_eq!(found.last_applied(), expected.last_applied());
    fs::remove_file(copy.path().join("version-2/log.1")).unwrap();
    let error = rebuilt(copy.path(), false).err().unwrap();
    assert!(error.contains("no log that begins with the first transaction"), "{error}");
}
