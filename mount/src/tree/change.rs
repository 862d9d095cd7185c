//! Changes znodes. This is the only place that determines the outcome of a change whose reply was
//! lost. It uses a marker ([`super::once`]) or, if the servers allow no markers, the state of the
//! tree.

mod create_from;
pub(super) mod oversize;

use std::collections::HashMap;
use std::future::ready;
use std::slice::from_ref;

use bytes::Bytes;
use fuser::Errno;
use futures_util::future::join_all;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::naming::COUNTER_LENGTH;
use znodefs_mount_core::rename::{MovedZnode, NewStats, RenameOperation, new_stats};
use znodefs_mount_core::znode::Content;
use znodefs_wire::ErrorCode::{BadVersion, NoNode, NodeExists, NotEmpty, Unimplemented};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, Request, Response, SessionId, Stat, Zxid, path};

use super::binding::Assumptions;
use super::catch_up::has_caught_up;
use super::once::Applied;
use super::{NO_WATCH, Target, Tree};
use crate::failure::{Attempt, Failure, Result, Unless, require};

/// A new value for a znode that must still have this version.
pub(crate) struct DataUpdate {
    pub target: Target,
    pub data: Bytes,
    pub version: i32,
}

pub(super) fn unknown_outcome(path: &str) -> Failure {
    Failure::explained(Errno::ETIMEDOUT, path, "reply lost: the change may have been made")
}

/// Returns whether the reply to a change was lost, and the outcome could not be determined even
/// after reconnecting.
pub(super) fn is_unknown_outcome(failure: &Failure) -> bool {
    matches!(failure, Failure::Explained { errno: Errno::ETIMEDOUT, .. })
}

fn explain_ttl(new: &CreateRequest<'_>, failure: Failure) -> Failure {
    if failure.code() != Some(Unimplemented) || new.ttl_ms == 0 {
        return failure;
    }
    let reason = "TTL znodes require extendedTypesEnabled=true on the servers";
    Failure::explained(Errno::EOPNOTSUPP, new.path, reason)
}

impl Tree {
    /// Creates a znode in a directory, and returns its path and stat; `None` if it exists. With
    /// `exclusive`, fails if a lost reply leaves it unknown which client has created the znode.
    pub(crate) async fn create_new(
        &self,
        directory: &Target,
        new: &CreateRequest<'_>,
        exclusive: bool,
    ) -> Result<Option<(String, Stat)>> {
        let mode = CreateMode::from_flags(new.flags).unwrap_or(CreateMode::Persistent);
        let created = loop {
            let session = self.session_id();
            let before = self.service.last_zxid();
            break match self.once(&[Request::Create(new.clone())], from_ref(directory)).await {
                Ok(Some(applied)) => self.find_created(new, mode, applied).await.map(Some),
                Ok(None) => Box::pin(self.create_unmarked(directory, new, mode, exclusive)).await,
                // Find out whether the ephemeral znode was created. Untracked, it would outlive the
                // file or process that it belongs to.
                Err(failure) if mode.is_ephemeral() && is_unknown_outcome(&failure) => {
                    let own = self.find_own(new.path, mode.is_sequential(), session, before);
                    let Some(own) = Box::pin(own).await? else { continue };
                    Ok(Some(own))
                }
                Err(failure) => Err(failure).unless(NodeExists),
            };
        };
        created.map_err(|failure| explain_ttl(new, failure))
    }

    /// Returns the path and stat of a new znode, which the reply to a multi may lack.
    async fn find_created(
        &self,
        new: &CreateRequest<'_>,
        mode: CreateMode,
        applied: Applied,
    ) -> Result<(String, Stat)> {
        let data_length = new.data.as_ref().map_or(0, |data| data.len() as i32);
        let stat = Stat { data_length, ..applied.created(mode.is_ephemeral()) };
        match applied.records.first() {
            _ if !mode.is_sequential() => Ok((new.path.into(), stat)),
            Some(Response::Created { path, .. } | Response::Path(path)) => {
                let chroot = self.absolute("");
                Ok((path.strip_prefix(&chroot).unwrap_or(path).into(), stat))
            }
            _ => {
                let is_wanted = |found: &Stat| found.czxid == stat.czxid;
                let before = Zxid(stat.czxid.0 - 1);
                let found =
                    self.find_since(new.path, mode.is_sequential(), before, is_wanted).await?;
                let reason = "created, but removed by another client before its name was known";
                found.ok_or_else(|| Failure::explained(Errno::ESTALE, new.path, reason))
            }
        }
    }

    /// Like [`Tree::create_new`], on servers that allow no marker.
    async fn create_unmarked(
        &self,
        directory: &Target,
        new: &CreateRequest<'_>,
        mode: CreateMode,
        exclusive: bool,
    ) -> Result<Option<(String, Stat)>> {
        let session = self.session_id();
        let before = self.service.last_zxid();
        let find_own = || self.find_own(new.path, mode.is_sequential(), session, before);
        let check = || async move {
            match mode {
                // Find out whether the ephemeral znode was created. Untracked, it would outlive the
                // file or process that it belongs to.
                _ if mode.is_ephemeral() => find_own().await,
                _ if mode.is_sequential() => Err(unknown_outcome(new.path)),
                _ => Ok(None),
            }
        };

        let (created, was_lost) =
            self.resolve(from_ref(directory), || self.create_znode(new.clone()), check).await;
        match created.as_ref().map_err(Failure::code) {
            Err(Some(NodeExists)) if was_lost && mode.is_ephemeral() => find_own().await,
            // The znode may be from our attempt whose reply was lost. A stat shows neither its
            // creator nor whether it has a TTL or is a container.
            Err(Some(NodeExists)) if was_lost && (exclusive || mode != CreateMode::Persistent) => {
                let found = self.stat(new.path, NO_WATCH).await;
                let is_older = found.is_ok_and(|found| found.czxid <= before);
                if is_older { Ok(None) } else { Err(unknown_outcome(new.path)) }
            }
            _ => created.unless(NodeExists),
        }
    }

    /// Finds the ephemeral znode that `session` requested after the transaction `before`. The
    /// kernel allows one creation at a time in a directory, so any later one is the requested one.
    pub(super) async fn find_own(
        &self,
        requested: &str,
        is_sequential: bool,
        session: SessionId,
        before: Zxid,
    ) -> Result<Option<(String, Stat)>> {
        let is_own = |found: &Stat| found.ephemeral_owner == session;
        self.find_since(requested, is_sequential, before, is_own).await
    }

    /// Finds the newest znode that was created after `before` for the path `requested`, and that
    /// `is_wanted` accepts. With `is_sequential`, its name is the requested one with a counter.
    pub(crate) async fn find_since(
        &self,
        requested: &str,
        is_sequential: bool,
        before: Zxid,
        is_wanted: impl Fn(&Stat) -> bool,
    ) -> Result<Option<(String, Stat)>> {
        let (directory, prefix) = requested.rsplit_once('/').unwrap_or_default();
        let directory = if directory.is_empty() { "/" } else { directory };
        // The server to which we have reconnected may lag behind the leader.
        self.sync(directory).await?;

        let mut names = vec![prefix.to_string()];
        if is_sequential {
            (names, _) = self.get_children(directory, NO_WATCH).await?;
            names.retain(|name| {
                let counter = name.strip_prefix(prefix).unwrap_or_default();
                counter.len() == COUNTER_LENGTH && counter.bytes().all(|byte| byte.is_ascii_digit())
            });
            names.sort_unstable();
        }

        for path in names.iter().rev().map(|name| path::join(directory, name)) {
            match self.exists(&path, NO_WATCH).await? {
                // This znode predates our request, and those with lower sequence numbers are even
                // older.
                Some(stat) if stat.czxid <= before => break,
                Some(stat) if is_wanted(&stat) => return Ok(Some((path, stat))),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Deletes the first of the targets. The others are the directories above it.
    pub(crate) async fn remove(&self, targets: &[Target], version: Option<i32>) -> Result<()> {
        let delete = Request::Delete { path: &targets[0].path, version: version.unwrap_or(-1) };
        self.remove_with(targets, vec![delete]).await
    }

    /// Like [`Tree::remove`], with a multi whose last operation deletes the first target.
    pub(super) async fn remove_with(
        &self,
        targets: &[Target],
        operations: Vec<Request<'_>>,
    ) -> Result<()> {
        if self.once(&operations, targets).await?.is_some() {
            return Ok(());
        }

        // The servers allow no marker. After a lost reply, the deletion counts as made if the znode
        // is gone or newer than the request.
        let path = &*targets[0].path;
        let before = self.service.last_zxid();
        let check = || async move {
            self.sync(path).await?;
            let found = self.exists(path, NO_WATCH).await?;
            Ok(found.is_none_or(|found| found.czxid > before).then_some(()))
        };
        let send = || async {
            match &operations[..] {
                [single] => self.submit(single).await.map(drop),
                all => self.multi(all.to_vec()).await.map(drop),
            }
        };
        let (result, _) = self.resolve(targets, send, check).await;
        result
    }

    /// Sets a znode's data without a version check.
    pub(crate) async fn replace_data(
        &self,
        target: &Target,
        data: Option<Bytes>,
    ) -> Result<Content> {
        let (result, _) = self.send_data(target, &data, None).await;
        Ok(Content { data, stat: result? })
    }

    /// Sets data on condition of its version. Returns `None` after a concurrent change. If the
    /// change only appends, `appended_at` is the offset of the new bytes.
    pub(crate) async fn update_data(
        &self,
        target: &Target,
        data: Option<Bytes>,
        version: i32,
        appended_at: Option<usize>,
    ) -> Result<Option<Content>> {
        let (result, was_lost) = self.send_data(target, &data, Some(version)).await;
        match result.unless(BadVersion)? {
            None if was_lost => self.find_update(&target.path, &data, version, appended_at).await,
            stat => Ok(stat.map(|stat| Content { data, stat })),
        }
    }

    /// Sets the data of several znodes in one transaction. Fails with `EOPNOTSUPP` if the servers
    /// allow no markers.
    pub(crate) async fn update_all(&self, updates: &[DataUpdate]) -> Result<Vec<Content>> {
        let mut targets = Vec::new();
        let mut sets = Vec::new();
        for DataUpdate { target, data, version } in updates {
            targets.push(target.clone());
            let data = Some(data.clone());
            sets.push(Request::SetData { path: &target.path, data, version: *version });
        }
        let applied = self.once(&sets, &targets).await?.ok_or(Errno::EOPNOTSUPP)?;

        let mut contents = Vec::new();
        for (index, DataUpdate { target, data, version }) in updates.iter().enumerate() {
            let (applied, data) = (&applied, Some(data.clone()));
            contents.push(async move {
                let stat = self.find_set(target, &data, Some(*version), applied, index).await?;
                Ok(Content { data, stat })
            });
        }
        join_all(contents).await.into_iter().collect()
    }

    /// Finds out whether a [`Tree::update_data`] whose reply was lost has been applied. If so,
    /// returns the znode's current content.
    pub(crate) async fn find_update(
        &self,
        path: &str,
        data: &Option<Bytes>,
        version: i32,
        appended_at: Option<usize>,
    ) -> Result<Option<Content>> {
        let found = Content::from(self.get_data(path, NO_WATCH).await?);
        let is_ours = found.stat.version == next_version(version) && found.data == *data;
        let has_append = match (appended_at, data, &found.data) {
            (Some(start), Some(sent), Some(found)) => has_append(found, sent, start),
            _ => false,
        };
        Ok((is_ours || has_append).then_some(found))
    }

    /// Sets a znode's data. Also returns whether a reply was lost and no marker tells the outcome.
    async fn send_data(
        &self,
        target: &Target,
        data: &Option<Bytes>,
        version: Option<i32>,
    ) -> (Result<Stat>, bool) {
        let path = &*target.path;
        let targets = from_ref(target);
        let set = [Request::SetData { path, data: data.clone(), version: version.unwrap_or(-1) }];
        if let Some(applied) = self.once(&set, targets).await.transpose() {
            let stat = async { self.find_set(target, data, version, &applied?, 0).await };
            return (stat.await, false);
        }
        self.resolve(targets, || self.set_data(path, data.clone(), version), || ready(Ok(None)))
            .await
    }

    /// Returns the stat right after our `setData`, the operation with this index. If the reply was
    /// lost, it is reconstructed from the marker, since the znode may have been changed or deleted since.
    async fn find_set(
        &self,
        target: &Target,
        data: &Option<Bytes>,
        condition: Option<i32>,
        applied: &Applied,
        index: usize,
    ) -> Result<Stat> {
        if let Some(Response::Stat(stat)) = applied.records.get(index) {
            return Ok(*stat);
        }
        let Stat { mzxid, mtime, .. } = applied.created_persistent();
        let found =
            self.probe(&target.path).await?.filter(|stat| target.is(stat)).unwrap_or_default();
        // Estimate the version: if the znode was set again since, assume that this happened once.
        let earlier = found.version.wrapping_sub((found.mzxid != mzxid).into());
        let version = condition.map_or(earlier, next_version);
        let data_length = data.as_ref().map_or(0, |data| data.len() as i32);
        Ok(Stat { mzxid, mtime, version, data_length, ..found })
    }

    /// Sets an ACL, on condition of its version if one is given. Returns `None` after a concurrent
    /// change.
    pub(crate) async fn update_acl(
        &self,
        target: &Target,
        acl: &[Acl],
        aversion: Option<i32>,
    ) -> Result<Option<Stat>> {
        let mut was_lost = false;
        let result = loop {
            // `setACL` cannot be part of a multi that checks the caller's locks. So sync, and check
            // them here.
            if !self.check_binding().await?.is_empty() && !has_caught_up() {
                self.catch_up().await?;
                self.check_binding().await?;
            }
            match target.set_acl(self, acl, aversion).await {
                Err(Failure::Server(Error::ConnectionLoss { .. })) => was_lost = true,
                result => break result,
            }
        };
        match result.unless(BadVersion)? {
            None if was_lost => {
                let (found, stat) = self.get_acl(&target.path).await?;
                Ok((found == acl && target.is(&stat)).then_some(stat))
            }
            stat => Ok(stat),
        }
    }

    /// Sends the operations of a rename. `moved` is its source and new path, or `None` for an
    /// exchange of two files. Returns `Retry` after a concurrent change.
    pub(crate) async fn rename(
        &self,
        operations: &[RenameOperation],
        targets: &[Target],
        moved: Option<(&MovedZnode, &str)>,
    ) -> Result<Attempt<NewStats>> {
        let before = self.service.last_zxid();
        let Some(first) = operations.first() else { return Ok(Attempt::Retry) };

        let requests: Vec<_> = operations.iter().map(RenameOperation::request).collect();
        let send = || async {
            let (zxid, records) = self.multi(requests.clone()).await?;
            Ok(new_stats(operations, &records, zxid))
        };
        let check = || async move {
            // Retrying a `RENAME_EXCHANGE` that was applied would undo it.
            let (source, to) = moved.ok_or_else(|| unknown_outcome(first.path()))?;
            self.sync(&source.path).await?;
            let left = self.exists(&source.path, NO_WATCH);
            let target = self.exists(to, NO_WATCH);
            if left.await?.is_some_and(|left| left.czxid == source.stat.czxid) {
                return Ok(None);
            }
            // The source is gone, but perhaps another host's `mv a c` has beaten our `mv a b`. Only
            // one may succeed, so check that `b` was written since our request.
            let since = |stat: Stat| if first.is_set() { stat.mzxid } else { stat.czxid };
            require(target.await?.is_some_and(|stat| since(stat) > before), Errno::ENOENT)?;
            Ok(Some(HashMap::new()))
        };

        let result = match self.once(&requests, targets).await.transpose() {
            Some(applied) => {
                applied.map(|applied| new_stats(operations, &applied.records, applied.zxid()))
            }
            None => {
                let (result, _) = self.resolve(targets, send, check).await;
                result
            }
        };

        match result {
            Err(failure)
                if matches!(failure.code(), Some(BadVersion | NoNode | NodeExists | NotEmpty)) =>
            {
                Ok(Attempt::Retry)
            }
            Err(Failure::Server(Error::RequestTooLarge { .. })) => Err(Errno::EXDEV.into()),
            result => result.map(Attempt::Done),
        }
    }

    /// Sends a change without a marker until its outcome is known. After each lost reply, `check` returns
    /// the result if the change was made. Also returns whether a reply was lost.
    pub(super) async fn resolve<T, S, C>(
        &self,
        targets: &[Target],
        send: impl Fn() -> S,
        check: impl Fn() -> C,
    ) -> (Result<T>, bool)
    where
        S: Future<Output = Result<T, Error>>,
        C: Future<Output = Result<Option<T>>>,
    {
        // An unmarked change gets no `check` operations, so the mount checks the targets itself.
        let mut assumptions = Assumptions::new(self, targets);
        assumptions.has_room = false;
        let mut was_lost = false;

        loop {
            if let Err(error) = assumptions.prepare().await {
                return (Err(error), was_lost);
            }
            match send().await {
                Err(Error::ConnectionLoss { .. }) => was_lost = true,
                result => return (result.map_err(Failure::from), was_lost),
            }

            loop {
                match check().await.transpose() {
                    Some(Err(Failure::Server(Error::ConnectionLoss { .. }))) => {}
                    Some(result) => return (result, true),
                    None => break,
                }
            }
        }
    }
}

/// Returns whether `found` is the result of appending `sent[start..]`, and of later appends. If
/// those bytes occur twice in `found`, another client may have written them. The result is then
/// false, since appending them again is better than losing them.
fn has_append(found: &[u8], sent: &[u8], start: usize) -> bool {
    let appended = &sent[start..];
    found.starts_with(sent)
        && found.windows(appended.len()).filter(|part| *part == appended).nth(1).is_none()
}

/// Returns the next version, which skips -1 since that means any version (ZOOKEEPER-4743).
pub(crate) fn next_version(version: i32) -> i32 {
    match version.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}
