//! Recursive creation and deletion.

use super::subtree::remove::remove_subtree;
use crate::{Acl, Client, CreateMode, Error, ErrorCode, Operations, if_exists, path};

impl Client {
    /// Creates a persistent znode and its ancestors where they are missing, like `mkdir -p`. The new
    /// ones get `acl` and null data, so mounts show them as directories.
    ///
    /// It is not atomic. If the future is dropped, or fails as at the end of the session, the znodes
    /// created so far stay. It is safe to repeat.
    pub async fn create_all(&self, path: &str, acl: Vec<Acl>) -> Result<(), Error> {
        // Creating an existing znode would need a permission in its parent, so look first.
        let mut missing = Vec::new();
        let synced = self.sync(path);
        for znode in std::iter::successors(Some(path), |znode| path::parent(znode)) {
            match self.exists(znode, false).await {
                Ok(None) => missing.push(znode),
                Err(error) if error.code() != Some(ErrorCode::NoAuth) => return Err(error),
                _ => break,
            }
        }
        synced.await?;

        for znode in missing.into_iter().rev() {
            match self.create(znode, None, acl.clone(), CreateMode::Persistent).await {
                Err(error) if error.code() != Some(ErrorCode::NodeExists) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes a znode and its descendants, like `znode rm -rf`. A missing znode is not an error.
    ///
    /// It is not atomic. If the future is dropped, or fails as at the end of the session, a part of
    /// the subtree stays. It is safe to repeat.
    pub async fn delete_all(&self, path: &str) -> Result<(), Error> {
        if path == "/" {
            // The servers protect only the real root, not a chroot.
            let reason = "the root cannot be deleted";
            return Err(path::PathError { path: path.into(), reason }.into());
        }
        let removed = remove_subtree(self, path, |_, _| {}).await;
        if_exists(removed.map_err(|(_, error)| error)).map(drop)
    }
}
