//! The programs that use the mounts. Checks their observations against the history of the tree.

mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use fuser::{Errno, FileType};
use parking_lot::Mutex;
use tokio::sync::Notify;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Zxid};
use znodefs_mount::harness::{Caller, ThreadId};

use super::history::Node;
use super::kernel::{Machine, ReadFile};
use super::session::Session;
use super::{Counts, World};
use crate::replica::invariants::Violation;
use writes::Writes;

/// The directories that programs work in. They are never removed.
pub const DIRECTORIES: [&str; 2] = ["/d", "/e"];

pub const PATHS: [&str; 8] = ["/d/a", "/d/b", "/d/c", "/d/s", "/d/s/x", "/e/a", "/e/b", "/e/s"];

/// Simulated thread IDs are outside the range that Linux uses.
const FIRST_THREAD: u32 = 1 << 30;

/// How often a watcher repeats a call that the changes of others make fail.
const ATTEMPTS_MAX: usize = 5;

/// A mount and what its programs have seen.
pub struct Mount {
    pub number: usize,
    pub machine: Arc<Machine>,
    pub session: Arc<Session>,
    /// Up to this transaction everything was seen.
    seen: Mutex<Zxid>,
    writes: Mutex<Writes>,
    /// The paths that programs here rename.
    renames: Mutex<Writes>,
    /// The paths that programs here remove.
    removals: Mutex<Writes>,
}

/// The start of an observation.
#[derive(Clone, Copy)]
struct Began {
    seen: Zxid,
    outages: u64,
}

impl Mount {
    pub fn new(number: usize, machine: Arc<Machine>, session: Arc<Session>) -> Arc<Mount> {
        Arc::new(Mount {
            number,
            machine,
            session,
            seen: Mutex::new(Zxid::ZERO),
            writes: Mutex::default(),
            renames: Mutex::default(),
            removals: Mutex::default(),
        })
    }

    /// Records that the mount has received all changes up to a transaction.
    pub fn note_seen(&self, zxid: Zxid) {
        let mut seen = self.seen.lock();
        *seen = zxid.max(*seen);
    }

    fn begin(&self) -> Began {
        Began { seen: *self.seen.lock(), outages: self.session.outages() }
    }

    /// Returns the number of renames of a path and its directory, or `None` during one.
    fn renames(&self, path: &str) -> Option<usize> {
        let renames = self.renames.lock();
        let parent = znodefs::path::parent(path).unwrap_or("/");
        Some(renames.before(path)? + renames.before(parent)?)
    }
}

pub fn caller(thread: usize) -> Caller {
    Caller { uid: 0, gid: 0, thread: ThreadId::main_of(FIRST_THREAD + thread as u32) }
}

impl World {
    /// Checks a program's observation of a path.
    fn judge(
        &self,
        mount: &Mount,
        began: Began,
        path: &str,
        what: &str,
        fits: &dyn Fn(&Node) -> bool,
    ) {
        self.count(|counts| counts.looks += 1);
        let judged = self.ensemble.history.judge(path, began.seen, fits);
        match judged {
            Ok(seen) => mount.note_seen(seen),
            // While no server answers, `stat` shows the last known state, which may be older
            // than what was seen unless `-o stale` answers.
            Err(_)
                if !self.is_stale
                    && (mount.session.outages() != began.outages
                        || !mount.session.is_connected()) => {}
            Err((invariant, wrong)) => {
                let detail = format!("mount {} saw {path} as {what}: {wrong}", mount.number);
                self.violate(invariant, detail);
            }
        }
    }

    /// Records that a program's change has succeeded. Others may have overwritten it since.
    fn changed(&self, mount: &Mount, began: Began, path: &str, fits: &dyn Fn(&Node) -> bool) {
        self.count(|counts| counts.changes += 1);
        if let Ok(seen) = self.ensemble.history.judge(path, began.seen, fits) {
            mount.note_seen(seen);
        }
    }

    /// Returns whether a program was writing a file since `before`, perhaps under a name that another
    /// mount has changed.
    fn was_written(&self, mount: &Mount, path: &str, before: &Writes) -> bool {
        let names = self.ensemble.history.other_names(path);
        names.iter().any(|name| mount.writes.lock().has_any_since(name, before.before(name)))
    }

    pub async fn stat(&self, mount: &Mount, caller: Caller, path: &str) {
        let (began, written) = (mount.begin(), mount.writes.lock().clone());
        let renamed = mount.renames(path);
        let removed = mount.removals.lock().before(path);
        let found = mount.machine.stat(caller, path).await;
        self.note(mount.number, || {
            let found = found.as_ref().map(|found| (found.kind, found.size));
            format!("stat {path}: {found:?}")
        });
        match found {
            // The inode may have another path by the time of its attributes.
            Ok(_) if renamed.is_none() || mount.renames(path) != renamed => {}
            Ok(_) if self.ensemble.history.was_renamed_after(path, began.seen) => {}
            // The file was removed or replaced after its name was looked up. Its size is that of
            // the last value that the mount has seen. As on a local disk, a call that overlaps the
            // removal may find the inode.
            Ok(found) if found.nlink == 0 => {
                if !self.ensemble.history.has_changed_after(path, began.seen)
                    && !mount.removals.lock().has_any_since(path, removed)
                {
                    let detail = format!("mount {} saw {path} as removed again", mount.number);
                    self.violate("no reader goes back in time", detail);
                }
            }
            Ok(found) if found.kind == FileType::Directory => {
                self.judge(mount, began, path, "a directory", &Node::is_directory);
            }
            Ok(found) if self.was_written(mount, path, &written) => {
                let what = format!("a file being written, {} bytes", found.size);
                self.judge(mount, began, path, &what, &|node| node.content().is_some());
            }
            Ok(found) => {
                let what = format!("a file of {} bytes", found.size);
                self.judge(mount, began, path, &what, &|node| {
                    node.content().is_some_and(|content| content.len() as u64 == found.size)
                });
            }
            Err(Errno::ENOENT) => {
                self.judge(mount, began, path, "nothing", &|node| *node == Node::Absent);
            }
            Err(_) => self.count(|counts| counts.errors += 1),
        }
    }

    pub async fn read(&self, mount: &Mount, caller: Caller, path: &str) {
        let (began, written) = (mount.begin(), mount.writes.lock().clone());
        let renamed = mount.renames(path);
        let removed = mount.removals.lock().before(path);
        let found = mount.machine.read(caller, path).await;
        self.note(mount.number, || {
            format!("read {path}: {:?}", found.as_ref().map(|found| shorten(&found.content)))
        });
        // The call follows the inode, which a rename may have given another path meanwhile.
        let has_path = renamed.is_some()
            && mount.renames(path) == renamed
            && !self.ensemble.history.was_renamed_after(path, began.seen);
        match found {
            Ok(ReadFile { content, size, is_removed }) => {
                if let Some(size) = size
                    && size != content.len() as u64
                    && !self.was_written(mount, path, &written)
                {
                    let detail = format!(
                        "mount {} opened {path}: fstat reported {size} bytes, reads returned {}",
                        mount.number,
                        content.len()
                    );
                    self.violate("one descriptor, one value", detail);
                }
                if (is_removed || !has_path) && is_whole(&content) {
                    return;
                }
                let what = format!("'{}', {} bytes", shorten(&content), content.len());
                self.judge(mount, began, path, &what, &|node| node.content() == Some(&*content));
            }
            Err(Errno::EISDIR)
                if !has_path || mount.removals.lock().has_any_since(path, removed) => {}
            Err(Errno::EISDIR) => {
                self.judge(mount, began, path, "a directory", &Node::is_directory);
            }
            Err(Errno::ENOENT) => {
                self.judge(mount, began, path, "nothing", &|node| *node == Node::Absent);
            }
            Err(_) => self.count(|counts| counts.errors += 1),
        }
    }

    pub async fn list(&self, mount: &Mount, caller: Caller, path: &str) {
        let began = mount.begin();
        let found = mount.machine.list(caller, path).await;
        self.note(mount.number, || format!("list {path}: {found:?}"));
        match found {
            Ok(names) => {
                let history = &self.ensemble.history;
                let names: Vec<_> = names.into_iter().filter(|name| name != "@data").collect();
                self.judge(mount, began, path, &format!("{names:?}"), &|node| match node {
                    // Entries that were deleted since the names were listed are omitted.
                    Node::Directory(all) => {
                        names.iter().all(|name| all.contains(name))
                            && all.iter().all(|name| {
                                let left_out = || format!("{path}/{name}");
                                names.contains(name)
                                    || history.was_absent_after(&left_out(), began.seen)
                            })
                    }
                    _ => false,
                });
            }
            Err(Errno::ENOENT) => {
                self.judge(mount, began, path, "nothing", &|node| *node == Node::Absent);
            }
            Err(_) => self.count(|counts| counts.errors += 1),
        }
    }

    /// Writes a file. A `suffix` of its name may ask for an ephemeral znode.
    async fn write(&self, mount: &Mount, caller: Caller, path: &str, suffix: &str) {
        let content = self.new_content();
        let write = mount.writes.lock().begin(path);
        self.note(mount.number, || format!("write {path}{suffix}: '{}'", shorten(&content)));
        let written = mount.machine.write(caller, &format!("{path}{suffix}"), &content).await;
        mount.writes.lock().end(write);
        self.note(mount.number, || format!("wrote {path}: '{}' {written:?}", shorten(&content)));
        if written.is_err() {
            return self.count(|counts| counts.errors += 1);
        }
        self.count(|counts| counts.changes += 1);
        // If the file was removed meanwhile, the write succeeds and its content is not stored.
        if let Some(stored) = self.ensemble.history.stored(&content) {
            mount.note_seen(stored);
        }
    }

    async fn rename(&self, mount: &Mount, caller: Caller, from: &str, to: &str) {
        let began = mount.begin();
        mount.writes.lock().renamed(from, to);
        let renames = [from, to].map(|path| mount.renames.lock().begin(path));
        self.note(mount.number, || format!("rename {from} {to}"));
        let renamed = mount.machine.rename(caller, from, to).await;
        // Others may have begun to write it since.
        mount.writes.lock().renamed(from, to);
        for rename in renames {
            mount.renames.lock().end(rename);
        }
        self.note(mount.number, || format!("renamed {from} {to}: {renamed:?}"));
        if renamed.is_ok() && from != to {
            self.count(|counts| counts.renames += 1);
            self.changed(mount, began, from, &|node| *node == Node::Absent);
            self.changed(mount, began, to, &|node| *node != Node::Absent);
        }
    }

    /// Runs a program that performs random operations.
    pub async fn work(self: Arc<World>, mount: Arc<Mount>, thread: usize, calls: usize) {
        let (caller, random) = (caller(thread), self.random.clone());
        for _ in 0..calls {
            let pause = random.pick(&[50, 500, 20_000]);
            self.clock.sleep_us(random.around(pause)).await;
            let path = random.pick(&PATHS);
            let began = mount.begin();
            match random.below(19) {
                0..5 => self.stat(&mount, caller, path).await,
                5..9 => self.read(&mount, caller, path).await,
                9..11 => self.list(&mount, caller, random.pick(&DIRECTORIES)).await,
                11..13 => self.write(&mount, caller, path, "").await,
                16 => self.write(&mount, caller, path, "@eph").await,
                17 => self.rename(&mount, caller, path, random.pick(&PATHS)).await,
                13 => {
                    let made = mount.machine.mkdir(caller, path).await;
                    self.note(mount.number, || format!("mkdir {path}: {made:?}"));
                    if made.is_ok() {
                        self.changed(&mount, began, path, &Node::is_directory);
                    }
                }
                14 => {
                    let removal = mount.removals.lock().begin(path);
                    let removed = mount.machine.remove(caller, path).await;
                    mount.removals.lock().end(removal);
                    self.note(mount.number, || format!("remove {path}: {removed:?}"));
                    if removed.is_ok() {
                        self.changed(&mount, began, path, &|node| *node == Node::Absent);
                    }
                }
                _ => mount.machine.shrink(),
            }
        }
    }

    /// A client that uses the protocol directly.
    pub async fn change_directly(self: Arc<World>, changes: usize) {
        for _ in 0..changes {
            let pause = self.random.pick(&[50, 500, 20_000]);
            self.clock.sleep_us(self.random.around(pause)).await;
            let path = self.random.pick(&PATHS);
            let parent = znodefs::path::parent(path).unwrap_or("/");
            let history = &self.ensemble.history;
            if !matches!(history.last(parent), Node::Directory(_)) {
                continue;
            }
            let content = self.new_content();
            let text = shorten(&content).to_string();
            let data = Some(content.into());
            let create =
                |data| CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0);
            let request = match (history.last(path), self.random.one_in(3)) {
                (Node::Absent, true) => Request::Create(create(None)),
                (Node::Absent, false) => Request::Create(create(data)),
                (Node::File(_) | Node::Former(_), false) => {
                    Request::SetData { path, data, version: -1 }
                }
                _ => Request::Delete { path, version: -1 },
            };
            self.note(9, || format!("{:?} {path} '{text}'", request.op_code()));
            self.ensemble.write(&request);
        }
    }

    /// Watches a directory by inotify until `stop`, and returns what it knows of the entries.
    pub async fn follow(
        self: Arc<World>,
        mount: Arc<Mount>,
        directory: &'static str,
        stop: Arc<Notify>,
    ) -> BTreeMap<String, Node> {
        let caller = caller(100 * (mount.number + 1) + usize::from(directory == "/e"));
        let mut known = BTreeMap::new();
        let watch = || mount.machine.watch(caller, directory);
        let Some(mut events) = self.insist(&mount, directory, watch).await else { return known };
        let list = || mount.machine.list(caller, directory);
        let names = self.insist(&mount, directory, list).await.unwrap_or_default();
        for name in names {
            let node = self.look(&mount, caller, &format!("{directory}/{name}")).await;
            known.insert(name, node);
        }
        loop {
            tokio::select! {
                biased;
                name = events.recv() => {
                    let Some(name) = name else { break };
                    self.count(|counts| counts.events += 1);
                    let node = self.look(&mount, caller, &format!("{directory}/{name}")).await;
                    self.note(mount.number, || format!("event {directory}/{name}: {}", describe(&node)));
                    known.insert(name, node);
                }
                () = stop.notified() => break,
            }
        }
        // The kernel also reports the name with which a program here has created a znode.
        known.retain(|name, node| *node != Node::Absent && !name.ends_with("@eph"));
        known
    }

    /// Returns the state of a path, without the entries of a directory.
    async fn look(&self, mount: &Mount, caller: Caller, path: &str) -> Node {
        let read = || async {
            match mount.machine.read(caller, path).await {
                Err(Errno::EISDIR) => Ok(Node::Directory(Default::default())),
                Err(Errno::ENOENT) => Ok(Node::Absent),
                found => found.map(|found| Node::File(found.content)),
            }
        };
        self.insist(mount, path, read).await.unwrap_or(Node::Absent)
    }

    /// Repeats a call about a path after the errors that the guide allows for a name that others
    /// remove or replace during the call.
    async fn insist<T, F: Future<Output = Result<T, Errno>>>(
        &self,
        mount: &Mount,
        path: &str,
        call: impl Fn() -> F,
    ) -> Option<T> {
        let mut errors = Vec::new();
        while errors.len() < ATTEMPTS_MAX {
            let error = match call().await {
                Ok(answer) => return Some(answer),
                Err(error) => error,
            };
            errors.push(error);
            if error != Errno::ESTALE {
                break;
            }
            self.clock.sleep_us(1000).await;
        }
        let detail = format!("{path} on mount {}: {errors:?}", mount.number);
        self.violate("only documented errors", detail);
        None
    }

    /// Checks that the mount shows the final state once all changes have ended.
    pub async fn inspect(self: Arc<World>, mount: Arc<Mount>) {
        let caller = caller(1000 + mount.number);
        mount.note_seen(self.ensemble.history.newest());
        for path in PATHS {
            self.stat(&mount, caller, path).await;
            self.read(&mount, caller, path).await;
        }
        for directory in DIRECTORIES {
            self.list(&mount, caller, directory).await;
        }
    }

    /// Checks that a watcher knows the final state.
    pub fn compare(&self, mount: &Mount, directory: &str, known: &BTreeMap<String, Node>) {
        let history = &self.ensemble.history;
        let Node::Directory(names) = history.last(directory) else { return };
        let is_known = |name: &String| {
            let last = history.last(&format!("{directory}/{name}"));
            match known.get(name) {
                None => last == Node::Absent,
                Some(Node::Directory(_)) => last.is_directory(),
                Some(known) => known.content() == last.content(),
            }
        };
        if let Some(name) = names.iter().chain(known.keys()).find(|name| !is_known(name)) {
            let last = describe(&history.last(&format!("{directory}/{name}")));
            let heard = known.get(name).map_or("nothing".to_string(), describe);
            let detail = format!(
                "a program on mount {} that watches {directory} knows {name} as {heard}; it is {last}",
                mount.number
            );
            self.violate("every final state is announced", detail);
        }
    }

    pub fn violate(&self, invariant: &'static str, detail: String) {
        self.note(99, || format!("VIOLATED {invariant}: {detail}"));
        self.violation.lock().get_or_insert(Violation { invariant, detail });
    }

    fn count(&self, add: impl FnOnce(&mut Counts)) {
        add(&mut self.counts.lock());
    }

    /// Returns a content whose bytes and length are both unique.
    pub fn new_content(&self) -> String {
        content(self.new_number())
    }

    pub fn new_number(&self) -> usize {
        let mut last = self.last_content.lock();
        *last += 1;
        *last
    }
}

fn content(number: usize) -> String {
    let mut content = format!("{number} ");
    while content.len() < 10 + number {
        content.push_str("abcdefghij");
    }
    content.truncate(10 + number);
    content
}

/// Returns whether a program has written all of this at once.
fn is_whole(text: &str) -> bool {
    text.is_empty() || shorten(text).parse().is_ok_and(|number| content(number) == text)
}

fn shorten(content: &str) -> &str {
    content.split(' ').next().unwrap_or_default()
}

fn describe(node: &Node) -> String {
    match node {
        Node::Absent => "nothing".into(),
        Node::File(content) | Node::Former(content) => format!("'{}'", shorten(content)),
        Node::Directory(_) => "a directory".into(),
    }
}
