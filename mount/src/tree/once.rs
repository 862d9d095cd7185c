//! Applies a change exactly once. The change is sent in a multi that also sets a *marker*, an
//! ephemeral znode of the session, conditional on the marker's version. So a retry after a lost
//! reply fails if the first attempt was applied, and nothing is applied in a later session.
//!
//! Other clients can delete a marker, and those with the mount's permissions can set it. So a
//! change counts as proven only if the original marker znode still exists and contains the data
//! that this change has set.
//!
//! If the servers forbid markers, callers infer the outcome from the tree. An append then counts as
//! applied if its bytes are at the expected offset, and a whole value is simply written again. A
//! creation fails with ETIMEDOUT if it finds a znode and cannot tell who created it.

pub(crate) mod lost_reply;

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use fuser::Errno;
use serde::{Deserialize, Serialize};
use znodefs_client::{Error, Operations, Reply, multi_records};
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_wire::ErrorCode::{
    BadVersion, InvalidAcl, NoAuth, NoNode, NodeExists, NotReadOnly, ThrottledOp,
};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{
    Acl, CreateMode, Permissions, Request, Response, SessionId, Stat, WatchedEvent, Zxid,
};

use super::binding::Assumptions;
use super::catch_up::set_caught_up;
use super::change::{next_version, unknown_outcome};
use super::{CallProgress, NO_WATCH, Target, Tree};
use crate::failure::{Failure, Result, Unless};
use crate::kernel::mutex::Mutex;

/// The host's name. It is the first line of each marker's data, which the history shows as
/// reported.
static HOST: LazyLock<Bytes> = LazyLock::new(|| {
    let name = nix::sys::utsname::uname().map(|name| name.nodename().as_encoded_bytes().to_vec());
    name.unwrap_or_default().into()
});

/// How long to wait before asking again for a marker that the servers have refused.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Serialize, Deserialize)]
struct Marker {
    session: SessionId,
    path: String,
    czxid: Zxid,
    version: i32,
}

impl Marker {
    /// Returns the lines by which the marker's data proves the next change: the host's name and the
    /// new version.
    fn proof(&self) -> Vec<u8> {
        [&HOST[..], format!("\n{}", next_version(self.version)).as_bytes()].concat()
    }

    /// Returns the marker's data for the next change: the proof, and the user of the current call.
    fn next_data(&self) -> Option<Bytes> {
        let mut data = self.proof();
        if let Some(uid) = CallProgress::current().and_then(|call| call.uid) {
            data.extend(format!("\n{uid}").bytes());
        }
        Some(data.into())
    }

    fn is_proved_by(&self, data: &[u8]) -> bool {
        data.strip_prefix(&self.proof()[..]).is_some_and(|rest| matches!(rest, [] | [b'\n', ..]))
    }
}

/// The markers that no change is using.
#[derive(Default)]
pub(super) struct Markers(pub(super) Mutex<Idle>);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Idle {
    markers: Vec<Marker>,
    created: u64,
    /// The session in which the servers have last refused a marker, and when.
    refused: Option<(SessionId, Duration)>,
}

/// A change that was made.
pub(super) struct Applied {
    /// The marker's stat, which has the session, zxid and time of the change.
    marker: Stat,
    /// The result of each operation; none if the reply was lost.
    pub records: Vec<Response>,
}

impl Applied {
    pub(super) fn zxid(&self) -> Zxid {
        self.marker.mzxid
    }

    /// Like [`Applied::created`], for a znode that is not ephemeral.
    pub(super) fn created_persistent(&self) -> Stat {
        let Stat { mzxid, mtime, .. } = self.marker;
        Stat { czxid: mzxid, mzxid, pzxid: mzxid, ctime: mtime, mtime, ..Stat::default() }
    }

    /// Returns the stat of a znode that the change has created without data.
    pub(super) fn created(&self, is_ephemeral: bool) -> Stat {
        let ephemeral_owner = if is_ephemeral { self.marker.ephemeral_owner } else { SessionId(0) };
        Stat { ephemeral_owner, ..self.created_persistent() }
    }
}

impl Tree {
    /// Applies operations in one multi and exactly once, unless one of the targets is gone. Returns
    /// `None`, without applying them, if the servers do not allow markers.
    pub(super) async fn once(
        &self,
        operations: &[Request<'_>],
        targets: &[Target],
    ) -> Result<Option<Applied>> {
        let mut assumptions = Assumptions::new(self, targets);
        loop {
            // An earlier change of the call says nothing about this one.
            lost_reply::resolved(None);
            let Some(marker) = self.take_marker().await? else { return Ok(None) };
            let mut was_lost = false;
            let sent =
                self.send_until_answered(&marker, operations, &mut assumptions, &mut was_lost);
            let result = match sent.await {
                Ok(result) => result,
                Err(failure) if was_lost && failure.may_be_applied() => return Err(failure),
                Err(failure) => {
                    // A precondition may fail because our own attempt, whose reply was lost, was
                    // applied. The marker tells.
                    if was_lost && let Some(stat) = self.find_applied(&marker, operations).await? {
                        return Ok(Some(self.recover(marker, stat, operations)));
                    }
                    self.return_marker(marker);
                    return Err(failure);
                }
            };

            let error = match result {
                Ok(records) => {
                    let Some((Response::Stat(stat), records)) = records.split_first() else {
                        return Err(Errno::EIO.into());
                    };
                    return Ok(Some(self.reuse_marker(marker, *stat, records.to_vec())));
                }
                Err(error) => error,
            };

            // After a lost reply, a failed retry may mean that the first attempt was applied.
            // `RequestTooLarge` may itself stand for a lost connection: see `oversize`.
            let is_in_doubt = match error {
                Error::MultiFailed { .. } => was_lost,
                Error::RequestTooLarge { .. } => true,
                _ if was_lost => return Err(error.into()),
                _ => false,
            };
            if is_in_doubt && let Some(stat) = self.find_applied(&marker, operations).await? {
                return Ok(Some(self.recover(marker, stat, operations)));
            }
            if was_lost && let Some(call) = CallProgress::current() {
                call.one_change_unapplied();
            }
            // Operation 0 sets the marker. After any other failure the marker is unchanged, and can
            // be reused.
            let Error::MultiFailed { index: 0, code, .. } = error else {
                self.return_marker(marker);
                return Err(error.into());
            };

            // The marker has ended with its session, or another client has changed it.
            if code != NoNode {
                drop(self.at_real_root().delete(&marker.path, None));
            }
            // A new marker cannot be set, so the servers do not allow markers.
            if marker.version == 0 && !matches!(code, NoNode | BadVersion) {
                self.refuse_markers(marker.session, &code);
                return Ok(None);
            }
        }
    }

    pub(crate) fn is_marker_change(&self, event: &WatchedEvent) -> bool {
        event.path.starts_with(MARKER_PREFIX) && self.service.chroot().is_empty()
    }

    /// Keeps the marker of a change that was not applied for the next change.
    fn return_marker(&self, marker: Marker) {
        lost_reply::resolved(None);
        self.shared.markers.0.lock().markers.push(marker);
    }

    /// Keeps a marker for the next change, unless another client has replaced it.
    fn reuse_marker(&self, marker: Marker, stat: Stat, records: Vec<Response>) -> Applied {
        let applied = Applied { marker: Stat { ephemeral_owner: marker.session, ..stat }, records };
        lost_reply::resolved(Some(applied.zxid()));
        if stat.czxid == marker.czxid {
            let marker = Marker { version: next_version(marker.version), ..marker };
            self.shared.markers.0.lock().markers.push(marker);
        }
        applied
    }

    /// Ends a change that only its marker has shown to be applied.
    fn recover(&self, marker: Marker, stat: Stat, operations: &[Request<'_>]) -> Applied {
        // The kernel sends no inotify event for a call that has failed.
        let has_failed = CallProgress::current().is_some_and(|call| call.has_failed());
        if !self.is_absolute && !has_failed {
            self.service.note_recovered(&Request::Multi(operations.to_vec()), stat.mzxid);
        }
        self.reuse_marker(marker, stat, Vec::new())
    }

    /// Returns the marker's stat if an attempt without a reply was applied. Fails if another client
    /// has deleted or overwritten the marker.
    async fn find_applied(
        &self,
        marker: &Marker,
        operations: &[Request<'_>],
    ) -> Result<Option<Stat>> {
        let root = self.at_real_root();
        let synced = root.sync(&marker.path);
        let found = root.get_data(&marker.path, NO_WATCH).await.unless(NoNode).unless(NoAuth)?;
        synced.await.unless(NoNode)?;
        match found.flatten().filter(|(_, stat)| stat.czxid == marker.czxid) {
            Some((_, stat)) if stat.version == marker.version => Ok(None),
            Some((data, stat)) if stat.version == next_version(marker.version) => {
                Ok(marker.is_proved_by(&data.unwrap_or_default()).then_some(stat))
            }
            _ if marker.session != self.live_session() => Err(Error::SessionExpired.into()),
            _ => {
                tracing::warn!(
                    marker = %marker.path,
                    "another client has deleted or changed a marker (withhold the permission to \
                     delete in /zookeeper)"
                );
                Err(unknown_outcome(operations.first().and_then(Request::path).unwrap_or("/")))
            }
        }
    }

    /// Sends a change with its marker, and retries until a reply arrives. The outer error is a
    /// failed precondition, such as a lost lock.
    async fn send_until_answered(
        &self,
        marker: &Marker,
        operations: &[Request<'_>],
        assumptions: &mut Assumptions<'_>,
        was_lost: &mut bool,
    ) -> Result<Result<Vec<Response>, Error>> {
        loop {
            let targets = assumptions.prepare().await?;
            match self.send_marked(marker, &targets, operations).await {
                Err(Error::ConnectionLoss { .. }) => {
                    *was_lost = true;
                    lost_reply::record(self, marker);
                }
                Err(Error::MultiFailed { index, code, .. })
                    if (1..=targets.len()).contains(&index) =>
                {
                    // The marker's version check has passed, so no earlier attempt was applied.
                    *was_lost = false;
                    assumptions.condition_failed(&targets[index - 1], code)?;
                }
                Err(Error::RequestTooLarge { limit, .. })
                    if !targets.is_empty() && limit >= self.service.request_length_max() =>
                {
                    assumptions.has_room = false;
                }
                result => return Ok(result),
            }
        }
    }

    /// Sends one multi that sets the marker, checks the targets and applies the operations. Returns
    /// the results without those of the checks. Their paths include the chroot.
    async fn send_marked(
        &self,
        marker: &Marker,
        targets: &[Target],
        operations: &[Request<'_>],
    ) -> Result<Vec<Response>, Error> {
        let paths =
            operations.iter().map(|operation| self.absolute(operation.path().unwrap_or_default()));
        let paths: Vec<String> = paths.collect();
        let conditions: Vec<_> = targets.iter().filter_map(Target::condition).collect();
        let Marker { path, version, .. } = marker;
        let mut all = vec![Request::SetData { path, data: marker.next_data(), version: *version }];
        all.extend(
            conditions.iter().map(|(path, version)| Request::Check { path, version: *version }),
        );
        all.extend(
            operations.iter().zip(&paths).map(|(operation, path)| with_path(operation, path)),
        );

        let request = Request::Multi(all);
        let reply = self.submit_for(&request, operations);
        super::binding::wake_next_request();
        let Reply { response, length_max, .. } = reply.await?;
        set_caught_up(length_max);
        let mut records = multi_records(&request, response)?.into_iter();
        Ok(records.next().into_iter().chain(records.skip(conditions.len())).collect())
    }

    /// Returns an idle marker of the session, or creates one. Returns `None` if the servers have
    /// recently refused a marker.
    async fn take_marker(&self) -> Result<Option<Marker>> {
        let root = self.at_real_root();
        let mut is_private = self.has_identity;
        loop {
            self.check_binding().await?;
            let session = self.session_id();
            let live = self.live_session();
            let path = {
                let mut idle = self.shared.markers.0.lock();
                idle.markers.retain(|marker| marker.session == live);
                let is_refused =
                    |(refused, at)| refused == session && self.now() < at + REFUSAL_PAUSE;
                if idle.refused.is_some_and(is_refused) || !idle.markers.is_empty() {
                    return Ok(idle.markers.pop());
                }
                idle.created += 1;
                format!("{MARKER_PREFIX}{:x}-{}", session.0, idle.created)
            };

            let request = CreateRequest::new(
                &path,
                Some(HOST.clone()),
                marker_acl(is_private),
                CreateMode::Ephemeral,
                0,
            );
            let error = match root.create_znode(request).await {
                Ok((path, Stat { ephemeral_owner: session, czxid, .. })) => {
                    return Ok(Some(Marker { session, path, czxid, version: 0 }));
                }
                Err(error) => error,
            };

            match (error.code(), &error) {
                (Some(NodeExists), _) | (_, Error::ConnectionLoss { .. }) => {}
                // The servers have not asked for our certificate, so the `auth` scheme is invalid.
                // Fall back to an open ACL.
                (Some(InvalidAcl), _) if is_private => is_private = false,
                (None | Some(NotReadOnly | ThrottledOp), _) => return Err(Failure::from(error)),
                (Some(_), _) => self.refuse_markers(session, &error),
            }
        }
    }

    fn refuse_markers(&self, session: SessionId, reason: &dyn std::fmt::Display) {
        if self.shared.markers.0.lock().refused.replace((session, self.now())).is_none() {
            tracing::warn!(
                "cannot use markers: {reason}; after a lost reply a change may fail with \
             ETIMEDOUT or be repeated (let this mount create znodes in /zookeeper)"
            );
        }
    }
}

/// Returns the ACL of a marker, which cannot be changed. Only the mount's identities may set a
/// private one.
pub(crate) fn marker_acl(is_private: bool) -> Vec<Acl> {
    let permissions = Permissions::READ.union(Permissions::WRITE);
    if !is_private {
        return vec![Acl::world(permissions)];
    }
    let own = Acl { permissions, scheme: "auth".into(), id: String::new() };
    vec![own, Acl::world(Permissions::READ)]
}

fn with_path<'a>(operation: &Request<'a>, new: &'a str) -> Request<'a> {
    let mut operation = operation.clone();
    if let Request::Create(CreateRequest { path, .. })
    | Request::Delete { path, .. }
    | Request::SetData { path, .. } = &mut operation
    {
        *path = new;
    }
    operation
}
