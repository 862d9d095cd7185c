//! Answers reads by writing directly into the buffer of the reply. No I/O.

mod multi;
mod passage;

use bytes::{BufMut, BytesMut};
use znodefs_wire::acl::put_acl_list;
use znodefs_wire::jute::{put_buffer, put_ustring};
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, ErrorCode, Permissions, SessionId, Zxid};
use znodefs_wire::{Encode, Request, Stat, filter};

use super::QueueFilter;
use super::access;
use super::data_tree::{DataTree, NodeRef};
use super::listing::LISTED_AT_ONCE_MAX;
use super::watch_manager::WatchKind;
use crate::rights::Rights;
pub use multi::MultiReadLimits;

/// The largest size of a record without data, children or other lists.
const SMALL_LENGTH: usize = 128;

/// The result of a read. The record of the reply was appended only if there is no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOutcome<'r> {
    /// The error for the header of the reply.
    pub error: Option<ErrorCode>,
    /// The estimated length of the record if it exceeds [`Reader::room`]. Nothing was appended, and
    /// the caller must try again later.
    pub needs_room: Option<usize>,
    /// The watch to register before the tree changes. May be set together with an error, because
    /// `exists` also watches missing znodes.
    pub watch: Option<(&'r str, WatchKind)>,
}

/// The client that sent the request.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    /// The session of the client.
    pub session_id: SessionId,
    pub rights: &'a Rights,
    /// The largest allowed length of the record in bytes.
    pub room: usize,
}

/// The reason why a reply has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadError {
    Code(ErrorCode),
    NeedsRoom(usize),
}

impl From<ErrorCode> for ReadError {
    fn from(code: ErrorCode) -> ReadError {
        ReadError::Code(code)
    }
}

impl Reader<'_> {
    /// Checks the length of a record before anything is appended.
    fn check_reply_length(&self, list_length: usize) -> Result<(), ReadError> {
        let length = SMALL_LENGTH + list_length;
        if length > self.room { Err(ReadError::NeedsRoom(length)) } else { Ok(()) }
    }
}

/// Answers a read, a `ping`, or a `sync` that has already completed. Other requests fail with
/// [`ErrorCode::Unimplemented`].
pub fn answer<'r>(
    limits: &MultiReadLimits,
    tree: &DataTree,
    reader: Reader<'_>,
    request: &Request<'r>,
    out: &mut BytesMut,
) -> ReadOutcome<'r> {
    let start = out.len();
    let (result, watch) = match *request {
        Request::Exists { path, watch } => {
            let result = exists(tree, reader, path, out);
            let sets = watch && matches!(result, Ok(()) | Err(ReadError::Code(ErrorCode::NoNode)));
            (result, sets.then_some((path, WatchKind::Data)))
        }
        Request::GetData { path, watch } => {
            let result = readable(tree, reader, path).and_then(|node| get_data(node, reader, out));
            let sets = watch && result.is_ok();
            (result, sets.then_some((path, WatchKind::Data)))
        }
        Request::GetChildren2 { path, .. } if let Some(asked) = filter::changes_of(path) => {
            (get_changed_children(tree, reader, asked, out), None)
        }
        Request::GetChildren { path, watch } | Request::GetChildren2 { path, watch } => {
            let with_stat = matches!(request, Request::GetChildren2 { .. });
            let directory = reader.rights.may_list(tree, reader.session_id, path, watch);
            let result = directory.map_err(ReadError::from).and_then(|directory| {
                get_children(directory.node, directory.filter, reader, out)?;
                if with_stat {
                    directory.stat().encode(out);
                }
                Ok(())
            });
            let sets = watch && result.is_ok();
            (result, sets.then_some((path, WatchKind::Children)))
        }
        Request::MultiRead(ref reads) => (multi::answer(limits, tree, reader, reads, out), None),
        ref other => (answer_unwatched(tree, reader, other, out), None),
    };
    let result = match result {
        Err(ReadError::Code(ErrorCode::NoAuth)) => passage::answer(tree, reader, request, out),
        other => other,
    };
    let (error, needs_room) = match result {
        Ok(()) => (None, None),
        Err(ReadError::Code(code)) => (Some(code), None),
        Err(ReadError::NeedsRoom(length)) => (None, Some(length)),
    };
    if result.is_err() {
        out.truncate(start);
    }
    ReadOutcome { error, needs_room, watch }
}

/// Returns the largest possible length of the record of [`answer`] in bytes.
pub fn length_max(tree: &DataTree, reader: Reader<'_>, request: &Request<'_>) -> usize {
    let of = |path: &str, length: fn(NodeRef<'_>) -> usize| tree.node(path).map_or(0, length);
    SMALL_LENGTH
        + match request {
            Request::GetData { path, .. } => of(path, |node| node.data().map_or(0, <[u8]>::len)),
            Request::GetChildren { path, .. } | Request::GetChildren2 { path, .. } => {
                of(filter::changes_of(path).map_or(path, |it| it.0), |node| node.listing_length())
            }
            Request::GetAcl { path } => of(path, |node| access::encoded_length(node.acl())),
            Request::GetEphemerals { .. } => tree.ephemerals_length(reader.session_id),
            Request::MultiRead(reads) => {
                multi::length(&MultiReadLimits::default(), tree, reader, reads)
            }
            _ => 0,
        }
}

fn answer_unwatched(
    tree: &DataTree,
    reader: Reader<'_>,
    request: &Request<'_>,
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    match request {
        Request::GetAcl { path } => get_acl(tree, reader, path, out),
        Request::GetEphemerals { prefix_path } => {
            reader.check_reply_length(tree.ephemerals_length(reader.session_id))?;
            get_ephemerals(tree, reader.session_id, prefix_path, out);
            Ok(())
        }
        Request::GetAllChildrenNumber { path } => {
            readable(tree, reader, path)?;
            if !reader.rights.may_count_below(tree, path) {
                return Err(ErrorCode::NoAuth.into());
            }
            let number = tree.all_children_number(path).ok_or(ErrorCode::NoNode)?;
            out.put_i32(number as i32);
            Ok(())
        }
        Request::WhoAmI => {
            let (identities, is_host) = (reader.rights.identities(), reader.rights.is_host());
            out.put_i32(identities.len() as i32 + i32::from(is_host));
            for identity in identities {
                put_ustring(out, &identity.scheme);
                put_ustring(out, access::user_name(identity));
            }
            if is_host {
                put_ustring(out, rule::GROUP_SCHEME);
                put_ustring(out, rule::ALL);
            }
            Ok(())
        }
        Request::Sync { path } => {
            put_ustring(out, path);
            Ok(())
        }
        Request::Ping => Ok(()),
        _ => Err(ErrorCode::Unimplemented.into()),
    }
}

/// Returns a znode after checking that it exists and then that the client may read it.
fn readable<'t>(
    tree: &'t DataTree,
    reader: Reader<'_>,
    path: &str,
) -> Result<NodeRef<'t>, ReadError> {
    Ok(reader.rights.may_read(tree, reader.session_id, path)?.ok_or(ErrorCode::NoNode)?)
}

fn exists(
    tree: &DataTree,
    reader: Reader<'_>,
    path: &str,
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    if path.contains('\0') {
        return Err(ErrorCode::BadArguments.into());
    }
    readable(tree, reader, path)?.stat().encode(out);
    Ok(())
}

fn get_data(node: NodeRef<'_>, reader: Reader<'_>, out: &mut BytesMut) -> Result<(), ReadError> {
    reader.check_reply_length(node.data().map_or(0, <[u8]>::len))?;
    put_buffer(out, node.data());
    node.stat().encode(out);
    Ok(())
}

fn get_children(
    node: NodeRef<'_>,
    filter: Option<QueueFilter<'_>>,
    reader: Reader<'_>,
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    reader.check_reply_length(node.listing_length())?;
    match filter {
        // This listing differs between clients, so it must not be cached.
        Some(_) => put_names(node.child_nodes(), filter, out),
        None => node.put_listing(out),
    }
    Ok(())
}

/// Answers the request for [`filter::changes_path`], with no more work than a listing at once.
fn get_changed_children(
    tree: &DataTree,
    reader: Reader<'_>,
    (directory, since): (&str, Zxid),
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    let node = readable(tree, reader, directory)?;
    if SMALL_LENGTH + node.listing_length() > LISTED_AT_ONCE_MAX {
        return Err(ErrorCode::ThrottledOp.into());
    }
    reader.check_reply_length(node.listing_length())?;
    let mut checked = access::CheckedLists::default();
    let changed = node.child_nodes().filter(|child| {
        let Stat { mzxid, pzxid, .. } = child.stat();
        mzxid.max(pzxid) > since || !checked.has(reader.rights, Permissions::READ, child.acl())
    });
    put_names(changed, reader.rights.queue_filter(tree, directory), out);
    Stat::default().encode(out);
    Ok(())
}

fn put_names<'t>(
    children: impl Iterator<Item = NodeRef<'t>>,
    filter: Option<QueueFilter<'_>>,
    out: &mut BytesMut,
) {
    let is_shown = |name: &&[u8]| filter.is_none_or(|filter| filter.shows(name));
    let names: Vec<_> = children.map(NodeRef::name_bytes).filter(is_shown).collect();
    out.put_i32(names.len() as i32);
    for name in names {
        put_buffer(out, Some(name));
    }
}

fn get_acl(
    tree: &DataTree,
    reader: Reader<'_>,
    path: &str,
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    let node =
        reader.rights.may_read_acl(tree, reader.session_id, path)?.ok_or(ErrorCode::NoNode)?;
    reader.check_reply_length(access::encoded_length(node.acl()))?;
    if reader.rights.may_see_hashes(node.acl()) {
        put_acl_list(out, node.acl());
    } else {
        put_acl_list(out, &Acl::without_hashes(node.acl()));
    }
    node.stat().encode(out);
    Ok(())
}

fn get_ephemerals(tree: &DataTree, session_id: SessionId, prefix: &str, out: &mut BytesMut) {
    let all = matches!(prefix.trim(), "" | "/");
    let start = out.len();
    out.put_i32(0);
    let mut count = 0_i32;
    for path in tree.ephemerals(session_id) {
        if all || path.starts_with(prefix) {
            put_ustring(out, &path);
            count += 1;
        }
    }
    out[start..start + 4].copy_from_slice(&count.to_be_bytes());
}
