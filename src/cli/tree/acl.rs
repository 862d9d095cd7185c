//! The ACLs of subtrees: changes them, and recognizes those that a server has masked.

pub mod edit;

use std::collections::BTreeMap;

use znodefs_client::{Client, Error, Operations};
pub use znodefs_common::subtree::is_masked;
use znodefs_file_view::metadata;
use znodefs_wire::{Acl, ErrorCode, Stat};

use super::walk::TreeWalk;
use super::{if_exists, is_reserved, pipeline};

/// Replaces the ACL of a znode, if it has this `version`. Keeps the metadata of mounts.
pub async fn set(
    client: &Client,
    path: &str,
    acl: &[Acl],
    version: Option<i32>,
) -> Result<(), Error> {
    loop {
        drop(client.sync(path));
        let (old, stat) = client.get_acl(path).await?;
        let acl = metadata::keeping(acl, &old, &stat);
        match client.set_acl(path, acl, version.or(Some(stat.aversion))).await {
            Err(error) if version.is_none() && error.code() == Some(ErrorCode::BadVersion) => {}
            result => return result.map(drop),
        }
    }
}

/// A znode with the error of a request for it.
pub type PathError = (String, Error);

/// The ACL and stat of a znode.
pub struct Found {
    pub path: String,
    pub acl: Vec<Acl>,
    pub stat: Stat,
}

/// Reads and changes many ACLs. Continues after znodes that the servers refuse.
pub struct AclBatch<'a> {
    client: &'a Client,
    pub refused: BTreeMap<String, Error>,
}

impl AclBatch<'_> {
    pub fn new(client: &Client) -> AclBatch<'_> {
        AclBatch { client, refused: BTreeMap::new() }
    }

    fn note(&mut self, path: String, error: Error) -> Result<(), PathError> {
        if error.code() != Some(ErrorCode::NoAuth) {
            return Err((path, error));
        }
        self.refused.insert(path, error);
        Ok(())
    }

    /// Reads `top` and all its descendants except the servers' own, in depth-first order.
    pub async fn read_subtree(&mut self, top: &str) -> Result<Vec<Found>, PathError> {
        let client = self.client;
        drop(client.sync(top));
        let mut walk = TreeWalk::new(client, top).only(|path| !is_reserved(client, top, path));
        let mut paths = Vec::new();
        loop {
            match walk.next().await {
                Ok(Some(visit)) => paths.push(visit.path),
                Ok(None) => return self.read(paths).await,
                Err((path, error)) => {
                    // The permission ADMIN does not need READ.
                    paths.push(path.clone());
                    self.note(path, error)?;
                }
            }
        }
    }

    async fn read(&mut self, paths: Vec<String>) -> Result<Vec<Found>, PathError> {
        let client = self.client;
        let mut all = Vec::new();
        let read = |path: &String| client.get_acl(path);
        pipeline(paths, read, |path, reply| match if_exists(reply) {
            Ok(found) => {
                all.extend(found.map(|(acl, stat)| Found { path, acl, stat }));
                Ok(())
            }
            Err(error) => self.note(path, error),
        })
        .await?;
        Ok(all)
    }

    /// Sets the ACLs that `change` returns, with the metadata of mounts. Asks again for a znode whose
    /// ACL another client has changed meanwhile.
    pub async fn write(
        &mut self,
        mut znodes: Vec<Found>,
        mut change: impl FnMut(&Found) -> Option<Vec<Acl>>,
        mut progress: impl FnMut(),
    ) -> Result<(), PathError> {
        let client = self.client;
        let set = |(new, old): &(Vec<Acl>, Found)| {
            let acl = metadata::keeping(new, &old.acl, &old.stat);
            client.set_acl(&old.path, acl, Some(old.stat.aversion))
        };
        while !znodes.is_empty() {
            // Children come first, so that an interrupted run still finds them.
            let changes = znodes.into_iter().rev().filter_map(|old| Some((change(&old)?, old)));
            let mut outdated = Vec::new();
            pipeline(changes, set, |(_, Found { path, .. }), reply| {
                match if_exists(reply) {
                    Ok(_) => progress(),
                    Err(error) if error.code() == Some(ErrorCode::BadVersion) => {
                        outdated.push(path)
                    }
                    Err(error) => self.note(path, error)?,
                }
                Ok(())
            })
            .await?;
            znodes = self.read(outdated).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_of_a_mount_is_not_a_masked_hash() {
        let is_masked = |text| is_masked(&Acl::parse_list(text).unwrap());
        assert!(!is_masked("world:anyone:r,digest:znodefs;mode=120777:x:,digest:a:hash=:a"));
        assert!(is_masked("world:anyone:r,digest:alice:x:cdrwa"));
        assert!(is_masked("digest:alice:x:"));
        assert!(is_masked("digest:znodefs;:x:r"));
    }
}
