//! Tests the cache of `-o stale` against a model of a server.

use std::collections::BTreeMap;

use bytes::Bytes;
use znodefs_wire::{Acl, KeeperState, SessionId, Stat};

use super::*;

struct Rig {
    known: LastKnown,
    znodes: BTreeMap<String, (Bytes, Stat)>,
    /// The last zxid and the last request ID.
    zxid: i64,
    id: u64,
}

impl Rig {
    fn new(size_max: usize) -> Rig {
        let mut known = LastKnown::new(size_max, ProvedIdentities::new(Vec::new()));
        known.set_connected(true);
        Rig { known, znodes: [("/".into(), Default::default())].into(), zxid: 0, id: 0 }
    }

    /// Creates, sets or deletes a znode, and reports that while there is a connection.
    fn write(&mut self, znode: &str, data: Option<&str>) {
        self.zxid += 1;
        let (zxid, old) = (Zxid(self.zxid), self.znodes.remove(znode).map(|(_, stat)| stat));
        if let Some(data) = data {
            let stat = old.unwrap_or(Stat { czxid: zxid, ..Stat::default() });
            let stat = Stat { mzxid: zxid, data_length: data.len() as i32, ..stat };
            self.znodes.insert(znode.into(), (data.to_string().into(), stat));
        }
        let (event_type, added) = match (old, data) {
            (None, _) => (EventType::NodeCreated, 1),
            (_, None) => (EventType::NodeDeleted, -1),
            _ => (EventType::NodeDataChanged, 0),
        };
        let (_, parent) = self.znodes.get_mut(path::parent(znode).unwrap()).unwrap();
        parent.num_children += added;
        parent.cversion += added.abs();
        if self.known.is_connected {
            let (state, path) = (KeeperState::SYNC_CONNECTED, znode.into());
            self.known.reported(&WatchedEvent { zxid: Some(zxid), event_type, state, path });
        }
    }

    fn send(&mut self, read: Read, znode: &str) {
        self.id += 1;
        self.known.submitted(self.id, &read.request(znode));
        let children = self.znodes.keys().filter(|child| path::parent(child) == Some(znode));
        let response = self.znodes.get(znode).cloned().map(|(data, stat)| match read {
            Read::Stat => Response::Stat(stat),
            Read::Acl => Response::Acl { acl: Acl::open(), stat },
            Read::Data => Response::Data { data: Some(data), stat },
            Read::Children => Response::Children {
                names: children.map(|child| path::name(child).into()).collect(),
                stat,
            },
        });
        self.known.answered(self.id, response.as_ref().ok_or(ErrorCode::NoNode));
    }

    /// Runs all due refreshes, and returns their requests.
    fn refresh(&mut self) -> Vec<(Read, Arc<str>)> {
        let mut all = Vec::new();
        while self.known.due() > 0 {
            let due = self.known.take_due(8);
            for (read, znode) in &due {
                self.send(*read, znode);
            }
            all.extend(due);
        }
        all
    }

    fn read(&mut self, read: Read, znode: &str) {
        self.known.expect(read, znode);
        self.send(read, znode);
        self.refresh();
    }

    /// Moves the state into a new cache.
    fn take_over(&mut self) {
        let saved = self.known.save();
        self.known = Rig::new(self.known.size_max).known;
        self.known.load(saved);
    }

    fn recall(&self, read: Read, znode: &str) -> String {
        match self.known.answer(read, znode) {
            None => "unknown".into(),
            Some(Ok(Response::Data { data, .. })) => {
                String::from_utf8(data.unwrap().into()).unwrap()
            }
            Some(Ok(Response::Children { names, .. })) => names.join(" "),
            Some(Ok(_)) => "present".into(),
            Some(Err(code)) => format!("{code:?}"),
        }
    }
}

fn with_files_read() -> Rig {
    let mut rig = Rig::new(1 << 30);
    rig.write("/d", Some(""));
    for znode in ["/d/a", "/d/b"] {
        rig.write(znode, Some("1"));
        rig.read(Read::Data, znode);
    }
    rig
}

#[test]
fn a_file_is_known_with_its_directories_and_is_refreshed() {
    let mut rig = with_files_read();
    assert_eq!(["/", "/d", "/d/a"].map(|znode| rig.recall(Read::Acl, znode)), ["present"; 3]);
    for (data, expected) in [(Some("2"), "2"), (None, "NoNode"), (Some("3"), "3")] {
        rig.write("/d/a", data);
        rig.refresh();
        assert_eq!(rig.recall(Read::Data, "/d/a"), expected);
    }
    assert_eq!(rig.recall(Read::Children, "/d"), "unknown");
    assert_eq!(rig.recall(Read::Acl, "/d/other"), "unknown");
}

#[test]
fn a_changed_value_is_answered_until_a_reply_may_have_shown_something_newer() {
    let mut rig = with_files_read();
    rig.write("/d/a", Some("2"));
    rig.write("/d/b", Some("2"));
    assert_eq!(rig.recall(Read::Data, "/d/a"), "1");
    rig.send(Read::Data, "/d/b");
    assert_eq!(["/d/a", "/d/b"].map(|znode| rig.recall(Read::Data, znode)), ["unknown", "2"]);
}

#[test]
fn events_update_a_listing_without_another_read() {
    let mut rig = with_files_read();
    rig.read(Read::Children, "/d");
    rig.write("/d/c", Some("1"));
    rig.write("/d/a", None);
    assert_eq!(rig.recall(Read::Children, "/d"), "a b", "half of a rename is never shown");
    assert!(rig.refresh().iter().all(|(_, znode)| &**znode != "/d"));
    rig.send(Read::Stat, "/d");
    assert_eq!(rig.recall(Read::Children, "/d"), "b c");
    assert_eq!(["/d/c", "/d/x"].map(|znode| rig.recall(Read::Acl, znode)), ["present", "NoNode"]);
}

#[test]
fn after_a_reconnection_nothing_is_answered_until_it_is_confirmed() {
    let mut rig = with_files_read();
    rig.known.set_connected(false);
    rig.write("/d/a", Some("2"));
    assert_eq!(rig.recall(Read::Data, "/d/a"), "1");
    rig.known.set_connected(true);
    assert_eq!(["/d/a", "/d/b"].map(|znode| rig.recall(Read::Data, znode)), ["unknown"; 2]);
    let values: Vec<_> =
        rig.refresh().into_iter().filter(|(read, _)| *read == Read::Data).collect();
    assert_eq!(values, [(Read::Data, "/d/a".into())]);
    assert_eq!(["/d/a", "/d/b"].map(|znode| rig.recall(Read::Data, znode)), ["2", "1"]);
}

#[test]
fn an_ephemeral_znode_is_never_answered() {
    let mut rig = with_files_read();
    rig.write("/d/e", Some("1"));
    rig.znodes.get_mut("/d/e").unwrap().1.ephemeral_owner = SessionId(7);
    rig.read(Read::Children, "/d");
    rig.read(Read::Data, "/d/e");
    assert_eq!([Read::Stat, Read::Data].map(|read| rig.recall(read, "/d/e")), ["unknown"; 2]);
}

#[test]
fn a_denied_read_removes_the_value() {
    let mut rig = with_files_read();
    rig.known.submitted(100, &Read::Stat.request("/d/a"));
    rig.known.answered(100, Err(ErrorCode::NoAuth));
    assert_eq!((rig.recall(Read::Data, "/d/a"), rig.known.due()), ("NoAuth".into(), 0));
}

#[test]
fn memory_is_bounded_and_recent_files_are_kept() {
    let (mut rig, value) = (Rig::new(50_000), "x".repeat(10_000));
    for znode in (0..20).map(|number| format!("/{number}")) {
        rig.write(&znode, Some(&value));
        rig.read(Read::Data, &znode);
        assert!(rig.known.size() <= 50_000);
    }
    rig.write("/huge", Some(&"x".repeat(50_000)));
    rig.read(Read::Data, "/huge");
    let is_kept = |znode| rig.recall(Read::Acl, znode) == "present";
    assert_eq!(["/", "/0", "/19", "/huge"].map(is_kept), [true, false, true, false]);
}

#[test]
fn absent_names_do_not_displace_files() {
    let mut rig = with_files_read();
    rig.known.size_max = 1000 * ABSENT_MAX.get();
    for number in 0..4 * ABSENT_MAX.get() {
        rig.read(Read::Acl, &format!("/d/temporary-{number}"));
    }
    assert_eq!(rig.recall(Read::Data, "/d/a"), "1");
}

#[test]
fn an_error_keeps_the_value_and_an_acl_without_read_removes_it() {
    let mut rig = with_files_read();
    rig.known.submitted(100, &Read::Acl.request("/d/a"));
    rig.known.answered(100, Err(ErrorCode::ThrottledOp));
    assert_eq!(rig.recall(Read::Data, "/d/a"), "1");
    let (acl, stat) = (Acl::parse_list("world:anyone:a").unwrap(), rig.znodes["/d/a"].1);
    rig.known.submitted(101, &Read::Acl.request("/d/a"));
    rig.known.answered(101, Ok(&Response::Acl { acl, stat }));
    assert_eq!(rig.recall(Read::Data, "/d/a"), "NoAuth");
}

#[test]
fn a_postponed_download_is_made_later() {
    let mut rig = with_files_read();
    rig.write("/d/a", Some("2"));
    rig.known.take_due(8);
    rig.send(Read::Stat, "/d/a");
    assert_eq!(rig.known.take_due(8), [(Read::Data, "/d/a".into())]);
    assert_eq!(rig.known.missing_length("/d/a"), Some(1));
    rig.send(Read::Data, "/d/a");
    assert_eq!(rig.recall(Read::Data, "/d/a"), "2");
    assert_eq!(rig.known.missing_length("/d/a"), None);
}

#[test]
fn a_directory_whose_files_were_all_read_gets_its_new_files() {
    let mut rig = with_files_read();
    rig.read(Read::Children, "/d");
    rig.write("/d/c", Some("by an event"));
    rig.refresh();
    rig.known.set_connected(false);
    rig.write("/d/d", Some("in an outage"));
    rig.known.set_connected(true);
    rig.refresh();
    assert_eq!(rig.recall(Read::Data, "/d/c"), "by an event");
    assert_eq!(rig.recall(Read::Data, "/d/d"), "in an outage");
}

#[test]
fn a_directory_stays_complete_through_a_take_over() {
    let mut rig = with_files_read();
    rig.read(Read::Children, "/d");
    for value in ["1", ""] {
        rig.write("/d/emptied", Some(value));
        rig.refresh();
    }
    // The rate limit lets only the stat through.
    rig.write("/d/postponed", Some("2"));
    rig.send(Read::Acl, "/d/postponed");
    rig.take_over();
    rig.known.set_connected(true);
    rig.write("/d/emptied", Some("3"));
    rig.write("/d/later", Some("4"));
    rig.refresh();
    let znodes = ["/d/postponed", "/d/emptied", "/d/later"];
    assert_eq!(znodes.map(|znode| rig.recall(Read::Data, znode)), ["2", "3", "4"]);
}

#[test]
fn a_directory_with_an_unread_file_gets_no_values() {
    let mut rig = with_files_read();
    rig.write("/d/unread", Some("1"));
    rig.read(Read::Children, "/d");
    rig.write("/d/z", Some("1"));
    assert!(rig.refresh().iter().all(|(read, _)| *read != Read::Data));
    for znode in ["/d/unread", "/d/z"] {
        rig.read(Read::Data, znode);
    }
    rig.write("/d/new", Some("2"));
    rig.refresh();
    assert_eq!(rig.recall(Read::Data, "/d/new"), "2");
}

#[test]
fn a_flood_of_unread_files_displaces_nothing_in_other_directories() {
    for (count, length, is_listed) in [(20, 15_000, true), (2000, 1, false)] {
        let mut rig = with_files_read();
        rig.known.size_max = 100_000;
        rig.write("/flood", Some(""));
        for znode in ["/d", "/flood"] {
            rig.read(Read::Children, znode);
        }
        let flood = (0..count).map(|number| (format!("/flood/{number}"), length));
        let files =
            [("/d/before".into(), 3)].into_iter().chain(flood).chain([("/d/after".into(), 3)]);
        for (number, (znode, length)) in files.enumerate() {
            rig.write(&znode, Some(&"x".repeat(length)));
            rig.refresh();
            assert!(rig.known.size() <= 100_000);
            if number == 5 {
                rig.take_over();
            }
        }
        let values = ["/d/a", "/d/before", "/d/after"].map(|znode| rig.recall(Read::Data, znode));
        assert_eq!(values, ["1", "xxx", "xxx"]);
        assert_eq!(rig.recall(Read::Children, "/flood") != "unknown", is_listed);
    }
}

#[test]
fn a_small_directory_stays_complete_in_a_full_cache() {
    let mut rig = with_files_read();
    rig.write("/large", Some(&"x".repeat(50_000)));
    rig.read(Read::Data, "/large");
    rig.read(Read::Children, "/d");
    rig.known.size_max = rig.known.size() + 100;
    rig.write("/d/c", Some("new"));
    rig.refresh();
    assert_eq!(["/d/a", "/d/c"].map(|znode| rig.recall(Read::Data, znode)), ["1", "new"]);
    assert_eq!(rig.recall(Read::Data, "/large").len(), 50_000);
}
