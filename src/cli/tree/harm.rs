//! Finds the harmful side effects of a change, such as breaking a lock or turning a file into a
//! directory. The console asks its user to confirm each one, and `znode rm -r` refuses to break
//! file locks. The check changes nothing, and is not atomic with the change.

use serde::de::IgnoredAny;
use znodefs_client::recipe::contender::Contender;
use znodefs_client::recipe::lock_directory::HOLDER;
use znodefs_client::{Client, Error, Operations};
use znodefs_common::subtree::absolute;
use znodefs_wire::role::rule::LOCKS_PATH;
use znodefs_wire::{ErrorCode, Stat, path};

use super::locks::{self, Claim};
use super::{ancestry, if_exists, rules};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

/// A step of a change. A move is a creation and a removal.
#[derive(Clone, Copy)]
pub enum Step<'a> {
    /// Creates a znode and its missing parents.
    Create {
        path: &'a str,
        data: Option<&'a [u8]>,
    },
    Write {
        path: &'a str,
        data: Option<&'a [u8]>,
    },
    SetAcl(&'a str),
    /// Deletes a subtree.
    Remove(&'a str),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Harm {
    /// The znode [is bookkeeping](is_bookkeeping).
    Bookkeeping(String),
    /// A removal ends this lock, or takes its file away.
    HeldLock {
        path: String,
        holder: String,
    },
    BecomesDirectory(String),
    BecomesFile(String),
    /// The missing parents, from the top.
    NewParents(Vec<String>),
    /// With the parser's message.
    BrokenJson(String),
    /// With the [objection](znodefs_common::subtree::Plan::objection) to a copy.
    NewAccess(String),
    /// The client may be unable to change the new ACL again.
    Lockout,
}

impl Harm {
    /// Returns the name by which a user accepts the harm. That of a lock outlasts its holder, or a
    /// busy lock could never be accepted.
    pub fn id(&self) -> String {
        match self {
            Harm::HeldLock { path, .. } => format!("lock {path}"),
            _ => self.text(),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Harm::Bookkeeping(path) => format!(
                "{path} is bookkeeping of the mounts or servers. Changing it can break locks or \
                 other functions on every host."
            ),
            Harm::HeldLock { path, holder } => format!("{path}, held by {holder}"),
            Harm::BecomesDirectory(path) => format!(
                "This turns the file {path} into a directory. On every mount, reading it then fails \
                 with “Is a directory”. Any data appears as {path}/@data."
            ),
            Harm::BecomesFile(path) => {
                format!("This turns the directory {path} into a file on every mount.")
            }
            Harm::NewParents(paths) => {
                format!("This also creates the missing parents: {}.", paths.join(", "))
            }
            Harm::BrokenJson(flaw) => format!("The data is not valid JSON: {flaw}."),
            Harm::NewAccess(objection) => {
                format!("This changes who has access (see znode access): {objection}.")
            }
            Harm::Lockout => "This ACL may lock you out: no entry with the permission 'a' names \
                              everyone or this console's identity. Without one, you cannot change \
                              it back."
                .into(),
        }
    }
}

/// Returns whether `accepted` has the [ID](Harm::id) of each harm.
pub fn are_accepted(harms: &[Harm], accepted: &[String]) -> bool {
    harms.iter().all(|harm| accepted.contains(&harm.id()))
}

/// Returns whether the mounts or servers keep a znode for their own use.
pub fn is_bookkeeping(client: &Client, path: &str) -> bool {
    rules::is_exempt(&absolute(client.chroot(), path)) || path::name(path) == HOLDER
}

/// Returns whether a subtree can contain the queues of file locks, or a part of one.
pub fn has_file_locks(client: &Client, path: &str) -> bool {
    let path = absolute(client.chroot(), path);
    path::is_within(&path, LOCKS_PATH) || path::is_within(LOCKS_PATH, &path)
}

/// Returns what a step would harm, as far as the client may read the znodes.
pub async fn check(
    client: &Client,
    connector: &Connector<'_>,
    step: Step<'_>,
) -> Result<Vec<Harm>, Failure> {
    let (Step::Create { path, .. }
    | Step::Write { path, .. }
    | Step::SetAcl(path)
    | Step::Remove(path)) = step;
    let failed = |error| Failure::operation(path, error, |_| None);
    let mut harms = match step {
        Step::Create { data, .. } => of_creation(client, path, data).await.map_err(failed)?,
        Step::Write { data, .. } => of_write(client, path, data).await.map_err(failed)?,
        Step::SetAcl(_) => Vec::new(),
        Step::Remove(_) => of_removal(client, connector, path).await?,
    };
    if is_bookkeeping(client, path) {
        harms.insert(0, Harm::Bookkeeping(path.into()));
    }
    Ok(harms)
}

async fn of_creation(client: &Client, path: &str, data: Option<&[u8]>) -> Result<Vec<Harm>, Error> {
    drop(client.sync("/"));
    let mut harms = Vec::new();
    let mut missing = Vec::new();
    for parent in ancestry(path).skip(1).filter(|parent| *parent != "/") {
        match client.get_data(parent, false).await {
            Ok((data, stat)) => {
                // The servers refuse a child of an ephemeral znode.
                if !is_directory(&stat, data.as_deref()) && stat.ephemeral_owner.0 == 0 {
                    harms.push(Harm::BecomesDirectory(parent.into()));
                }
                break;
            }
            Err(error) if error.code() == Some(ErrorCode::NoNode) => {
                missing.insert(0, parent.to_string());
            }
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => break,
            Err(error) => return Err(error),
        }
    }
    if !missing.is_empty() {
        harms.push(Harm::NewParents(missing));
    }
    harms.extend(broken_json(path, &[], data.unwrap_or_default()));
    Ok(harms)
}

async fn of_write(client: &Client, path: &str, new: Option<&[u8]>) -> Result<Vec<Harm>, Error> {
    // The write itself reports a missing znode.
    let Some((old, stat)) = if_exists(client.get_data(path, false).await)? else {
        return Ok(Vec::new());
    };
    let old = old.as_deref();
    let of_type = match (is_directory(&stat, old), is_directory(&stat, new)) {
        (false, true) => Some(Harm::BecomesDirectory(path.into())),
        (true, false) => Some(Harm::BecomesFile(path.into())),
        (false, false) | (true, true) => None,
    };
    let of_json = broken_json(path, old.unwrap_or_default(), new.unwrap_or_default());
    Ok(of_type.into_iter().chain(of_json).collect())
}

async fn of_removal(
    client: &Client,
    connector: &Connector<'_>,
    path: &str,
) -> Result<Vec<Harm>, Failure> {
    // The queues of file locks are outside any chroot.
    let top = connector.path_from_root(path);
    let find = async |client: &Client| held_locks(client, &top).await;
    let held = match client.chroot() {
        None => find(client).await?,
        Some(_) => connector.with_root_session(find).await?,
    };
    let harm = |claim: Claim| {
        // A chroot at the queues has their files outside.
        let is_inside = path::is_within(&claim.path, &connector.path_from_root("/"));
        let path = if is_inside { connector.path_in_chroot(&claim.path) } else { &claim.path };
        let holder = claim.owner.unwrap_or_else(|| format!("session {}", claim.session));
        Harm::HeldLock { path: path.into(), holder }
    };
    Ok(held.into_iter().map(harm).collect())
}

/// Returns the holders whose lock or whose own znode is at or below `top`. The client must have no
/// chroot.
async fn held_locks(client: &Client, top: &str) -> Result<Vec<Claim>, Failure> {
    // Only its whole queue tells whether a contender holds the lock.
    let queue = Contender::parse(path::name(top)).and(path::parent(top));
    let mut subtrees = vec![queue.unwrap_or(top)];
    // A search from above passes over the queues of file locks.
    if path::parent(LOCKS_PATH) == Some(top) {
        subtrees.push(LOCKS_PATH);
    }
    let mut claims = Vec::new();
    for subtree in subtrees {
        match locks::find(client, subtree).await {
            Ok(found) => claims.extend(found.claims),
            Err((_, error)) if error.code() == Some(ErrorCode::NoNode) => {}
            Err((path, error)) => return Err(Failure::operation(&path, error, |_| None)),
        }
    }
    let is_hit = |path: &str| path::is_within(path, top);
    claims.retain(|claim| claim.holds && (is_hit(&claim.path) || is_hit(&claim.znode)));
    Ok(claims)
}

/// Returns whether mounts show a znode with this data as a directory.
fn is_directory(stat: &Stat, data: Option<&[u8]>) -> bool {
    stat.num_children > 0 || data.is_none_or(|data| data.is_empty() && stat.cversion != 0)
}

/// Objects to data that is not JSON if it replaces an object or array, or spoils a `.json` file.
fn broken_json(path: &str, old: &[u8], new: &[u8]) -> Option<Harm> {
    let parse = |data: &[u8]| serde_json::from_slice::<IgnoredAny>(data);
    let is_named = path.to_lowercase().ends_with(".json");
    let expects_json = if old.is_empty() {
        is_named && !new.is_empty()
    } else {
        let is_structure = matches!(old.trim_ascii_start().first(), Some(b'{' | b'['));
        (is_named || is_structure) && parse(old).is_ok()
    };
    let flaw = parse(new).err().filter(|_| expects_json)?;
    Some(Harm::BrokenJson(flaw.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_expected_by_the_old_data_or_by_the_name() {
        for (path, old, new, objects) in [
            ("/a", " [1]", "[1,]", true),
            ("/a", "{}", "", true),
            ("/a", "{}", "1e999", false),
            ("/a", "8080", "auto", false),
            ("/a", "[section]", "[other]", false),
            ("/a", "", "{", false),
            ("/a.JSON", "", "{", true),
            ("/a.json", "1", "{", true),
            ("/a.json", "", "", false),
            ("/a.json", "{} // comment", "[] // comment", false),
        ] {
            let harm = broken_json(path, old.as_bytes(), new.as_bytes());
            assert_eq!(harm.is_some(), objects, "{path}: {old} to {new}");
        }
    }
}
