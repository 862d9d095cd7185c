//! Typed operations, generic over [`Operations::submit`]. The client, the mount's session and the
//! in-memory tree of the tests share them.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;

use super::error::Error;
use super::{Client, ConnectString, Delivery, PendingResponse, Reply, SessionState};
use crate::acl::Acl;
use crate::stat::Stat;
use crate::wire::request::CreateRequest;
use crate::wire::response::ClientInfo;
use crate::wire::{
    AddWatchMode, CreateMode, ErrorCode, MultiOp, MultiResult, OpCode, Request, Response,
    WatcherType,
};
use crate::zxid::{SessionId, Zxid};

/// Returns the result of a read; `None` if the znode does not exist.
#[doc(hidden)]
pub fn if_exists<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code() == Some(ErrorCode::NoNode) => Ok(None),
        result => result.map(Some),
    }
}

/// A future for the result of a typed operation. The request is sent even if this is not awaited.
#[must_use = "the request is sent, but only this reports whether it succeeds"]
pub struct ReplyFuture<P, T> {
    pending: P,
    operation: OpCode,
    /// Converts the record, or returns it if it does not belong to the operation.
    extract: fn(Response) -> Result<T, Response>,
}

impl<P: Future<Output = Result<Reply, Error>> + Unpin, T> Future for ReplyFuture<P, T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.pending).poll(context))?;
        Poll::Ready(
            (self.extract)(reply.response).map_err(|other| unexpected(self.operation, &other)),
        )
    }
}

fn unexpected(operation: OpCode, response: &Response) -> Error {
    let mut reason = format!("{response:?}");
    reason.truncate(reason.floor_char_boundary(100));
    Error::UnexpectedReply { operation, path: String::new(), reason }
}

fn empty(response: Response) -> Result<(), Response> {
    match response {
        Response::Empty => Ok(()),
        other => Err(other),
    }
}

fn stat(response: Response) -> Result<Stat, Response> {
    match response {
        Response::Stat(stat) => Ok(stat),
        other => Err(other),
    }
}

fn created(response: Response) -> Result<(String, Stat), Response> {
    match response {
        Response::Created { path, stat } => Ok((path, stat)),
        other => Err(other),
    }
}

fn data(response: Response) -> Result<(Option<Bytes>, Stat), Response> {
    match response {
        Response::Data { data, stat } => Ok((data, stat)),
        other => Err(other),
    }
}

fn version_code(version: Option<i32>) -> i32 {
    version.unwrap_or(-1)
}

/// Operations on znodes and sessions. Each request is sent when its method is called, not when the
/// result is awaited, so requests take effect in the order of the calls.
///
/// Dropping a future does not cancel its request. After an expiry, requests fail with
/// [`Error::SessionExpired`], unless the client [renews](crate::ClientOptions::renew_session) its
/// session.
pub trait Operations {
    /// The future for the result of a request.
    type Pending: Future<Output = Result<Reply, Error>> + Send + Unpin + 'static;

    /// Sends a request.
    fn submit(&self, request: &Request<'_>) -> Self::Pending;

    /// Returns the ID of the current session.
    fn session_id(&self) -> SessionId;

    /// Returns whether the session presents credentials or a certificate.
    fn has_identity(&self) -> bool {
        false
    }

    /// Returns whether all further requests fail: the client is closed, or its session has ended and
    /// is not renewed. Recipes then stop retrying, so a wrapper of a client should forward this.
    fn has_ended(&self) -> bool {
        false
    }

    /// Waits before a retry. A simulator replaces the clock here.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    /// Sends a request and converts its reply with `extract`.
    fn ask<T>(
        &self,
        request: &Request<'_>,
        extract: fn(Response) -> Result<T, Response>,
    ) -> ReplyFuture<Self::Pending, T> {
        ReplyFuture { pending: self.submit(request), operation: request.op_code(), extract }
    }

    /// Creates a znode. Returns its path, which includes the counter of a sequential znode, and its
    /// stat. Null data (`None`) differs from empty data.
    fn create(
        &self,
        path: &str,
        data: Option<Bytes>,
        acl: Vec<Acl>,
        mode: CreateMode,
    ) -> ReplyFuture<Self::Pending, (String, Stat)> {
        self.create_znode(CreateRequest::new(path, data, acl, mode, 0))
    }

    /// Creates a znode that the servers delete after `ttl` without children and changes. `ttl` has
    /// a resolution of milliseconds. Requires `extendedTypesEnabled` on the servers.
    fn create_ttl(
        &self,
        path: &str,
        data: Option<Bytes>,
        acl: Vec<Acl>,
        mode: CreateMode,
        ttl: Duration,
    ) -> ReplyFuture<Self::Pending, (String, Stat)> {
        let ttl_ms = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
        self.create_znode(CreateRequest::new(path, data, acl, mode, ttl_ms))
    }

    /// Creates a znode from a complete record.
    fn create_znode(
        &self,
        create: CreateRequest<'_>,
    ) -> ReplyFuture<Self::Pending, (String, Stat)> {
        self.ask(&Request::Create(create), created)
    }

    /// Deletes a znode; with a version, only if the data has that version.
    fn delete(&self, path: &str, version: Option<i32>) -> ReplyFuture<Self::Pending, ()> {
        self.ask(&Request::Delete { path, version: version_code(version) }, empty)
    }

    /// Returns a znode's stat; [`ErrorCode::NoNode`] if it does not exist. With `watch`, sets a
    /// watch in both cases.
    fn stat(&self, path: &str, watch: bool) -> ReplyFuture<Self::Pending, Stat> {
        self.ask(&Request::Exists { path, watch }, stat)
    }

    /// Like [`stat`](Self::stat), but returns `None` if the znode does not exist.
    fn exists(
        &self,
        path: &str,
        watch: bool,
    ) -> impl Future<Output = Result<Option<Stat>, Error>> + Send + 'static + use<Self> {
        let stat = self.stat(path, watch);
        async move { if_exists(stat.await) }
    }

    /// Returns a znode's data and stat. The data shares the memory of the receive buffer, so copy
    /// small values to keep them.
    fn get_data(
        &self,
        path: &str,
        watch: bool,
    ) -> ReplyFuture<Self::Pending, (Option<Bytes>, Stat)> {
        self.ask(&Request::GetData { path, watch }, data)
    }

    /// Replaces a znode's data; with a version, only if the data has that version.
    fn set_data(
        &self,
        path: &str,
        data: Option<Bytes>,
        version: Option<i32>,
    ) -> ReplyFuture<Self::Pending, Stat> {
        self.ask(&Request::SetData { path, data, version: version_code(version) }, stat)
    }

    /// Returns the names of a znode's children, unsorted, and its stat.
    fn get_children(
        &self,
        path: &str,
        watch: bool,
    ) -> ReplyFuture<Self::Pending, (Vec<String>, Stat)> {
        self.ask(&Request::GetChildren2 { path, watch }, |response| match response {
            Response::Children { names, stat } => Ok((names, stat)),
            other => Err(other),
        })
    }

    /// Returns a znode's access control list and stat.
    fn get_acl(&self, path: &str) -> ReplyFuture<Self::Pending, (Vec<Acl>, Stat)> {
        self.ask(&Request::GetAcl { path }, |response| match response {
            Response::Acl { acl, stat } => Ok((acl, stat)),
            other => Err(other),
        })
    }

    /// Replaces a znode's access control list; with a version ([`Stat::aversion`]), only if the
    /// list has that version.
    fn set_acl(
        &self,
        path: &str,
        acl: Vec<Acl>,
        version: Option<i32>,
    ) -> ReplyFuture<Self::Pending, Stat> {
        self.ask(&Request::SetAcl { path, acl, version: version_code(version) }, stat)
    }

    /// Waits until the server has applied all writes acknowledged before.
    fn sync(&self, path: &str) -> ReplyFuture<Self::Pending, ()> {
        self.ask(&Request::Sync { path }, |response| match response {
            Response::Path(_) => Ok(()),
            other => Err(other),
        })
    }

    /// Performs several writes atomically. Returns the transaction and the record of each write;
    /// [`Error::MultiFailed`] names the write that failed.
    fn multi<'a>(
        &self,
        operations: Vec<MultiOp<'a>>,
    ) -> impl Future<Output = Result<(Zxid, Vec<Response>), Error>> + Send + use<'a, Self> {
        let request = Request::Multi(operations);
        let pending = self.submit(&request);
        async move {
            let Reply { zxid, response, .. } = pending.await?;
            Ok((zxid, multi_records(&request, response)?))
        }
    }

    /// Adds a persistent watch. It survives reconnections, but changes made while the client is
    /// disconnected are not reported.
    fn add_watch(&self, path: &str, mode: AddWatchMode) -> ReplyFuture<Self::Pending, ()> {
        self.ask(&Request::AddWatch { path, mode: mode.code() }, |response| match response {
            Response::Number(_) | Response::Empty => Ok(()),
            other => Err(other),
        })
    }

    /// Removes the session's watches of one type from a znode.
    fn remove_watches(
        &self,
        path: &str,
        watcher_type: WatcherType,
    ) -> ReplyFuture<Self::Pending, ()> {
        self.ask(&Request::RemoveWatches { path, watcher_type: watcher_type.code() }, empty)
    }

    /// Changes the members of the ensemble. Returns the text of the new configuration and the stat
    /// of `/zookeeper/config`. `joining` has `server.N=…` entries and `leaving` has server numbers,
    /// both separated by commas; `new_members` replaces the whole list instead. With a version,
    /// fails unless the configuration has that version.
    fn reconfig(
        &self,
        joining: Option<&str>,
        leaving: Option<&str>,
        new_members: Option<&str>,
        from_version: Option<Zxid>,
    ) -> ReplyFuture<Self::Pending, (Option<Bytes>, Stat)> {
        let current_config_id = from_version.map_or(-1, |version| version.0);
        self.ask(&Request::Reconfig { joining, leaving, new_members, current_config_id }, data)
    }

    /// Adds a credential to this connection and all later ones. If the server rejects it, the
    /// session ends.
    fn add_auth(&self, scheme: &str, credential: Bytes) -> ReplyFuture<Self::Pending, ()> {
        self.ask(&Request::Auth { scheme, credential }, empty)
    }

    /// Returns the authenticated identities of this connection.
    fn who_am_i(&self) -> ReplyFuture<Self::Pending, Vec<ClientInfo>> {
        self.ask(&Request::WhoAmI, |response| match response {
            Response::WhoAmI(identities) => Ok(identities),
            other => Err(other),
        })
    }

    /// Returns the paths of the session's ephemeral znodes that start with `prefix`.
    fn ephemerals(&self, prefix: &str) -> ReplyFuture<Self::Pending, Vec<String>> {
        self.ask(&Request::GetEphemerals { prefix_path: prefix }, |response| match response {
            Response::Names(paths) => Ok(paths),
            other => Err(other),
        })
    }

    /// Returns the number of a znode's descendants.
    fn all_children_number(&self, path: &str) -> ReplyFuture<Self::Pending, i32> {
        self.ask(&Request::GetAllChildrenNumber { path }, |response| match response {
            Response::Number(number) => Ok(number),
            other => Err(other),
        })
    }
}

impl Operations for Client {
    type Pending = PendingResponse;

    fn submit(&self, request: &Request<'_>) -> PendingResponse {
        Client::submit(self, request)
    }

    fn session_id(&self) -> SessionId {
        Client::session_id(self)
    }

    fn has_identity(&self) -> bool {
        self.shared.has_identity
    }

    fn has_ended(&self) -> bool {
        self.shared.request_queue.final_error().is_some()
    }
}

impl Client {
    /// Returns [`Error::MissingChroot`] if the chroot does not exist. `servers` must be those
    /// passed to [`connect`](Self::connect). Cancel-safe; fails if the client has ended.
    pub async fn check_chroot(&self, servers: &ConnectString) -> Result<(), Error> {
        let Some(chroot) = servers.chroot.clone() else { return Ok(()) };
        if self.exists("/", false).await?.is_some() {
            return Ok(());
        }
        let servers = ConnectString { chroot: None, ..servers.clone() }.to_string();
        Err(Error::MissingChroot { chroot, servers })
    }

    /// Closes the session, which deletes its ephemeral znodes. Requests submitted before are
    /// completed first; later ones fail with [`Error::Closed`].
    ///
    /// Fails if no server can be reached; the session then expires after its timeout. Dropping the
    /// future does not cancel the request.
    pub fn close(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let pending = self.shared.request_queue.close();
        // The next holder of a lock may start before the reply arrives.
        self.shared.notify_recipes(Delivery::State(SessionState::Closed));
        async move {
            match pending.await {
                Ok(_) | Err(Error::Closed) => Ok(()),
                Err(error) => Err(error),
            }
        }
    }
}

/// Returns the records in the response to a multi.
///
/// # Errors
/// [`Error::MultiFailed`] names the operation that failed.
#[doc(hidden)]
pub fn multi_records(request: &Request<'_>, response: Response) -> Result<Vec<Response>, Error> {
    let (operations, results) = match (request, response) {
        (Request::Multi(operations), Response::Multi(results)) => (operations, results),
        (_, other) => return Err(unexpected(OpCode::Multi, &other)),
    };
    // Servers report error 0 before the failed operation, and a runtime inconsistency after it.
    let mut records = Vec::with_capacity(results.len());
    let mut failed = None;
    for (index, result) in results.into_iter().enumerate() {
        match result {
            MultiResult::Ok(_, record) => records.push(record),
            MultiResult::Error(code) => match ErrorCode::from_code(code) {
                Some(code) if code != ErrorCode::RuntimeInconsistency => {
                    failed = Some((index, code));
                    break;
                }
                _ => failed = failed.or(Some((index, ErrorCode::RuntimeInconsistency))),
            },
        }
    }
    let Some((index, code)) = failed else { return Ok(records) };
    let operation = operations.get(index);
    Err(Error::MultiFailed {
        index,
        code,
        operation: operation.map_or(OpCode::Multi, Request::op_code),
        path: operation.and_then(Request::path).unwrap_or_default().to_string(),
    })
}
