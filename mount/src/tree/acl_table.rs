//! Keeps the mount's ACLs in Apache ZooKeeper's table of ACLs.
//!
//! ZooKeeper keeps a table of the ACLs in use, and writes it into a snapshot before the znodes. An
//! ACL that comes into use while the znodes are written is missing from that table, and the server
//! may then fail to load the snapshot (ZOOKEEPER-4689 and 4846). An empty znode, a *pin*, keeps
//! each recurring ACL in use.
//!
//! A pin that anyone may read is persistent. Any other pin is ephemeral, since an unreadable znode
//! makes the recursive listings of other clients fail. ACLs that contain times or extended
//! attributes do not recur, and get no pin.

pub(crate) mod holder_names;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_wire::ErrorCode::{InvalidAcl, NodeExists, NotReadOnly, ThrottledOp};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, Permissions, Request, SessionId};

use super::{PendingReply, Tree};
use crate::kernel::mutex::Mutex;

/// The maximum number of ACLs that one session pins, each with an empty znode.
const PINS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Pins {
    requested: Mutex<Requested>,
    has_warned: AtomicBool,
}

/// The ACLs that a session has asked to pin in Apache ZooKeeper's ACL table.
#[derive(Default)]
struct Requested {
    session: SessionId,
    acls: BTreeSet<Vec<Acl>>,
}

impl Pins {
    /// Records the use of an ACL. Returns whether to create a znode that pins it in Apache
    /// ZooKeeper's ACL table.
    fn add(&self, session: SessionId, acl: &[Acl]) -> bool {
        let mut requested = self.requested.lock();
        if requested.session != session {
            *requested = Requested { session, acls: BTreeSet::new() };
        }
        if requested.acls.contains(acl) {
            return false;
        } else if Metadata::of(acl).is_unique() {
            self.warn(acl, "a file has times, extended attributes or the mark of an open file");
        } else if requested.acls.len() >= PINS_MAX {
            self.warn(acl, "files have too many different modes and owners");
        } else {
            return requested.acls.insert(acl.to_vec());
        }
        false
    }

    fn warn(&self, acl: &[Acl], reason: &str) {
        if acl.iter().any(znodefs_file_view::metadata::is_entry)
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                reason,
                "stored metadata makes new ACLs: Apache ZooKeeper may fail to load a snapshot that it \
                 writes meanwhile (ZOOKEEPER-4689; mount with -o nometadata; logged once)"
            );
        }
    }
}

impl Tree {
    /// Calls `send`. On Apache ZooKeeper, first creates an empty znode for each new ACL of the
    /// request, which pins it in the server's ACL table. The requests are pipelined.
    pub(super) fn with_pins(
        &self,
        request: &Request<'_>,
        send: impl FnOnce() -> PendingReply,
    ) -> PendingReply {
        if !self.service.is_apache() {
            return send();
        }
        let session = self.live_session();
        let new = acls_of(request).filter(|acl| self.shared.pins.add(session, acl));
        let pins: Vec<_> = new.map(|acl| (acl.to_vec(), self.pin_acl(session, acl))).collect();
        let reply = send();
        let shared = self.shared.clone();
        if pins.is_empty() {
            return reply;
        }
        Box::pin(async move {
            for (acl, pinned) in pins {
                let Err(error) = pinned.await else { continue };
                match error.code() {
                    Some(NodeExists | InvalidAcl) => {}
                    None | Some(NotReadOnly | ThrottledOp) => {
                        // The failure is temporary: the next use of this ACL tries again.
                        shared.pins.requested.lock().acls.remove(&acl);
                    }
                    Some(_) => shared.pins.warn(&acl, &error.to_string()),
                }
            }
            reply.await
        })
    }

    /// Creates an empty znode that keeps an ACL in use. If anyone may read it, it is persistent, so
    /// that the ACL stays in use between runs of the mount. Otherwise it is ephemeral: it would
    /// stop tools that walk the tree, and the scheme `auth` depends on the session.
    fn pin_acl(&self, session: SessionId, acl: &[Acl]) -> PendingReply {
        let text: String = acl.iter().map(|entry| format!("{entry},")).collect();
        let hash = crc32c::crc32c(text.as_bytes());
        let is_public = acl.iter().all(|entry| entry.scheme != "auth")
            && acl.iter().any(|entry| {
                entry.scheme == "world" && entry.permissions.intersects(Permissions::READ)
            });
        let (path, mode) = if is_public {
            (format!("{MARKER_PREFIX}acl-{hash:08x}"), CreateMode::Persistent)
        } else {
            (format!("{MARKER_PREFIX}{:x}-acl-{hash:08x}", session.0), CreateMode::Ephemeral)
        };
        let create = CreateRequest::new(&path, Some(Vec::new().into()), acl.to_vec(), mode, 0);
        self.service.submit_absolute(&Request::Create(create))
    }
}

fn acls_of<'a>(request: &'a Request<'a>) -> impl Iterator<Item = &'a [Acl]> {
    let operations = match request {
        Request::Multi(operations) => operations,
        single => std::slice::from_ref(single),
    };
    operations.iter().filter_map(|operation| match operation {
        Request::Create(CreateRequest { acl, .. }) | Request::SetAcl { acl, .. } => Some(&acl[..]),
        _ => None,
    })
}
