//! Group membership: an ephemeral znode that is created again in each new session. One task owns
//! the znode from its first creation to its deletion, so the caller can be cancelled at any time.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::JoinHandle;

use super::contender::COUNTER_DIGITS;
use super::lock::create_parents;
use super::{BoxFuture, RecipeError};
use crate::{Acl, Client, CreateMode, Error, ErrorCode, Operations};
use crate::{SessionId, SessionState, Zxid, path};

impl Client {
    /// Keeps an ephemeral znode at `path`, as `znode register` does, until the [`Registration`] is
    /// dropped. Creates missing parents with the open ACL.
    ///
    /// The znode comes back after an expiry, with `data` and not a later value, if the client
    /// [renews](crate::ClientOptions::renew_session) its session, as that of
    /// [`connect_from_host_config`](Self::connect_from_host_config) does. Otherwise the registration
    /// is [lost](Registration::lost) with the client.
    ///
    /// If another session has taken the path meanwhile, the registration waits to get it back, and is
    /// not lost. So a name that must have one owner needs a [`lock`](Self::lock).
    pub fn register(&self, path: &str, data: Option<Bytes>) -> RegistrationRequest {
        RegistrationRequest {
            client: self.clone(),
            path: path.into(),
            data,
            acl: Acl::open(),
            mode: CreateMode::Ephemeral,
            max_wait: 3 * self.negotiated_timeout(),
            notify: Box::new(|notice| tracing::info!(?notice, "registration changed")),
        }
    }
}

/// A request to register. Await it to get the [`Registration`].
///
/// It fails in a long outage, or if the session ends. After a failure, or if the future is dropped,
/// a znode that it has created is deleted in the background.
#[must_use = "the znode is created only when this is awaited"]
pub struct RegistrationRequest {
    client: Client,
    path: String,
    data: Option<Bytes>,
    acl: Vec<Acl>,
    mode: CreateMode,
    max_wait: Duration,
    notify: Box<dyn Fn(RegistrationNotice<'_>) + Send + Sync>,
}

/// What `znode register` tells its user.
#[allow(missing_docs)]
#[derive(Debug)]
#[non_exhaustive]
pub enum RegistrationNotice<'a> {
    /// The path is taken.
    Waiting { path: &'a str, owner: SessionId },
    /// The znode was created again in a new session.
    Renewed { path: &'a str },
}

impl RegistrationRequest {
    /// Appends the parent's counter to the path, a new one in each session.
    pub fn sequential(self) -> RegistrationRequest {
        RegistrationRequest { mode: CreateMode::EphemeralSequential, ..self }
    }

    /// Sets the ACL of the znode. Default [`Acl::open`].
    pub fn with_acl(self, acl: Vec<Acl>) -> RegistrationRequest {
        RegistrationRequest { acl, ..self }
    }

    /// Sets how long to wait for a path that is taken, for example by a crashed predecessor, before
    /// failing with [`RecipeError::Held`]. Default: three session timeouts.
    pub fn with_max_wait(self, max_wait: Duration) -> RegistrationRequest {
        RegistrationRequest { max_wait, ..self }
    }

    /// Passes the notices to `notify` instead of the log.
    #[doc(hidden)]
    pub fn on_notice(
        self,
        notify: impl Fn(RegistrationNotice<'_>) + Send + Sync + 'static,
    ) -> RegistrationRequest {
        RegistrationRequest { notify: Box::new(notify), ..self }
    }
}

impl IntoFuture for RegistrationRequest {
    type Output = Result<Registration, RecipeError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            path::validate(&self.path).map_err(Error::from)?;
            let (sender, mut status) = watch::channel(MemberStatus::default());
            let task = tokio::spawn(Member { request: self, znode: Znode::Absent }.run(sender));

            status.changed().await.map_err(|_| Error::Closed)?;
            let first = status.borrow().clone();
            match first.loss {
                Some(error) if first.path.is_empty() => Err(error),
                _ => Ok(Registration { status, task }),
            }
        })
    }
}

/// A registered znode. It keeps its client's session open. Dropping it deletes the znode in the
/// background, in an outage as soon as a server answers.
#[derive(Debug)]
#[must_use = "dropping the registration deletes its znode"]
pub struct Registration {
    status: watch::Receiver<MemberStatus>,
    task: JoinHandle<Result<(), Error>>,
}

#[derive(Clone, Debug, Default)]
struct MemberStatus {
    /// Empty before the first creation.
    path: String,
    loss: Option<RecipeError>,
}

impl Registration {
    /// Returns the path of the newest znode, with the counter of a sequential one.
    pub fn path(&self) -> String {
        self.status.borrow().path.clone()
    }

    /// Resolves with the reason when the znode will not come back: another client has deleted it,
    /// the servers refuse it, or the client has ended. Cancel-safe.
    ///
    /// It stays pending in an outage, and while another session has the path after an expiry.
    pub async fn lost(&self) -> RecipeError {
        let mut status = self.status.clone();
        let status = status.wait_for(|status| status.loss.is_some()).await;
        status.ok().and_then(|status| status.loss.clone()).unwrap_or(Error::Closed.into())
    }

    /// Deletes the znode, and waits until that is done or the session has ended, also through an
    /// outage. If the future is dropped, the deletion continues in the background.
    ///
    /// A refusal of the servers is only logged. [`try_release`](Self::try_release) returns it.
    pub async fn release(self) {
        let _ = self.try_release().await;
    }

    /// Like [`release`](Self::release), and fails if the servers refuse the deletion. The znode then
    /// stays until the session ends.
    pub async fn try_release(self) -> Result<(), Error> {
        drop(self.status);
        // The task fails only when the runtime shuts down.
        self.task.await.unwrap_or(Err(Error::Closed))
    }
}

struct Member {
    request: RegistrationRequest,
    znode: Znode,
}

enum Znode {
    Absent,
    /// Its creation was sent after the transaction `after`, and has not been answered.
    InDoubt {
        after: Zxid,
        _turn: OwnedMutexGuard<()>,
    },
    Created(OwnZnode),
}

#[derive(Clone)]
struct OwnZnode {
    path: String,
    session: SessionId,
    /// `None` if its ACL hides it.
    czxid: Option<Zxid>,
}

impl Member {
    async fn run(mut self, status: watch::Sender<MemberStatus>) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = status.closed() => {}
            Err(loss) = self.keep(&status) => status.send_modify(|status| status.loss = Some(loss)),
        }

        while let Err(error) = self.delete().await {
            if let Err(error) = self.request.client.before_retry(error).await {
                if self.request.client.has_ended() {
                    break;
                }
                tracing::error!(path = %self.request.path, %error, "cannot end registration");
                return Err(error);
            }
        }
        Ok(())
    }

    /// Creates the znode, and again in each new session.
    async fn keep(&mut self, status: &watch::Sender<MemberStatus>) -> Result<!, RecipeError> {
        let mut own = self.register(tokio::time::sleep(self.request.max_wait)).await?;
        loop {
            status.send_modify(|status| status.path.clone_from(&own.path));
            let ended = self.wait_for_new_session(&own).await;
            self.znode = Znode::Absent;
            ended?;

            own = loop {
                match self.register(pending()).await {
                    Err(RecipeError::Client(error)) => {
                        self.request.client.before_retry(error).await?
                    }
                    result => break result?,
                }
            };
            (self.request.notify)(RegistrationNotice::Renewed { path: &own.path });
        }
    }

    /// Fails if the znode is deleted in its own session, or the client ends.
    async fn wait_for_new_session(&self, own: &OwnZnode) -> Result<(), RecipeError> {
        let client = &self.request.client;
        let mut states = client.state_changes();
        loop {
            let event = client.dispatcher().relative.events.next_event(&own.path);
            states.mark_unchanged();
            let exists = own.exists(client, true).await;
            if let Some(error) = client.final_error() {
                return Err(error.into());
            }
            if client.state() == SessionState::Connected {
                if client.session_id() != own.session {
                    return Ok(());
                }
                if exists == Ok(false) && client.is_still_in(own.session).await {
                    return Err(RecipeError::Deleted { path: own.path.clone() });
                }
            }

            tokio::select! {
                _ = event => {}
                _ = states.changed() => {}
            }
        }
    }

    /// Creates the znode. If its path is taken, waits for the deletion until `limit` resolves.
    async fn register(&mut self, limit: impl Future<Output = ()>) -> Result<OwnZnode, RecipeError> {
        let client = self.request.client.clone();
        let path = self.request.path.clone();
        let mut limit = std::pin::pin!(limit);
        let mut is_waiting = false;
        loop {
            match self.create().await {
                Err(error) if error.code() == Some(ErrorCode::NodeExists) => {}
                result => return Ok(result?),
            }

            let deletion = client.dispatcher().relative.events.next_event(&path);
            let Some(stat) = client.exists(&path, true).await? else { continue };
            let owner = stat.ephemeral_owner;
            if owner.0 == 0 {
                return Err(RecipeError::Refused(format!(
                    "{path}: znode exists and is not ephemeral (delete it with 'znode rm' or use \
                     another path)"
                )));
            }

            if !std::mem::replace(&mut is_waiting, true) {
                (self.request.notify)(RegistrationNotice::Waiting { path: &path, owner });
            }
            tokio::select! {
                _ = deletion => {}
                () = &mut limit => {
                    return Err(RecipeError::Held { path, holder: format!("session {owner}") });
                }
            }
        }
    }

    /// Creates the znode and missing parents, unless an unanswered request has done so.
    async fn create(&mut self) -> Result<OwnZnode, Error> {
        loop {
            if let Some(own) = self.resolve().await? {
                return Ok(own);
            }

            let RegistrationRequest { client, path, data, acl, mode, .. } = &self.request;
            let _turn = client.dispatcher().registering.clone().lock_owned().await;
            self.znode = Znode::InDoubt { after: client.last_zxid(), _turn };
            match client.create(path, data.clone(), acl.clone(), *mode).await {
                Ok((path, stat)) => {
                    let session = stat.ephemeral_owner;
                    let czxid = Some(stat.czxid);
                    self.znode = Znode::Created(OwnZnode { path, session, czxid });
                }
                Err(error) if error.is_outcome_unknown() => {}
                Err(error) => {
                    self.znode = Znode::Absent;
                    match path::parent(path).filter(|parent| *parent != "/") {
                        Some(parent) if error.code() == Some(ErrorCode::NoNode) => {
                            create_parents(client, parent).await?;
                        }
                        _ => return Err(error),
                    }
                }
            }
        }
    }

    /// Returns our znode. Asks the servers if its creation is in doubt.
    async fn resolve(&mut self) -> Result<Option<OwnZnode>, Error> {
        let found = match &self.znode {
            Znode::Absent => None,
            Znode::InDoubt { after, .. } => self.find_created(*after).await?,
            Znode::Created(own) => Some(own.clone()),
        };
        self.znode = found.clone().map_or(Znode::Absent, Znode::Created);
        Ok(found)
    }

    async fn find_created(&self, after: Zxid) -> Result<Option<OwnZnode>, Error> {
        let RegistrationRequest { client, path, mode, .. } = &self.request;
        // Without the sync, a lagging server could hide the znode.
        let synced = client.sync(path);
        let owned = client.ephemerals(path);
        synced.await?;
        let digits = if mode.is_sequential() { COUNTER_DIGITS } else { 0 };
        let is_counter =
            |text: &str| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
        let matches = |found: &String| found.strip_prefix(path).is_some_and(is_counter);
        let Some(path) = owned.await?.into_iter().filter(matches).max() else { return Ok(None) };

        let session = client.session_id();
        let czxid = match client.exists(&path, false).await {
            Ok(Some(stat)) if stat.czxid > after && stat.ephemeral_owner == session => {
                Some(stat.czxid)
            }
            Ok(_) => return Ok(None),
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => None,
            Err(error) => return Err(error),
        };
        Ok(Some(OwnZnode { path, session, czxid }))
    }

    /// Deletes our znode, but not a successor with the same path.
    async fn delete(&mut self) -> Result<(), Error> {
        let Some(own) = self.resolve().await? else { return Ok(()) };
        let client = &self.request.client;
        // A lagging server could still show it after a deletion whose reply was lost.
        let synced = client.sync(&own.path);
        let exists = own.exists(client, false).await;
        synced.await?;
        if exists? && client.session_id() == own.session {
            crate::if_exists(client.delete(&own.path, None).await)?;
        }
        Ok(())
    }
}

impl OwnZnode {
    async fn exists(&self, client: &Client, watch: bool) -> Result<bool, Error> {
        match client.exists(&self.path, watch).await {
            Ok(stat) => Ok(stat.is_some_and(|stat| {
                stat.ephemeral_owner == self.session
                    && self.czxid.is_none_or(|czxid| czxid == stat.czxid)
            })),
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => Ok(true),
            Err(error) => Err(error),
        }
    }
}
