//! Tests the plan against a model of a server, with replies that lag behind random writes.

use znodefs_wire::KeeperState;

use super::*;
use crate::cli::mirror::failures::{Failures, Reason};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone)]
struct Node {
    data: Option<Bytes>,
    is_link: bool,
    stat: Stat,
}

/// A copy: each path with its type and contents.
type Files = BTreeMap<PathBuf, (FileKind, Bytes)>;

struct Rig {
    nodes: BTreeMap<String, Node>,
    zxid: i64,
    has_zxids: bool,
    plan: Plan,
    requests: VecDeque<(znodefs_wire::OpCode, String)>,
    staged: HashMap<u64, (FileKind, Bytes)>,
    copy: Files,
    failures: Failures,
    /// Checks the copy after each step.
    invariant: fn(&Files),
    /// Each published path, with a sign for its action.
    log: Vec<String>,
}

impl Rig {
    fn new(has_zxids: bool) -> Rig {
        let top = Node { data: None, is_link: false, stat: Stat::default() };
        let mut rig = Rig {
            nodes: [("/t".into(), top)].into(),
            zxid: 1,
            has_zxids,
            plan: Plan::new("/t", false, Viewer::default(), Vec::new(), true),
            requests: VecDeque::new(),
            staged: HashMap::new(),
            copy: Files::new(),
            failures: Failures::default(),
            invariant: |_| {},
            log: Vec::new(),
        };
        rig.settle();
        rig
    }

    fn report(&mut self, event_type: EventType, znode: &str) {
        if event_type != EventType::NodeDataChanged {
            let parent = &mut self.nodes.get_mut(path::parent(znode).unwrap()).unwrap().stat;
            parent.num_children += if event_type == EventType::NodeCreated { 1 } else { -1 };
            (parent.cversion, parent.pzxid) = (parent.cversion + 1, Zxid(self.zxid));
        }
        let (zxid, state) =
            (self.has_zxids.then_some(Zxid(self.zxid)), KeeperState::SYNC_CONNECTED);
        self.plan.event(&WatchedEvent { zxid, event_type, state, path: znode.into() });
    }

    /// Creates or sets a znode, if its parent exists. A value that begins with `>` makes a link.
    fn write(&mut self, znode: &str, value: Option<&str>) {
        if !self.nodes.contains_key(path::parent(znode).unwrap()) {
            return;
        }
        self.zxid += 1;
        let (zxid, old) = (Zxid(self.zxid), self.nodes.get(znode).cloned());
        let data = value.map(|value| Bytes::from(value.trim_start_matches('>').to_owned()));
        let is_link =
            old.as_ref().map_or(value.is_some_and(|it| it.starts_with('>')), |it| it.is_link);
        let stat = old.as_ref().map_or(Stat { czxid: zxid, ..Stat::default() }, |old| old.stat);
        let stat =
            Stat { mzxid: zxid, data_length: data.as_ref().map_or(0, Bytes::len) as i32, ..stat };
        self.nodes.insert(znode.into(), Node { data, is_link, stat });
        self.report(old.map_or(EventType::NodeCreated, |_| EventType::NodeDataChanged), znode);
    }

    fn delete(&mut self, znode: &str) {
        let below = self.nodes.keys().rev().filter(|it| path::is_within(it, znode));
        for znode in below.cloned().collect::<Vec<_>>() {
            self.zxid += 1;
            self.nodes.remove(&znode);
            self.report(EventType::NodeDeleted, &znode);
        }
    }

    /// Answers one request, and publishes what is due. Returns false if there was none.
    fn answer(&mut self) -> bool {
        while let Some(request) = self.plan.next_request(usize::MAX) {
            self.requests.push_back((request.op_code(), request.path().unwrap().into()));
        }
        let Some((op_code, znode)) = self.requests.pop_front() else { return false };
        let children = self.nodes.keys().filter(|it| path::parent(it) == Some(&znode));
        let response = self.nodes.get(&znode).cloned().map(|Node { data, is_link, stat }| {
            let acl = if is_link { znodefs_file_view::metadata::open_link() } else { Acl::open() };
            match op_code {
                znodefs_wire::OpCode::GetAcl => Response::Acl { acl, stat },
                znodefs_wire::OpCode::GetData => Response::Data { data, stat },
                _ => Response::Names(children.map(|it| path::name(it).into()).collect()),
            }
        });
        let is_denied =
            path::name(&znode) == "unreadable" && op_code != znodefs_wire::OpCode::GetAcl;
        let result =
            if is_denied { Err(ErrorCode::NoAuth) } else { response.ok_or(ErrorCode::NoNode) };
        self.plan.reply(Zxid(self.zxid), result).unwrap();
        for Staging { number, attributes, data } in self.plan.take_staging() {
            self.staged.insert(number, (attributes.kind, data));
        }
        self.plan.take_steps().into_iter().for_each(|step| self.take(step));
        self.failures.take_retries().into_iter().for_each(|step| self.take(step));
        true
    }

    fn take(&mut self, step: Step) {
        let skipped = matches!(step.action, Action::Skip(_)).then_some(Reason::Skipped);
        let Some(reason) = self.failures.begin(&step).err().or(skipped) else {
            self.publish(step);
            return (self.invariant)(&self.copy);
        };
        let old = self.copy.get(&*step.path).filter(|(kind, _)| *kind == FileKind::Link);
        let old_target = old.and_then(|(_, text)| link_target(&step.path, text));
        self.failures.add(step.path, reason, old_target);
    }

    /// Begins a new plan, without receipts.
    fn reconnect(&mut self) {
        let entry = |kind| Entry {
            attributes: Viewer::default().attributes(kind, &Acl::open()),
            version: None,
        };
        let copy = self.copy.iter().map(|(path, (kind, _))| (path.as_path().into(), entry(*kind)));
        self.plan = Plan::new("/t", false, Viewer::default(), copy.collect(), true);
        (self.requests, self.failures) = Default::default();
    }

    fn publish(&mut self, Step { path, action, .. }: Step) {
        let is_directory = |path| self.copy.get(path).is_some_and(|it| it.0 == FileKind::Directory);
        let new = match action {
            Action::Directory(_) if is_directory(&*path) => return,
            Action::Directory(_) => Some((FileKind::Directory, Bytes::new())),
            Action::Install { number, .. } => self.staged.remove(&number),
            _ => None,
        };
        assert!(
            new.is_none() || path.parent().is_none_or(is_directory),
            "{path:?} has no directory"
        );
        self.log.push(format!("{}{}", if new.is_some() { '+' } else { '-' }, path.display()));
        self.copy.retain(|other, _| !other.starts_with(&path));
        self.copy.extend(new.map(|new| (path.to_path_buf(), new)));
    }

    /// Answers all requests, and returns the steps since the last call.
    fn settle(&mut self) -> Vec<String> {
        while self.answer() {}
        std::mem::take(&mut self.log)
    }

    fn expected(&self) -> Files {
        let mut files = Files::new();
        for (znode, Node { data, is_link, stat }) in &self.nodes {
            let local = PathBuf::from(znode["/t".len()..].trim_start_matches('/'));
            let bytes = data.clone().unwrap_or_default();
            if data.is_none() || file_view::is_parent(stat) {
                files.extend(
                    (!bytes.is_empty()).then(|| (local.join("@data"), (FileKind::File, bytes))),
                );
                files.insert(local, (FileKind::Directory, Bytes::new()));
            } else {
                files
                    .insert(local, (if *is_link { FileKind::Link } else { FileKind::File }, bytes));
            }
        }
        files
    }
}

#[test]
fn a_value_that_is_newer_than_its_event_waits_for_the_changes_in_between() {
    let mut rig = Rig::new(true);
    rig.write("/t/status", Some("building"));
    rig.answer();
    rig.write("/t/a", Some("1"));
    rig.write("/t/status", Some("ready"));
    assert_eq!(rig.settle(), ["+a", "+status"]);
}

#[test]
fn an_old_release_stays_until_its_link_has_moved() {
    let mut rig = Rig::new(false);
    for (znode, value) in [("/t/v1", None), ("/t/v1/f", Some("1")), ("/t/current", Some(">v1"))] {
        rig.write(znode, value);
    }
    rig.settle();
    rig.delete("/t/v1");
    rig.delete("/t/current");
    for (znode, value) in [("/t/v2", None), ("/t/v2/f", Some("2")), ("/t/current", Some(">v2"))] {
        rig.write(znode, value);
    }
    rig.write("/t/v2/f", Some("3"));
    assert_eq!(rig.settle(), ["+v2", "+v2/f", "+current", "-v1/f", "-v1"]);
}

#[test]
fn files_that_change_before_every_reply_hold_up_no_other() {
    let mut rig = Rig::new(true);
    for round in 0..40 {
        for hot in ["/t/hot1", "/t/hot2"] {
            rig.write(hot, Some(&round.to_string()));
        }
        if round == 10 {
            rig.write("/t/quiet", Some("x"));
        }
        rig.answer();
    }
    assert_eq!(rig.copy.len(), 4, "{:?}", rig.copy);
}

#[test]
fn an_event_from_before_the_comparison_costs_no_file() {
    for has_zxids in [true, false] {
        let mut rig = Rig::new(has_zxids);
        rig.write("/t/d", None);
        (1..=5).for_each(|number| rig.write(&format!("/t/d/{number}"), Some("value")));
        rig.settle();
        rig.write("/t/d/new", Some("value"));
        rig.reconnect();
        rig.report(EventType::NodeCreated, "/t/d/new");
        let steps = rig.settle();
        assert!(steps.iter().all(|step| step.starts_with('+')), "{steps:?}");
        assert_eq!(rig.copy, rig.expected());
    }
}

#[test]
fn one_change_takes_two_requests_among_many_files() {
    let mut rig = Rig::new(true);
    (0..100).for_each(|name| rig.write(&format!("/t/{name}"), Some("x")));
    rig.settle();
    rig.write("/t/new", Some("x"));
    assert_eq!(std::iter::repeat_with(|| rig.answer()).take_while(|it| *it).count(), 2);
}

#[test]
fn random_writes_between_replies_end_in_an_equal_copy() {
    for seed in 0..2000 {
        let (mut random, mut rig) = (fastrand::Rng::with_seed(seed), Rig::new(seed % 2 == 0));
        for step in 0..100 {
            let names =
                (0..random.usize(1..=3)).map(|_| NAMES[random.usize(..3 - seed as usize % 3)]);
            let znode = names.fold("/t".to_string(), |parent, name| path::join(&parent, name));
            match random.u8(..12) {
                0 => rig.write(&znode, None),
                1 => rig.write(&znode, Some("")),
                2 => rig.write(&znode, Some([">a", ">.", ">../b"][random.usize(..3)])),
                3 | 4 => rig.write(&znode, Some(&step.to_string())),
                5 | 6 => rig.delete(&znode),
                _ => drop(rig.answer()),
            }
        }
        rig.settle();
        assert_eq!(rig.copy, rig.expected(), "seed {seed}");
    }
}

#[test]
fn a_link_leads_to_a_whole_release_although_old_ones_are_removed_at_once() {
    for seed in 0..150 {
        let (mut random, mut rig) = (fastrand::Rng::with_seed(seed), Rig::new(seed % 2 == 0));
        rig.invariant = |copy| {
            let Some((_, text)) = copy.get(Path::new("current")) else { return };
            let release = Path::new(str::from_utf8(text).unwrap());
            assert!(NAMES.iter().all(|it| copy.contains_key(&release.join(it))), "{copy:?}");
        };
        let mut lag = |rig: &mut Rig| match random.u8(..30) {
            0 => rig.reconnect(),
            _ => (0..random.u64(..2 + seed % 11)).for_each(|_| _ = rig.answer()),
        };
        for release in 1..12 {
            rig.write(&format!("/t/v{release}"), None);
            for name in NAMES {
                rig.write(&format!("/t/v{release}/{name}"), Some("x"));
            }
            lag(&mut rig);
            rig.write("/t/current", Some(&format!(">v{release}")));
            for below in ["/a", "/c", ""] {
                lag(&mut rig);
                rig.delete(&format!("/t/v{}{below}", release - 1));
            }
        }
        rig.settle();
        assert_eq!(rig.copy, rig.expected(), "seed {seed}");
    }
}

#[test]
fn a_write_into_a_release_during_the_comparison_does_not_put_it_behind_its_link() {
    let writes = ["/t/all/v2/new", "/t/all/v2/d/new", "/t/all/v2/d/f", "/t/all/new"];
    for (znode, has_zxids) in writes.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        for replies in 0..20 {
            let mut rig = Rig::new(has_zxids);
            for directory in ["/t/all", "/t/all/v2", "/t/all/v2/d"] {
                rig.write(directory, None);
            }
            rig.write("/t/all/v2/d/f", Some("x"));
            rig.write("/t/current", Some(">all/v2"));
            rig.reconnect();
            rig.invariant = |copy| {
                let has = |path| copy.contains_key(Path::new(path));
                assert!(!has("current") || has("all/v2/d/f"), "{copy:?}");
            };
            (0..replies).for_each(|_| _ = rig.answer());
            rig.write(znode, Some("y"));
            rig.settle();
            assert_eq!(rig.copy, rig.expected());
        }
    }
}

#[test]
fn a_comparison_ends_although_new_files_keep_coming() {
    for has_zxids in [true, false] {
        let mut rig = Rig::new(has_zxids);
        rig.reconnect();
        let is_compared = |number| {
            for value in ["first", "second", "third"] {
                rig.write(&format!("/t/{number}"), Some(value));
                (0..2).for_each(|_| _ = rig.answer());
            }
            rig.plan.is_compared()
        };
        assert!((0..20).any(is_compared));
    }
}

#[test]
fn a_comparison_ends_although_unreadable_directories_are_busy() {
    let mut rig = Rig::new(true);
    for name in 0..10 {
        rig.write(&format!("/t/{name}"), None);
        rig.write(&format!("/t/{name}/unreadable"), Some("x"));
    }
    rig.reconnect();
    let is_compared = |number| {
        rig.write(&format!("/t/{}/unreadable/{number}", number % 10), Some("x"));
        (0..2).for_each(|_| _ = rig.answer());
        rig.plan.is_compared()
    };
    assert!((0..500).any(is_compared));
}
