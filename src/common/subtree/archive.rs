//! The desired state of a subtree. Paths and ACLs stay in memory; values spill to a temporary file
//! when they get large.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom, Write};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use tempfile::SpooledTempFile;
use znodefs_wire::{Acl, CreateMode, Zxid};

use super::{WriteError, ancestry};

/// The number of bytes of values that are kept in memory.
const MEMORY_MAX: usize = 16 << 20;

pub struct Archive<'a> {
    pub top: String,
    /// By their paths in the tree, so parents come before their children.
    pub entries: BTreeMap<String, Entry<'a>>,
    /// The ancestors of the top, upwards. They are created if they are missing, and never changed.
    pub ancestors: Vec<(String, Entry<'a>)>,
    /// Znodes that are neither created nor deleted.
    pub ignored: Vec<String>,
    values: Mutex<SpooledTempFile>,
}

pub struct Entry<'a> {
    /// The number of its first line in a text; 0 without a text.
    pub line: usize,
    pub data: Value<'a>,
    pub acl: Vec<Acl>,
    /// Whether an existing znode gets the ACL too.
    pub resets_acl: bool,
    pub original: Option<Original>,
    /// The least number in its next sequential child's name, if it has no `original`.
    pub counter: i32,
}

/// What only a backup knows about a znode.
#[derive(Clone, Copy)]
pub struct Original {
    pub czxid: Zxid,
    pub mode: CreateMode,
    /// 0 unless the mode has a time to live.
    pub ttl_ms: i64,
    /// The number in its next sequential child's name.
    pub counter: i32,
}

/// The data of a znode.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Null,
    Borrowed(&'a [u8]),
    /// A result of [`Archive::store`].
    Stored {
        offset: u64,
        length: usize,
    },
}

impl Value<'_> {
    pub fn length(self) -> usize {
        match self {
            Value::Null => 0,
            Value::Borrowed(data) => data.len(),
            Value::Stored { length, .. } => length,
        }
    }
}

impl<'a> Entry<'a> {
    pub fn new(data: Value<'a>, acl: Vec<Acl>) -> Entry<'a> {
        Entry { line: 0, data, acl, resets_acl: true, original: None, counter: 0 }
    }
}

impl Archive<'_> {
    /// Returns an archive without entries, and with ancestors as `znode create -p` makes them.
    pub fn new(top: &str) -> Self {
        let ancestor = |path: &str| (path.to_owned(), Entry::new(Value::Null, Acl::open()));
        Archive {
            top: top.into(),
            entries: BTreeMap::new(),
            ancestors: ancestry(top).skip(1).map(ancestor).collect(),
            ignored: Vec::new(),
            values: Mutex::new(SpooledTempFile::new(MEMORY_MAX)),
        }
    }

    /// Like [`Archive::new`], but never uses a temporary file.
    pub fn in_memory(top: &str) -> Self {
        Archive { values: Mutex::new(SpooledTempFile::new(usize::MAX)), ..Archive::new(top) }
    }

    /// Returns whether an entry lies below `path`.
    pub fn has_children(&self, path: &str) -> bool {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let next = self.entries.range(prefix.clone()..).find(|(next, _)| *next != path);
        next.is_some_and(|(next, _)| next.starts_with(&prefix))
    }

    pub fn store(&self, data: Option<&[u8]>) -> Result<Value<'static>, WriteError> {
        let Some(data) = data else { return Ok(Value::Null) };
        let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        let offset = values.seek(SeekFrom::End(0))?;
        values.write_all(data)?;
        Ok(Value::Stored { offset, length: data.len() })
    }

    pub fn load(&self, value: Value<'_>) -> Result<Option<Bytes>, WriteError> {
        match value {
            Value::Null => Ok(None),
            Value::Borrowed(data) => Ok(Some(Bytes::copy_from_slice(data))),
            Value::Stored { offset, length } => {
                let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
                let mut data = vec![0; length];
                values.seek(SeekFrom::Start(offset))?;
                values.read_exact(&mut data)?;
                Ok(Some(data.into()))
            }
        }
    }
}
