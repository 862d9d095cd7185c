//! Adds up what subtrees count towards the size of the tree.

use std::collections::BTreeMap;

use znodefs_client::Client;
use znodefs_common::subtree::absolute;
use znodefs_wire::stat::size;
use znodefs_wire::{ErrorCode, path};

use super::acl::PathError;
use super::ancestry;
use super::read::{TreeReader, Znode};

/// A znode with its descendants.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub bytes: u64,
    pub znodes: u64,
}

#[derive(Default)]
pub struct Sizes {
    /// By their paths.
    pub children: BTreeMap<String, Usage>,
    /// The znodes that are not counted, since the client may not read them.
    pub unreadable: Vec<String>,
}

/// Measures each child of `top`, without reading values.
pub async fn of_children(client: &Client, top: &str) -> Result<Sizes, PathError> {
    let mut reader = TreeReader::new(client, top, |_| true).data_only_of(|_| false);
    let mut sizes = Sizes::default();
    while let Some(read) = reader.next().await.transpose() {
        let Znode { path, acl, stat, .. } = match read {
            Err((path, error)) if error.code() == Some(ErrorCode::NoAuth) => {
                sizes.unreadable.push(path);
                continue;
            }
            read => read?,
        };
        if let Some(child) = ancestry(&path).find(|ancestor| path::parent(ancestor) == Some(top)) {
            let usage = sizes.children.entry(child.into()).or_default();
            usage.bytes +=
                size::of_znode(&absolute(client.chroot(), &path), stat.data_length, &acl);
            usage.znodes += 1;
        }
    }
    Ok(sizes)
}
