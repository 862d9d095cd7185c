//! `IOCTL`: answers the requests of `znode fs`, which [`znodefs_common::mount_request`] defines. Any user
//! who can open a file may send them, so each answer respects that user's permissions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use fuser::Errno;
use znodefs_client::Operations;
use znodefs_client::recipe::subtree::{WINDOW, ancestry};
use znodefs_common::claims::{self, Claim, LockKind};
use znodefs_common::mount_request::{Answer, Question, Request};
use znodefs_mount_core::cache::ROOT;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::locks::registry;
use znodefs_mount_core::naming::file_name;
use znodefs_mount_core::znode::Shape;
use znodefs_wire::ErrorCode::{NoAuth, NoNode};
use znodefs_wire::path;

use crate::caller::Caller;
use crate::caller::processes::inspect_thread;
use crate::failure::Result;
use crate::files::FileHandle;
use crate::kernel::mutex::Mutex;
use crate::locks::queues::LockTerms;
use crate::ops::Filesystem;
use crate::ops::access::want;
use crate::tree::NO_WATCH;

const LONG_ANSWERS_MAX: usize = 16;
/// The number of characters to which the name of a holder is cut. Any client can choose it.
const OWNER_LENGTH_MAX: usize = 1000;

/// An open file or directory, and the user who has asked through it.
type Asker = (InodeNo, HandleNo, u32);

/// The latest answers that their callers have fetched only in part.
#[derive(Default)]
pub(in crate::ops) struct LongAnswers(Mutex<VecDeque<(Asker, Vec<u8>)>>);

impl LongAnswers {
    fn take(&self, asker: Asker) -> Option<Vec<u8>> {
        let mut answers = self.0.lock();
        let index = answers.iter().rposition(|(other, _)| *other == asker)?;
        answers.remove(index).map(|(_, answer)| answer)
    }

    fn keep(&self, asker: Asker, answer: Vec<u8>) {
        let mut answers = self.0.lock();
        if answers.len() == LONG_ANSWERS_MAX {
            answers.pop_front();
        }
        answers.push_back((asker, answer));
    }
}

pub(crate) async fn answer(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    handle: HandleNo,
    question: &Question,
) -> Result<Bytes> {
    // Directories have handles of their own.
    let file = || fs.files.get(handle).filter(|file| file.inode == inode).ok_or(Errno::EISDIR);
    let asker = (inode, handle, caller.uid);
    let answer = match &question.request {
        _ if question.offset > 0 => fs.long_answers.take(asker).ok_or(Errno::EAGAIN)?,
        Request::PrepareLock { program, limit } => {
            let parent = inspect_thread(&fs.locks.processes, caller.thread, |processes, thread| {
                processes.parent_of(thread)
            })
            .await;
            let terms = LockTerms { who: format!("{parent}:{program}"), limit: *limit as usize };
            *file()?.lock_terms.lock() = Some(terms);
            Answer::Done.encode()
        }
        Request::FencingToken => Answer::Number(fencing_token(fs, &*file()?).await?).encode(),
        Request::ValueLengthMax => value_length_max(fs).encode(),
        Request::Locks => Answer::Locks(locks(fs, caller, inode).await?).encode(),
    };

    let (reply, has_more) = question.reply(&answer);
    if has_more {
        fs.long_answers.keep(asker, answer);
    }
    Ok(reply.into())
}

/// Answers a question about `@status`, which has no locks.
pub(crate) fn answer_in_status(fs: &Filesystem, question: &Question) -> Result<Bytes> {
    let answer = match question.request {
        Request::ValueLengthMax => value_length_max(fs),
        Request::Locks => Answer::Locks(Vec::new()),
        Request::PrepareLock { .. } | Request::FencingToken => Err(Errno::EOPNOTSUPP)?,
    };
    Ok(question.reply(&answer.encode()).0.into())
}

fn value_length_max(fs: &Filesystem) -> Answer {
    Answer::Number(fs.tree.value_length_max("/") as u64)
}

async fn fencing_token(fs: &Filesystem, file: &FileHandle) -> Result<u64> {
    let id = file.lock_mark().as_ref().map(|mark| mark.fence.id);
    let key = id.and_then(|id| match fs.locks.registry().get(id)?.kind {
        registry::LockKind::File(key, _) => Some(key),
        registry::LockKind::Znode(_) => None,
    });
    let held = key.and_then(|key| fs.locks.queues.table().held(key).cloned());
    let held = held.ok_or(Errno::ESTALE)?;
    let found = fs.tree.at_real_root().exists(&held.contender, NO_WATCH).await?;
    Ok(found.ok_or(Errno::ESTALE)?.czxid.0.cast_unsigned())
}

/// Returns the claims at and below an inode that the caller could find by listing directories.
async fn locks(fs: &Filesystem, caller: Caller, inode: InodeNo) -> Result<Vec<Claim>> {
    let top = fs.tree.absolute(&fs.cache.inode(inode)?.path);
    let mut claims = match claims::find(&fs.tree.at_real_root(), &top).await {
        Ok(found) => found.claims,
        Err((_, error)) if error.code() == Some(NoNode) => Vec::new(),
        Err((_, error)) => return Err(error.into()),
    };

    let all = claims.iter().flat_map(|claim| directories(claim, &top)).map(String::from);
    let listable = allowed(fs, caller, all.collect(), Shape::Directory).await?;
    claims.retain(|claim| directories(claim, &top).all(|directory| listable[directory]));
    // The name of such a holder is the content of a file.
    let contenders = claims.iter().filter(|claim| claim.kind == LockKind::Queue);
    let contenders = contenders.map(|claim| claim.znode.clone()).collect();
    let readable = allowed(fs, caller, contenders, Shape::File).await?;

    let shown = |claim: Claim| {
        let owner = claim.owner.as_ref().filter(|_| readable.get(&claim.znode) != Some(&false));
        let owner = owner.map(|owner| owner.chars().take(OWNER_LENGTH_MAX).collect());
        let path = file_path(claim.path.strip_prefix(&top)?, inode == ROOT)?;
        Some(Claim { path, owner, znode: String::new(), ..claim })
    };
    Ok(claims.into_iter().filter_map(shown).collect())
}

/// Returns the directories, up to `top`, whose listings lead to a claim.
fn directories<'a>(claim: &'a Claim, top: &'a str) -> impl Iterator<Item = &'a str> {
    let entry = if claim.kind == LockKind::Queue { &claim.znode } else { &claim.path };
    ancestry(entry).skip(1).take_while(move |directory| path::is_within(directory, top))
}

/// Returns for each absolute path whether the caller may read it and, if it is a directory, enter it.
async fn allowed(
    fs: &Filesystem,
    caller: Caller,
    paths: BTreeSet<String>,
    shape: Shape,
) -> Result<BTreeMap<String, bool>> {
    let wanted = if shape.is_directory() { want::READ | want::SEARCH } else { want::READ };
    let (tree, paths) = (fs.tree.at_real_root(), Vec::from_iter(paths));
    let mut allowed = BTreeMap::new();
    for window in paths.chunks(WINDOW) {
        let replies: Vec<_> = window.iter().map(|path| tree.get_acl(path)).collect();
        for (path, reply) in window.iter().zip(replies) {
            let is_allowed = match reply.await {
                Ok((acl, _)) => fs.access.check_acl(caller, shape, &acl, wanted).await.is_ok(),
                // A file lock outlasts its directory, whose permissions are then unknown.
                Err(error) if error.code() == Some(NoNode) => fs.access.is_owner(caller),
                Err(error) if error.code() == Some(NoAuth) => false,
                Err(error) => return Err(error.into()),
            };
            allowed.insert(path.clone(), is_allowed);
        }
    }
    Ok(allowed)
}

/// Turns the names of znodes into a relative path; `None` if the mount cannot show one of them.
fn file_path(names: &str, begins_at_root: bool) -> Option<String> {
    let names = names.split('/').filter(|name| !name.is_empty()).enumerate();
    let names = names.map(|(depth, name)| file_name(name, begins_at_root && depth == 0));
    let path = names.collect::<Option<Vec<_>>>()?.join("/");
    (path.len() < libc::PATH_MAX as usize).then_some(path)
}
