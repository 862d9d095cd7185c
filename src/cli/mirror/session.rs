//! The mirror's session: waits for a server, sets the watch, and finds out which tree it has.

use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use znodefs_client::{
    Client, ClientOptions, ConnectString, Delivery, Error, SessionState, SessionTicket,
};
use znodefs_common::subtree::ancestry;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::ORIGIN_PATH;
use znodefs_wire::{
    Acl, AddWatchMode, CreateMode, ErrorCode, Permissions, Request, Response, WatchedEvent,
    WatcherType, Zxid, filter,
};

use super::identity::Identity;
use super::source::Witness;
use crate::cli::connector::{Connector, Given, without_chroot};
use crate::cli::failure::Failure;

/// The witness that mirrors create in a tree without an [`ORIGIN_PATH`]. It has the name of a
/// marker, so mounts hide it.
const TREE_PATH: &str = "/zookeeper/znodefs-tree";

/// A delivery from the client, in the order in which the server sent it.
pub(super) enum Input {
    Event(WatchedEvent),
    Reply { request_id: u64, zxid: Zxid, result: Result<Response, ErrorCode> },
    State,
}

/// Why the client has no connection.
pub(super) struct Outage {
    pub reason: String,
    /// Whether waiting alone will not end it.
    pub is_rejection: bool,
}

pub struct Session {
    given: Given,
    /// With the chroot of the start, which the client ignores.
    pub servers: watch::Sender<ConnectString>,
    options: ClientOptions,
    pub(super) identity: Identity,
    pub(super) client: Client,
    pub(super) inputs: UnboundedReceiver<Input>,
    /// Whether the client has the recursive watch, which it sets again on each connection.
    has_watch: bool,
    /// When the client was created, or last had a connection.
    connected_at: Instant,
}

fn start_client(
    servers: &ConnectString,
    options: &ClientOptions,
) -> Result<(Client, UnboundedReceiver<Input>), Failure> {
    let (sender, inputs) = unbounded_channel();
    let sink = move |delivery: Delivery<'_>| {
        // Fails only after the client was replaced.
        let _ = sender.send(match delivery {
            Delivery::Event(event) | Delivery::OutsideEvent(event) => Input::Event(event.clone()),
            Delivery::Reply { request_id, zxid, result, .. } => {
                Input::Reply { request_id, zxid, result: result.cloned() }
            }
            Delivery::State(_) => Input::State,
            _ => return,
        });
    };
    let ticket = SessionTicket::without_session(options.session_timeout);
    let client = Client::resume(&without_chroot(servers), options.clone(), &ticket, &[], sink);
    Ok((client.map_err(Failure::connecting)?, inputs))
}

impl Session {
    /// Starts to connect. `connector` was loaded from `given`.
    pub fn start(given: Given, connector: &Connector<'_>) -> Result<Session, Failure> {
        let options = ClientOptions {
            renew_session: true,
            // A plan ends with its connection.
            retry_reads: false,
            // A server without a quorum may be behind the copy.
            read_only: false,
            connect_timeout: None,
            // The client would skip a longer reply without telling the sink.
            reply_length_max: i32::MAX as usize,
            ..connector.client_options()?
        };
        let servers = connector.servers.clone();
        let identity = Identity::new(connector)?;
        let (client, inputs) = start_client(&servers, &options)?;
        let servers = watch::Sender::new(servers);
        let connected_at = Instant::now();
        Ok(Session {
            given,
            servers,
            options,
            identity,
            client,
            inputs,
            has_watch: false,
            connected_at,
        })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Records that the connection has lasted until now.
    pub(super) fn note_connected(&mut self) {
        self.connected_at = Instant::now();
    }

    /// Waits for a connection for up to `limit`. Afterwards the inputs are those of that connection.
    pub(super) async fn connect(&mut self, limit: Duration) -> Result<Option<Outage>, Failure> {
        if self.client.state() != SessionState::Connected {
            self.replace_client_if_stuck()?;
        }
        let mut states = self.client.state_changes();
        let connected = states.wait_for(|state| *state == SessionState::Connected);
        let _ = timeout(limit, connected).await;
        while self.inputs.try_recv().is_ok() {}
        Ok(self.outage())
    }

    fn outage(&self) -> Option<Outage> {
        let failures = self.client.connection_failures();
        let reasons = failures.iter().map(|(server, reason)| format!("{server}: {reason}"));
        match self.client.state() {
            SessionState::Connected => None,
            SessionState::AuthFailed => {
                Some(Outage { reason: "authentication failed".into(), is_rejection: true })
            }
            _ => Some(Outage {
                reason: format!("no server: {}", reasons.collect::<Vec<_>>().join("; ")),
                is_rejection: self.client.is_barred() || self.client.is_rejected(),
            }),
        }
    }

    /// A client does not connect to servers that are behind what it has seen, as those of a new tree
    /// can be for ever. It also keeps its list of servers, and ends at a rejected credential.
    fn replace_client_if_stuck(&mut self) -> Result<(), Failure> {
        if self.connected_at.elapsed() < self.options.session_timeout {
            return Ok(());
        }
        let has_moved = self.listed_servers().servers != self.servers.borrow().servers;
        let has_ended = self.client.state() == SessionState::AuthFailed;
        if has_moved || has_ended || self.client.last_zxid() > Zxid::ZERO {
            self.replace_client()?;
        }
        Ok(())
    }

    fn listed_servers(&self) -> ConnectString {
        let own = self.servers.borrow().clone();
        ConnectString { chroot: own.chroot.clone(), ..self.given.current_servers().unwrap_or(own) }
    }

    /// Starts a new session, with the servers and the certificate that the host has now.
    pub(super) fn replace_client(&mut self) -> Result<(), Failure> {
        self.servers.send_replace(self.listed_servers());
        (self.client, self.inputs) = start_client(&self.servers.borrow(), &self.options)?;
        (self.has_watch, self.connected_at) = (false, Instant::now());
        Ok(())
    }

    /// Watches a subtree, and catches up with the leader. Returns whether the watch also reports
    /// changed ACLs.
    pub(super) async fn watch(&mut self, top: &str) -> Result<bool, Error> {
        if !self.has_watch {
            let mode = AddWatchMode::PersistentRecursive.code();
            self.client.submit(&Request::AddWatch { path: top, mode }).await?;
            self.has_watch = true;
        }
        // Only a filtered watch reports ACLs. One whose renewal never ends filters nothing out.
        let watcher_type = WatcherType::Any.code();
        let requests = [&*filter::renewal_path(top), filter::ATTRIBUTES_PATH]
            .map(|path| self.client.submit(&Request::CheckWatches { path, watcher_type }));
        self.client.submit(&Request::Sync { path: top }).await?;
        let mut reports_acls = true;
        for request in requests {
            reports_acls &= unless_refused(request.await)?.is_some();
        }
        Ok(reports_acls)
    }

    /// Returns the witnesses of the tree: the znodes that exist to identify it, and `top` with its
    /// ancestors. The flag tells whether it has one of the first kind.
    pub(super) async fn witnesses(&self, top: &str) -> Result<(Vec<Witness>, bool), Error> {
        let paths = [ORIGIN_PATH, TREE_PATH].into_iter().chain(ancestry(top));
        let stat = |path| (path, self.client.submit(&Request::Exists { path, watch: false }));
        let mut witnesses = Vec::new();
        let mut is_marked = false;
        for (path, request) in paths.map(stat).collect::<Vec<_>>() {
            if let Some(Response::Stat(stat)) =
                unless_refused(request.await)?.map(|reply| reply.response)
            {
                witnesses.extend(Witness::of(&stat));
                is_marked |= [ORIGIN_PATH, TREE_PATH].contains(&path);
            }
        }
        Ok((witnesses, is_marked))
    }

    /// Returns whether a znode exists, readable or not.
    pub(super) async fn exists(&self, path: &str) -> Result<bool, Error> {
        match self.client.submit(&Request::Exists { path, watch: false }).await {
            Err(error) if error.code() == Some(ErrorCode::NoNode) => Ok(false),
            result => unless_refused(result).map(|_| true),
        }
    }

    /// Creates a witness that outlasts the mirrored znode, if the servers allow that.
    pub(super) async fn mark_tree(&self) -> Result<(), Error> {
        let acl = vec![Acl::world(Permissions::READ)];
        let create = CreateRequest::new(TREE_PATH, None, acl, CreateMode::Persistent, 0);
        unless_refused(self.client.submit(&Request::Create(create)).await).map(drop)
    }
}

/// Turns an error that a server has reported about the request itself into `None`.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    use ErrorCode::{SessionClosedRequireSaslAuth, SessionExpired, SessionMoved};
    match result.as_ref().err().and_then(Error::code) {
        None | Some(SessionExpired | SessionMoved | SessionClosedRequireSaslAuth) => {
            result.map(Some)
        }
        Some(_) => Ok(None),
    }
}
