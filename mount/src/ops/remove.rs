//! Removing files and directories: `UNLINK` and `RMDIR`. A removed file remains usable while a
//! program holds it. Servers cannot store it, so the cache keeps its content.

use std::ffi::OsStr;

use bytes::Bytes;
use fuser::Errno;
use znodefs::client::Operations;
use znodefs::{ErrorCode, path};

use super::Filesystem;
use super::lookup::{directory_to_change, settled_znode};
use crate::cache::Inode;
use crate::caller::Caller;
use crate::failure::{Failure, Result, Unless, require};
use crate::naming::{self, FileName};

/// Deletes a file's znode, or sets the data of a directory to null for `@data`.
pub(crate) async fn unlink(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (u64, &OsStr),
) -> Result<()> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let path = match naming::parse(name, directory.is_root()).map_err(Errno::from)? {
        FileName::Znode(znode_name) => Some(path::join(&directory.path, &znode_name)),
        FileName::Data => None,
        FileName::AsDirectory(_) | FileName::Status => return Err(Errno::EISDIR.into()),
        FileName::Creation(..) => return Err(Errno::ENOENT.into()),
    };
    let name = (parent, &*name.to_string_lossy());
    settled_znode(fs, name).await;
    let saved = save_content(fs, name);
    match path {
        // The znode may have got children since it was looked up.
        Some(path) => {
            delete(fs, &path, None).await.unless(ErrorCode::NotEmpty)?.ok_or(Errno::EISDIR)?
        }
        None => {
            let content = fs.tree.replace_data(&directory.path, None).await.map_err(refusal)?;
            fs.cache.lock().inodes.note_content(parent, &content);
        }
    }
    saved.await;
    remove_name(fs, name);
    Ok(())
}

/// Deletes a znode without children and data.
pub(crate) async fn rmdir(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (u64, &OsStr),
) -> Result<()> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let path = match naming::parse(name, directory.is_root()).map_err(Errno::from)? {
        FileName::Znode(name) | FileName::AsDirectory(name) => path::join(&directory.path, &name),
        FileName::Data => return Err(Errno::ENOTDIR.into()),
        FileName::Status => return Err(Errno::EPERM.into()),
        FileName::Creation(..) => return Err(Errno::ENOENT.into()),
    };
    let name = (parent, &*name.to_string_lossy());
    // Try the last known state first. The server checks for children.
    let known = settled_znode(fs, name).await.filter(|znode| znode.stat.data_length == 0);
    let mut deleted = match known {
        Some(known) => delete(fs, &path, Some(known.stat.version)).await.map(Some),
        None => Ok(None),
    };
    // For a directory with entries, ENOTEMPTY takes precedence over the server's other errors.
    let is_rejected =
        |failure: &Failure| failure.code().is_some() || failure.errno() == Errno::EPERM;
    if deleted.as_ref().is_err_and(is_rejected) {
        deleted = Ok(None);
    }
    while deleted?.is_none() {
        let stat = fs.tree.stat(&path, false).await?;
        // A directory's data is one of its entries.
        require(stat.num_children == 0 && stat.data_length == 0, Errno::ENOTEMPTY)?;
        deleted = delete(fs, &path, Some(stat.version)).await.unless(ErrorCode::BadVersion);
    }
    remove_name(fs, name);
    Ok(())
}

async fn delete(fs: &Filesystem, path: &str, version: Option<i32>) -> Result<()> {
    let asked = fs.cache.moment();
    fs.tree.remove(path, version).await.map_err(refusal)?;
    fs.cache.lock().note_absent(asked, path);
    Ok(())
}

/// ZooKeeper's own znodes cannot be removed.
fn refusal(failure: Failure) -> Failure {
    if failure.code() == Some(ErrorCode::BadArguments) { Errno::EPERM.into() } else { failure }
}

fn remove_name(fs: &Filesystem, (parent, name): (u64, &str)) {
    let unlinked = fs.cache.lock().inodes.unlink(parent, name);
    fs.committer.detach(unlinked);
}

/// Requests the content of a file that is about to be removed. Await the result after the removal,
/// which keeps it for the programs that hold the file.
pub(super) fn save_content<'a>(
    fs: &'a Filesystem,
    (parent, name): (u64, &str),
) -> impl Future<Output = ()> + use<'a> {
    let inode = fs.cache.find(parent, name).filter(|inode| !inode.view.is_directory());
    let request = |inode: Inode| {
        let known = fs.cache.lock().known_value(&inode, false).map(|known| known.data);
        let known = known.or((inode.length() == 0).then_some(Some(Bytes::new())));
        (known.ok_or_else(|| fs.tree.get_data(&inode.path, false)), inode)
    };
    let requested = inode.map(request);
    async move {
        let Some((content, inode)) = requested else { return };
        let data = match content {
            Ok(data) => data,
            Err(asked) => {
                // Without an answer there is nothing to keep.
                let Ok((data, _)) = asked.await else { return };
                data
            }
        };
        fs.cache.lock().keep_removed(&inode, data.unwrap_or_default());
    }
}
