//! Names the holders of locks on Apache ZooKeeper, where an ACL [must not be unique](super).
//! Each name is an ephemeral znode, which remains until the mount takes a lock after that one has
//! ended. Names are only for people, so no call waits for one or fails with it.

use parking_lot::Mutex;
use znodefs::client::Operations;
use znodefs::metadata::{HOLDER_ELSEWHERE, holder, holder_path};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Permissions, Zxid};

use crate::tree::{Tree, Znode};

/// The paths and czxids of the locks whose holders this process has named.
#[derive(Default)]
pub(in crate::tree) struct Named(Mutex<Vec<(String, Zxid)>>);

impl Tree {
    /// Names the holder of a new lock, and deletes the names for paths that are not held.
    pub(crate) fn publish_holder_name(
        &self,
        lock: (String, Zxid),
        name: &str,
        is_held: impl Fn(&str) -> bool,
    ) {
        let root = self.at_real_root();
        let (path, acl) = (holder_path(lock.1), vec![Acl::world(Permissions::READ)]);
        let data = Some(name.to_owned().into());
        drop(root.submit(&Request::Create(CreateRequest::new(
            &path,
            data,
            acl,
            CreateMode::Ephemeral,
            0,
        ))));
        let mut named = self.shared.named.0.lock();
        for (_, czxid) in named.extract_if(.., |(path, _)| *path == lock.0 || !is_held(path)) {
            drop(root.delete(&holder_path(czxid), None));
        }
        named.push(lock);
    }

    /// Returns `HOST:PID:PROGRAM` of the holder of a lock, on any server.
    pub(crate) async fn holder_name(&self, lock: &Znode) -> Option<String> {
        let stored = holder(&lock.acl)?;
        if stored != HOLDER_ELSEWHERE {
            return Some(stored);
        }
        let (data, _) =
            self.at_real_root().get_data(&holder_path(lock.stat.czxid), false).await.ok()?;
        Some(String::from_utf8_lossy(&data?).into_owned())
    }
}
