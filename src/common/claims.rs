//! Finds the holders of locks and those who wait for them: the file locks of mounts, the queues of
//! `znode lock`, `znode elect`, kazoo and Curator, and the znodes that mounts create as locks. `znode`
//! searches with its own session, and a mount for `znode fs locks`.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use znodefs_client::recipe::LockMode;
use znodefs_client::recipe::contender::{Contender, holding};
use znodefs_client::recipe::lock_directory::HOLDER;
use znodefs_client::recipe::subtree::pipeline;
use znodefs_client::recipe::subtree::walk::TreeWalk;
use znodefs_client::{Error, Operations, if_exists};
use znodefs_file_view::metadata;
use znodefs_wire::role::rule::LOCKS_PATH;
use znodefs_wire::{ErrorCode, SessionId, Stat, Zxid, path};

/// What precedes the counter in the names of Curator's contenders, which begin with `_c_`.
const CURATOR_MARKERS: [(&str, LockMode); 5] = [
    ("-lock-", LockMode::Exclusive),
    ("-latch-", LockMode::Exclusive),
    ("-__WRIT__", LockMode::Exclusive),
    ("-__READ__", LockMode::Shared),
    ("-lease-", LockMode::Shared),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockKind {
    /// `flock` or `fcntl` on a mount.
    File,
    /// `znode lock`, `znode elect`, kazoo or Curator.
    Queue,
    /// An ephemeral znode with null data, as `mkdir NAME@eph` creates it, or a lock directory.
    Directory,
    /// An ephemeral file that a mount has created exclusively, or such a link.
    Exclusive,
}

/// A client that holds a lock or waits for it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The path of the lock from the real root.
    pub path: String,
    pub kind: LockKind,
    pub mode: LockMode,
    /// The number of holders that a shared contender admits, if it has a limit.
    pub limit: Option<usize>,
    pub holds: bool,
    /// When it asked for the lock, in milliseconds since 1970.
    pub since: i64,
    pub session: SessionId,
    /// What the client says about itself, usually `HOST:PID:PROGRAM`.
    pub owner: Option<String>,
    /// Where its session is connected from. Only a superuser learns that.
    pub host: Option<String>,
    /// The znode that stands for the claim, and the transaction that created it.
    pub znode: String,
    pub czxid: Zxid,
}

#[derive(Default)]
pub struct Locks {
    /// By path, and in the order of each queue.
    pub claims: Vec<Claim>,
    /// Znodes that the client may not read, and that may hide locks.
    pub unreadable: Vec<String>,
}

/// Returns the locks at and below `top`. The client must have no chroot.
pub async fn find(client: &impl Operations, top: &str) -> Result<Locks, (String, Error)> {
    drop(client.sync(top));
    let mut locks = Locks::default();
    let mut candidates = Vec::new();
    let below = TreeWalk::without_chroot(client, top, usize::MAX);
    let below = below.only(|path| path != LOCKS_PATH && path != "/zookeeper");
    let is_wanted = |queue: &str| file_of(queue).is_none_or(|file| path::is_within(&file, top));
    let files = TreeWalk::without_chroot(client, LOCKS_PATH, 2).only(is_wanted);
    let mut missing = None;
    for (mut walk, is_optional) in [(below, false), (files, true)] {
        loop {
            match walk.next().await {
                Ok(Some(visit)) if may_be_claim(&visit.path, &visit.stat) => {
                    candidates.push(visit.path);
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err((path, error)) => match error.code() {
                    Some(ErrorCode::NoAuth) => locks.unreadable.push(path),
                    Some(ErrorCode::NoNode) if is_optional => {}
                    Some(ErrorCode::NoNode) => missing = Some((path, error)),
                    _ => return Err((path, error)),
                },
            }
        }
    }

    locks.claims = read_claims(client, candidates).await?;
    // The lock of a file outlasts the file.
    match missing {
        Some(error) if locks.claims.is_empty() => Err(error),
        _ => Ok(locks),
    }
}

/// Returns whether a znode may hold a lock or wait for one. Only its data and ACL tell for sure.
pub fn may_be_claim(znode: &str, stat: &Stat) -> bool {
    stat.ephemeral_owner.0 != 0 || may_persist(znode)
}

/// Returns whether a znode is named like a contender of kazoo, which can be persistent.
pub fn may_persist(znode: &str) -> bool {
    // The queue of a file lock has the name of its file.
    let is_queue = path::parent(znode) == Some(LOCKS_PATH);
    !is_queue && Contender::parse(path::name(znode)).is_some()
}

/// Parses the name of a contender of znodefs, kazoo or Curator.
fn contender(name: &str) -> Option<Contender<'_>> {
    Contender::parse(name).or_else(|| curator_contender(name))
}

fn curator_contender(name: &str) -> Option<Contender<'_>> {
    let rest = name.strip_prefix("_c_")?;
    let prefix = rest.trim_end_matches(|digit: char| digit.is_ascii_digit());
    let (_, mode) = CURATOR_MARKERS.iter().find(|(marker, _)| prefix.ends_with(marker))?;
    Some(Contender { name, mode: *mode, counter: rest[prefix.len()..].parse().ok()? })
}

/// Returns whether the children of a queue include contenders of Curator, and also of znodefs or
/// kazoo. Those do not wait for Curator's.
pub fn is_mixed<'a>(mut names: impl Iterator<Item = &'a str> + Clone) -> bool {
    names.clone().any(|name| curator_contender(name).is_some())
        && names.any(|name| Contender::parse(name).is_some())
}

/// Returns the paths of the locks whose queue [is mixed](is_mixed). `claims` must be sorted by path.
pub fn mixed_queues(claims: &[Claim]) -> impl Iterator<Item = &str> {
    let queues =
        claims.chunk_by(|claim, next| (&claim.path, claim.kind) == (&next.path, next.kind));
    let mixed = queues.filter(|queue| is_mixed(queue.iter().map(|claim| path::name(&claim.znode))));
    mixed.map(|queue| queue[0].path.as_str())
}

/// Returns the claims among the znodes that [`may_be_claim`] has accepted, by path and in the order
/// of each queue.
pub async fn read_claims(
    client: &impl Operations,
    candidates: Vec<String>,
) -> Result<Vec<Claim>, (String, Error)> {
    let (mut candidates, others): (Vec<_>, _) =
        candidates.into_iter().partition(|path| contender(path::name(path)).is_some());
    let mut claims = Vec::new();
    let mut owners = BTreeMap::new();
    let mut elsewhere = Vec::new();
    let read = |path: &String| client.get_acl(lock_of(path));
    pipeline(others, read, |path, reply| {
        let (acl, stat) = match reply {
            Err(error) if matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {
                return Ok(());
            }
            reply => reply.map_err(|error| (path.clone(), error))?,
        };
        let owner = metadata::holder(&acl);
        if owner.is_some() || stat.data_length == 0 {
            if owner.as_deref() == Some(metadata::HOLDER_ELSEWHERE) {
                elsewhere.push((path.clone(), metadata::holder_path(stat.czxid)));
            }
            owners.extend(owner.map(|owner| (path.clone(), Some(owner))));
            candidates.push(path);
        }
        Ok(())
    })
    .await?;
    let read = |(_, name): &(String, String)| client.get_data(name, false);
    pipeline(elsewhere, read, |(path, name), reply| {
        let data = if_exists(reply).map_err(|error| (name, error))?.and_then(|(data, _)| data);
        owners.insert(path, data.map(|data| String::from_utf8_lossy(&data).into_owned()));
        Ok(())
    })
    .await?;
    let mut queues = BTreeMap::<String, BTreeMap<String, _>>::new();
    let read = |path: &String| client.get_data(path, false);
    pipeline(candidates, read, |path, reply| {
        let Some((data, stat)) = if_exists(reply).map_err(|error| (path.clone(), error))? else {
            return Ok(());
        };
        let name = path::name(&path);
        if contender(name).is_some() {
            let owner = data.filter(|data| !data.is_empty());
            let owner = owner.map(|data| String::from_utf8_lossy(&data).into_owned());
            let queue = queues.entry(path::parent(&path).unwrap_or("/").into()).or_default();
            queue.insert(name.to_string(), (stat, owner));
        } else if data.is_none() || owners.contains_key(&path) {
            let kind = if data.is_none() { LockKind::Directory } else { LockKind::Exclusive };
            let owner = owners.remove(&path).flatten();
            claims.push(Claim { owner, ..Claim::holder(lock_of(&path), &path, kind, &stat) });
        }
        Ok(())
    })
    .await?;
    claims.extend(queues.iter().flat_map(|(path, contenders)| claims_of(path, contenders)));
    mark_waiting_leases(&mut claims);
    claims.sort_by(|claim, other| (&claim.path, claim.kind).cmp(&(&other.path, other.kind)));
    Ok(claims)
}

/// Returns the path of the lock that an ephemeral znode stands for: the parent if it is a lock
/// directory's holder, or else the znode itself.
fn lock_of(znode: &str) -> &str {
    match path::parent(znode) {
        Some(directory) if path::name(znode) == HOLDER => directory,
        _ => znode,
    }
}

/// Corrects the claims of Curator's semaphores. A client creates its lease while it is first in the
/// queue `locks`, and leaves that only when the lease is granted.
fn mark_waiting_leases(claims: &mut [Claim]) {
    let mut waiting = BTreeMap::new();
    for claim in claims.iter().filter(|claim| claim.holds && claim.kind == LockKind::Queue) {
        if let Some(semaphore) = claim.path.strip_suffix("/locks") {
            waiting.insert(format!("{semaphore}/leases"), claim.session);
        }
    }
    for claim in claims.iter_mut().rev() {
        if waiting.remove(&claim.path) == Some(claim.session) {
            claim.holds = false;
        }
    }
}

/// A claim as users and programs see it.
#[derive(Serialize)]
pub struct ClaimRow<'a> {
    pub path: &'a str,
    pub kind: &'static str,
    pub mode: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    pub state: &'static str,
    pub since: i64,
    pub session: String,
    pub owner: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<&'a str>,
}

impl Claim {
    /// `path` is the lock's path as the user knows it.
    pub fn row<'a>(&'a self, path: &'a str) -> ClaimRow<'a> {
        ClaimRow {
            path,
            kind: match self.kind {
                LockKind::File => "flock",
                LockKind::Queue => "queue",
                LockKind::Directory => "mkdir",
                LockKind::Exclusive => "file",
            },
            mode: if self.mode == LockMode::Shared { "shared" } else { "exclusive" },
            limit: self.limit,
            state: if self.holds { "holds" } else { "waits" },
            since: self.since,
            session: self.session.to_string(),
            owner: self.owner.as_deref(),
            host: self.host.as_deref(),
        }
    }

    pub fn holder(path: &str, znode: &str, kind: LockKind, stat: &Stat) -> Claim {
        Claim {
            path: path.into(),
            kind,
            mode: LockMode::Exclusive,
            limit: None,
            holds: true,
            since: stat.ctime,
            session: stat.ephemeral_owner,
            owner: None,
            host: None,
            znode: znode.into(),
            czxid: stat.czxid,
        }
    }
}

/// Returns the claims of a queue, from the stats and data of its contenders by name.
fn claims_of(queue: &str, contenders: &BTreeMap<String, (Stat, Option<String>)>) -> Vec<Claim> {
    let (path, kind) = match file_of(queue) {
        Some(file) => (file, LockKind::File),
        None => (queue.into(), LockKind::Queue),
    };
    let claim = |(contender, holds): (Contender<'_>, bool)| {
        let (stat, owner) = &contenders[contender.name];
        let (mode, limit) = (contender.mode, contender.limit());
        let owner = owner.clone();
        let znode = path::join(queue, contender.name);
        Claim { mode, limit, holds, owner, ..Claim::holder(&path, &znode, kind, stat) }
    };
    in_order(contenders.keys()).into_iter().map(claim).collect()
}

/// Returns the contenders among `names` in the order of their queue, each with whether it holds the
/// lock.
pub fn in_order<'a>(names: impl Iterator<Item = &'a String>) -> Vec<(Contender<'a>, bool)> {
    let mut all: Vec<_> = names.filter_map(|name| contender(name)).collect();
    all.sort_by_key(|contender| contender.counter);
    let holding = holding(&all);
    all.into_iter().zip(holding).collect()
}

/// Returns the path of the file whose lock has this queue; `None` for other znodes.
fn file_of(queue: &str) -> Option<String> {
    let file = || percent_decode_str(path::name(queue)).decode_utf8_lossy().into_owned();
    (path::parent(queue) == Some(LOCKS_PATH)).then(file)
}
