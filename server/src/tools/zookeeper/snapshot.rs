//! Reads and writes Apache ZooKeeper's snapshots.
//!
//! A snapshot contains sessions, access control lists, znodes with parents first, and a seal: the
//! checksum of everything before it. Newer versions append the digest of the tree and the last
//! zxid, each with another seal.
//!
//! Snapshots are fuzzy: the name is the last transaction that is completely contained. Znodes that
//! a later transaction created are left out here, since replaying the log creates them again. Their
//! access control lists may be missing in the file.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Write};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use simd_adler32::Adler32;
use znodefs_core::tree::{CONFIG_PATH, DataTree, ImportError, ImportedNode, NodeRef, TreeImporter};
use znodefs_core::txn::SessionRecord;
use znodefs_wire::acl::put_acl_list;
use znodefs_wire::jute::{Decoder, WireError, put_buffer, put_ustring};
use znodefs_wire::{Acl, SessionId, Zxid};

use super::digest;
use super::records::{DIGEST_VERSION, read_acl, read_text};
use super::stream::{FileError, RecordStream};

const MAGIC: i32 = i32::from_be_bytes(*b"ZKSN");
const VERSION: i32 = 2;
const DATABASE_ID: i64 = -1;

/// The key of `world:anyone:cdrwa`, which the table of lists does not contain.
const OPEN_ACL: i64 = -1;

/// Length of a seal: checksum, and the string `/`.
const SEAL_LENGTH: usize = 8 + 4 + 1;
const DIGEST_TRAILER_LENGTH: usize = 8 + 4 + 8 + SEAL_LENGTH;
const ZXID_TRAILER_LENGTH: usize = 8 + SEAL_LENGTH;

/// The contents of a snapshot.
pub(crate) struct ZooKeeperSnapshot {
    /// The state at `zxid`. Some znodes may reflect later transactions.
    pub tree: DataTree,
    /// The last transaction that is completely contained.
    pub zxid: Zxid,
    /// The last transaction that the snapshot reflects in part. The log must reach it.
    pub newest: Zxid,
    /// The digest of the tree after a transaction.
    pub digest: Option<(Zxid, i64)>,
    /// Znodes whose access control list a later transaction has set.
    pub without_acl: BTreeSet<String>,
}

struct StoredZnode {
    path: String,
    data: Option<Bytes>,
    acl: i64,
    czxid: Zxid,
    mzxid: Zxid,
    ctime: i64,
    mtime: i64,
    version: i32,
    cversion: i32,
    aversion: i32,
    owner: i64,
    pzxid: Zxid,
}

/// Reads a snapshot and checks it. `zxid` is that of its name.
pub(crate) fn read(mut stream: RecordStream, zxid: Zxid) -> Result<ZooKeeperSnapshot, FileError> {
    let magic = stream
        .read(|decoder| Ok((decoder.read_int()?, decoder.read_int()?, decoder.read_long()?)))?;
    if (magic.0, magic.1) != (MAGIC, VERSION) {
        return Err(stream.damaged_at(0, "not a snapshot of Apache ZooKeeper"));
    }
    let mut sessions = Vec::new();
    for _ in 0..stream.read(|decoder| decoder.read_int())? {
        sessions.push(stream.read(|decoder| {
            let session_id = SessionId(decoder.read_long()?);
            Ok(SessionRecord { session_id, timeout_ms: decoder.read_int()? })
        })?);
    }
    let mut lists = HashMap::from([(OPEN_ACL, Acl::open().into())]);
    for _ in 0..stream.read(|decoder| decoder.read_int())? {
        let (key, list) = stream.read(|decoder| Ok((decoder.read_long()?, read_acl(decoder)?)))?;
        lists.insert(key, list);
    }
    let mut found = ReadZnodes {
        importer: TreeImporter::new(0),
        lists,
        zxid,
        newest: zxid,
        without_acl: BTreeSet::new(),
    };
    loop {
        let offset = stream.offset();
        let Some(node) = stream.read(read_node)? else { break };
        found.add(&node).map_err(|error| {
            stream.damaged_at(offset, format!("invalid znode '{}': {error}", node.path))
        })?;
    }
    check_seal(&mut stream)?;
    let (digest, last) = read_trailers(&mut stream)?;
    let newest = [Some(found.newest), digest.map(|(zxid, _)| zxid), last];
    Ok(ZooKeeperSnapshot {
        tree: found.importer.finish(zxid, sessions),
        zxid,
        newest: newest.into_iter().flatten().max().unwrap_or(zxid),
        digest,
        without_acl: found.without_acl,
    })
}

/// The znodes read so far.
struct ReadZnodes {
    importer: TreeImporter,
    lists: HashMap<i64, Arc<[Acl]>>,
    zxid: Zxid,
    newest: Zxid,
    without_acl: BTreeSet<String>,
}

impl ReadZnodes {
    fn add(&mut self, node: &StoredZnode) -> Result<(), ImportError> {
        // The configuration is written locally, with a zxid of its own.
        if node.path != CONFIG_PATH {
            self.newest = self.newest.max(node.czxid).max(node.mzxid).max(node.pzxid);
        }
        if node.czxid > self.zxid {
            return Ok(());
        }
        let path = if node.path.is_empty() { "/" } else { &node.path };
        let acl = self.lists.get(&node.acl).cloned().unwrap_or_else(|| {
            self.without_acl.insert(path.to_owned());
            Arc::new([])
        });
        self.importer.node(&ImportedNode {
            path,
            data: node.data.as_deref(),
            acl,
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid,
            ctime: node.ctime,
            mtime: node.mtime,
            version: node.version,
            aversion: node.aversion,
            child_counter: node.cversion,
            ephemeral_owner: node.owner,
        })
    }
}

/// Decodes a znode; `None` at the end of the list.
fn read_node(decoder: &mut Decoder<'_>) -> Result<Option<StoredZnode>, WireError> {
    let path = read_text(decoder)?;
    if path == "/" {
        return Ok(None);
    }
    Ok(Some(StoredZnode {
        path,
        data: decoder.read_buffer()?,
        acl: decoder.read_long()?,
        czxid: Zxid(decoder.read_long()?),
        mzxid: Zxid(decoder.read_long()?),
        ctime: decoder.read_long()?,
        mtime: decoder.read_long()?,
        version: decoder.read_int()?,
        cversion: decoder.read_int()?,
        aversion: decoder.read_int()?,
        owner: decoder.read_long()?,
        pzxid: Zxid(decoder.read_long()?),
    }))
}

fn check_seal(stream: &mut RecordStream) -> Result<(), FileError> {
    let (expected, offset) = (stream.checksum(), stream.offset());
    let found = stream.read(|decoder| Ok((decoder.read_long()?, read_text(decoder)?)))?;
    if found != (expected, "/".to_owned()) {
        return Err(stream.damaged_at(offset, "wrong checksum"));
    }
    Ok(())
}

type Trailers = (Option<(Zxid, i64)>, Option<Zxid>);

/// Reads the trailers, which only their total length distinguishes.
fn read_trailers(stream: &mut RecordStream) -> Result<Trailers, FileError> {
    const BOTH: usize = DIGEST_TRAILER_LENGTH + ZXID_TRAILER_LENGTH;
    let length = stream.rest()?.len();
    if !matches!(length, 0 | DIGEST_TRAILER_LENGTH | ZXID_TRAILER_LENGTH | BOTH) {
        return Err(stream.damaged(format!("{length} unexpected bytes at the end")));
    }
    let (mut digest, mut last) = (None, None);
    if matches!(length, DIGEST_TRAILER_LENGTH | BOTH) {
        let (zxid, version, value) = stream.read(|decoder| {
            Ok((Zxid(decoder.read_long()?), decoder.read_int()?, decoder.read_long()?))
        })?;
        // A server that has not processed a transaction yet writes zeros.
        digest = (version == DIGEST_VERSION && zxid > Zxid::ZERO).then_some((zxid, value));
        check_seal(stream)?;
    }
    if matches!(length, ZXID_TRAILER_LENGTH | BOTH) {
        last = Some(Zxid(stream.read(|decoder| decoder.read_long())?));
        check_seal(stream)?;
    }
    Ok((digest, last))
}

/// A writer that computes the checksum of everything it has written.
struct SealedWriter<W> {
    out: W,
    checksum: Adler32,
}

impl<W: Write> SealedWriter<W> {
    /// Writes `record` and clears it.
    fn put(&mut self, record: &mut BytesMut) -> io::Result<()> {
        self.checksum.write(record);
        self.out.write_all(record)?;
        record.clear();
        Ok(())
    }

    fn seal(&mut self, record: &mut BytesMut) -> io::Result<()> {
        self.put(record)?;
        record.put_i64(i64::from(self.checksum.finish()));
        put_ustring(record, "/");
        self.put(record)
    }
}

/// Writes the state of a tree in which no transaction is in progress, with both trailers: ZooKeeper
/// 3.9 does not start without them.
pub(crate) fn write(tree: &DataTree, out: impl Write) -> io::Result<()> {
    let mut out = SealedWriter { out, checksum: Adler32::new() };
    let mut record = BytesMut::new();
    record.put_i32(MAGIC);
    record.put_i32(VERSION);
    record.put_i64(DATABASE_ID);
    record.put_i32(tree.session_count() as i32);
    for session in tree.sessions() {
        record.put_i64(session.session_id.0);
        record.put_i32(session.timeout_ms);
    }
    let mut keys: HashMap<&Arc<[Acl]>, i64> = HashMap::new();
    let mut lists = BytesMut::new();
    for node in tree.nodes() {
        let next = keys.len() as i64 + 1;
        keys.entry(node.acl()).or_insert_with_key(|list| {
            lists.put_i64(next);
            put_acl_list(&mut lists, list);
            next
        });
    }
    record.put_i32(keys.len() as i32);
    record.unsplit(lists);
    out.put(&mut record)?;
    for node in tree.nodes() {
        put_node(&mut record, node, keys[node.acl()]);
        out.put(&mut record)?;
    }
    put_ustring(&mut record, "/");
    out.seal(&mut record)?;
    let zxid = tree.last_applied();
    record.put_i64(zxid.0);
    record.put_i32(DIGEST_VERSION);
    record.put_i64(digest::of_tree(tree));
    out.seal(&mut record)?;
    record.put_i64(zxid.0);
    out.seal(&mut record)?;
    out.out.flush()
}

fn put_node(out: &mut BytesMut, node: NodeRef<'_>, acl: i64) {
    let (path, stat) = (node.path(), node.stat());
    put_ustring(out, if path == "/" { "" } else { &path });
    // The members of a ZooKeeper ensemble are in its configuration files.
    put_buffer(out, if path == CONFIG_PATH { Some(b"") } else { node.data() });
    out.put_i64(acl);
    for number in [stat.czxid.0, stat.mzxid.0, stat.ctime, stat.mtime] {
        out.put_i64(number);
    }
    for number in [stat.version, node.child_counter(), stat.aversion] {
        out.put_i32(number);
    }
    out.put_i64(node.kind().to_stored());
    out.put_i64(stat.pzxid.0);
}
