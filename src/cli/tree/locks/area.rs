//! Creates lock areas, in which mounts treat `mkdir` and other exclusive creations as locks.

use znodefs_client::recipe::lock::create_parents;
use znodefs_client::{Client, Error, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::ErrorCode;

use super::place::{Found, Usage};
use crate::cli::failure::Failure;

/// Makes a directory an area, and creates it and its parents if they are missing.
pub async fn create(client: &Client, path: &str) -> Result<(), Failure> {
    let failed = |error: Error| Failure::operation(path, error, |_| None);
    let refused = |what| Failure::failed(format!("{path}: cannot be a lock area: {what}"));
    loop {
        let mut nearest = None;
        for znode in crate::cli::tree::ancestry(path) {
            if let Some(found) = Found::read(client, znode).await.map_err(failed)? {
                nearest = Some((znode, found));
                break;
            }
        }
        match nearest.as_ref().map(|(znode, found)| (*znode, found, found.usage())) {
            Some((znode, _, Usage::Lock)) => {
                return Err(refused(format!("{znode} is a lock (remove it first)")));
            }
            Some((znode, _, Usage::File)) if znode == path => {
                return Err(refused("it is a file (choose a directory)".into()));
            }
            Some((znode, Found { acl, stat, .. }, _)) if znode == path => {
                if metadata::is_lock_area(acl) {
                    return Ok(());
                }
                let marked = metadata::as_lock_area(acl, stat);
                match client.set_acl(path, marked, Some(stat.aversion)).await {
                    Err(error) if error.code() == Some(ErrorCode::BadVersion) => {}
                    result => return result.map(drop).map_err(failed),
                }
            }
            _ => create_parents(client, path).await.map_err(failed)?,
        }
    }
}
