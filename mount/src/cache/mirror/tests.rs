//! What the mirror answers after replies, events and time.

use znodefs::Zxid;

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

/// Returns a mirror of the directory `/d` with the file `a`.
fn mirror() -> Mirror {
    let mut mirror = Mirror::new();
    mirror.keep("/d", &mut directory(1), true, NOW);
    mirror.keep_names("/d", &["a".into()], 1);
    mirror.keep("/d/a", &mut file(), false, NOW);
    mirror
}

fn report(mirror: &mut Mirror, kind: ZnodeChangeKind, path: &str, state: Option<Znode>) {
    let change = ZnodeChange { path: path.into(), kind, zxid: Some(Zxid(9)), after: Zxid(8) };
    mirror.reported(&change, state, NOW);
}

#[test]
fn a_transaction_is_shown_after_the_next_reply() {
    let mut mirror = mirror();
    report(&mut mirror, Created, "/d/b", Some(file()));
    assert_eq!(mirror.state("/d/b", NOW), None);
    assert_eq!(mirror.names("/d", NOW), None);
    report(&mut mirror, Deleted, "/d/a", None);
    mirror.confirm();
    let (names, stat) = mirror.names("/d", NOW).unwrap();
    assert_eq!(names, ["b"]);
    assert_eq!((stat.num_children, stat.cversion, stat.pzxid), (1, 3, Zxid(9)));
    assert_eq!(mirror.state("/d/b", NOW), Some(&file()));
}

#[test]
fn a_name_is_absent_only_while_all_names_are_current() {
    let mut mirror = mirror();
    assert!(mirror.lacks("/d/b", NOW));
    assert!(!mirror.lacks("/d/a", NOW) && !mirror.lacks("/unlisted/b", NOW));
    assert!(!mirror.lacks("/d/b", ACL_VALIDITY), "a hidden znode may have been created");
    report(&mut mirror, Deleted, "/d/a", None);
    assert!(!mirror.lacks("/d/a", NOW), "the transaction may create it again");
    mirror.confirm();
    assert!(mirror.lacks("/d/a", NOW));
}

#[test]
fn a_state_expires_unless_acls_are_reported() {
    let mut mirror = mirror();
    assert_eq!(mirror.state("/d/a", ACL_VALIDITY), None);
    assert_eq!(mirror.kind("/d/a"), Some(&file()));
    mirror.has_all_events = true;
    assert_eq!(mirror.state("/d/a", 100 * ACL_VALIDITY), Some(&file()));
}

#[test]
fn nothing_is_answered_that_could_change_without_an_event() {
    let mut mirror = mirror();
    report(&mut mirror, Created, "/d/sub", Some(directory(1)));
    report(&mut mirror, Created, "/other/f", Some(file()));
    report(&mut mirror, Created, "/d/a/child", Some(file()));
    mirror.confirm();
    for path in ["/d/sub", "/other/f", "/d/a", "/d/a/child"] {
        assert_eq!(mirror.state(path, NOW), None, "{path}");
    }
}

#[test]
fn a_child_is_not_counted_twice() {
    let mut mirror = mirror();
    let mut described = directory(2);
    described.stat.mzxid = Zxid(9);
    report(&mut mirror, Changed, "/d", Some(described));
    report(&mut mirror, Created, "/d/b", None);
    mirror.confirm();
    assert_eq!(mirror.state("/d", NOW), None);
}

#[test]
fn names_that_have_missed_a_change_are_not_used() {
    let mut mirror = mirror();
    report(&mut mirror, Created, "/d/b", None);
    report(&mut mirror, Deleted, "/d/a", None);
    mirror.keep_names("/d", &["a".into()], 1);
    mirror.confirm();
    assert_eq!(mirror.names("/d", NOW), None);
}

#[test]
fn the_least_recently_used_directory_makes_room() {
    let mut mirror = mirror();
    let names: Vec<_> =
        (0..Budget::default().names - DIRECTORY_COST).map(|it| format!("{it:06}")).collect();
    mirror.keep_names("/large", &names, 0);
    assert_eq!(mirror.listed("/d"), None);
    assert_eq!(mirror.entries, names.len());
}

#[test]
fn the_root_of_a_chroot_can_be_deleted() {
    let mut mirror = Mirror::new();
    mirror.keep("/", &mut directory(1), true, NOW);
    assert_eq!(mirror.state("/", NOW), Some(&directory(1)));
    report(&mut mirror, Deleted, "/", None);
    mirror.confirm();
    assert_eq!(mirror.state("/", NOW), None);
}

#[test]
fn a_late_answer_from_before_a_directory_was_followed_is_not_used() {
    let mut mirror = Mirror::new();
    let mut newer = directory(2);
    newer.stat.pzxid = Zxid(9);
    mirror.keep("/d", &mut newer, true, NOW);
    mirror.keep("/d", &mut newer, false, NOW);
    assert_eq!(mirror.state("/d", NOW), Some(&newer));
    mirror.keep("/d", &mut directory(1), false, NOW);
    assert_eq!(mirror.state("/d", NOW), None);
}

#[test]
fn a_restart_forgets_everything_and_new_entries_free_it() {
    let mut mirror = mirror();
    let names: Vec<_> = (0..100).map(|name| name.to_string()).collect();
    for _ in 0..3 {
        mirror.restart();
        assert!(mirror.entry("/d").is_none() && mirror.listed("/d").is_none());
        mirror.keep_names("/d", &names, 1);
        assert!(mirror.discarded.is_empty());
    }
}
