//! Renames from and to `@data`, which is how `sed -i` and editors replace that file. The
//! directory's znode stays, and only its data moves.

use fuser::Errno;
use znodefs_mount_core::files::expiring::NewFile;
use znodefs_mount_core::naming::DATA;
use znodefs_mount_core::rename::{MovedZnode, RenameOperation, move_subtree};
use znodefs_mount_core::znode::Shape;

use super::RenameKind;
use super::name::Name;
use super::plan::{check_copyable, conditions_of, renamer};
use crate::failure::{Attempt, Result, require};
use crate::ops::Filesystem;
use crate::ops::names::ttl;
use crate::ops::remove::save_content;
use crate::tree::Target;

/// Makes one attempt at a rename from or to `@data`.
pub(super) async fn try_move(
    fs: &Filesystem,
    from: &Name,
    to: &Name,
    kind: RenameKind,
) -> Result<Attempt> {
    let shape = if from.shown == DATA {
        Shape::File
    } else {
        let (_, shape) = from.fetch(fs).await?.ok_or(Errno::ENOENT)?;
        shape
    };
    require(shape == Shape::File, Errno::EXDEV)?;
    let Attempt::Done(mut sources) = from.read(fs, shape).await? else { return Ok(Attempt::Retry) };
    to.confine(fs, &mut sources).await?;
    let source = &sources[0];
    require(source.data.is_some(), Errno::ENOENT)?;

    let path = to.path.clone();
    let data = source.data.clone();
    let mut found = None;
    let mut operations = match to.fetch(fs).await? {
        Some((mut target, shape)) => {
            let exists = to.shown != DATA || fs.tree.has_data(&path, &mut target).await?;
            require(!exists || kind != RenameKind::NoReplace, Errno::EEXIST)?;
            require(to.shown == DATA || !shape.is_directory(), Errno::EISDIR)?;
            require(to.shown == DATA || shape == Shape::File, Errno::EXDEV)?;
            found = Some(target.stat);
            vec![RenameOperation::Set { path, data, version: target.stat.version }]
        }
        None => {
            require(to.shown != DATA, Errno::ENOENT)?;
            // The data of a directory takes no TTL along, not even that of a heartbeat.
            if ttl::new_file(fs, &fs.cache.inode(to.parent)?, &path) != NewFile::Permanent {
                return Err(ttl::refusal(&path));
            }
            let file = [MovedZnode {
                stat: znodefs_wire::Stat { num_children: 0, ..source.stat },
                ..source.clone()
            }];
            let mut operations =
                check_copyable(move_subtree(&file, &path, None, renamer(fs)), &file)?;
            // Keep only the creation. The operation for the source is added below.
            operations.truncate(1);
            operations
        }
    };

    let path = from.path.clone();
    let version = source.stat.version;
    operations.push(if from.shown == DATA {
        RenameOperation::Set { path, data: None, version }
    } else {
        RenameOperation::Delete { path, version }
    });

    let conditions =
        conditions_of([from, to], &sources, found.map(|stat| Target::new(&*to.path, &stat)));
    let keep_old_value = save_content(fs, to.dentry());
    if fs.tree.rename(&operations, &conditions, None).await? == Attempt::Retry {
        return Ok(Attempt::Retry);
    }

    keep_old_value.await;
    fs.cache.lock().drop_outdated_target(to.dentry(), found);
    let old = fs.cache.lock().unlinked(to.dentry());
    fs.committer.detach(old);
    // The kernel gives the new dentry to the source's inode, which belongs to another znode, so
    // expire it.
    let znode_remains = false;
    fs.cache.lock().drop_source(from.dentry(), to.dentry(), znode_remains);
    Ok(Attempt::Done(()))
}
