//! Creates and deletes lock directories: container znodes that are held through an ephemeral child.
//! [`znodefs_client::recipe::lock_directory`] describes and recognizes them.

use std::slice::from_ref;

use znodefs_client::Operations;
use znodefs_client::recipe::lock_directory::{
    HOLDER, VERSION, is_lock_directory, may_be_lock_directory,
};
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::ErrorCode::{BadVersion, NoAuth, NoNode, NodeExists, NotEmpty};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, Request, Stat, Zxid, path};

use super::change::is_unknown_outcome;
use super::{NO_WATCH, Target, Tree};
use crate::failure::{Result, Unless};

/// The maximum number of children among which `rmdir` looks for abandoned lock directories.
const ABANDONED_MAX: i32 = 1024;

impl Tree {
    pub(crate) async fn is_lock_directory(&self, path: &str, znode: &Znode) -> Result<bool> {
        Ok(is_lock_directory(self, path, &znode.stat, Some(&znode.acl)).await?)
    }

    /// Creates a lock directory, and returns its stat; `None` if the name is taken.
    pub(crate) async fn create_lock_directory(
        &self,
        parent: &Target,
        path: &str,
        acl: &[Acl],
    ) -> Result<Option<Stat>> {
        let holder = path::join(path, HOLDER);
        let create =
            |path, acl, mode| Request::Create(CreateRequest::new(path, None, acl, mode, 0));
        let operations = [
            create(path, acl.to_vec(), CreateMode::Container),
            Request::SetData { path, data: None, version: 0 },
            create(&holder, Metadata::without(acl), CreateMode::Ephemeral),
        ];
        let created = async {
            let session = self.session_id();
            let before = self.service.last_zxid();
            let send = || async { self.multi(operations.to_vec()).await.map(drop) };
            let check = || async {
                let is_sequential = false;
                Result::<_>::Ok(
                    self.find_own(&holder, is_sequential, session, before).await?.map(drop),
                )
            };
            match self.once(&operations, from_ref(parent)).await {
                Ok(Some(applied)) => {
                    let stat = applied.created_persistent();
                    return Ok(Stat { version: VERSION, cversion: 1, num_children: 1, ..stat });
                }
                Err(failure) if !is_unknown_outcome(&failure) => return Err(failure),
                // The outcome was unknown, but our session owns the holder.
                Err(_) if check().await?.is_some() => {}
                _ => {
                    let (result, _) = self.resolve(from_ref(parent), send, check).await;
                    result?;
                }
            }
            Result::<Stat>::Ok(self.stat(path, NO_WATCH).await?)
        };
        created.await.unless(NodeExists)
    }

    /// Deletes a lock directory if its holder is gone, since the servers do that only once a
    /// minute. Returns whether the name is free. This cannot hit the next holder's directory, which
    /// is not empty. `witnessed` is the czxid of a directory whose holder a server has reported as
    /// deleted.
    pub(crate) async fn reap(&self, path: &str, witnessed: Option<Zxid>) -> Result<bool> {
        let Some(stat) = self.probe(path).await? else { return Ok(true) };
        let is_abandoned = may_be_lock_directory(&stat)
            && stat.num_children == 0
            && (witnessed == Some(stat.czxid)
                || is_lock_directory(self, path, &stat, None).await?);
        if !is_abandoned {
            // Another mount may have deleted the lock directory since its stat was read.
            return Ok(may_be_lock_directory(&stat) && self.probe(path).await?.is_none());
        }
        let (tree, path) = self.as_remote(path);
        match tree.remove(&[Target::new(path, &stat)], Some(VERSION)).await.unless(NoNode) {
            Err(failure) if matches!(failure.code(), Some(NotEmpty | BadVersion | NoAuth)) => {
                Ok(false)
            }
            deleted => deleted.map(|_| true),
        }
    }

    /// Deletes a directory's children, up to the first that is not a lock directory whose holder is
    /// gone. Returns whether all were deleted.
    pub(crate) async fn reap_children(&self, path: &str, stat: &Stat) -> Result<bool> {
        if stat.num_children > ABANDONED_MAX {
            return Ok(false);
        }
        let Some((names, _)) = self.get_children(path, NO_WATCH).await.unless(NoAuth)? else {
            return Ok(false);
        };
        for name in names {
            if !self.reap(&path::join(path, &name), None).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Tree::remove`], for a lock directory together with these children.
    pub(crate) async fn remove_lock_directory(
        &self,
        targets: &[Target],
        names: &[String],
    ) -> Result<()> {
        let path = &*targets[0].path;
        let children: Vec<_> = names.iter().map(|name| path::join(path, name)).collect();
        let deletions = children.iter().map(|path| Request::Delete { path, version: -1 });
        let operations = deletions.chain([Request::Delete { path, version: VERSION }]);
        self.remove_with(targets, operations.collect()).await
    }
}
