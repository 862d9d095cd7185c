//! Lists the znodes of a tree with the sizes of their subtrees.

use serde_json::json;
use znodefs_client::escape;
use znodefs_common::timestamp::format_time;
use znodefs_core::tree::{DataTree, NodeRef};

use super::InspectArguments;
use super::output::Output;
use crate::error::tool::ToolError;
use crate::tools::report::describe::{self, is_below};

/// A znode on the path of the depth-first traversal.
struct TraversedZnode<'a> {
    path: String,
    node: NodeRef<'a>,
    /// Children not visited yet, in reverse order.
    children: Vec<&'a str>,
    subtree: SubtreeSize,
}

/// Size of a subtree including its root.
#[derive(Clone, Copy, Default)]
struct SubtreeSize {
    znodes: u64,
    bytes: u64,
}

/// Lists the znodes, parents before children, children by name.
pub(crate) fn list(
    tree: &DataTree,
    arguments: &InspectArguments,
    out: &mut Output,
) -> Result<(), ToolError> {
    let top = arguments.path.as_deref().map_or("/", |path| path.trim_end_matches('/'));
    let top = if top.is_empty() { "/" } else { top };
    let Some(node) = tree.node(top) else {
        return Err(ToolError::Failed(format!("no such znode: {top}")));
    };
    let totals = totals(tree, node, top);
    let level = |path: &str| path.trim_end_matches('/').matches('/').count();
    let deepest = arguments.depth.map_or(usize::MAX, |depth| level(top) + depth);
    for (path, subtree) in totals {
        if level(&path) > deepest || !is_below(&path, top) {
            continue;
        }
        if let Some(node) = tree.node(&path) {
            print_znode(node, &path, subtree, arguments.data, out)?;
        }
    }
    Ok(())
}

/// Returns the size of every subtree, parents first.
fn totals(tree: &DataTree, node: NodeRef<'_>, top: &str) -> Vec<(String, SubtreeSize)> {
    let mut found: Vec<(String, SubtreeSize)> = Vec::new();
    let mut places = Vec::new();
    let mut way = vec![enter(node, top.to_owned())];
    found.push((top.to_owned(), SubtreeSize::default()));
    places.push(0);
    while let Some(place) = way.last_mut() {
        if let Some(name) = place.children.pop() {
            let path = match place.path.as_str() {
                "/" => format!("/{name}"),
                parent => format!("{parent}/{name}"),
            };
            if let Some(child) = tree.node(&path) {
                places.push(found.len());
                found.push((path.clone(), SubtreeSize::default()));
                way.push(enter(child, path));
            }
            continue;
        }
        let length = place.node.data().map_or(0, <[u8]>::len) as u64;
        let mut subtree = place.subtree;
        subtree.znodes += 1;
        subtree.bytes += length;
        way.pop();
        if let Some(number) = places.pop() {
            found[number].1 = subtree;
        }
        if let Some(parent) = way.last_mut() {
            parent.subtree.znodes += subtree.znodes;
            parent.subtree.bytes += subtree.bytes;
        }
    }
    found
}

fn enter(node: NodeRef<'_>, path: String) -> TraversedZnode<'_> {
    let mut children: Vec<&str> = node.children().collect();
    children.sort_unstable_by(|one, other| other.cmp(one));
    TraversedZnode { path, node, children, subtree: SubtreeSize::default() }
}

fn print_znode(
    node: NodeRef<'_>,
    path: &str,
    subtree: SubtreeSize,
    with_data: bool,
    out: &mut Output,
) -> Result<(), ToolError> {
    let stat = node.stat();
    out.item(
        || {
            let mut value = json!({
                "kind": "znode", "path": path, "version": stat.version,
                "cversion": stat.cversion, "aversion": stat.aversion,
                "czxid": stat.czxid.to_string(), "mzxid": stat.mzxid.to_string(),
                "pzxid": stat.pzxid.to_string(),
                "ctime": format_time(stat.ctime), "mtime": format_time(stat.mtime),
                "children": stat.num_children,
                "subtree_znodes": subtree.znodes, "subtree_bytes": subtree.bytes,
            });
            describe::merge(&mut value, describe::owner_json(node.kind().to_stored()));
            describe::merge(&mut value, describe::data_json(node.data(), with_data));
            value
        },
        || {
            let kind = describe::kind_text(node.kind());
            let data = describe::data_text(node.data(), with_data);
            let subtree = match subtree.znodes {
                1 => String::new(),
                count => format!("  [subtree: {count} znodes, {} bytes]", subtree.bytes),
            };
            let path = escape::whole(path);
            format!("  {path}{kind} {data} version {}{subtree}", stat.version)
        },
    )
}
