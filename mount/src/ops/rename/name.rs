//! The source or the target of a rename: reads its znodes, and drops its inode if that is outdated.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_client::recipe::lock_directory::is_lock_directory;
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::metadata::Dated;
use znodefs_mount_core::naming::FileName;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::rename::MovedZnode;
use znodefs_mount_core::znode::{Content, Shape, Znode};
use znodefs_wire::path;
use znodefs_wire::role::rule;

use super::RenameKind;
use crate::failure::{Attempt, Result, require};
use crate::ops::access::privacy::{AclChange, adapt_to_rename};
use crate::ops::lookup::settled_znode;
use crate::ops::{Filesystem, area};
use crate::tree::Target;

/// A name in a directory with the path of its znode.
pub(super) struct Name {
    pub parent: InodeNo,
    pub shown: String,
    pub path: String,
    pub directory: Target,
    /// In a move between directories, the ACLs of the directory that the file leaves and of the one
    /// that it enters.
    pub directory_acls: Option<AclChange>,
    /// Whether the servers have refused an ACL with metadata, so that the retry stores no inode
    /// numbers.
    pub omits_metadata: bool,
    /// The suffix of a target's name, which `path` lacks.
    pub suffix: Option<Suffix>,
}

impl Name {
    pub(super) fn new(directory: &Inode, name: &OsStr, znode_name: &str) -> Name {
        let path = path::join(&directory.path, znode_name);
        Name {
            parent: directory.number,
            shown: name.to_string_lossy().into_owned(),
            path,
            directory: Target::of(directory),
            directory_acls: None,
            omits_metadata: false,
            suffix: None,
        }
    }

    /// Returns the name for a parsed file name. Fails with `EXDEV` for a special name that no
    /// rename can create. mv(1) then copies the file, which creates the requested kind of znode.
    pub(super) fn parsed(
        directory: &Inode,
        name: &OsStr,
        parsed: &FileName,
        kind: RenameKind,
    ) -> Result<Name> {
        match parsed {
            FileName::Znode(znode_name) => Ok(Name::new(directory, name, znode_name)),
            FileName::Status => Err(Errno::EPERM.into()),
            _ if kind == RenameKind::Exchange => Err(Errno::EXDEV.into()),
            FileName::Data => {
                Ok(Name { path: directory.path.to_string(), ..Name::new(directory, name, "") })
            }
            FileName::Creation(znode_name, suffix) if is_supported(*suffix) => {
                Ok(Name { suffix: Some(*suffix), ..Name::new(directory, name, znode_name) })
            }
            _ => Err(Errno::EXDEV.into()),
        }
    }

    pub(super) fn dentry(&self) -> Dentry<'_> {
        Dentry::new(self.parent, &self.shown)
    }

    /// Reads the znode, and returns it with its shape.
    pub(super) async fn fetch(&self, fs: &Filesystem) -> Result<Option<(Znode, Shape)>> {
        let known = settled_znode(fs, self.dentry()).await;
        let Some(znode) = fs.reader.fetch_exactly(&self.path, known.as_ref()).await? else {
            return Ok(None);
        };
        area::check_change(fs, self.parent, &self.path, &znode).await?;
        let shape = fs.cache.inodes().shape_of(self.parent, &self.shown, &znode);
        Ok(Some((znode, shape)))
    }

    /// Returns the znode of this name's inode, or else the one at its path, with its file type.
    pub(super) async fn find(&self, fs: &Filesystem) -> Result<(Target, Shape)> {
        settled_znode(fs, self.dentry()).await;
        if let Some(held) = fs.cache.find(self.parent, &self.shown) {
            return Ok((Target::of(&held), held.shape));
        }
        let (znode, shape) = self.fetch(fs).await?.ok_or(Errno::ENOENT)?;
        Ok((Target::new(&*self.path, &znode.stat), shape))
    }

    /// Adapts the ACLs of moving znodes to this directory, which may be private. Fails for the top
    /// of an access rule, and for a lock directory that would stop being a lock.
    pub(super) async fn confine(&self, fs: &Filesystem, sources: &mut [MovedZnode]) -> Result<()> {
        for (index, source) in sources.iter().enumerate() {
            // The top of an access rule cannot move: the rule names its path, so the rule would not
            // apply to a copy at another path.
            require(!rule::is_top(&source.acl, &fs.tree.absolute(&source.path)), Errno::EPERM)?;
            // A moved lock directory would not end with its holder, except in a lock area.
            let is_lock =
                is_lock_directory(&fs.tree, &source.path, &source.stat, Some(&source.acl));
            let stays_lock = || index == 0 && area::may_move_directory(fs, source, self.parent);
            require(!is_lock.await? || stays_lock(), Errno::EXDEV)?;
        }
        adapt_to_rename(fs, self.directory_acls.as_ref(), sources);
        Ok(())
    }

    /// Returns the source file from the cache if it was just read or written, as in
    /// `echo x > t; mv t f`.
    pub(super) fn recall(&self, fs: &Filesystem) -> Option<Vec<MovedZnode>> {
        let inode =
            fs.cache.find(self.parent, &self.shown).filter(|inode| inode.shape.is_leaf())?;
        let Content { data, stat } = fs.cache.known_value_with_acl(&inode)?;
        let path = self.path.clone();
        let acl = inode.znode.acl.to_vec();
        let is_directory = false;
        let Dated { stat, rounding } = fs.cache.dated(&path, stat, is_directory);
        (stat.aversion == inode.znode.stat.aversion)
            .then(|| vec![MovedZnode { path, data, stat, rounding, acl }])
    }

    /// Reads the subtree that the rename will move, with the times that programs see.
    pub(super) async fn read(
        &self,
        fs: &Filesystem,
        shape: Shape,
    ) -> Result<Attempt<Vec<MovedZnode>>> {
        let sources = fs.tree.read_subtree(&self.path, shape.is_directory()).await?;
        let Some(mut sources) = sources else { return Ok(Attempt::Retry) };
        for source in &mut sources {
            Dated { stat: source.stat, rounding: source.rounding } =
                fs.cache.dated(&source.path, source.stat, source.is_directory());
        }
        Ok(Attempt::Done(sources))
    }
}

/// Returns whether a rename can create a znode with this suffix.
fn is_supported(suffix: Suffix) -> bool {
    suffix.process.is_none() && !suffix.file_descriptor && !suffix.container
}
