//! Acquires a lock for a [`LockGuard`]: checks the path, waits in the queue, and enters it again
//! after an outage.

use std::ffi::OsStr;
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use super::guard::LockService;
use super::lock::TimeLimited;
use super::{BoxFuture, LockError, LockGuard, LockMode, LockQueue, RecipeError, place};
use crate::{Client, Error, path};

impl Client {
    /// Waits for the lock at `path`, which is created if it is missing. It is the lock of `znode
    /// lock` and of kazoo. Waiters get it in the order of their arrival. It is not reentrant: tasks
    /// that share a client exclude each other too. The locks of Curator do not exclude it.
    ///
    /// Refuses a file of a mount, which the queue would turn into a directory: use
    /// [`lock_file`](Self::lock_file). [`LockRequest`] has the options, and says how a wait ends.
    pub fn lock(&self, path: &str) -> LockRequest {
        LockRequest {
            client: self.clone(),
            path: path.into(),
            is_file: false,
            mode: LockMode::Exclusive,
            name: holder_name(&std::env::args_os().next().unwrap_or_default()),
            holders: 1,
            max_wait: None,
            is_container: false,
        }
    }

    /// Like [`lock`](Self::lock), for the lock that `flock` takes on every mount. `path` is the
    /// file's znode, without symbolic links. It need not exist, and is not changed.
    pub fn lock_file(&self, path: &str) -> LockRequest {
        LockRequest { is_file: true, ..self.lock(path) }
    }
}

/// A request for a lock. Await it to get the [`LockGuard`].
///
/// The wait continues through outages. If the session expires, a client that
/// [renews](crate::ClientOptions::renew_session) it enters the queue again; others fail. Dropping the
/// future, as `timeout` and `select!` do, leaves the queue. If another client deletes the waiter's
/// znode, the wait fails with [`RecipeError::Deleted`] when its turn comes or its limit has passed.
#[must_use = "the lock is requested only when this is awaited"]
pub struct LockRequest {
    client: Client,
    path: String,
    is_file: bool,
    mode: LockMode,
    name: String,
    holders: usize,
    max_wait: Option<Duration>,
    is_container: bool,
}

impl LockRequest {
    /// Asks for a shared lock, which excludes only exclusive holders.
    pub fn shared(self) -> LockRequest {
        LockRequest { mode: LockMode::Shared, ..self }
    }

    /// Fails with [`RecipeError::Held`] after this time. Zero makes one attempt without waiting.
    ///
    /// If the servers are silent, fails with [`RecipeError::NoAnswer`] about a second later, but not
    /// within the first three seconds.
    #[doc(alias = "try_lock")]
    pub fn with_max_wait(self, max_wait: Duration) -> LockRequest {
        LockRequest { max_wait: Some(max_wait), ..self }
    }

    /// Sets the name by which others know the holder. Default `HOST:PID:PROGRAM`.
    pub fn with_name(self, name: &str) -> LockRequest {
        LockRequest { name: name.into(), ..self }
    }

    /// Allows this many exclusive holders at once. All contenders must use the same number, so the
    /// lock of a file refuses it. So does a shared lock, whose holders are not counted.
    #[doc(alias = "semaphore")]
    pub fn with_max_holders(self, holders: usize) -> LockRequest {
        LockRequest { holders, ..self }
    }

    /// Creates the lock's znode, if it is missing, as a container: the servers delete it some time
    /// after the last contender has left. Without this, every path that was ever locked keeps a
    /// znode. Missing parents stay in both cases.
    ///
    /// Do not share such a lock with kazoo, whose `Lock` creates the znode only before its first use.
    pub fn in_container(self) -> LockRequest {
        LockRequest { is_container: true, ..self }
    }

    fn validate(&self) -> Result<(), RecipeError> {
        path::validate(&self.path).map_err(Error::from)?;
        let reason = match (self.is_file, self.holders) {
            (_, 0) => "invalid number of holders: expected at least 1",
            (true, 2..) => "invalid number of holders: the lock of a file has 1",
            (_, 2..) if self.mode == LockMode::Shared => {
                "invalid number of holders: a shared lock has no limit"
            }
            (false, _) if self.path == "/" => "the root cannot be a lock (choose a path below it)",
            _ => return Ok(()),
        };
        Err(RecipeError::Refused(format!("{}: {reason}", self.path)))
    }

    async fn acquire(self) -> Result<LockGuard, RecipeError> {
        self.validate()?;
        let service = LockService { client: self.client.clone(), is_absolute: self.is_file };
        let limited = TimeLimited::new(service.clone());

        let attempts = async {
            loop {
                let session = self.client.session_id();
                match self.attempt(&service, &limited).await {
                    Err(RecipeError::Deleted { .. }) if !self.client.is_still_in(session).await => {
                    }
                    Err(RecipeError::Client(error)) if self.max_wait != Some(Duration::ZERO) => {
                        self.client.before_retry(error).await?
                    }
                    result => return result,
                }
            }
        };
        let limit = async {
            match self.max_wait {
                Some(max_wait) => tokio::time::sleep(max_wait).await,
                None => pending().await,
            }
        };

        let result = limited.run(attempts, limit).await;
        result.unwrap_or(Err(RecipeError::NoAnswer { path: self.path }))
    }

    async fn attempt(
        &self,
        service: &LockService,
        limited: &TimeLimited<LockService>,
    ) -> Result<LockGuard, RecipeError> {
        let events = service.hubs().events.clone();
        let queue_at = |path| LockQueue::new(limited.clone(), events, path, self.name.clone());
        let queue = if self.is_file {
            queue_at(place::queue_of_file(self.client.chroot(), &self.path))
        } else if let Some(objection) = place::objection(limited, &self.client, &self.path).await? {
            return Err(RecipeError::Refused(objection));
        } else {
            queue_at(self.path.clone()).with_limit(self.holders)
        };
        let queue = if self.is_file || self.is_container { queue.in_container() } else { queue };

        let path = self.path.clone();
        match queue.attempt(self.mode, limited.due()).await {
            Ok(ticket) => LockGuard::confirm(service.clone(), path, ticket).await,
            Err(LockError::Held { holder, .. }) => Err(RecipeError::Held { path, holder }),
            Err(LockError::ContenderDeleted { .. }) => Err(RecipeError::Deleted { path }),
            Err(LockError::Client(error)) => Err(error.into()),
        }
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, RecipeError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

/// Returns `HOST:PID:PROGRAM`. It leaves out the arguments, since any client can read it and they
/// may contain passwords.
pub fn holder_name(program: &OsStr) -> String {
    let host = nix::sys::utsname::uname()
        .map_or_else(|_| "localhost".into(), |name| name.nodename().to_string_lossy().into_owned());
    let program = Path::new(program).file_name().unwrap_or_default().to_string_lossy();
    format!("{host}:{}:{program}", std::process::id())
}
