//! A file system that only answers: a tree in memory behind `fuser`. It shows what the round trips
//! between kernel and file system cost. Like the mount, it bypasses the page cache, and lets
//! the kernel cache listings.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, SecurityContext,
    SetAttr, WriteFlags,
};
use nix::sys::signal::{SigSet, Signal};
use parking_lot::Mutex;

/// Nothing changes without the kernel's knowledge.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// Mounts the file system until SIGTERM.
pub fn serve(mountpoint: &Path) -> Result<()> {
    let mut end = SigSet::empty();
    end.add(Signal::SIGTERM);
    // The threads of the session inherit it.
    end.thread_block()?;
    let session = fuser::spawn_mount(MemoryFs::default(), mountpoint, &fuser::Config::default())?;
    end.wait()?;
    Ok(session.umount_and_join()?)
}

struct Node {
    attributes: FileAttr,
    children: BTreeMap<OsString, u64>,
    data: Vec<u8>,
}

struct MemoryFs(Mutex<Tree>);

struct Tree {
    nodes: HashMap<u64, Node>,
    last: u64,
}

impl Default for MemoryFs {
    fn default() -> MemoryFs {
        let mut tree = Tree { nodes: HashMap::new(), last: 0 };
        tree.add(FileType::Directory);
        MemoryFs(Mutex::new(tree))
    }
}

impl Tree {
    /// Adds a node. The first one is the root.
    fn add(&mut self, kind: FileType) -> FileAttr {
        self.last += 1;
        let time = SystemTime::UNIX_EPOCH;
        let attributes = FileAttr {
            ino: INodeNo(self.last),
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm: 0o755,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        let (children, data) = Default::default();
        self.nodes.insert(self.last, Node { attributes, children, data });
        attributes
    }

    fn find(&self, parent: INodeNo, name: &OsStr) -> Option<FileAttr> {
        let number = self.nodes.get(&parent.0)?.children.get(name)?;
        Some(self.nodes.get(number)?.attributes)
    }

    fn make(&mut self, parent: INodeNo, name: &OsStr, kind: FileType) -> Result<FileAttr, Errno> {
        if self.find(parent, name).is_some() {
            return Err(Errno::EEXIST);
        }
        let made = self.add(kind);
        let directory = self.nodes.get_mut(&parent.0).ok_or(Errno::ENOENT)?;
        directory.children.insert(name.to_owned(), made.ino.0);
        Ok(made)
    }

    fn remove(&mut self, parent: INodeNo, name: &OsStr) -> Result<(), Errno> {
        let found = self.find(parent, name).ok_or(Errno::ENOENT)?;
        let node = self.nodes.get(&found.ino.0);
        if node.is_some_and(|node| !node.children.is_empty()) {
            return Err(Errno::ENOTEMPTY);
        }
        self.nodes.remove(&found.ino.0);
        let directory = self.nodes.get_mut(&parent.0).ok_or(Errno::ENOENT)?;
        directory.children.remove(name);
        Ok(())
    }

    /// Moves a name, over a file if there is one.
    fn rename(&mut self, from: (INodeNo, &OsStr), to: (INodeNo, &OsStr)) -> Option<()> {
        let number = self.nodes.get_mut(&from.0.0)?.children.remove(from.1)?;
        let replaced = self.nodes.get_mut(&to.0.0)?.children.insert(to.1.into(), number);
        replaced.and_then(|replaced| self.nodes.remove(&replaced));
        Some(())
    }

    fn resize(&mut self, inode: INodeNo, length: u64) -> Result<&mut Node, Errno> {
        let node = self.nodes.get_mut(&inode.0).ok_or(Errno::ESTALE)?;
        node.data.resize(length as usize, 0);
        node.attributes.size = length;
        Ok(node)
    }
}

fn respond(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn respond_entry(reply: ReplyEntry, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.entry(&FOREVER, &attributes, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn respond_attributes(reply: ReplyAttr, node: Option<&Node>) {
    match node {
        Some(node) => reply.attr(&FOREVER, &node.attributes),
        None => reply.error(Errno::ESTALE),
    }
}

impl Filesystem for MemoryFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // Otherwise the kernel sends one request more to truncate, like in the mount.
        let _ = config.add_capabilities(InitFlags::FUSE_ATOMIC_O_TRUNC);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        respond_entry(reply, self.0.lock().find(parent, name).ok_or(Errno::ENOENT));
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        respond_attributes(reply, self.0.lock().nodes.get(&inode.0));
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        SetAttr { size, .. }: SetAttr,
        _: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut tree = self.0.lock();
        if let Some(size) = size {
            // A node that is gone is reported below.
            let _ = tree.resize(inode, size);
        }
        respond_attributes(reply, tree.nodes.get(&inode.0));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        respond_entry(reply, self.0.lock().make(parent, name, FileType::Directory));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        respond(reply, self.0.lock().remove(parent, name));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        respond(reply, self.0.lock().remove(parent, name));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: fuser::RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let renamed = self.0.lock().rename((parent, name), (new_parent, new_name));
        respond(reply, renamed.ok_or(Errno::ENOENT));
    }

    fn open(&self, _: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        if flags.0 & libc::O_TRUNC != 0 {
            let _ = self.0.lock().resize(inode, 0);
        }
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match self.0.lock().make(parent, name, FileType::RegularFile) {
            Ok(made) => reply.created(
                &FOREVER,
                &made,
                Generation(0),
                FileHandle(0),
                FopenFlags::FOPEN_DIRECT_IO,
            ),
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let tree = self.0.lock();
        let Some(node) = tree.nodes.get(&inode.0) else { return reply.error(Errno::ESTALE) };
        let start = node.data.len().min(offset as usize);
        let end = node.data.len().min(start + size as usize);
        reply.data(&node.data[start..end]);
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut tree = self.0.lock();
        let (start, end) = (offset as usize, offset as usize + data.len());
        let length = tree.nodes.get(&inode.0).map_or(0, |node| node.data.len());
        match tree.resize(inode, length.max(end) as u64) {
            Ok(node) => {
                node.data[start..end].copy_from_slice(data);
                reply.written(data.len() as u32);
            }
            Err(error) => reply.error(error),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_CACHE_DIR | FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let tree = self.0.lock();
        let Some(directory) = tree.nodes.get(&inode.0) else { return reply.error(Errno::ESTALE) };
        for ((name, number), next) in directory.children.iter().zip(1..).skip(offset as usize) {
            let Some(child) = tree.nodes.get(number) else { continue };
            if reply.add(INodeNo(*number), next, child.attributes.kind, name) {
                break;
            }
        }
        reply.ok();
    }
}
