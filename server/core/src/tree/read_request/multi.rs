//! Answers `multiRead` within its limits. No I/O.

use bytes::{BufMut, BytesMut};
use znodefs_wire::jute::{put_boolean, put_buffer};
use znodefs_wire::{Acl, Encode, ErrorCode, FRAME_LENGTH_MAX_DEFAULT, Request, Stat, filter};

use super::{ReadError, Reader, SMALL_LENGTH, get_children, get_data, length_max};
use crate::tree::access::CheckedLists;
use crate::tree::description::{self, describe};
use crate::tree::{DataTree, LISTED_AT_ONCE_MAX, NodeRef, QueueFilter};

/// The largest reply in bytes unless `jute.maxbuffer` is larger, because a request could read the
/// same data thousands of times. Operations beyond it fail, except for a first `getData`.
const REPLY_LENGTH_MAX: usize = 16 << 20;

/// The size of a failed operation in the reply.
const FAILED_LENGTH: usize = 9 + 4;

/// The configured limits of a `multiRead`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MultiReadLimits {
    /// The largest number of operations (`multiRead.maxOps`), or 0 for no limit.
    pub operations_max: usize,
    /// The largest sum of the values and the lists of names in bytes
    /// (`multiRead.maxResponseBytes`), or 0 for no limit.
    pub content_length_max: usize,
    /// `jute.maxbuffer`. The built-in limits never reject a reply of this length.
    pub frame_length_max: usize,
}

impl Default for MultiReadLimits {
    fn default() -> MultiReadLimits {
        let frame_length_max = FRAME_LENGTH_MAX_DEFAULT;
        MultiReadLimits { operations_max: 0, content_length_max: 0, frame_length_max }
    }
}

impl MultiReadLimits {
    /// Raises a built-in limit to the estimated length of a reply that fills a frame.
    fn raise(&self, limit: usize) -> usize {
        limit.max(self.frame_length_max.saturating_add(SMALL_LENGTH))
    }

    /// Returns how long the reply may be after an operation, if it has `length` bytes before.
    fn reply_length_max(&self, read: &Request<'_>, length: usize) -> usize {
        match read {
            // The tree stays locked while all names are copied.
            Request::GetChildren { .. } => {
                let listed = length.saturating_add(self.raise(LISTED_AT_ONCE_MAX));
                self.raise(REPLY_LENGTH_MAX).min(listed)
            }
            _ if length == 0 => usize::MAX,
            _ => self.raise(REPLY_LENGTH_MAX),
        }
    }
}

fn check_limit(used: usize, limit: usize) -> Result<(), ErrorCode> {
    if limit > 0 && used > limit { Err(ErrorCode::BadArguments) } else { Ok(()) }
}

/// The result of one operation, before it is encoded.
enum Content<'t> {
    Data(NodeRef<'t>),
    Children(NodeRef<'t>, Option<QueueFilter<'t>>),
    /// An encoded [`filter::Description`].
    Description(BytesMut),
}

impl<'t> Content<'t> {
    fn find(
        tree: &'t DataTree,
        reader: Reader<'t>,
        checked: &mut CheckedLists,
        read: &Request<'_>,
    ) -> Result<Content<'t>, ErrorCode> {
        let Reader { rights, session_id, .. } = reader;
        let mut readable = |path: &str| rights.may_read_cached(tree, session_id, path, checked);
        let content = match *read {
            Request::GetData { path, .. } if let Some(znode) = filter::znode_of(path) => {
                let is_admin = |acl: &[Acl]| rights.may_see_hashes(acl);
                let mut data = BytesMut::new();
                describe(readable(znode)?, is_admin).encode(&mut data);
                Some(Content::Description(data))
            }
            Request::GetData { path, .. } => readable(path)?.map(Content::Data),
            Request::GetChildren { path, .. } => {
                let filter = rights.queue_filter(tree, path);
                readable(path)?.map(|node| Content::Children(node, filter))
            }
            // The decoder accepts only these two.
            _ => return Err(ErrorCode::Unimplemented),
        };
        content.ok_or(ErrorCode::NoNode)
    }

    /// Returns the bytes that count towards [`MultiReadLimits::content_length_max`].
    fn length(&self) -> usize {
        match self {
            Content::Data(node) => node.data().map_or(0, <[u8]>::len),
            // Without the number of names.
            Content::Children(node, _) => node.listing_length() - 4,
            Content::Description(data) => data.len(),
        }
    }

    fn put(self, reader: Reader<'_>, out: &mut BytesMut) -> Result<(), ReadError> {
        match self {
            Content::Data(node) => get_data(node, reader, out),
            Content::Children(node, filter) => get_children(node, filter, reader, out),
            Content::Description(data) => {
                reader.check_reply_length(data.len())?;
                put_buffer(out, Some(&data));
                Stat::default().encode(out);
                Ok(())
            }
        }
    }
}

/// Returns the largest possible length of the results in bytes.
pub(super) fn length(
    limits: &MultiReadLimits,
    tree: &DataTree,
    reader: Reader<'_>,
    reads: &[Request<'_>],
) -> usize {
    let mut lengths = reads.iter().map(|read| match read {
        Request::GetData { path, .. } if filter::znode_of(path).is_some() => {
            SMALL_LENGTH + description::LENGTH_MAX
        }
        _ => length_max(tree, reader, read).min(limits.reply_length_max(read, 0)),
    });
    let first = lengths.next().unwrap_or_default();
    let total = first + lengths.sum::<usize>();
    total.min(first.max(limits.raise(REPLY_LENGTH_MAX)).saturating_add(reads.len() * FAILED_LENGTH))
}

/// Appends the results. A configured limit fails the whole request, and a built-in one only the
/// operations beyond it.
pub(super) fn answer(
    limits: &MultiReadLimits,
    tree: &DataTree,
    reader: Reader<'_>,
    reads: &[Request<'_>],
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    check_limit(reads.len(), limits.operations_max)?;
    let mut checked = CheckedLists::default();
    let (first, mut content_length) = (out.len(), 0);
    for read in reads {
        let start = out.len();
        let used = start - first;
        let allowed = limits.reply_length_max(read, used);
        let content = Content::find(tree, reader, &mut checked, read);
        content_length += content.as_ref().map_or(0, Content::length);
        check_limit(content_length, limits.content_length_max)?;
        put_header(out, read.op_code() as i32, false, 0);
        let one = Reader { room: reader.room.min(allowed).saturating_sub(used), ..reader };
        let error = match content.map_err(ReadError::from).and_then(|it| it.put(one, out)) {
            Ok(()) => continue,
            Err(ReadError::Code(code)) => code,
            Err(ReadError::NeedsRoom(more)) if used.saturating_add(more) > allowed => {
                ErrorCode::ThrottledOp
            }
            // The total length is computed only if an operation exceeds the available space.
            Err(ReadError::NeedsRoom(_)) => {
                let total = SMALL_LENGTH + length(limits, tree, reader, reads);
                return Err(ReadError::NeedsRoom(total));
            }
        };
        out.truncate(start);
        put_header(out, -1, false, error.code());
        out.put_i32(error.code());
    }
    put_header(out, -1, true, -1);
    Ok(())
}

fn put_header(out: &mut BytesMut, op_code: i32, done: bool, error: i32) {
    out.put_i32(op_code);
    put_boolean(out, done);
    out.put_i32(error);
}
