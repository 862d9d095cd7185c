//! Reads and changes quotas as zkCli does. The quota of `/a` is the pair of znodes
//! `/zookeeper/quota/a/zookeeper_limits` and `zookeeper_stats`, in which the servers count the
//! usage. The client must have no chroot.

use std::time::Duration;

use znodefs_client::{Client, Error, Operations};
pub use znodefs_common::subtree::quota::Amounts;
use znodefs_common::subtree::quota::{LIMITS, QUOTAS, USAGE};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, ErrorCode, Request, path};

use super::if_exists;
use super::walk::TreeWalk;
use crate::cli::failure::Failure;

/// The leader checks a request against the quotas in its own tree. That can lag behind a follower's,
/// also after a `sync`: `znoded` waits up to 0.2 s for its own disk before it applies a transaction.
const LEADER_LAG_PAUSES: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(80), Duration::from_millis(300)];

pub struct Quota {
    pub path: String,
    pub limits: Amounts,
    pub usage: Amounts,
    /// The version of the limits.
    version: i32,
}

/// Returns the quotas of `top`, its ancestors and its descendants, by path.
pub async fn find(client: &Client, top: &str) -> Result<Vec<Quota>, Failure> {
    drop(client.sync(QUOTAS));
    let is_related = |znode: &str| {
        let path = znode.strip_prefix(QUOTAS).unwrap_or(znode);
        let path =
            path.strip_suffix(LIMITS).and_then(|path| path.strip_suffix('/')).unwrap_or(path);
        path::is_within(path, top) || path::is_within(top, path)
    };
    let Some(start) = first_readable(client, top).await? else { return Ok(Vec::new()) };
    let mut walk = TreeWalk::new(client, &start).only(is_related);
    let mut quotas = Vec::new();
    while let Some(visit) = walk.next().await.map_err(|(path, error)| failure(&path, error))? {
        let parent = path::parent(&visit.path).unwrap_or(QUOTAS);
        if path::name(&visit.path) != LIMITS || parent == QUOTAS {
            continue;
        }
        let limits = client.get_data(&visit.path, false);
        let usage = client.get_data(&path::join(parent, USAGE), false);
        let usage = if_exists(usage.await).map_err(|error| failure(parent, error))?;
        if let Some((limits, stat)) =
            if_exists(limits.await).map_err(|error| failure(parent, error))?
        {
            quotas.push(Quota {
                path: parent.strip_prefix(QUOTAS).unwrap_or(parent).into(),
                limits: Amounts::parse(&limits.unwrap_or_default()),
                usage: Amounts::parse(&usage.and_then(|(data, _)| data).unwrap_or_default()),
                version: stat.version,
            });
        }
    }
    Ok(quotas)
}

/// Returns the highest znode on the way to the quota of `top` that the client may read, unless it is
/// missing. A service reads only the quotas of its own directories.
async fn first_readable(client: &Client, top: &str) -> Result<Option<String>, Failure> {
    let own = format!("{QUOTAS}{}", top.trim_end_matches('/'));
    let way: Vec<_> = ancestry(&own).chain([QUOTAS]).collect();
    for znode in way.into_iter().rev() {
        match client.exists(znode, false).await {
            Ok(found) => return Ok(found.map(|_| znode.into())),
            Err(error) if error.code() == Some(ErrorCode::NoAuth) && znode != own => {}
            Err(error) => return Err(failure(znode, error)),
        }
    }
    Ok(None)
}

/// Creates the quota of `path`, or changes its limits.
pub async fn set(
    client: &Client,
    path: &str,
    change: impl FnOnce(&mut Amounts),
) -> Result<(), Failure> {
    let is_special = |name| name == LIMITS || name == USAGE;
    if path == "/" || path::is_within(path, "/zookeeper") || path.split('/').any(is_special) {
        return Err(Failure::failed(format!("{path}: this znode cannot have a quota")));
    }
    let related = find(client, path).await?;
    let parent = format!("{QUOTAS}{path}");
    let (limits_path, usage_path) = (path::join(&parent, LIMITS), path::join(&parent, USAGE));
    let own = related.iter().find(|quota| quota.path == path);
    let mut limits = own.map(|own| own.limits).unwrap_or_default();
    change(&mut limits);
    if let Some(own) = own {
        let set = client.set_data(&limits_path, Some(limits.format().into()), Some(own.version));
        return set.await.map(drop).map_err(|error| failure(&limits_path, error));
    }
    if let Some(other) = related.first() {
        let other = &other.path;
        return Err(Failure::failed(format!(
            "{path}: quotas cannot be nested, and {other} has one"
        )));
    }
    client.stat(path, false).await.map_err(|error| failure(path, error))?;
    let usage = Amounts { count: Some(0), bytes: Some(0), ..Amounts::default() };
    let mut znodes = vec![(&*usage_path, Some(usage)), (&*limits_path, Some(limits))];
    for ancestor in ancestry(&parent) {
        if client.exists(ancestor, false).await.map_err(|error| failure(ancestor, error))?.is_none()
        {
            znodes.push((ancestor, None));
        }
    }
    let creations = znodes.into_iter().rev().map(|(path, amounts)| {
        let data = amounts.map(|amounts| amounts.format().into());
        Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
    });
    client.multi(creations.collect()).await.map(drop).map_err(|error| failure(&parent, error))
}

/// Returns whether the leader enforces hard limits. No request tells that setting, so this gives a
/// missing child of `path` a quota of no znodes, and tries to create it in a transaction that cannot
/// succeed. `path` must have a quota.
pub async fn is_enforced(client: &Client, path: &str) -> Result<bool, Error> {
    let child = path::join(path, &format!(".znodefs-check-{}", client.session_id()));
    let parent = format!("{QUOTAS}{child}");
    let [limits, usage] = [LIMITS, USAGE].map(|name| path::join(&parent, name));
    let nothing =
        Amounts { count: Some(0), bytes: Some(0), hard_count: Some(0), hard_bytes: None }.format();
    let create = |path, mode| {
        Request::Create(CreateRequest::new(
            path,
            Some(nothing.clone().into()),
            Acl::open(),
            mode,
            0,
        ))
    };
    // These end with the session if the command is killed.
    let quota = [
        (&*parent, CreateMode::Container),
        (&*limits, CreateMode::Ephemeral),
        (&*usage, CreateMode::Ephemeral),
    ];
    client.multi(quota.map(|(path, mode)| create(path, mode)).into()).await?;
    let try_to_create = async || {
        let failing = Request::Check { path: &child, version: 1 };
        match client.multi(vec![create(&child, CreateMode::Persistent), failing]).await {
            Ok(_) | Err(Error::MultiFailed { index: 1, .. }) => Ok(false),
            Err(error) if error.code() == Some(ErrorCode::QuotaExceeded) => Ok(true),
            Err(error) => Err(error),
        }
    };
    let mut is_refused = try_to_create().await;
    for pause in LEADER_LAG_PAUSES {
        if matches!(is_refused, Ok(false)) {
            tokio::time::sleep(pause).await;
            is_refused = try_to_create().await;
        }
    }
    let deletions = quota.iter().rev().map(|(path, _)| Request::Delete { path, version: -1 });
    client.multi(deletions.collect()).await?;
    is_refused
}

/// Removes the quota of `path`.
pub async fn remove(client: &Client, path: &str) -> Result<(), Failure> {
    if !find(client, path).await?.iter().any(|quota| quota.path == path) {
        return Err(Failure::failed(format!("{path}: no quota")));
    }
    let parent = format!("{QUOTAS}{path}");
    // The limits go last, so that an interrupted removal can be repeated.
    for znode in [USAGE, LIMITS].map(|name| path::join(&parent, name)) {
        if_exists(client.delete(&znode, None).await).map_err(|error| failure(&znode, error))?;
    }
    for ancestor in ancestry(&parent) {
        match if_exists(client.delete(ancestor, None).await) {
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::NotEmpty) => break,
            Err(error) => return Err(failure(ancestor, error)),
        }
    }
    Ok(())
}

/// Returns a znode and its ancestors below [`QUOTAS`].
fn ancestry(znode: &str) -> impl Iterator<Item = &str> {
    super::ancestry(znode).take_while(|ancestor| *ancestor != QUOTAS)
}

fn failure(path: &str, error: Error) -> Failure {
    Failure::operation(path, error, |_| None)
}
