//! What the metadata cache returns after replies, watch events and the passing of time.

use znodefs_wire::Zxid;

use super::*;
use crate::events::echo::ZnodeChangeKind::{Changed, Created, Deleted};

const NOW: Duration = Duration::ZERO;

fn file() -> Znode {
    Znode { stat: Stat { data_length: 1, ..Stat::default() }, ..Znode::default() }
}

fn directory(children: i32) -> Znode {
    let stat = Stat { num_children: children, cversion: children, ..Stat::default() };
    Znode { stat, ..Znode::default() }
}

/// Returns a cache that has the directory `/d` with the file `a`.
fn metadata() -> MetadataCache {
    let mut metadata = MetadataCache::new();
    metadata.keep("/d", &mut directory(1), Follows::ParentAndZnode, NOW);
    metadata.keep_names("/d", &["a".into()], 1);
    metadata.keep("/d/a", &mut file(), Follows::Parent, NOW);
    metadata
}

fn report(metadata: &mut MetadataCache, kind: ZnodeChangeKind, path: &str, state: Option<Znode>) {
    let change = ZnodeChange { path: path.into(), kind, zxid: Some(Zxid(9)), after: Zxid(8) };
    metadata.reported(&change, state, NOW);
}

#[test]
fn a_transaction_is_shown_after_the_next_reply() {
    let mut metadata = metadata();
    report(&mut metadata, Created, "/d/b", Some(file()));
    assert_eq!(metadata.state("/d/b", NOW), None);
    assert_eq!(metadata.names("/d", NOW), None);
    report(&mut metadata, Deleted, "/d/a", None);
    metadata.confirm();
    let (names, stat) = metadata.names("/d", NOW).unwrap();
    assert_eq!(names, ["b"]);
    assert_eq!((stat.num_children, stat.cversion, stat.pzxid), (1, 3, Zxid(9)));
    assert_eq!(metadata.state("/d/b", NOW), Some(&file()));
}

#[test]
fn a_name_is_absent_only_while_all_names_are_current() {
    let mut metadata = metadata();
    assert!(metadata.lacks("/d/b", NOW));
    assert!(!metadata.lacks("/d/a", NOW) && !metadata.lacks("/unlisted/b", NOW));
    assert!(!metadata.lacks("/d/b", ACL_VALIDITY), "a hidden znode may have been created");
    report(&mut metadata, Deleted, "/d/a", None);
    assert!(!metadata.lacks("/d/a", NOW), "the transaction may create it again");
    metadata.confirm();
    assert!(metadata.lacks("/d/a", NOW));
}

#[test]
fn a_state_expires_unless_acls_are_reported() {
    let mut metadata = metadata();
    assert_eq!(metadata.state("/d/a", ACL_VALIDITY), None);
    assert_eq!(metadata.kind("/d/a"), Some(&file()));
    metadata.has_all_events = true;
    assert_eq!(metadata.state("/d/a", 100 * ACL_VALIDITY), Some(&file()));
}

#[test]
fn nothing_is_answered_that_could_change_without_an_event() {
    let mut metadata = metadata();
    report(&mut metadata, Created, "/d/sub", Some(directory(1)));
    report(&mut metadata, Created, "/other/f", Some(file()));
    report(&mut metadata, Created, "/d/a/child", Some(file()));
    metadata.confirm();
    for path in ["/d/sub", "/other/f", "/d/a", "/d/a/child"] {
        assert_eq!(metadata.state(path, NOW), None, "{path}");
    }
}

#[test]
fn a_child_is_not_counted_twice() {
    let mut metadata = metadata();
    let mut described = directory(2);
    described.stat.mzxid = Zxid(9);
    report(&mut metadata, Changed, "/d", Some(described));
    report(&mut metadata, Created, "/d/b", None);
    metadata.confirm();
    assert_eq!(metadata.state("/d", NOW), None);
}

#[test]
fn names_that_have_missed_a_change_are_not_used() {
    let mut metadata = metadata();
    report(&mut metadata, Created, "/d/b", None);
    report(&mut metadata, Deleted, "/d/a", None);
    metadata.keep_names("/d", &["a".into()], 1);
    metadata.confirm();
    assert_eq!(metadata.names("/d", NOW), None);
}

#[test]
fn the_least_recently_used_directory_makes_room() {
    let mut metadata = metadata();
    let names: Vec<_> = (0..Budget::default().names - DIRECTORY_COST)
        .map(|number| format!("{number:06}"))
        .collect();
    metadata.keep_names("/large", &names, 0);
    assert_eq!(metadata.listed("/d"), None);
    assert_eq!(metadata.entries, names.len());
}

#[test]
fn the_root_of_a_chroot_can_be_deleted() {
    let mut metadata = MetadataCache::new();
    metadata.keep("/", &mut directory(1), Follows::ParentAndZnode, NOW);
    assert_eq!(metadata.state("/", NOW), Some(&directory(1)));
    report(&mut metadata, Deleted, "/", None);
    metadata.confirm();
    assert_eq!(metadata.state("/", NOW), None);
}

#[test]
fn a_late_reply_from_before_a_directory_was_followed_is_not_used() {
    let mut metadata = MetadataCache::new();
    let mut newer = directory(2);
    newer.stat.pzxid = Zxid(9);
    metadata.keep("/d", &mut newer, Follows::ParentAndZnode, NOW);
    metadata.keep("/d", &mut newer, Follows::Parent, NOW);
    assert_eq!(metadata.state("/d", NOW), Some(&newer));
    metadata.keep("/d", &mut directory(1), Follows::Parent, NOW);
    assert_eq!(metadata.state("/d", NOW), None);
}

#[test]
fn a_restart_forgets_everything_and_new_entries_free_it() {
    let mut metadata = metadata();
    let names: Vec<_> = (0..100).map(|name| name.to_string()).collect();
    for _ in 0..3 {
        metadata.restart();
        assert!(metadata.entry("/d").is_none() && metadata.listed("/d").is_none());
        metadata.keep_names("/d", &names, 1);
        assert!(metadata.discarded.is_empty());
    }
}
