//! `RENAME`: a single multi, or `EXDEV` so that mv(1) copies.

mod data;
mod exchange;
pub(super) mod in_place;
mod incomplete;
mod numbers;
mod permissions;
mod suffixed;

use std::collections::HashMap;
use std::ffi::OsStr;

use fuser::Errno;
use znodefs::client::Operations;
use znodefs::recipe::lock_directory::is_lock_directory;
use znodefs::wire::role::rule;
use znodefs::{ErrorCode, Stat, path};

use super::attributes::store;
use super::create::{current_acl, parse_new};
use super::lookup::refresh::refresh_all;
use super::lookup::{directory_to_change, settled_znode};
use super::privacy::{AclChange, adapt_to_rename};
use super::remove::{Removal, save_content};
use super::{Filesystem, area};
use crate::cache::view::absence::Proof;
use crate::cache::{Dentry, Inode, Moment, Outcome};
use crate::caller::Caller;
use crate::failure::{Failure, Result, Unless, require};
use crate::files::commit::CommitContext;
use crate::files::policy::Trigger;
use crate::metadata::permission::is_masked;
use crate::metadata::{Metadata, nanoseconds, natural_time};
use crate::naming::suffix::Suffix;
use crate::naming::{self, FileName};
use crate::tree::barriers::Barrier;
use crate::tree::catch_up::has_caught_up;
use crate::tree::rename::{
    MovedZnode, NotAtomic, RenameOperation, Renamer, move_subtree, new_acls, replace_file,
};
use crate::tree::{Content, Shape, Target, Znode};

/// The maximum number of attempts after concurrent changes.
const ATTEMPTS_MAX: usize = 100;

/// The type of rename in renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameKind {
    Replace,
    NoReplace,
    Exchange,
}

/// A name in a directory with the path of its znode.
struct Name {
    parent: u64,
    shown: String,
    path: String,
    directory: Target,
    /// In a move between directories, the ACLs of the directory that the file leaves and of the one
    /// that it enters.
    entered: Option<AclChange>,
    /// Whether the servers have refused an ACL with metadata, so that the retry stores no inode
    /// numbers.
    is_plain: bool,
    /// The suffix of a target's name, which `path` lacks.
    suffix: Option<Suffix>,
}

impl Name {
    fn new(directory: &Inode, name: &OsStr, znode_name: &str) -> Name {
        let path = path::join(&directory.path, znode_name);
        Name {
            parent: directory.number,
            shown: name.to_string_lossy().into_owned(),
            path,
            directory: directory.target(),
            entered: None,
            is_plain: false,
            suffix: None,
        }
    }

    /// Fails with `EXDEV` for a special name, so that mv(1) copies. That creates the requested kind
    /// of znode.
    fn parsed(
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
            FileName::Creation(znode_name, suffix) if suffixed::is_supported(*suffix) => {
                Ok(Name { suffix: Some(*suffix), ..Name::new(directory, name, znode_name) })
            }
            _ => Err(Errno::EXDEV.into()),
        }
    }

    fn dentry(&self) -> Dentry<'_> {
        Dentry::new(self.parent, &self.shown)
    }

    /// Reads the znode, and returns it with its shape.
    async fn fetch(&self, fs: &Filesystem) -> Result<Option<(Znode, Shape)>> {
        let known = settled_znode(fs, self.dentry()).await;
        let Some(znode) = fs.reader.fetch_exactly(&self.path, known.as_ref()).await? else {
            return Ok(None);
        };
        area::check_change(fs, self.parent, &self.path, &znode).await?;
        let shape = fs.cache.inodes().shape_of(self.parent, &self.shown, &znode);
        Ok(Some((znode, shape)))
    }

    /// Returns the znode of this name's inode, or else the one at its path, with its file type.
    async fn find(&self, fs: &Filesystem) -> Result<(Target, Shape)> {
        settled_znode(fs, self.dentry()).await;
        if let Some(held) = fs.cache.find(self.parent, &self.shown) {
            return Ok((held.target(), held.shape));
        }
        let (znode, shape) = self.fetch(fs).await?.ok_or(Errno::ENOENT)?;
        Ok((Target::new(&*self.path, &znode.stat), shape))
    }

    /// Adapts the ACLs of moving znodes to this directory, which may be private. Fails for the top
    /// of an access rule, and for a lock directory that would stop being a lock.
    async fn confine(&self, fs: &Filesystem, sources: &mut [MovedZnode]) -> Result<()> {
        for (index, source) in sources.iter().enumerate() {
            // The top of an access rule cannot move: the rule names its path, so no copy would have
            // it.
            require(!rule::is_top(&source.acl, &fs.tree.absolute(&source.path)), Errno::EPERM)?;
            // A moved lock directory would not end with its holder, except in a lock area.
            let is_lock =
                is_lock_directory(&fs.tree, &source.path, &source.stat, Some(&source.acl));
            let stays_one = || index == 0 && area::may_move_directory(fs, source, self.parent);
            require(!is_lock.await? || stays_one(), Errno::EXDEV)?;
        }
        if let Some(directories) = &self.entered {
            adapt_to_rename(fs, directories, sources);
        }
        Ok(())
    }

    /// Returns the source file from the cache if it was just read or written, as in
    /// `echo x > t; mv t f`.
    fn recall(&self, fs: &Filesystem) -> Option<Vec<MovedZnode>> {
        let inode =
            fs.cache.find(self.parent, &self.shown).filter(|inode| inode.shape.is_leaf())?;
        let Content { data, stat } = fs.cache.known_value(&inode, true)?;
        let path = self.path.clone();
        let acl = inode.znode.acl.to_vec();
        let stat = fs.cache.dated(&path, stat, false);
        (stat.aversion == inode.znode.stat.aversion)
            .then(|| vec![MovedZnode { path, data, stat, acl }])
    }

    /// Caches the value that a rename has given its target. The next rename over that file needs
    /// the value for open handles.
    fn remember(
        &self,
        fs: &Filesystem,
        asked: Moment,
        source: &MovedZnode,
        stats: &HashMap<String, Stat>,
    ) {
        // A lost reply has no stats.
        let Some(&stat) = stats.get(&self.path) else { return };
        if let Some(inode) = fs.cache.find(self.parent, &self.shown) {
            let value = Content { data: source.data.clone(), stat };
            fs.cache.lock().record(Outcome::Committed(asked, &inode, value));
        }
    }

    /// Reads the subtree that the rename will move, with the times that programs see.
    async fn read(&self, fs: &Filesystem, shape: Shape) -> Result<Option<Vec<MovedZnode>>> {
        let mut sources = fs.tree.read_subtree(&self.path, shape.is_directory()).await?;
        for source in sources.iter_mut().flatten() {
            source.stat = fs.cache.dated(&source.path, source.stat, source.is_directory());
        }
        Ok(sources)
    }
}

pub(crate) async fn rename(
    fs: &Filesystem,
    caller: Caller,
    from: (u64, &OsStr),
    to: (u64, &OsStr),
    kind: RenameKind,
) -> Result<()> {
    let rename = |kind| Box::pin(rename_names(fs, caller, from, to, kind));
    incomplete::guard(fs, [from, to], kind, rename).await
}

async fn rename_names(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (u64, &OsStr),
    (new_parent, new_name): (u64, &OsStr),
    kind: RenameKind,
) -> Result<()> {
    let old = directory_to_change(fs, caller, parent).await?;
    let new = directory_to_change(fs, caller, new_parent).await?;
    let source = naming::parse(name, old.is_root()).map_err(Errno::from)?;
    let target = parse_new(&new, new_name)?;
    let mut from = Name::parsed(&old, name, &source, kind)?;
    require(from.suffix.is_none(), Errno::EXDEV)?;
    require(!matches!(target, FileName::AsDirectory(_)), Errno::EINVAL)?;
    let mut to = Name::parsed(&new, new_name, &target, kind)?;
    if from.dentry() == to.dentry() {
        return Ok(());
    }
    // Let mv(1) copy into a lock directory: its files must be ephemeral, and only its holder may
    // create them.
    let is_inside = parent == new_parent && matches!(target, FileName::Znode(_));
    require(is_inside || !fs.tree.is_lock_directory(&new.path, &new.znode).await?, Errno::EXDEV)?;
    let moves_data = source == FileName::Data || target == FileName::Data;
    let creates = to.suffix.is_some();
    require(!(creates && moves_data), Errno::EXDEV)?;
    require(!(creates && path::name(&to.path) == naming::HOLDER), Errno::EPERM)?;
    require(moves_data || creates || !path::is_within(&to.path, &from.path), Errno::EINVAL)?;
    Removal::check(fs, caller, &old, name, source).await?.commit_writes(fs, false).await?;
    if !creates {
        Removal::check(fs, caller, &new, new_name, target).await.unless(ErrorCode::NoNode)?;
    }
    if parent != new_parent {
        to.entered = Some([old.znode.acl.clone(), current_acl(fs, &new).await?]);
        from.entered = to.entered.clone().map(|[old, new]| [new, old]);
    }
    let moves = |inode: Inode| {
        let is_within = |place: &Name| path::is_within(&inode.path, &place.path);
        is_within(&from) || kind == RenameKind::Exchange && is_within(&to)
    };
    let mut files = fs.files.all();
    files.retain(|file| fs.cache.live_inode(file.inode).is_ok_and(moves));
    fs.committer
        .commit(CommitContext { trigger: Trigger::Rename, thread: 0, named: None }, files)
        .await?;
    let source = fs.cache.find(parent, &from.shown);
    let meant: Vec<_> = [old, new].into_iter().chain(source).collect();
    rename_with_retries(fs, caller, [from, to], kind, &meant).await
}

/// Renames, and tries again after concurrent changes unless one has moved an inode in `meant`.
async fn rename_with_retries(
    fs: &Filesystem,
    caller: Caller,
    [from, mut to]: [Name; 2],
    kind: RenameKind,
    meant: &[Inode],
) -> Result<()> {
    let moves_data = from.shown == naming::DATA || to.shown == naming::DATA;
    for attempt in 0..ATTEMPTS_MAX {
        let is_current = has_caught_up() || attempt > 0;
        let begun = fs.tree.service().last_zxid();
        let result = match (kind, to.suffix) {
            (RenameKind::Exchange, _) => exchange::try_exchange(fs, &from, &to).await,
            (_, Some(suffix)) => {
                Box::pin(suffixed::try_move(fs, caller, [&from, &to], suffix, kind)).await
            }
            _ if moves_data => data::try_move(fs, &from, &to, kind).await,
            _ => try_rename(fs, caller, &from, &to, kind, attempt == 0).await,
        };
        let done = match result {
            Err(failure) if !is_current && is_of_state(&failure) => false,
            Err(failure) if !to.is_plain && failure.code() == Some(ErrorCode::InvalidAcl) => {
                to.is_plain = true;
                false
            }
            result => result?,
        };
        if done {
            // The kernel now moves its dentries. A late replay must not mistake them for earlier
            // files at the new path.
            let exchanged = Some(&from).filter(|_| kind == RenameKind::Exchange);
            let is_own_name = |it: &&Name| it.shown != naming::DATA && it.suffix.is_none();
            for place in exchanged.into_iter().chain([&to]).filter(is_own_name) {
                fs.cache.lock().record(Outcome::NameTaken(&place.path, begun));
            }
            return Ok(());
        }
        fs.tree.catch_up().await?;
        refresh_all(fs, meant).await?;
    }
    Err(Errno::EBUSY.into())
}

/// Returns whether the mount may have derived an error from outdated state, so that the rename is
/// worth a retry after catching up.
fn is_of_state(failure: &Failure) -> bool {
    [Errno::ENOENT, Errno::EEXIST, Errno::EISDIR, Errno::ENOTDIR, Errno::ENOTEMPTY]
        .contains(&failure.errno())
}

/// Makes one attempt at a rename. Returns false after concurrent changes.
async fn try_rename(
    fs: &Filesystem,
    caller: Caller,
    from: &Name,
    to: &Name,
    kind: RenameKind,
    is_first: bool,
) -> Result<bool> {
    let (meant, shape) = from.find(fs).await?;
    // Trust a cached absence of the target: the multi fails if the target exists after all.
    let is_free = is_first && fs.cache.lock().is_absent(&to.path, Proof::Reply);
    let mut target = if is_free { None } else { to.fetch(fs).await? };
    if let Some((target, target_shape)) = &target {
        if target.is_abandoned() {
            return fs.tree.reap(&to.path, None).await.map(|_| false);
        }
        require(kind != RenameKind::NoReplace, Errno::EEXIST)?;
        check_kinds(shape, *target_shape, &target.stat)?;
    }
    let read = read_sources(fs, [from, to], shape, target.as_ref().map(|it| &it.0), is_first);
    let Some((sources, ends)) = read.await? else { return Ok(false) };
    let source = &sources[0];
    if !meant.is(&source.stat) {
        return Ok(false);
    }
    if shape.is_leaf() && source.is_directory() {
        // The source has become a directory. Drop its inode, so that the next attempt reads the
        // type again.
        drop_outdated_source(fs, from, to, source);
        return Ok(false);
    }
    let saved = save_content(fs, to.dentry());
    let operations = operations_for(fs, (&sources, shape), to, target.as_ref())?;
    // If the target's data is set, its znode remains the same.
    let mut replaced = target.as_ref().map(|(target, _)| match shape {
        Shape::File => Target::with_acl(&to.path, &target.stat),
        _ => Target::new(&*to.path, &target.stat),
    });
    let target_stat = target.as_ref().map(|(target, _)| target.stat);
    let outlives = target.as_ref().is_some_and(|(target, _)| makes_persistent(source, target));
    let mut kept =
        target.take().filter(|_| operations.first().is_some_and(RenameOperation::is_set));
    if let Some((target, Shape::File)) = &mut kept {
        if !permissions::restrict_target(fs, &to.path, target, source).await? {
            return Ok(false);
        }
        replaced = Some(Target::with_acl(&to.path, &target.stat));
    }
    let targets = targets_of([from, to], &sources, replaced);
    // A request with the old path of an inode would conclude that the file was deleted.
    let renaming = fs.committer.begin_rename().await;
    let barriers = raise_barriers(fs, &sources, to);
    let asked = fs.cache.moment();
    let rename = fs.tree.rename(&operations, &targets, Some((source, &to.path)));
    let rename =
        fs.locks.rename(caller.thread, (&from.path, &to.path), kept.is_some(), ends, rename);
    let Some(stats) = rename.await? else { return Ok(false) };
    saved.await;
    let states = with_kept_target(fs, &stats, &to.path, kept.as_ref().map(|(kept, _)| kept)).await;
    drop_outdated_source(fs, from, to, source);
    drop_outdated_target(fs, to, target_stat);
    move_inodes(fs, [from, to], &operations, &states, kept.as_ref().map(|(kept, _)| kept));
    for moved in &sources {
        move_files(fs, &format!("{}{}", to.path, &moved.path[from.path.len()..]), moved, &stats);
    }
    drop((renaming, barriers));
    if let Some((kept, _)) = kept {
        to.remember(fs, asked, source, &stats);
        store_moved(fs, to, &kept.stat, source).await;
    }
    if outlives {
        fs.locks.warn_made_persistent(&to.path);
    }
    area::note_renamed(fs, caller.thread, to.dentry(), source).await;
    Ok(true)
}

/// Returns whether a persistent znode replaces one that a program has asked to be ephemeral.
fn makes_persistent(source: &MovedZnode, target: &Znode) -> bool {
    source.stat.ephemeral_owner.0 == 0
        && !target.is_persistent()
        && !Metadata::of(&target.acl).has_area_lock_mark
}

/// Gives the inodes their new znodes. `kept` is a target whose znode has remained.
fn move_inodes(
    fs: &Filesystem,
    [from, to]: [&Name; 2],
    operations: &[RenameOperation],
    stats: &HashMap<String, Stat>,
    kept: Option<&Znode>,
) {
    let mut view = fs.cache.lock();
    let acl = kept.map(|target| target.acl.clone());
    let replaced = view.renamed((from.dentry(), to.dentry()), &to.path, stats, acl);
    for (path, acl) in new_acls(operations) {
        view.record(Outcome::AclReplaced(path, &acl.into()));
    }
    drop(view);
    fs.committer.detach(replaced);
}

/// Returns the znodes that move, as they will be in their new place, and whether the first one
/// stops being a lock there; `None` after concurrent changes.
async fn read_sources(
    fs: &Filesystem,
    [from, to]: [&Name; 2],
    shape: Shape,
    target: Option<&Znode>,
    is_first: bool,
) -> Result<Option<(Vec<MovedZnode>, bool)>> {
    // A new znode gets a copy of the ACL, which must be the present one.
    let may_recall = target.is_some() || fs.cache.reported_state(&from.path).is_some();
    let recalled = (is_first && may_recall).then(|| from.recall(fs)).flatten();
    let sources = if recalled.is_some() { recalled } else { from.read(fs, shape).await? };
    let Some(mut sources) = sources else { return Ok(None) };
    to.confine(fs, &mut sources).await?;
    let target = (&*to.path, target);
    let ends = area::adapt_lifetime(fs, [from.parent, to.parent], &mut sources[0], target).await?;
    // Each stored inode number makes a distinct ACL, and Apache ZooKeeper may lose new ACLs.
    if fs.access.stores_metadata() && !to.is_plain && !fs.tree.service().is_apache() {
        numbers::carry(&fs.cache.inodes(), [from, to], &mut sources);
    }
    Ok(Some((sources, ends)))
}

/// Adds the stat of a target whose data was set, if the reply was lost. Without that stat, the
/// source's open files could not move with the rename.
async fn with_kept_target(
    fs: &Filesystem,
    stats: &HashMap<String, Stat>,
    path: &str,
    kept: Option<&Znode>,
) -> HashMap<String, Stat> {
    let mut all = stats.clone();
    if let Some(kept) = kept.filter(|_| !stats.contains_key(path)) {
        let found = fs.tree.probe(path).await.ok().flatten();
        all.extend(found.filter(|it| it.czxid == kept.stat.czxid).map(|it| (path.into(), it)));
    }
    all
}

/// Returns the operations that move the sources to a path, where `target` may exist.
fn operations_for(
    fs: &Filesystem,
    (sources, shape): (&[MovedZnode], Shape),
    place: &Name,
    target: Option<&(Znode, Shape)>,
) -> Result<Vec<RenameOperation>> {
    let (renamer, to) = (renamer(fs), &*place.path);
    let operations = match target {
        // Our own read-only files are deleted instead, since their ACL forbids a `setData`.
        Some((target, same))
            if shape.is_leaf() && *same == shape && !fs.access.is_own_read_only(&target.acl) =>
        {
            let replacing_file = permissions::replacing_file(fs, &sources[0], target);
            if shape == Shape::File
                && replacing_file.stat.ephemeral_owner == target.stat.ephemeral_owner
                && permissions::differ(fs, &replacing_file, target)
                && permissions::may_recreate(fs, place, target)
            {
                // Delete the target at any version, since a rename replaces whatever value it has.
                let (sources, target) = ([replacing_file], Stat { version: -1, ..target.stat });
                return checked(move_subtree(&sources, to, Some(&target), renamer), &sources);
            }
            replace_file(&sources[0], to, &target.stat, renamer)
        }
        Some((target, _)) => move_subtree(sources, to, Some(&target.stat), renamer),
        None => move_subtree(sources, to, None, renamer),
    };
    checked(operations, sources)
}

/// Returns the znodes that a rename's multi checks: the directories, the sources and the replaced
/// target. The sources' ACLs are copied, so their versions are checked too.
fn targets_of(places: [&Name; 2], sources: &[MovedZnode], replaced: Option<Target>) -> Vec<Target> {
    let mut targets: Vec<_> = places.iter().map(|place| place.directory.clone()).collect();
    targets.dedup();
    targets.extend(sources.iter().map(|source| Target::with_acl(&source.path, &source.stat)));
    targets.extend(replaced);
    targets
}

fn renamer(fs: &Filesystem) -> Renamer {
    let now = fs.access.stores_metadata().then(|| nanoseconds(fs.cache.wall()));
    Renamer { session: fs.tree.session_id(), now }
}

/// Fails with `EACCES` if a rename would copy an ACL whose digests are masked. After `EXDEV`, mv(1)
/// would copy the file without that ACL.
fn checked(
    operations: Result<Vec<RenameOperation>, NotAtomic>,
    sources: &[MovedZnode],
) -> Result<Vec<RenameOperation>> {
    let creates = !operations.as_ref().is_ok_and(|all| new_acls(all).next().is_none());
    match sources.iter().find(|source| creates && source.acl.iter().any(is_masked)) {
        Some(source) => {
            let reason = "a rename copies the ACL, whose hashes only its administrators can read";
            Err(Failure::explained(Errno::EACCES, &source.path, reason))
        }
        None => Ok(operations.map_err(|_| Errno::EXDEV)?),
    }
}

/// Checks the file types of source and target as rename(2) specifies.
fn check_kinds(source: Shape, target: Shape, stat: &Stat) -> Result<()> {
    match (source.is_directory(), target.is_directory()) {
        (false, is_directory) => require(!is_directory, Errno::EISDIR),
        (true, false) => Err(Errno::ENOTDIR.into()),
        (true, true) => require(stat.num_children == 0 && stat.data_length == 0, Errno::ENOTEMPTY),
    }
}

/// Expires the new dentry if the source's inode is outdated. The kernel gives the new name to the
/// inode that it has looked up, even if another client has replaced that znode since.
fn drop_outdated_source(fs: &Filesystem, from: &Name, to: &Name, moved: &MovedZnode) {
    let mut view = fs.cache.lock();
    let source = view.inodes().find(from.parent, &from.shown);
    let same = source.filter(|it| it.czxid() == moved.stat.czxid).map(|it| it.shape);
    if same.is_none_or(|shape| moved.is_directory() && !shape.is_directory()) {
        view.drop_source(from.dentry(), to.dentry(), same.is_some());
    }
}

/// Marks the target's inode as deleted remotely if its znode is not the one that this rename has
/// replaced. Its file may live on elsewhere, so writes must fail, and not succeed in memory as
/// after a local unlink.
fn drop_outdated_target(fs: &Filesystem, to: &Name, replaced: Option<Stat>) {
    let mut view = fs.cache.lock();
    let held = view.inodes().find(to.parent, &to.shown);
    if let Some(outdated) = held.filter(|it| !replaced.is_some_and(|stat| it.is(&stat))) {
        let number = outdated.number;
        view.record(Outcome::Gone(number));
    }
}

/// Makes requests about the inodes that move or are replaced wait for the rename.
fn raise_barriers(fs: &Filesystem, sources: &[MovedZnode], to: &Name) -> Vec<Barrier> {
    let paths = sources.iter().map(|source| &source.path).chain([&to.path]);
    paths.flat_map(|path| inodes_at(fs, path)).map(|inode| fs.barriers.raise(inode)).collect()
}

fn inodes_at(fs: &Filesystem, path: &str) -> Vec<u64> {
    fs.cache.inodes().at_path(path).map(|inode| inode.number).collect()
}

/// Updates the version in the open files that have moved to a path, so that they can commit. An
/// incomplete file remains so.
fn move_files(fs: &Filesystem, path: &str, moved: &MovedZnode, stats: &HashMap<String, Stat>) {
    let zxid = stats.get(path).map_or(fs.tree.service().last_zxid(), |stat| stat.mzxid);
    fs.committer.incomplete.lock().moved(&moved.path, &moved.stat, path, zxid);
    let Some(stat) = stats.get(path) else { return };
    for file in inodes_at(fs, path).into_iter().flat_map(|inode| fs.files.of(inode)) {
        file.state().moved(moved.stat.version, stat.version);
    }
}

/// Stores the source's metadata with the znode `kept`, whose data was replaced.
async fn store_moved(fs: &Filesystem, to: &Name, kept: &Stat, source: &MovedZnode) {
    let change = |znode: &Znode| {
        let now = nanoseconds(natural_time(&znode.stat, false));
        let acl = permissions::entries(fs, source, &znode.acl);
        let moved = source.metadata(znode.stat.version, znode.stat.cversion, now);
        numbers::for_kept_target(moved, &znode.acl).stored_in(acl)
    };
    let stored = async {
        if let Some(inode) = fs.cache.find(to.parent, &to.shown) {
            return store(fs, &inode, change).await;
        }
        // After a lost reply, the name has no inode.
        let target = Target::new(&*to.path, kept);
        let found = fs.tree.fetch(&to.path, None).await?;
        let found = found.filter(|it| target.is(&it.stat) && !it.acl.is_empty());
        let found = found.ok_or_else(|| target.missing())?;
        let acl = fs.access.storable(change(&found), &found.acl);
        fs.tree.update_acl(&target, &acl, Some(found.stat.aversion)).await.map(drop)
    };
    if let Err(error) = stored.await {
        // The rename has succeeded and cannot be rolled back.
        tracing::info!(path = %source.path, %error, "renamed without mode and times");
    }
}
