//! Lock directories, which hold files and end with their holder. Ephemeral znodes cannot have
//! children, so such a directory is a container whose children are all ephemeral. A hidden one
//! keeps it from being empty while it is held.

use std::future::ready;

use znodefs::ErrorCode::{NoNode, NodeExists, NotEmpty};
use znodefs::client::Operations;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Stat, path};

use super::Tree;
use super::change::resolve;
use crate::failure::{Result, Unless};
use crate::naming::HOLDER;

/// The protocol does not show that a znode is a container. So the transaction that creates a lock
/// directory also sets its data, which gives it this version.
const VERSION: i32 = 1;

pub(crate) fn is_lock_directory(stat: &Stat) -> bool {
    stat.version == VERSION
        && stat.mzxid == stat.czxid
        && stat.data_length == 0
        && stat.cversion > 0
}

/// Returns whether the holder of a lock directory is gone.
pub(crate) fn is_abandoned(stat: &Stat) -> bool {
    is_lock_directory(stat) && stat.num_children == 0
}

impl Tree {
    /// Creates a lock directory, and returns its stat; `None` if the name is taken.
    pub(crate) async fn create_lock_directory(
        &self,
        path: &str,
        acl: &[Acl],
    ) -> Result<Option<Stat>> {
        let holder = path::join(path, HOLDER);
        let create =
            |path, mode| Request::Create(CreateRequest::new(path, None, acl.to_vec(), mode, 0));
        let operations = [
            create(path, CreateMode::Container),
            Request::SetData { path, data: None, version: 0 },
            create(&holder, CreateMode::Ephemeral),
        ];
        loop {
            let created = async {
                if let Some(applied) = self.once(&operations).await? {
                    let stat = applied.created(false);
                    return Ok(Stat { version: VERSION, cversion: 1, num_children: 1, ..stat });
                }
                let (session, before) = (self.session_id(), self.service.last_zxid());
                let send = || async { self.multi(operations.to_vec()).await.map(drop) };
                let check = |_| async {
                    Ok(self.find_own(&holder, false, session, before).await?.map(drop))
                };
                resolve(self, send, check).await.0?;
                Result::<Stat>::Ok(self.stat(path, false).await?)
            };
            match created.await.unless(NodeExists)? {
                None if self.reap(path).await? => {}
                stat => return Ok(stat),
            }
        }
    }

    /// Deletes a lock directory if its holder is gone, which the servers only do once a minute.
    /// Returns whether the name is free. The next holder's directory is safe, as it is not empty.
    pub(crate) async fn reap(&self, path: &str) -> Result<bool> {
        match self.probe(path).await? {
            Some(stat) if is_abandoned(&stat) => {
                let (tree, path) = self.as_remote(path);
                let send = || tree.delete(&path, Some(VERSION));
                let deleted = resolve(self, send, |_| ready(Ok(None))).await.0;
                Ok(deleted.unless(NoNode).unless(NotEmpty)?.is_some())
            }
            found => Ok(found.is_none()),
        }
    }

    /// Deletes a lock directory together with these children.
    pub(crate) async fn remove_lock_directory(&self, path: &str, names: &[String]) -> Result<()> {
        let children: Vec<_> = names.iter().map(|name| path::join(path, name)).collect();
        let deletions = children.iter().map(|path| Request::Delete { path, version: -1 });
        let operations = deletions.chain([Request::Delete { path, version: VERSION }]);
        self.remove_with(path, operations.collect()).await
    }
}
