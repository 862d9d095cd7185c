//! Asks the servers whether a znode is a [lock directory](crate::wire::lock::directory).

pub use crate::wire::lock::directory::{HOLDER, MARK, VERSION, is_marked, may_be_lock_directory};
use crate::{Acl, Error, ErrorCode, Operations, Stat, path};

/// Returns whether a znode is a lock directory, held or not. Requests its ACL unless it is given,
/// and its [`HOLDER`], but only if [`may_be_lock_directory`] accepts its stat.
pub async fn is_lock_directory(
    service: &impl Operations,
    znode: &str,
    stat: &Stat,
    acl: Option<&[Acl]>,
) -> Result<bool, Error> {
    if !may_be_lock_directory(stat) {
        return Ok(false);
    }
    let has_mark = match acl {
        Some(acl) => is_marked(stat, acl),
        None => match service.get_acl(znode).await {
            Ok((acl, now)) => is_marked(&now, &acl),
            Err(error) if matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {
                false
            }
            Err(error) => return Err(error),
        },
    };
    if has_mark || stat.num_children == 0 {
        return Ok(has_mark);
    }
    match service.exists(&path::join(znode, HOLDER), false).await {
        // The holder exists, and its ACL hides it.
        Err(error) if error.code() == Some(ErrorCode::NoAuth) => Ok(true),
        holder => Ok(holder?.is_some_and(|holder| holder.czxid == stat.czxid)),
    }
}
