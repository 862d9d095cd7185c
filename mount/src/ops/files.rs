//! Open files: `OPEN`, `READ`, `WRITE` and `FSYNC`. Requests are answered from memory if possible.

pub(crate) mod close;
mod room;
pub(crate) mod stop;
pub(crate) mod unread;

use std::sync::Arc;

use bytes::Bytes;
use fuser::Errno;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::{
    CommitExtent, OpenFile, OpenMode, ReadStep, TooLarge, Value,
};
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_THREAD, RawPid, ThreadId};
use znodefs_mount_core::process::Opening;
use znodefs_mount_core::stale::last_known::Read;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Content, Znode};
use znodefs_wire::{ErrorCode, Zxid};

use super::access::want;
use super::lifetimes::is_of_other_holder;
use super::lookup::refresh::refresh;
use super::lookup::{request_content, update_inode};
use super::names::ttl;
use super::{Filesystem, area};
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::caller::processes::{find_process, inspect_thread};
use crate::failure::{Failure, Result, Unless, require};
use crate::files::FileHandle;
use crate::files::commit::{ChangeEffect, CommitContext, EXPIRIES_MAX};
use crate::locks::warnings::Topic;
use crate::tree::catch_up;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    pub handle: HandleNo,
    /// Whether the file has its own cursor instead of the kernel's position.
    pub is_stream: bool,
    /// Whether the kernel must send `FLUSH` at each close, for a commit or for fcntl(2) locks.
    pub needs_flush: bool,
}

/// Counts an `OPEN` of an inode as under way, until this value is dropped.
pub(super) struct PendingOpen<'a> {
    fs: &'a Filesystem,
    inode: InodeNo,
}

impl PendingOpen<'_> {
    pub(super) fn begin(fs: &Filesystem, inode: InodeNo) -> PendingOpen<'_> {
        fs.cache.lock().count_pending_open(inode, 1);
        PendingOpen { fs, inode }
    }
}

impl Drop for PendingOpen<'_> {
    fn drop(&mut self) {
        self.fs.cache.lock().count_pending_open(self.inode, -1);
    }
}

/// Commits those handles of an inode that the policy selects for `trigger`. `named` is the handle
/// of the request.
pub(crate) async fn commit(
    fs: &Filesystem,
    trigger: Trigger,
    thread: ThreadId,
    inode: InodeNo,
    named: Option<&FileHandle>,
) -> Result<()> {
    fs.committer.commit(CommitContext { trigger, thread, named }, fs.files.of(inode)).await
}

/// Returns the PID of a caller, or `NO_PROCESS`.
pub(super) async fn process_of(fs: &Filesystem, caller: Caller) -> RawPid {
    let is_main_thread = fs.locks.processes.is_thread_of(caller.thread.as_pid(), caller.thread);
    if is_main_thread {
        caller.thread.as_pid()
    } else {
        find_process(&fs.locks.processes, caller.thread).await
    }
}

/// Returns who counts as the opener of a file: the process of a writer, or the thread of a reader.
async fn opener_of(fs: &Filesystem, caller: Caller, mode: OpenMode) -> ThreadId {
    if mode.write { ThreadId::main_of(process_of(fs, caller).await) } else { caller.thread }
}

/// `OPEN`. Checks the session, the permissions and the znode, so that open(2) fails and not a later
/// read or close.
pub(crate) async fn open(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    flags: i32,
) -> Result<Opened> {
    let has_other_name = fs.recent.end(caller.thread, Act::FoundBySuffix, number);
    let writes = fs.access.open_mode(flags).write;
    unread::reopened(fs, caller, number, writes);
    loop {
        let (opened, found) = try_open(fs, caller, number, flags).await?;
        // A remote `mv new f` during this open saw no handle of `f`, and so gave the inode to the
        // new file. Open again to get the new value.
        let is_overtaken = |now: &Inode| now.is_live() && now.replaced_at() > found;
        if fs.cache.inodes().get(number).is_some_and(is_overtaken) {
            if let Some(file) = fs.files.remove(opened.handle) {
                closed(fs, &file);
            }
            continue;
        }
        if writes
            && has_other_name
            && let Some(file) = fs.files.get(opened.handle)
        {
            file.opened_under_other_name();
        }
        return Ok(opened);
    }
}

/// Makes one attempt to open a file. Also returns the zxid as of which the handle shows the file.
async fn try_open(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    flags: i32,
) -> Result<(Opened, Zxid)> {
    let mode = fs.access.open_mode(flags);
    if mode.write {
        fs.access.check_writable()?;
    }
    let resolved = fs.cache.inode(number)?;
    // Determine the process now, while the thread certainly exists.
    let opener = opener_of(fs, caller, mode).await;

    // Commit before the value is read, so that this handle sees the result.
    commit_before_open(fs, caller, number, mode).await?;
    // If an inferred rename proves wrong, the inode counts as deleted, and the next step fails.
    prove_rename(fs, number).await?;
    let inode = inode_to_open(fs, &resolved, mode).await?;
    let (inode, content) = initial_value(fs, inode, mode).await?;
    // Check the permissions only now, since the steps above may have found a newer ACL.
    fs.access.check(caller, &inode, want::to_open(flags)).await?;

    if mode.read {
        prepare_for_reader(fs, caller, &inode, content.as_ref()).await;
    }

    // The truncation of `O_TRUNC` belongs to the caller's locks. Find those first, so that no await
    // lies between adding the handle and setting its fences.
    let fences =
        if mode.truncate { Some(fs.committer.fences_of(caller.thread).await) } else { None };
    if mode.write {
        ttl::learn(fs, &inode.path, &inode.znode);
    }
    let opened = add(fs, &inode, OpenFile::new(mode, opener, content));
    if let Some((file, fences)) = fs.files.get(opened.handle).zip(fences) {
        fs.committer.set_fences(&file, fences);
    }
    Ok((opened, inode.existed_at().max(resolved.replaced_at())))
}

/// Brings the earlier writes of this mount to the servers, as far as an open must see them.
async fn commit_before_open(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    mode: OpenMode,
) -> Result<()> {
    // As on a disk, a reader finds the lines that a log has got so far, and `O_TRUNC` erases them.
    fs.committer.commit_logs(number, None).await;

    // The reader will miss the changes that stay buffered, so their commit must notify watchers
    // again.
    if mode.read {
        let context = CommitContext { trigger: Trigger::Open, thread: caller.thread, named: None };
        for file in fs.files.of(number) {
            if fs.committer.decide(context, &file).is_none() {
                file.value_seen();
            }
        }
    }

    // No program waits for the commit of a `RELEASE`. In `(date) > f; cat f` it may still be in
    // flight.
    fs.barriers.settle(number).await;
    // Last come the files that are still open: the caller's own, and temporary ones.
    commit(fs, Trigger::Open, caller.thread, number, None).await
}

/// Returns the present state of the inode `resolved`, unless the caller may not open it in this mode
/// because of a lock. Only a plain read relies on the cached state.
async fn inode_to_open(fs: &Filesystem, resolved: &Inode, mode: OpenMode) -> Result<Inode> {
    let mut inode = fs.cache.live_inode(resolved.number)?;
    if !mode.is_plain_read() {
        inode = Box::pin(refresh(fs, resolved)).await?;
    }

    // `echo x > f@eph` must not write the ephemeral file of another holder.
    require(!(mode.write && is_of_other_holder(&inode)), Errno::EEXIST)?;
    // Another mount's lock in a lock area may be opened with `O_RDWR`, which a program may need
    // only for a file lock. Its writes are refused instead.
    if mode.truncate || !mode.read {
        area::check_inode(fs, resolved.number).await?;
    }
    Ok(inode)
}

/// Returns the value with which a new handle starts, from the cache or the servers, and the inode
/// as of that value. There is no value with `O_TRUNC`, or if the file may not be read.
async fn initial_value(
    fs: &Filesystem,
    mut inode: Inode,
    mode: OpenMode,
) -> Result<(Inode, Option<Value>)> {
    let number = inode.number;
    let is_usable = |known: &Content| {
        if mode.is_plain_read() {
            known.stat.aversion <= inode.znode.stat.aversion
        } else {
            known.stat.mzxid == inode.znode.stat.mzxid
        }
    };
    let known = fs.cache.known_value(&inode).filter(is_usable);

    let content = match known {
        _ if mode.truncate => None,
        Some(known) if known.stat.mzxid == inode.znode.stat.mzxid => Some(Value::of(known)),
        Some(known) => {
            // The value differs from the inode's. If a remote rename has brought it, it belongs to
            // another file, and this inode is no longer live.
            fs.reader.notice_replacement(&inode.path, &known.stat).await;
            fs.cache.live_inode(number)?;
            let mzxid = known.stat.mzxid;
            let value = value_for_reader(fs, &inode, known);
            inode.znode.stat.mzxid = mzxid;
            Some(value)
        }
        None => {
            let (znode, content) = content_to_open(fs, &inode, mode).await?;
            let length = inode.length();
            inode = update_inode(fs, &inode, znode).await.ok_or(Failure::Outdated(number))?;
            if inode.length() != length {
                // The watch event may arrive later, and fstat(2) must not return the old length
                // until then.
                fs.cache.lock().attributes_changed(&inode.path);
            }
            content.map(Value::of)
        }
    };
    Ok((inode, content))
}

/// Makes the whole value readable: raises the kernel's `i_size` to its length, and keeps the znode
/// available for `-o stale`.
async fn prepare_for_reader(fs: &Filesystem, caller: Caller, inode: &Inode, value: Option<&Value>) {
    if let Some(Value { data, .. }) = value
        && data.len() > inode.shortest
        // While other readers have leases on the page cache, `i_size` must not change here.
        && fs.cache.paged.get(inode.number).is_none()
    {
        extend_for_reader(fs, caller, inode.number, data).await;
    }
    fs.tree.keep_readable(Read::Data, &inode.path);
}

/// If an open inode has moved with a remote rename that the mount has only inferred, checks that
/// the new znode has the old file's data. If it does not, the inode counts as deleted.
pub(super) async fn prove_rename(fs: &Filesystem, number: InodeNo) -> Result<()> {
    if !fs.cache.lock().is_rename_unproven(number) {
        return Ok(());
    }
    let inode = fs.cache.live_inode(number)?;
    let files = fs.files.of(number);
    if files.is_empty() {
        fs.cache.lock().needs_no_proof(number);
        return Ok(());
    }

    let found = Box::pin(newest_content(fs, &inode))
        .await
        .unless(ErrorCode::NoAuth)?
        .flatten()
        .map(Value::of);
    let last = files.iter().find_map(|file| file.state().last_value());
    let found = found.as_ref().map(|value| &*value.data);
    fs.cache.lock().prove_rename(number, last.as_deref(), found);
    Ok(())
}

/// Raises `i_size` to the length of a reader's value, unless a writer's mappings depend on another
/// length.
pub(crate) async fn extend_for_reader(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    value: &[u8],
) {
    let length = value.len();
    let future = fs.files.future_length(number, length);
    if future == length
        || fs.files.length_seen_by(&fs.locks.processes, caller, None, number, length).await
            == length
    {
        fs.cache.extend(number, value).await;
        // A writer's next fstat(2) sets `i_size` back to the length with its buffered changes.
        fs.cache.truncated(number, future);
    }
}

/// Returns the current znode, with its value if that may be read.
async fn content_to_open(
    fs: &Filesystem,
    inode: &Inode,
    mode: OpenMode,
) -> Result<(Option<Znode>, Option<Content>)> {
    let tree = if mode.is_plain_read() { &fs.reads } else { &fs.tree };
    match request_content(fs, tree, inode).await.unless(ErrorCode::NoNode) {
        Ok(Some(content)) => {
            let null_data = Some(content.data.is_none());
            let znode =
                tree.complete(&inode.path, content.stat, null_data, Some(&inode.znode), None);
            Ok((znode.await?, Some(content)))
        }
        // A file that may be written but not read is opened without its value.
        Err(failure) if failure.code() == Some(ErrorCode::NoAuth) && !mode.read => {
            Ok((fs.tree.fetch(&inode.path, Some(&inode.znode)).await?, None))
        }
        absent => absent.map(|_| (None, None)),
    }
}

/// Opens a removed file that a program holds through a descriptor, a bind mount or as its
/// executable. If another client has removed the file, it has the content that this mount last
/// read.
pub(crate) async fn open_removed(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    flags: i32,
) -> Result<Opened> {
    let mode = fs.access.open_mode(flags);
    let inode = fs.cache.inode(number)?;
    require(!inode.is_live() && !inode.shape.is_directory(), Errno::ESTALE)?;
    fs.access.check(caller, &inode, want::to_open(flags)).await?;
    let opener = opener_of(fs, caller, mode).await;
    warn_of_bind_mount(fs, caller, &inode).await;

    let open = fs.files.of(number).iter().find_map(|file| file.state().last_value());
    let data = fs.cache.lock().removed_opened(&inode, open, mode.read).ok_or(Errno::ESTALE)?;

    let mut file =
        OpenFile::new(mode, opener, Some(Value { data, version: inode.znode.stat.version }));
    file.detach(None);
    Ok(add(fs, &inode, file))
}

async fn warn_of_bind_mount(fs: &Filesystem, caller: Caller, Inode { name, path, .. }: &Inode) {
    let Some(&device) = fs.locks.device.get() else { return };
    let name = name.clone();
    if inspect_thread(&fs.locks.processes, caller.thread, move |processes, thread| {
        processes.has_bind_mount(thread, device, &name)
    })
    .await
        && fs.locks.is_due(Topic::BoundFile, path)
    {
        tracing::warn!(
            %path,
            "a bind mount shows a file that was replaced or removed (bind its directory instead)"
        );
    }
}

/// Registers an open file, and returns its handle.
pub(super) fn add(fs: &Filesystem, inode: &Inode, mut file: OpenFile) -> Opened {
    file.promise_length(fs.tree.now());
    file.set_room(catch_up::length_max());
    let is_stream = file.has_cursor();
    let mode = file.mode();
    // Any close by a process releases its fcntl(2) locks on the file.
    let needs_flush = mode.write || fs.locks.queues.table().is_locked(inode.number);

    let time = fs.locks.processes.now();
    let opening = Opening { inode: inode.number, thread: file.opener(), time };
    let file = FileHandle::new(opening, file, fs.tree.own_session(&inode.znode.stat));
    fs.committer.growth.opened(&file.growth);

    if mode.truncate {
        for other in fs.files.of(inode.number) {
            other.state().other_truncated(opening.thread.as_pid());
        }
        fs.committer.number_change(&file, ChangeEffect::Empties);
        fs.cache.truncated(inode.number, 0);
    }

    fs.cache.lock().file_opened(inode.number, inode.existed_at(), !mode.read);
    Opened { handle: fs.files.insert(inode.number, file), is_stream, needs_flush }
}

/// Tells the view that a handle from [`add`] is gone. Call this after the handle's last commit.
pub(crate) fn closed(fs: &Filesystem, file: &FileHandle) {
    let is_write_only = !file.state().mode().read;
    fs.cache.lock().file_closed(file.inode, is_write_only);
    fs.committer.growth.closed(&file.growth);
}

/// Records the stat of a value that a program reads, so that others see the same length.
fn value_for_reader(fs: &Filesystem, inode: &Inode, content: Content) -> Value {
    if inode.znode.stat.mzxid < content.stat.mzxid {
        fs.cache.lock().record(Outcome::Shown(inode.number, &content));
    }
    Value::of(content)
}

/// `READ`. Fetches a value first if the handle needs one.
pub(crate) async fn read(
    fs: &Filesystem,
    file: &FileHandle,
    offset: u64,
    length: usize,
) -> Result<Bytes> {
    file.check_lock(fs.tree.session_id())?;
    let lock = file.lock_mark().as_ref().map(|mark| mark.fence.id);
    if let Some(id) = lock {
        fs.locks.note_read(id, offset)?;
    }
    for other in fs.files.of(file.inode) {
        if !std::ptr::eq(&*other, file) {
            other.value_seen();
        }
    }

    // tail(1) reads only up to `st_size`, and so never gets the empty read after which a handle
    // fetches a new value.
    if file.state().ends_at(offset) {
        read_appends(fs, file, offset).await;
    }

    let mut expiries = 0;
    loop {
        if let ReadStep::Data(data) = file.state().read(offset, length) {
            return Ok(data);
        }
        fs.barriers.settle(file.inode).await;
        let inode = fs.cache.inode(file.inode)?;
        if inode.is_live() {
            supply_newest_value(fs, file, &inode, &mut expiries).await?;
        } else {
            supply_removed_content(fs, file, &inode)?;
        }
    }
}

/// Gives a handle the last known content of its removed file. Fails if none is known.
fn supply_removed_content(fs: &Filesystem, file: &FileHandle, inode: &Inode) -> Result<()> {
    let content = fs.cache.lock().removed_content(file.inode);
    let has_value = content.is_some() || file.state().last_value().is_some();
    require(has_value || inode.length() == 0, Errno::ESTALE)?;
    file.state().detach(content);
    Ok(())
}

/// Makes one attempt to give a handle the newest value. Succeeds without one if the file turns out
/// to be removed or replaced, or if the session expires, which `expiries` counts.
async fn supply_newest_value(
    fs: &Filesystem,
    file: &FileHandle,
    inode: &Inode,
    expiries: &mut u32,
) -> Result<()> {
    file.check_session(fs.tree.session_id())?;
    // With `O_SYNC`, the `sync` is sent ahead of the read, and awaited after it.
    let is_synchronous = file.state().mode().synchronous;
    let synced = is_synchronous.then(|| fs.tree.sync(&inode.path));

    let known = fs.cache.known_value(inode);
    if !is_synchronous && let Some(known) = known {
        if !is_replacement(fs, inode, &known).await {
            file.state().supply(Value::of(known));
        }
        return Ok(());
    }

    // `-o stale` does not apply to a locked file, whose holder relies on the newest value.
    let is_locked = file.lock_mark().is_some();
    let accepts_stale = !is_locked && file.state().mode().is_plain_read();
    let tree = if accepts_stale { &fs.reads } else { &fs.tree };
    let content = request_content(fs, tree, inode).await.unless(ErrorCode::NoNode);
    if let Some(synced) = synced {
        synced.await?;
    }

    match content {
        // Another znode with the same name is another file.
        Ok(Some(content)) if inode.is(&content.stat) => {
            if !is_replacement(fs, inode, &content).await {
                let value = value_for_reader(fs, inode, content);
                file.state().supply(value);
            }
        }
        Ok(_) => drop(update_inode(fs, inode, None).await),
        Err(Failure::Server(Error::SessionExpired)) if *expiries < EXPIRIES_MAX => *expiries += 1,
        Err(failure) => return Err(failure),
    }
    Ok(())
}

/// Returns whether a value read from an inode's znode belongs to another file, which a remote
/// rename has moved over the inode's file.
async fn is_replacement(fs: &Filesystem, inode: &Inode, new: &Content) -> bool {
    fs.reader.notice_replacement(&inode.path, &new.stat).await;
    let is_gone = |now: &Inode| !now.is_live() && now.existed_at() < new.stat.mzxid;
    fs.cache.inodes().get(inode.number).is_some_and(is_gone)
}

/// Brings a thread's handles up to date before its fstat(2). Otherwise a reader that has not read
/// to the end, such as `tail -n0 -f`, would keep seeing the length of its old value.
pub(super) async fn show_appends_to(fs: &Filesystem, caller: Caller, inode: InodeNo) {
    for file in fs.files.of(inode).iter().filter(|file| file.opening.thread == caller.thread) {
        let held = file.state().length_held();
        if let Some(length) = held {
            read_appends(fs, file, length as u64).await;
        }
        // The reader may have skipped to the end with lseek(2), and then has no use for its
        // outdated value.
        let version = fs.cache.inodes().get(inode).map(|inode| inode.znode.stat.version);
        let outdated = version.and_then(|version| file.state().unread_length(version));
        if let Some(length) = outdated
            && inspect_thread(&fs.locks.processes, caller.thread, move |processes, thread| {
                processes.is_at(thread, inode, length as u64)
            })
            .await
        {
            file.state().skipped_to_end();
        }
    }
    Box::pin(unread::renew_own(fs, caller, inode)).await;
}

/// Lets a reader whose value has this length continue with what other machines have appended.
async fn read_appends(fs: &Filesystem, file: &FileHandle, length: u64) {
    let has_grown = |inode: &&Inode| inode.is_live() && inode.length() as u64 > length;
    let inode = fs.cache.inodes().get(file.inode).filter(has_grown).cloned();
    if let Some(inode) = inode
        && fs.tree.is_connected()
        && let Ok(Some(content)) = newest_content(fs, &inode).await
    {
        file.state().other_committed(&Value::of(content), CommitExtent::Part);
    }
}

/// Returns the value of an inode's znode, if that still exists.
pub(super) async fn newest_content(fs: &Filesystem, inode: &Inode) -> Result<Option<Content>> {
    let known = fs.cache.known_value(inode);
    let content = match known {
        Some(known) => Some(known),
        None => Box::pin(request_content(fs, &fs.tree, inode)).await.unless(ErrorCode::NoNode)?,
    };
    let Some(content) = content.filter(|content| inode.is(&content.stat)) else { return Ok(None) };
    Ok((!is_replacement(fs, inode, &content).await).then_some(content))
}

/// Writes at an offset, or at the end with `append`, which fcntl(2) can change.
pub(crate) async fn write(
    fs: &Filesystem,
    caller: Caller,
    file: &Arc<FileHandle>,
    offset: u64,
    bytes: &[u8],
    append: bool,
) -> Result<()> {
    area::check_inode(fs, file.inode).await?;
    if append {
        fs.committer.commit_logs(file.inode, Some(file)).await;
        refresh_if_full(fs, file, bytes.len()).await?;
    }

    fs.committer.admit_writer(file, caller.thread).await?;
    fs.committer.written_by(caller, file).await;
    file.state().set_append(append);
    // The offset of appended bytes is unknown until their commit, so commit them before a write at
    // an offset.
    while !append && file.state().has_appended() {
        fs.committer.commit_named(Trigger::Overwrite, file).await?;
    }

    let range = file.state().range_of_write(offset, bytes.len());
    room::renew(fs, file, range.map_or(0, |(_, end)| end as u64)).await;
    buffer(fs, file, offset, bytes)?;
    if offset == 0 && file.state().was_created_exclusively() {
        area::note_own_pid(fs, caller.thread, file, bytes).await;
    }
    area::note_write(fs, caller.thread, file, offset).await;
    fs.committer.commit_named(Trigger::Change, file).await
}

/// Reads a log again before an append is refused, since another program may have truncated it.
async fn refresh_if_full(fs: &Filesystem, file: &FileHandle, appended: usize) -> Result<()> {
    let Ok(inode) = fs.cache.live_inode(file.inode) else { return Ok(()) };
    let (length_max, _) = room::limit(fs, &inode.path, &file.state());
    if !file.state().seems_full(appended, length_max) {
        return Ok(());
    }
    let _turn = file.committing.lock().await;
    if let Some(content) = newest_content(fs, &inode).await? {
        file.state().supply(Value::of(content));
    }
    Ok(())
}

/// Adds written bytes to the buffer of a handle.
pub(crate) fn buffer(fs: &Filesystem, file: &FileHandle, offset: u64, bytes: &[u8]) -> Result<()> {
    file.check_lock(fs.tree.session_id())?;
    let now = fs.tree.now();
    let (_, end) = file.state().range_of_write(offset, bytes.len()).unwrap_or_default();
    change(fs, file, ChangeEffect::Modifies, end as u64, |state, limit| {
        state.write_at_time(now, offset, bytes, limit)
    })?;
    // A refused write does not advance the offset, so the next one may land at the start.
    let begins = offset == 0 && !file.state().mode().append && !file.has_refused_write();
    fs.committer.note_written(file, begins);
    fs.committer.set_timer();
    Ok(())
}

/// ftruncate(2), which is committed together with the writes of the open file.
pub(super) async fn truncate(
    fs: &Filesystem,
    caller: Caller,
    file: &Arc<FileHandle>,
    size: u64,
) -> Result<()> {
    fs.committer.admit_writer(file, caller.thread).await?;
    fs.committer.commit_named(Trigger::Overwrite, file).await?;
    room::renew(fs, file, size).await;
    let effect = if size == 0 { ChangeEffect::Empties } else { ChangeEffect::Modifies };
    change(fs, file, effect, size, |state, length_max| state.truncate(size, length_max))?;
    fs.cache.truncated(file.inode, size as usize);
    fs.committer.commit_named(Trigger::Change, file).await
}

/// Changes the buffer of a handle up to the offset `end`. `apply` gets its state, and the maximum
/// length of the value.
fn change(
    fs: &Filesystem,
    file: &FileHandle,
    effect: ChangeEffect,
    end: u64,
    apply: impl FnOnce(&mut OpenFile, usize) -> Result<(), TooLarge>,
) -> Result<()> {
    let inode = fs.cache.inode(file.inode)?;
    let goes_on = || file.outlives(&inode) || fs.committer.outlives_ttl(file, &inode);
    require(!inode.lifecycle.is_gone() || goes_on(), Errno::ESTALE)?;
    let path = &inode.path;

    let mut state = file.state();
    let (had_data, old_length) = (state.has_data(), state.size_known());
    let (length_max, errno) = room::limit(fs, path, &state);
    // A new value that does not fit is dropped as a whole, so that the old one stays. An empty file has
    // none, and there may be room again for the next line of a log.
    let keeps_rest = errno == Errno::EDQUOT && inode.length() == 0 && state.is_output();
    let is_refused = keeps_rest && end > length_max as u64;
    let applied = if is_refused { Err(TooLarge) } else { apply(&mut state, length_max) };
    let is_abandoned = state.is_abandoned();
    fs.committer.growth.add(&file.growth, state.size_known().saturating_sub(old_length) as u64);
    drop(state);

    if is_abandoned && had_data {
        file.note_returned_failure();
        fs.committer.report_loss(file, "the rest of the new value did not fit");
    } else if is_abandoned || applied.is_err() && errno == Errno::EDQUOT {
        fs.committer.mark_incomplete(file);
    }

    match applied {
        Ok(()) => {
            fs.committer.number_change(file, effect);
            Ok(())
        }
        Err(TooLarge) if !file.logs_limit() => Err(errno.into()),
        Err(TooLarge) if errno == Errno::EFBIG => Err(fs.committer.too_large(path)),
        Err(TooLarge) => {
            let reason =
                "quota exceeded, or the tree is full (see 'znode quota' and 'znode ls --sizes')";
            Err(Failure::explained(errno, path, reason))
        }
    }
}

/// Commits and catches up with the leader.
pub(crate) async fn fsync(fs: &Filesystem, handle: HandleNo) -> Result<()> {
    let Some(file) = fs.files.get(handle) else { return Ok(()) };
    if let Some(errno) = room::refusal(fs, &file.state()) {
        return Err(errno.into());
    }
    let trigger = Trigger::Fsync { has_written: file.last_change() != 0 };
    commit(fs, trigger, NO_THREAD, file.inode, Some(&file)).await?;

    let inode = fs.cache.inode(file.inode)?;
    // Writes to a removed log or a replaced file succeed, but nothing may confirm that they are
    // stored.
    let is_lost = inode.lifecycle.is_gone() && file.outlives(&inode);
    require(!(is_lost && file.last_change() != 0), Errno::ESTALE)?;

    if inode.is_live() {
        fs.tree.sync(&inode.path).await?;
        file.state().synced();
        for other in fs.files.of(file.inode) {
            other.state().end_promise();
        }
    }
    Ok(())
}
