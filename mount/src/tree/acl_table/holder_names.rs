//! Publishes `HOST:PID:PROGRAM` of lock holders on Apache ZooKeeper, where a lock's ACL
//! [must not be unique](super) and so cannot store the name. Each name is a separate ephemeral
//! znode. When the mount takes a lock, it deletes the names of its locks that have ended. The names
//! are only informational, so no call waits for one to be stored, or fails if it cannot be.

use znodefs_client::Operations;
use znodefs_file_view::metadata::{HOLDER_ELSEWHERE, holder, holder_path};
use znodefs_mount_core::znode::Znode;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, Permissions, Request, Zxid};

use crate::kernel::mutex::{Mutex, order};
use crate::tree::{NO_WATCH, Tree};

/// The paths and czxids of the locks whose holders this process has named.
#[derive(Default)]
pub(in crate::tree) struct Named(Mutex<Vec<(String, Zxid)>, order::HolderNames>);

impl Tree {
    /// Stores the name of a new lock's holder in an ephemeral znode, and deletes such znodes of
    /// locks that have ended.
    pub(crate) fn publish_holder_name(
        &self,
        lock_path: String,
        lock_czxid: Zxid,
        name: &str,
        is_held: impl Fn(&str) -> bool,
    ) {
        let root = self.at_real_root();
        let path = holder_path(lock_czxid);
        let acl = vec![Acl::world(Permissions::READ)];
        let data = Some(name.to_owned().into());
        let create = CreateRequest::new(&path, data, acl, CreateMode::Ephemeral, 0);
        // A request is executed even if its future is dropped.
        drop(root.submit(&Request::Create(create)));

        let mut named = self.shared.named.0.lock();
        for (_, czxid) in named.extract_if(.., |(path, _)| *path == lock_path || !is_held(path)) {
            drop(root.delete(&holder_path(czxid), None));
        }
        named.push((lock_path, lock_czxid));
    }

    /// Returns `HOST:PID:PROGRAM` of the holder of a lock, on any server.
    pub(crate) async fn holder_name(&self, lock: &Znode) -> Option<String> {
        let stored = holder(&lock.acl)?;
        if stored != HOLDER_ELSEWHERE {
            return Some(stored);
        }
        let (data, _) =
            self.at_real_root().get_data(&holder_path(lock.stat.czxid), NO_WATCH).await.ok()?;
        Some(String::from_utf8_lossy(&data?).into_owned())
    }
}
