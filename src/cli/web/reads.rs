//! The calls that read znodes.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use znodefs_client::{Client, Error, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::role::rule::{Hosts, Rule};
use znodefs_wire::{Acl, ErrorCode, Stat, path};

use super::holders;
use super::listing::{Listings, PAGE_LENGTH, Selection};
use super::problem::{Problem, harms_json};
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::json_fields;
use crate::cli::tree::harm::{self, Step};
use crate::cli::tree::walk::TreeWalk;
use crate::cli::tree::{self, acl};

/// The number of paths after which a search ends.
const MATCHES_MAX: usize = 200;
/// The greatest length of an export. It is kept in memory, so that a failure is reported in place
/// of half a file.
const EXPORT_BYTES_MAX: usize = 256 << 20;

/// Returns the result of a read; `None` if the ACL forbids it.
fn if_allowed<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code() == Some(ErrorCode::NoAuth) => Ok(None),
        result => result.map(Some),
    }
}

fn stat_json(stat: &Stat) -> Value {
    json_fields(stat).into_iter().collect()
}

/// Returns the stat, the ACL, its rule, the mode and other metadata that a mount has stored, and the
/// holders of its lock. Each is null if it may not be read.
pub async fn znode(client: &Client, path: &str) -> Result<Value, Problem> {
    let stat = client.stat(path, false);
    let list = client.get_acl(path);
    let stat = if_allowed(stat.await)?;
    let list = if_allowed(list.await)?;
    let lock = match &stat {
        Some(stat) => holders::of(client, path, stat).await?,
        None => Value::Null,
    };
    let mode = list.as_ref().and_then(|(list, _)| metadata::mode(list));
    let rule = list.as_ref().and_then(|(list, _)| Rule::of(list)).map(|rule| {
        let names = |hosts: &[Hosts]| hosts.iter().map(Hosts::to_string).collect::<Vec<_>>();
        json!({ "top": rule.top, "read": names(&rule.readers), "write": names(&rule.writers) })
    });
    let of_mounts = list.as_ref().map(|(list, stat)| {
        let entries = metadata::for_copy(list, stat).into_iter().filter(metadata::is_entry);
        entries.map(|entry| Acl::format_list(&[entry])).collect::<Value>()
    });
    let entries = list.map(|(list, _)| {
        let entries = list.iter().filter(|entry| !metadata::is_entry(entry)).map(|entry| {
            json!({
                "scheme": entry.scheme,
                "id": entry.id,
                "permissions": entry.permissions.to_string(),
                "masked": acl::is_masked(std::slice::from_ref(entry)),
            })
        });
        entries.collect::<Value>()
    });
    Ok(json!({
        "stat": stat.as_ref().map(stat_json),
        "acl": entries,
        "mode": mode,
        "metadata": of_mounts,
        "rule": rule,
        "lock": lock,
        "isBookkeeping": harm::is_bookkeeping(client, path),
    }))
}

pub async fn data(client: &Client, path: &str) -> Result<Value, Problem> {
    let (data, stat) = client.get_data(path, false).await?;
    Ok(json!({ "data": data.map(|data| BASE64.encode(data)), "stat": stat_json(&stat) }))
}

/// Returns a page of children with their stats.
pub async fn children(
    client: &Client,
    listings: &Listings,
    selection: &Selection,
) -> Result<Value, Problem> {
    let names = listings.names(client, &selection.path).await?;
    let page = selection.apply(&names);
    let path_of = |name: &str| path::join(&selection.path, name);
    let mut stats = Vec::new();
    let ask = |name: &&str| client.stat(&path_of(name), false);
    tree::pipeline(page.names, ask, |name, reply| {
        tree::if_exists(if_allowed(reply)).map(|stat| stats.extend(stat.map(|stat| (name, stat))))
    })
    .await?;

    // A stat does not tell null data, as after `mkdir`, from empty data.
    let is_bare = |stat: &Stat| stat.data_length == 0 && stat.cversion == 0;
    let bare = stats.iter().filter(|(_, stat)| stat.as_ref().is_some_and(is_bare));
    let mut null_names = HashSet::new();
    let ask = |name: &&str| client.get_data(&path_of(name), false);
    tree::pipeline(bare.map(|(name, _)| *name).collect::<Vec<_>>(), ask, |name, reply| {
        if let Some(Some((None, _))) = tree::if_exists(if_allowed(reply))? {
            null_names.insert(name);
        }
        Ok::<_, Error>(())
    })
    .await?;

    let child = |(name, stat): &(&str, Option<Stat>)| {
        json!({
            "name": name,
            "stat": stat.as_ref().map(stat_json),
            "isNull": null_names.contains(name),
            "isBookkeeping": harm::is_bookkeeping(client, &path_of(name)),
        })
    };
    let children: Value = stats.iter().map(child).collect();
    Ok(json!({
        "total": names.len(),
        "matches": page.matches,
        "page": page.number,
        "pageLength": PAGE_LENGTH,
        "children": children,
    }))
}

/// Returns the first paths that contain `text`.
pub async fn search(client: &Client, text: &str) -> Result<Value, Problem> {
    let text = text.to_lowercase();
    drop(client.sync("/"));
    let mut walk = TreeWalk::new(client, "/");
    let mut found = Vec::new();
    let mut searched = 0;
    let mut unreadable = 0;
    let complete = loop {
        let (path, stat) = match walk.next().await {
            Ok(Some(visit)) => (visit.path, Some(visit.stat)),
            Ok(None) => break true,
            Err((path, error)) if error.code() == Some(ErrorCode::NoAuth) => (path, None),
            Err(failed) => return Err(failed.into()),
        };
        if is_match(&path.to_lowercase(), &text) && !tree::is_marker(client, &path) {
            if found.len() == MATCHES_MAX {
                break false;
            }
            found.push(json!({ "path": path, "stat": stat.as_ref().map(stat_json) }));
        }
        searched += 1;
        unreadable += usize::from(stat.is_none());
    };
    Ok(json!({
        "found": found,
        "complete": complete,
        "searched": searched,
        "unreadable": unreadable,
    }))
}

/// Returns whether `text` occurs in the path and ends in its last name. So the descendants of a
/// match are no matches. A final slash stands for the end of the name.
fn is_match(path: &str, text: &str) -> bool {
    if let Some(text) = text.strip_suffix('/') {
        return !text.is_empty() && path.ends_with(text);
    }
    let name_start = path.len() - path::name(path).len();
    path.rfind(text).is_some_and(|start| start + text.len() > name_start)
}

/// Returns the number of a znode's descendants.
pub async fn count(client: &Client, path: &str) -> Result<i32, Error> {
    // Servers before ZooKeeper 3.6 cannot count.
    match client.stat(path, false).await?.num_children {
        0 => Ok(0),
        _ => client.all_children_number(path).await,
    }
}

/// Returns what a deletion would remove: which znode, how many below it, and with what harm.
pub async fn impact(
    client: &Client,
    connector: &Connector<'_>,
    path: &str,
) -> Result<Value, Problem> {
    let stat = client.stat(path, false).await?;
    let descendants = count(client, path).await?;
    let harms = harms_json(&harm::check(client, connector, Step::Remove(path)).await?);
    Ok(json!({ "stat": stat_json(&stat), "descendants": descendants, "harms": harms }))
}

/// Returns the text of `znode export`.
pub async fn export(client: &Client, path: &str, has_acls: bool) -> Result<String, Problem> {
    let mut text = String::new();
    let write = |lines: &[String]| {
        text.extend(lines.iter().flat_map(|line| [line, "\n"]));
        if text.len() > EXPORT_BYTES_MAX {
            Err(Failure::failed(format!(
                "{path}: export larger than {} MiB (use 'znode export')",
                EXPORT_BYTES_MAX >> 20
            )))
        } else {
            Ok(())
        }
    };
    tree::export::export(client, tree::export::Source::Present, path, has_acls, write).await?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_match_ends_in_the_last_name() {
        assert!(is_match("/app/db", "db") && is_match("/app/db", "pp/d"));
        assert!(is_match("/db/db", "db") && !is_match("/db/url", "db"));
        assert!(!is_match("/app/db", "app/") && !is_match("/", "/"));
        assert!(is_match("/x/app", "/app/") && !is_match("/apple", "/app/"));
    }
}
