//! Restores a backup into a running ensemble, as a client that creates every znode in large
//! transactions. Zxids, times and versions start over, since the protocol cannot set them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use znodefs::client::{Client, ClientOptions, ConnectString, Error, Operations};
use znodefs::connection::ClientConfig;
use znodefs::wire::MultiOp;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, ErrorCode, path};
use znodefs_core::tree::{DataTree, QUOTA_PATH};

use super::RestoreArguments;
use super::plan::{self, RestorePlan, RestoredZnode, ZnodeRange};
use crate::tools::error::ToolError;
use crate::tools::report::progress::Progress;

/// Maximum transactions in flight.
const WINDOW: usize = 8;
/// Attempts after a lost connection, or while others change the tree.
pub(super) const ATTEMPTS: usize = 8;
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum deletions in one transaction.
const DELETIONS_MAX: usize = 500;

/// The ensemble to restore into.
pub(crate) struct RestoreTarget {
    pub servers: ConnectString,
    options: ClientOptions,
    /// Whether to delete all existing znodes first.
    pub replace: bool,
}

impl RestoreTarget {
    /// Finds the servers and the identity as `znode` does, except that no server is the default.
    pub(super) fn new(arguments: &RestoreArguments) -> Result<RestoreTarget, ToolError> {
        fn usage(reason: impl ToString) -> ToolError {
            ToolError::Usage(reason.to_string())
        }
        let given = arguments.servers.clone().or_else(|| std::env::var("ZNODE_SERVERS").ok());
        let given = given.map(|text| text.parse::<ConnectString>()).transpose().map_err(usage)?;
        let mut connection = arguments.connection.clone();
        let servers = ClientConfig::find().map_err(usage)?.apply(given, &mut connection.files);
        let servers = servers.ok_or_else(|| usage("--path needs --servers, or a client.conf"))?;
        let tls = connection.files.load_tls().map_err(usage)?;
        let options = connection.client_options(tls).map_err(usage)?;
        Ok(RestoreTarget { servers, options, replace: arguments.replace })
    }
}

/// Summary of a restore.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoreSummary {
    pub znodes: usize,
    /// Number of ephemeral znodes skipped.
    pub ephemerals: usize,
    /// Parents whose sequence counters were too high to restore.
    pub reset_counters: Vec<String>,
    /// Number of znodes deleted first.
    pub removed: usize,
}

/// Creates the znodes of `tree` in a running ensemble.
pub(crate) fn restore(
    tree: &DataTree,
    target: &RestoreTarget,
) -> Result<RestoreSummary, ToolError> {
    with_client(target, async |client| OnlineRestore { client, tree, target }.run().await)
}

/// Calls `work` with a session of the ensemble.
pub(super) fn with_client<T>(
    target: &RestoreTarget,
    work: impl AsyncFnOnce(&Client) -> Result<T, ToolError>,
) -> Result<T, ToolError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| ToolError::Failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(async {
        let connected = Client::connect(&target.servers, target.options.clone()).await;
        let client = connected.map_err(|error| failed(&error))?;
        let restored = work(&client).await;
        let closed = client.close().await;
        let summary = restored?;
        closed.map_err(|error| failed(&error))?;
        Ok(summary)
    })
}

fn failed(error: &Error) -> ToolError {
    ToolError::Failed(error.to_string())
}

pub(super) fn is_interruption(error: &Error) -> bool {
    matches!(error, Error::ConnectionLoss { .. } | Error::TimedOut { .. })
}

struct OnlineRestore<'a> {
    client: &'a Client,
    tree: &'a DataTree,
    target: &'a RestoreTarget,
}

impl OnlineRestore<'_> {
    async fn run(&self) -> Result<RestoreSummary, ToolError> {
        let plan = plan::plan(self.tree);
        self.check_rights(&plan).await?;
        let removed = self.clear().await?;
        let batches = plan::batches(&plan.nodes);
        let quotas = plan::batches(&plan.quotas);
        let steps = batches.len() + plan.counters.len() + quotas.len();
        let progress = Progress::new("restoring", steps);
        self.set_root().await?;
        self.create(&plan.nodes, &batches, &progress).await?;
        for counter in &plan.counters {
            self.advance_counter(&counter.parent, counter.count).await?;
            progress.step();
        }
        self.create(&plan.quotas, &quotas, &progress).await?;
        self.set_root_acl().await?;
        self.client.sync("/").await.map_err(|error| failed(&error))?;
        Ok(RestoreSummary {
            znodes: plan.nodes.len(),
            ephemerals: plan.ephemerals,
            reset_counters: plan.reset_counters,
            removed,
        })
    }

    /// Fails before the first change if ACLs require the superuser.
    async fn check_rights(&self, plan: &RestorePlan<'_>) -> Result<(), ToolError> {
        let who = self.client.who_am_i().await.map_err(|error| failed(&error))?;
        let is_super = who.iter().any(|identity| identity.scheme == "super");
        let is_open = |acl: &[Acl]| {
            acl.iter().filter(|entry| !znodefs::metadata::is_entry(entry)).eq(&Acl::open())
        };
        let mut nodes = plan.nodes.iter().chain(&plan.quotas);
        let closed = nodes.find(|node| !is_open(&node.acl));
        let root = self.tree.node("/").filter(|root| !is_open(root.acl()));
        match closed.map(|node| node.path.as_str()).or(root.map(|_| "/")) {
            Some(path) if !is_super => Err(ToolError::Failed(format!(
                "nothing was changed: the backup contains access control lists ({path}), which \
                 only the superuser can restore: add --credentials with the user and password of \
                 DigestAuthenticationProvider.superDigest"
            ))),
            _ => Ok(()),
        }
    }

    /// Lists the existing znodes, parents first.
    async fn existing(&self) -> Result<Vec<String>, Error> {
        let mut found = Vec::new();
        let mut unvisited = VecDeque::from(["/".to_string(), QUOTA_PATH.to_string()]);
        let mut pending = VecDeque::new();
        loop {
            while pending.len() < 64
                && let Some(parent) = unvisited.pop_front()
            {
                pending.push_back((self.client.get_children(&parent, false), parent));
            }
            let Some((reply, parent)) = pending.pop_front() else { return Ok(found) };
            let names = match reply.await {
                Ok((names, _)) => names,
                Err(error) if error.code() == Some(ErrorCode::NoNode) => continue,
                Err(error) => return Err(error),
            };
            for name in names {
                let child = path::join(&parent, &name);
                if child != "/zookeeper" {
                    found.push(child.clone());
                    unvisited.push_back(child);
                }
            }
        }
    }

    /// Deletes the existing znodes; fails if there are any and `replace` is not set.
    async fn clear(&self) -> Result<usize, ToolError> {
        self.client.sync("/").await.map_err(|error| failed(&error))?;
        let mut removed = 0;
        let mut reason = String::new();
        for _ in 0..ATTEMPTS {
            let existing = match self.existing().await {
                Ok(existing) => existing,
                Err(error) if is_interruption(&error) => continue,
                Err(error) => return Err(failed(&error)),
            };
            if existing.is_empty() {
                return Ok(removed);
            }
            if !self.target.replace {
                return Err(ToolError::Failed(format!(
                    "{} already contains {} znodes ({}, …): add --replace to delete them first",
                    self.target.servers,
                    existing.len(),
                    existing[0]
                )));
            }
            match self.delete(&existing).await {
                Ok(()) => removed += existing.len(),
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
                    return Err(ToolError::Failed(format!(
                        "{error}; some znodes were already deleted: retry with the superuser's \
                         credentials"
                    )));
                }
                // Another client changes the tree, or an election is in progress.
                Err(error) => reason = error.to_string(),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(ToolError::Failed(format!(
            "cannot delete the existing znodes while other clients change them ({reason}): stop the \
             applications and retry with --replace"
        )))
    }

    async fn delete(&self, existing: &[String]) -> Result<(), Error> {
        let backwards: Vec<&str> = existing.iter().rev().map(String::as_str).collect();
        let progress = Progress::new("deleting", backwards.len().div_ceil(DELETIONS_MAX));
        let mut in_flight = VecDeque::new();
        for paths in backwards.chunks(DELETIONS_MAX) {
            if in_flight.len() == WINDOW
                && let Some(first) = in_flight.pop_front()
            {
                discard_result(first).await?;
                progress.step();
            }
            let delete = paths.iter().map(|path| MultiOp::Delete { path, version: -1 });
            in_flight.push_back(self.client.multi(delete.collect()));
        }
        for one in in_flight {
            discard_result(one).await?;
            progress.step();
        }
        Ok(())
    }

    async fn set_root(&self) -> Result<(), ToolError> {
        let Some(data) = self.tree.node("/").and_then(|root| root.data()) else { return Ok(()) };
        let data = Bytes::copy_from_slice(data);
        self.client.set_data("/", Some(data), None).await.map(drop).map_err(|error| failed(&error))
    }

    /// Sets the root's ACL; must be the last step, since it can deny this client access.
    async fn set_root_acl(&self) -> Result<(), ToolError> {
        let Some(root) = self.tree.node("/") else { return Ok(()) };
        let (old, stat) = self.client.get_acl("/").await.map_err(|error| failed(&error))?;
        let acl = znodefs::metadata::replacing(root.acl(), &old, &stat);
        if acl == old {
            return Ok(());
        }
        let set = self.client.set_acl("/", acl, None).await;
        set.map(drop).map_err(|error| failed(&error))
    }

    /// Creates `nodes` in order. After a lost connection, checks which batches were applied.
    async fn create(
        &self,
        nodes: &[RestoredZnode<'_>],
        batches: &[ZnodeRange],
        progress: &Progress,
    ) -> Result<(), ToolError> {
        let mut left: VecDeque<&ZnodeRange> = batches.iter().collect();
        let mut attempts = 0;
        while !left.is_empty() {
            let mut in_flight = VecDeque::new();
            let mut failure = None;
            while failure.is_none() {
                while in_flight.len() < WINDOW
                    && let Some(batch) = left.pop_front()
                {
                    let operations = nodes[batch.clone()].iter().map(creation).collect();
                    in_flight.push_back((batch, self.client.multi(operations)));
                }
                let Some((batch, first)) = in_flight.pop_front() else { break };
                match discard_result(first).await {
                    Ok(()) => {
                        attempts = 0;
                        progress.step();
                    }
                    Err(error) => failure = Some((batch, error)),
                }
            }
            let Some((batch, error)) = failure else { continue };
            attempts += 1;
            if !is_interruption(&error) || attempts > ATTEMPTS {
                return Err(ToolError::Failed(format!(
                    "{error}; the backup was restored only in part: retry with --replace{}",
                    hint(&error)
                )));
            }
            // Later batches may have been applied on the next connection.
            let mut doubtful = vec![batch];
            for (batch, one) in in_flight {
                let _ = one.await;
                doubtful.push(batch);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            for batch in doubtful.into_iter().rev() {
                match self.is_applied(nodes, batch).await? {
                    true => progress.step(),
                    false => left.push_front(batch),
                }
            }
        }
        Ok(())
    }

    /// Whether a batch, which is atomic, was applied.
    async fn is_applied(
        &self,
        nodes: &[RestoredZnode<'_>],
        batch: &ZnodeRange,
    ) -> Result<bool, ToolError> {
        let path = &nodes[batch.start].path;
        let mut attempts = 0;
        loop {
            let found = async {
                self.client.sync(path).await?;
                self.client.exists(path, false).await
            };
            match found.await {
                Ok(found) => return Ok(found.is_some()),
                Err(error) if is_interruption(&error) && attempts < ATTEMPTS => {
                    attempts += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(failed(&error)),
            }
        }
    }

    /// Advances a znode's sequence counter by `count`, so that no sequential name is reused.
    async fn advance_counter(&self, parent: &str, count: usize) -> Result<(), ToolError> {
        let child = path::join(parent, plan::TEMPORARY_NAME);
        let mut left = count;
        let mut attempts = 0;
        while left > 0 {
            let times = left.min(DELETIONS_MAX / 2);
            let pair = || {
                let create =
                    CreateRequest::new(&child, None, Acl::open(), CreateMode::Persistent, 0);
                [MultiOp::Create(create), MultiOp::Delete { path: &child, version: -1 }]
            };
            let operations = (0..times).flat_map(|_| pair()).collect();
            match discard_result(self.client.multi(operations)).await {
                Ok(()) => (left, attempts) = (left - times, 0),
                // Repeating an applied transaction only skips numbers.
                Err(error) if is_interruption(&error) && attempts < ATTEMPTS => {
                    attempts += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(failed(&error)),
            }
        }
        Ok(())
    }
}

async fn discard_result<T>(pending: impl Future<Output = Result<T, Error>>) -> Result<(), Error> {
    pending.await.map(drop)
}

fn creation<'a>(node: &'a RestoredZnode<'_>) -> MultiOp<'a> {
    let data = node.data.map(Bytes::copy_from_slice);
    MultiOp::Create(CreateRequest::new(&node.path, data, node.acl.clone(), node.mode, node.ttl_ms))
}

fn hint(error: &Error) -> &'static str {
    match error.code() {
        Some(ErrorCode::Unimplemented) => {
            "; TTL znodes require extendedTypesEnabled=true on every replica"
        }
        Some(ErrorCode::NodeExists | ErrorCode::NoNode) => {
            " after stopping the applications, which are changing the tree"
        }
        _ => "",
    }
}
