//! Records the states of the tree, and checks the observations of programs against them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use znodefs::{Zxid, path};
use znodefs_core::tree::DataTree;

/// The state of a name as a program can observe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node {
    Absent,
    /// The content.
    File(String),
    /// The names in it.
    Directory(BTreeSet<String>),
    /// The content of a former directory. A kernel that holds its inode still shows a directory.
    Former(String),
}

impl Node {
    pub fn is_directory(&self) -> bool {
        matches!(self, Node::Directory(_) | Node::Former(_))
    }

    /// The content, if it can be a file.
    pub fn content(&self) -> Option<&str> {
        match self {
            Node::File(content) | Node::Former(content) => Some(content),
            _ => None,
        }
    }
}

#[derive(Default)]
pub struct History {
    /// The states of every path, each with the transaction that caused it.
    states: Mutex<BTreeMap<String, Vec<(Zxid, Node)>>>,
    /// The first transaction that stored each value, also in a znode with children.
    values: Mutex<BTreeMap<Vec<u8>, Zxid>>,
    /// Each znode that a transaction has moved, with its old and its new path.
    moves: Mutex<Vec<(Zxid, String, String)>>,
}

fn state(tree: &DataTree, path: &str) -> Node {
    let Some(node) = tree.node(path) else { return Node::Absent };
    match node.data() {
        Some(data)
            if node.stat().num_children == 0 && (!data.is_empty() || node.stat().cversion == 0) =>
        {
            Node::File(String::from_utf8_lossy(data).into_owned())
        }
        _ => Node::Directory(node.children().map(str::to_string).collect()),
    }
}

impl History {
    /// Records that a transaction has changed these paths.
    pub fn record(&self, tree: &DataTree, zxid: Zxid, touched: Vec<String>) {
        for value in touched.iter().filter_map(|path| tree.node(path)?.data()) {
            self.values.lock().entry(value.to_vec()).or_insert(zxid);
        }
        let mut states = self.states.lock();
        for from in touched.iter().filter(|path| tree.node(path).is_none()) {
            let Some((_, was)) = states.get(from).and_then(|states| states.last()) else {
                continue;
            };
            let is_copy = |to: &&String| {
                let now = state(tree, to);
                !path::is_within(from, to)
                    && (now == *was || now.content().is_some() && now.content() == was.content())
            };
            let copies = touched.iter().filter(is_copy);
            self.moves.lock().extend(copies.map(|to| (zxid, from.clone(), to.clone())));
        }
        let parents: Vec<String> =
            touched.iter().filter_map(|path| path::parent(path)).map(str::to_string).collect();
        let before = touched.iter().filter_map(|path| states.get(path)?.last());
        let before: Vec<Node> = before.map(|(_, node)| node.clone()).collect();
        for path in touched.iter().cloned().chain(parents) {
            let known = states.entry(path.clone()).or_default();
            let now = match (known.last(), state(tree, &path)) {
                (Some((_, last)), Node::File(content)) if last.is_directory() => {
                    Node::Former(content)
                }
                // A rename keeps the inode.
                (_, Node::File(content)) if before.contains(&Node::Former(content.clone())) => {
                    Node::Former(content)
                }
                (_, now) => now,
            };
            // A rename can replace a znode with an equal one.
            if known.last().is_none_or(|(_, last)| *last != now) || touched.contains(&path) {
                known.push((zxid, now));
            }
        }
    }

    /// The transaction that stored a value first.
    pub fn stored(&self, value: &str) -> Option<Zxid> {
        self.values.lock().get(value.as_bytes()).copied()
    }

    /// The newest transaction that changed anything.
    pub fn newest(&self) -> Zxid {
        let states = self.states.lock();
        let last = states.values().filter_map(|states| states.last()).map(|(since, _)| *since);
        last.max().unwrap_or(Zxid::ZERO)
    }

    /// Returns the final state.
    pub fn last(&self, path: &str) -> Node {
        let states = self.states.lock();
        states
            .get(path)
            .and_then(|states| states.last())
            .map_or(Node::Absent, |last| last.1.clone())
    }

    /// Checks an observation by a program that had seen all changes up to a transaction before.
    /// Returns the transaction up to which it has seen all changes now.
    ///
    /// # Errors
    /// The violated invariant and the observation.
    pub fn judge(
        &self,
        path: &str,
        seen: Zxid,
        fits: impl Fn(&Node) -> bool,
    ) -> Result<Zxid, (&'static str, String)> {
        let mut all = vec![(Zxid::ZERO, Node::Absent)];
        all.extend(self.states.lock().get(path).into_iter().flatten().cloned());
        let mut is_old = None;
        for (index, (since, node)) in all.iter().enumerate() {
            if !fits(node) {
                continue;
            }
            match all.get(index + 1) {
                Some((until, _)) if *until <= seen => is_old = Some(*until),
                _ => return Ok(seen.max(*since)),
            }
        }
        Err(match is_old {
            Some(until) => (
                "no reader goes back in time",
                format!("its state until {until}, after observing {seen}"),
            ),
            None => (
                "no reader sees a mixture",
                format!("a state that never existed; its states were {all:?}"),
            ),
        })
    }

    /// Whether a path or a directory above it was renamed after a transaction.
    pub fn was_renamed_after(&self, path: &str, zxid: Zxid) -> bool {
        self.moves.lock().iter().any(|(at, from, _)| *at > zxid && path::is_within(path, from))
    }

    /// The paths from which renames lead to or from a path, and the path itself.
    pub fn other_names(&self, path: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::from([path.to_string()]);
        for (_, from, to) in self.moves.lock().iter().rev() {
            if names.contains(to) || from == path {
                names.extend([from.clone(), to.clone()]);
            }
        }
        names
    }

    /// Whether a path has changed after a transaction.
    pub fn has_changed_after(&self, path: &str, zxid: Zxid) -> bool {
        let states = self.states.lock();
        let last = states.get(path).and_then(|states| states.last());
        last.is_some_and(|(since, _)| *since > zxid)
    }

    /// Whether a znode was absent at some time after a transaction.
    pub fn was_absent_after(&self, path: &str, zxid: Zxid) -> bool {
        let states = self.states.lock();
        let known = states.get(path).map_or(&[][..], Vec::as_slice);
        let ends = known.iter().skip(1).map(|(since, _)| *since).chain([Zxid(i64::MAX)]);
        known.iter().zip(ends).any(|((_, node), until)| *node == Node::Absent && until > zxid)
    }
}
