//! Makes a change apply only to the znode that it was meant for. A version check is not enough,
//! since versions restart at 0 when a path is deleted and created again.
//!
//! `znoded` checks a [`condition`] in the same transaction. With other leaders, the mount syncs and
//! compares the znode's czxid first. Another client can then still recreate the znode between that
//! check and the change.

use std::sync::Arc;
use std::time::Duration;

use znodefs_client::{Error, Operations};
use znodefs_mount_core::cache::Inode;
use znodefs_wire::ErrorCode::{self, BadVersion, NoAuth, NoNode};
use znodefs_wire::path::is_within;
use znodefs_wire::{Acl, OpCode, Request, Response, Stat, Zxid, condition};

use super::barriers::Barrier;
use super::{NO_WATCH, Tree};
use crate::failure::{Failure, Result, Unless};
use crate::kernel::mutex::Mutex;

/// How long the mount checks the identity of znodes itself after a leader has lacked that
/// extension. A later leader may support it.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);

/// One particular znode, as opposed to a later one at the same path. Changing it after its deletion
/// fails with `NoNode`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub path: Arc<str>,
    /// A zxid at which the znode had this path. `None` for the root, which cannot be recreated.
    existed_at: Option<Zxid>,
    /// The version that the znode's ACL must have, or the change fails with `BadVersion`.
    aversion: Option<i32>,
    /// Whether the mount deletes the znode on its own, because the process or open file that held
    /// it has ended.
    has_expired: bool,
}

impl Target {
    /// Identifies the znode from which this stat was read.
    pub(crate) fn new(path: impl Into<Arc<str>>, stat: &Stat) -> Target {
        Target::at(path, stat.czxid.max(stat.mzxid).max(stat.pzxid))
    }

    /// Identifies the znode of an inode.
    pub(crate) fn of(inode: &Inode) -> Target {
        Target::new(inode.path.clone(), &inode.znode.stat)
    }

    /// Identifies the znode that was at `path` at the zxid `existed_at`.
    pub(crate) fn at(path: impl Into<Arc<str>>, existed_at: Zxid) -> Target {
        let path = path.into();
        let existed_at = (&*path != "/").then_some(existed_at);
        Target { existed_at, path, aversion: None, has_expired: false }
    }

    /// Identifies a znode by its path alone, which must never be reused.
    pub(crate) fn unique(path: &str) -> Target {
        Target::at(path, Zxid(i64::MAX))
    }

    /// Like [`Target::new`], for a change that also depends on the ACL.
    pub(crate) fn with_acl(path: &str, stat: &Stat) -> Target {
        Target { aversion: Some(stat.aversion), ..Target::new(path, stat) }
    }

    /// Marks the target as a znode whose process or open file has ended, for [`Tree::take_turn`].
    pub(super) fn expired(self) -> Target {
        Target { has_expired: true, ..self }
    }

    /// Returns whether a stat that was read at the target's path is of the target, and not of a
    /// later znode.
    pub(crate) fn is(&self, found: &Stat) -> bool {
        self.existed_at.is_none_or(|existed_at| found.czxid <= existed_at)
    }

    /// Returns the `NoNode` error for a target that was deleted or recreated.
    pub(crate) fn missing(&self) -> Failure {
        self.failure(NoNode)
    }

    pub(crate) fn failure(&self, code: ErrorCode) -> Failure {
        Error::Service { code, operation: OpCode::Check, path: self.path.to_string() }.into()
    }

    /// Returns the virtual path and the version of the `check` with which `znoded` verifies the
    /// znode's identity. The target's path must include the chroot.
    pub(super) fn condition(&self) -> Option<(String, i32)> {
        Some((condition::path(&self.path, self.existed_at?), self.aversion.unwrap_or(-1)))
    }
}

/// When a leader last turned out to lack the extension that checks a znode's identity.
#[derive(Default)]
pub(super) struct Refusal(Mutex<Option<Duration>>);

impl Tree {
    /// Returns whether the leader is expected to support the `check` of a znode's identity, an
    /// extension of `znoded`.
    pub(super) fn has_conditions(&self) -> bool {
        self.shared.refusal.0.lock().is_none_or(|at| self.now() >= at + REFUSAL_PAUSE)
    }

    pub(crate) fn pause_conditions(&self) {
        *self.shared.refusal.0.lock() = Some(self.now());
    }

    /// Serializes the mount's deletion of an expired lock with a local program's change of that
    /// lock, such as `rmdir`. Otherwise both could verify the znode, the first delete it, and the
    /// second hit the next holder's lock. The targets' paths include the chroot.
    pub(super) async fn take_turn(&self, targets: Vec<Target>) -> Barrier {
        fn ends(lock: &Target, other: &Target) -> bool {
            lock.has_expired && is_within(&other.path, &lock.path)
        }
        self.shared
            .compared
            .take_turn(targets, |first, second| ends(first, second) || ends(second, first))
            .await
    }

    /// Syncs, and checks that each target is still the znode at its path, which includes the
    /// chroot. Returns the first mismatch, with the error that the leader's `check` would give.
    pub(super) async fn compare_targets<'a>(
        &self,
        targets: &'a [Target],
    ) -> Result<Option<(&'a Target, ErrorCode)>> {
        let targets: Vec<_> = targets.iter().filter(|target| target.existed_at.is_some()).collect();
        if targets.is_empty() {
            return Ok(None);
        }
        let root = self.at_real_root();
        let caught_up = self.catch_up();
        let found: Vec<_> =
            targets.iter().map(|target| root.exists(&target.path, NO_WATCH)).collect();
        caught_up.await?;

        for (target, found) in targets.into_iter().zip(found) {
            // ZooKeeper 3.9 does not show the stat of a znode that the mount may not read.
            let Some(found) = found.await.unless(NoAuth)? else { continue };
            match found.filter(|found| target.is(found)) {
                None => return Ok(Some((target, condition::UNMET))),
                Some(found)
                    if target.aversion.is_some_and(|expected| expected != found.aversion) =>
                {
                    return Ok(Some((target, BadVersion)));
                }
                Some(_) => {}
            }
        }
        Ok(None)
    }
}

impl Target {
    /// Returns the target with the chroot prepended to its path.
    pub(crate) fn absolute(&self, tree: &Tree) -> Target {
        Target { path: tree.absolute(&self.path).into(), ..self.clone() }
    }

    /// Asks the servers whether the target is still the znode at its path, with the expected ACL
    /// version.
    pub(crate) async fn is_current(&self, tree: &Tree) -> Result<bool> {
        Ok(tree.compare_targets(&[self.absolute(tree)]).await?.is_none())
    }

    /// Sets the target's ACL, on condition of `aversion` if given. Fails with `NoNode` if the znode
    /// was deleted or recreated.
    pub(super) async fn set_acl(
        &self,
        tree: &Tree,
        acl: &[Acl],
        aversion: Option<i32>,
    ) -> Result<Stat> {
        if tree.has_conditions() && self.existed_at.is_some() {
            match self.send_acl(tree, acl, aversion).await {
                // The leader lacks the extension, so check the znode's identity here.
                Err(failure) if failure.code() == Some(NoNode) => tree.pause_conditions(),
                result => return result.unless(condition::UNMET)?.ok_or_else(|| self.missing()),
            }
        }
        let _turn = tree.take_turn(vec![self.absolute(tree)]).await;
        if !self.is_current(tree).await? {
            return Err(self.missing());
        }
        Ok(tree.set_acl(&self.path, acl.to_vec(), aversion).await?)
    }

    /// Sends a `setACL` at once and without retries, so that it can be pipelined after another
    /// change of the same znode.
    pub(crate) fn send_acl(
        &self,
        tree: &Tree,
        acl: &[Acl],
        aversion: Option<i32>,
    ) -> impl Future<Output = Result<Stat>> + use<> {
        let set =
            |path| Request::SetAcl { path, acl: acl.to_vec(), version: aversion.unwrap_or(-1) };
        let absolute = self.absolute(tree);
        let condition = if tree.has_conditions() { absolute.condition() } else { None };
        let path = condition.as_ref().map_or(&*absolute.path, |(path, _)| path);
        let reply = tree.submit_as(&set(path), &set(&self.path));
        async move {
            match reply.await?.response {
                Response::Stat(stat) => Ok(stat),
                _ => Err(fuser::Errno::EIO.into()),
            }
        }
    }
}
