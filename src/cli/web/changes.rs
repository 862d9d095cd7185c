//! The calls that change znodes. Each call includes the state that the user has seen, and fails if
//! that state is outdated. It also lists the [harmful side effects](harm) that the user has
//! `accepted`. If the change has any other, the call changes nothing, and returns the full list.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hyper::StatusCode;
use serde::Deserialize;
use znodefs_client::credential::Credential;
use znodefs_client::recipe::lock::create_parents;
use znodefs_client::{Client, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::response::ClientInfo;
use znodefs_wire::{Acl, CreateMode, Permissions, Stat, path};

use super::problem::Problem;
use super::reads;
use crate::cli::arguments::parse_path_below_root;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::tree;
use crate::cli::tree::copy::Outcome;
use crate::cli::tree::harm::{self, Harm, Step};
use crate::cli::tree::remove::remove_subtree;

/// The znodes that servers do not delete.
const BUILT_IN: [&str; 3] = ["/zookeeper", path::CONFIG_PATH, "/zookeeper/quota"];

#[derive(Deserialize)]
pub struct Creation {
    parent: String,
    name: String,
    data: Option<String>,
    /// Entries such as `world:anyone:r`.
    acl: Vec<String>,
    kind: Kind,
    #[serde(default)]
    accepted: Vec<String>,
}

/// Ephemeral znodes are not offered: they would belong to the console, not to its user.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Persistent,
    Sequential,
    Container,
}

#[derive(Deserialize)]
pub struct Edit {
    path: String,
    data: Option<String>,
    /// The version that was edited.
    version: i32,
    /// Tells the edited znode from a later one with the same path and version.
    czxid: String,
    #[serde(default)]
    accepted: Vec<String>,
}

#[derive(Deserialize)]
pub struct Deletion {
    path: String,
    /// The number that the user has confirmed.
    descendants: i32,
    czxid: Option<String>,
    #[serde(default)]
    accepted: Vec<String>,
}

#[derive(Deserialize)]
pub struct Transfer {
    path: String,
    czxid: String,
    target: String,
    moves: bool,
    #[serde(default)]
    accepted: Vec<String>,
}

#[derive(Deserialize)]
pub struct AclEdit {
    path: String,
    czxid: String,
    /// The version of the ACL that was edited.
    aversion: i32,
    acl: Vec<String>,
    #[serde(default)]
    accepted: Vec<String>,
}

fn decode(data: Option<String>) -> Result<Option<Bytes>, Problem> {
    let decoded = data.map(|data| BASE64.decode(data).map(Bytes::from)).transpose();
    decoded.map_err(|error| Problem::invalid(format!("invalid base64: {error}")))
}

pub fn require_consent(harms: &[Harm], accepted: &[String]) -> Result<(), Problem> {
    if harm::are_accepted(harms, accepted) { Ok(()) } else { Err(Problem::question(harms)) }
}

/// Returns the path of the new znode.
pub async fn create(
    client: &Client,
    connector: &Connector<'_>,
    creation: Creation,
) -> Result<String, Problem> {
    let Creation { parent, name, data, acl, kind, accepted } = creation;
    if name.is_empty() || name.contains('/') {
        return Err(Problem::invalid(format!("invalid name '{name}': expected text without /")));
    }
    let acl = parse_acl(&acl)?;
    let mode = match kind {
        Kind::Persistent => CreateMode::Persistent,
        Kind::Sequential => CreateMode::PersistentSequential,
        Kind::Container => CreateMode::Container,
    };
    let (path, data) = (path::join(&parent, &name), decode(data)?);
    let step = Step::Create { path: &path, data: data.as_deref() };
    let harms = harm::check(client, connector, step).await?;
    require_consent(&harms, &accepted)?;
    if harms.iter().any(|harm| matches!(harm, Harm::NewParents(_))) {
        create_parents(client, &parent).await?;
    }
    Ok(client.create(&path, data, acl, mode).await?.0)
}

/// Returns the new version.
pub async fn set(client: &Client, connector: &Connector<'_>, edit: Edit) -> Result<i32, Problem> {
    let Edit { path, data, version, czxid, accepted } = edit;
    let data = decode(data)?;
    if same_znode(client, &path, Some(&czxid)).await?.version != version {
        let message = format!("{path}: changed by another client since version {version}");
        return Err(Problem::new(StatusCode::CONFLICT, message));
    }
    let step = Step::Write { path: &path, data: data.as_deref() };
    require_consent(&harm::check(client, connector, step).await?, &accepted)?;
    Ok(client.set_data(&path, data, Some(version)).await?.version)
}

/// Returns the stat of a znode, unless it is another one than that with the `czxid` seen.
async fn same_znode(client: &Client, path: &str, czxid: Option<&str>) -> Result<Stat, Problem> {
    drop(client.sync(path));
    let stat = client.stat(path, false).await.map_err(Problem::before_change)?;
    if czxid.is_some_and(|czxid| czxid != format!("0x{:x}", stat.czxid.0)) {
        let message = format!("{path}: another client has deleted it and created it again");
        return Err(Problem::new(StatusCode::CONFLICT, message));
    }
    Ok(stat)
}

/// Deletes a subtree unless it has more descendants than the user has confirmed.
pub async fn delete(
    client: &Client,
    connector: &Connector<'_>,
    deletion: Deletion,
) -> Result<(), Problem> {
    let Deletion { path, descendants, czxid, accepted } = deletion;
    check_removable(client, &path)?;
    same_znode(client, &path, czxid.as_deref()).await?;
    require_consent(&harm::check(client, connector, Step::Remove(&path)).await?, &accepted)?;
    match reads::count(client, &path).await.map_err(Problem::before_change)? {
        0 => Ok(client.delete(&path, None).await?),
        count if count <= descendants => Ok(remove_subtree(client, &path, |_, _| {}).await?),
        count => Err(Problem::new(
            StatusCode::CONFLICT,
            format!("{path}: not deleted: the number of znodes below it has grown to {count}"),
        )),
    }
}

/// Fails for the root and the znodes that the servers need.
pub fn check_removable(client: &Client, path: &str) -> Result<(), Problem> {
    let from_root = format!("{}{path}", client.chroot().unwrap_or_default());
    if path == "/" || BUILT_IN.contains(&from_root.as_str()) {
        Err(Problem::invalid(format!("{path}: cannot be deleted or moved")))
    } else {
        Ok(())
    }
}

/// Returns the path of the copy.
pub async fn copy(
    client: &Client,
    connector: &Connector<'_>,
    transfer: Transfer,
) -> Result<String, Problem> {
    let Transfer { path, czxid, target, moves, accepted } = transfer;
    let target = parse_path_below_root(&target)
        .map_err(|reason| Problem::invalid(format!("invalid path '{target}': {reason}")))?;
    if moves {
        check_removable(client, &path)?;
    }
    same_znode(client, &path, Some(&czxid)).await?;
    match tree::copy::copy(client, connector, &path, &target, moves, &accepted).await? {
        Outcome::Done => Ok(target),
        Outcome::Harms(harms) => Err(Problem::question(&harms)),
    }
}

/// Replaces an ACL.
pub async fn set_acl(
    client: &Client,
    connector: &Connector<'_>,
    edit: AclEdit,
) -> Result<(), Problem> {
    let AclEdit { path, czxid, aversion, acl, accepted } = edit;
    let acl = parse_acl(&acl)?;
    if same_znode(client, &path, Some(&czxid)).await?.aversion != aversion {
        // The user may repeat a call whose reply was lost.
        let (present, stat) = client.get_acl(&path).await.map_err(Problem::before_change)?;
        if metadata::keeping(&acl, &present, &stat) == present {
            return Ok(());
        }
        let message = format!("{path}: the ACL has changed meanwhile (cancel to see it)");
        return Err(Problem::new(StatusCode::CONFLICT, message));
    }
    let mut harms = harm::check(client, connector, Step::SetAcl(&path)).await?;
    let credentials = connector.options.credentials().map_err(Failure::from)?;
    let identities = client.who_am_i().await.map_err(Problem::before_change)?;
    if !keeps_admin(&acl, &identities, credentials) {
        harms.push(Harm::Lockout);
    }
    require_consent(&harms, &accepted)?;
    Ok(tree::acl::set(client, &path, &acl, Some(aversion)).await?)
}

/// Returns whether the client could certainly change `acl` again. Servers tell only the user of a
/// `digest` identity, and the hash in an entry may be that of another password.
fn keeps_admin(acl: &[Acl], identities: &[ClientInfo], credentials: &[Credential]) -> bool {
    let is_own = |entry: &Acl| match entry.scheme.as_str() {
        "world" | "auth" => true,
        "digest" => {
            credentials.iter().any(|own| own.identity() == ("digest".into(), entry.id.clone()))
        }
        scheme => identities.iter().any(|own| own.scheme == scheme && own.user == entry.id),
    };
    acl.iter().any(|entry| entry.permissions.intersects(Permissions::ADMIN) && is_own(entry))
        || identities.iter().any(|own| own.scheme == "super")
}

fn parse_acl(entries: &[String]) -> Result<Vec<Acl>, Problem> {
    let parse = |text: &String| {
        let entry = Acl::parse(text).map_err(|error| error.to_string())?;
        entry.check_hash().map_err(|error| error.to_string())?;
        Ok::<_, String>(entry)
    };
    if entries.is_empty() {
        return Err(Problem::invalid("invalid ACL: expected at least one entry"));
    }
    entries.iter().map(parse).collect::<Result<_, _>>().map_err(Problem::invalid)
}
