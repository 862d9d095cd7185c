//! Rules: whatever clients request, exactly the rule's hosts have access.

use proptest::prelude::*;
use proptest::sample::select;
use znodefs_wire::role::Role;
use znodefs_wire::role::rule::{self, Rule};
use znodefs_wire::{Acl, CreateMode, ErrorCode, Request, Response};

use crate::authentication::role_identities;
use crate::request_processor::RequestProcessorOptions;
use crate::scheme::SchemeSet;
use crate::testing::{
    OTHER, SESSION, TestReplica, acl, create, create_mode, create_with, delete, identity, set_data,
};
use crate::txn::Identity;

/// The name, the role and the group.
const HOSTS: [(&str, Role, &str); 6] = [
    ("admin", Role::Admin, ""),
    ("ci", Role::Writer, "deploy"),
    ("writer", Role::Writer, ""),
    ("db1", Role::Reader, "db"),
    ("web1", Role::Reader, "web"),
    ("reader", Role::Reader, ""),
];

fn host(name: &str) -> Vec<Identity> {
    let (_, role, group) = HOSTS.into_iter().find(|host| host.0 == name).unwrap();
    let mut identities = role_identities(role);
    identities.push(identity("x509", &format!("CN={name}")));
    identities.extend((!group.is_empty()).then(|| identity("group", group)));
    identities
}

pub(super) fn replica() -> TestReplica {
    let schemes = SchemeSet::default().with("x509").with("role").with("group").with("rule");
    let options = RequestProcessorOptions { schemes, ..RequestProcessorOptions::default() };
    let mut replica = TestReplica::with_options(options);
    let txn = replica.processor.prepare_role_acls(&replica.tree, 0).unwrap().unwrap();
    replica.queue(txn);
    replica.apply_all();
    replica
}

impl TestReplica {
    pub(super) fn by(&mut self, name: &str, request: &Request<'_>) -> Result<(), ErrorCode> {
        self.identities = host(name);
        self.write(request).map(drop)
    }

    pub(super) fn add_rule(&mut self, top: &str, read: &str, write: &str) {
        let rule = Rule::new(top, vec![read.parse().unwrap()], vec![write.parse().unwrap()]);
        self.by("admin", &create_with(top, CreateMode::Persistent, rule.acl())).unwrap();
    }
}

const TOPS: [&str; 3] = ["/a", "/a/b", "/c"];
const PATHS: [&str; 9] = ["/a", "/a/b", "/c", "/a/x", "/a/x/y", "/a/b/x", "/c/x", "/x", "/x/y"];
const ACLS: [&str; 10] = [
    "world:anyone:cdrwa",
    "world:anyone:r",
    "x509:CN=ci:cdrwa",
    "role:writer:cdrwa,world:anyone:r,digest:znodefs;mode=100600:x:",
    "group:db:r,group:deploy:cdrw,rule:/a:",
    "group:db:r,group:deploy:cdrw,x509:CN=ci:cdrwa,x509:CN=reader:r",
    "world:anyone:cdrwa,rule:/a:",
    "world:anyone:cdrwa,rule:/c:,rule:/x:",
    "rule:/:",
    "world:anyone:cdrwa,rule:override:",
];

/// Returns whether a word of `znode access` stands for a host.
fn admits(word: &str, (_, role, group): (&str, Role, &str)) -> bool {
    role == Role::Admin
        || word == "all"
        || word == group
        || word == "writers" && role == Role::Writer
}

proptest! {
    #[test]
    fn after_each_transaction_exactly_the_hosts_of_the_rule_have_access(
        rules in prop::array::uniform3((
            select(&["all", "writers", "db", "web"]),
            select(&["writers", "deploy", "web"]),
        )),
        steps in prop::collection::vec((select(&HOSTS), 0..5, select(&PATHS), select(&ACLS)), 60),
    ) {
        let mut replica = replica();
        for (top, (read, write)) in TOPS.into_iter().zip(rules) {
            replica.add_rule(top, read, write);
        }
        for ((name, ..), kind, path, list) in steps {
            let request = match kind {
                0 | 1 => create_with(path, CreateMode::Persistent, acl(list)),
                2 => Request::SetAcl { path, acl: acl(list), version: -1 },
                3 => Request::Multi(vec![delete(path), create(path)]),
                _ => delete(path),
            };
            // These are the requests with which the superuser changes a rule.
            if name == "admin" && (kind > 2 && TOPS.contains(&path) || list.contains("override")) {
                continue;
            }
            let _ = replica.by(name, &request);
            prop_assert!(TOPS.iter().all(|top| replica.tree.node(top).is_some()));
            for path in PATHS {
                let Some(node) = replica.tree.node(path) else { continue };
                let Some(place) = TOPS.iter().rposition(|top| path.starts_with(top)) else {
                    prop_assert!(!rule::is_ruled(node.acl()) || has_mark_of_root(node.acl()), "{path}");
                    continue;
                };
                let (read, write) = rules[place];
                for one in HOSTS {
                    let get = Request::GetData { path, watch: false };
                    let reads = replica.read_as(SESSION, &host(one.0), &get).is_ok();
                    prop_assert_eq!(reads, admits(read, one) || admits(write, one), "{}", path);
                    let writes = replica.by(one.0, &set_data(path, "", -1)).is_ok();
                    prop_assert_eq!(writes, admits(write, one), "{} {}", path, one.0);
                }
            }
        }
    }
}

/// The superuser may restore the mark of a rule that could apply.
fn has_mark_of_root(acl: &[Acl]) -> bool {
    rule::top_of(acl).is_some_and(|top| top == "/")
}

#[test]
fn a_narrower_acl_is_refused_and_only_metadata_changes() {
    let mut replica = replica();
    replica.add_rule("/db", "db", "deploy");
    for list in ["x509:CN=ci:cdrwa", "role:writer:cdrwa", "world:anyone:r"] {
        let request = create_with("/db/f", CreateMode::Persistent, acl(list));
        assert_eq!(replica.by("ci", &request), Err(ErrorCode::NoAuth), "{list}");
    }
    replica.by("ci", &create("/db/f")).unwrap();
    let ruled = "group:db:r,group:deploy:cdrw,rule:/db:";
    let set = |list: &str| Request::SetAcl { path: "/db/f", acl: acl(list), version: -1 };
    for name in ["ci", "admin"] {
        assert_eq!(
            replica.by(name, &set(&format!("{ruled},world:anyone:r"))),
            Err(ErrorCode::NoAuth)
        );
    }
    let with_mode = format!("{ruled},digest:znodefs;mode=100600:x:");
    assert_eq!(replica.by("db1", &set(&with_mode)), Err(ErrorCode::NoAuth));
    replica.by("ci", &set(&format!("x509:CN=ci:cdrwa,{with_mode}"))).unwrap();
    assert_eq!(**replica.tree.node("/db/f").unwrap().acl(), acl(&with_mode));
}

#[test]
fn a_reader_with_a_group_writes_only_its_own_markers_outside_of_rules() {
    let mut replica = replica();
    replica
        .by("admin", &create_with("/open", CreateMode::Persistent, acl("group:web:cdrwa")))
        .unwrap();
    let [own, other] = [SESSION, OTHER].map(|it| format!("/zookeeper/znodefs-{:x}-1", it.0));
    for request in [
        create("/open/f"),
        set_data("/open", "", -1),
        create("/zookeeper/revoked"),
        create(&own),
        create_mode(&other, CreateMode::Ephemeral),
        create_mode("/znodefs", CreateMode::Ephemeral),
    ] {
        assert_eq!(replica.by("web1", &request), Err(ErrorCode::NoAuth), "{request:?}");
    }
    replica.by("web1", &create_mode(&own, CreateMode::Ephemeral)).unwrap();
    replica.by("web1", &set_data(&own, "", 0)).unwrap();
}

#[test]
fn only_the_writers_of_a_file_take_and_break_its_lock() {
    let mut replica = replica();
    replica.add_rule("/web", "all", "web");
    let queue = "/znodefs/locks/%2Fweb%2Fmissing%2Ffile";
    let contender = format!("{queue}/holder");
    for path in ["/znodefs", "/znodefs/locks"] {
        replica.by("web1", &create(path)).unwrap();
    }
    assert_eq!(replica.by("web1", &create("/znodefs/locks/%2Fx")), Err(ErrorCode::NoAuth));
    assert_eq!(replica.by("ci", &create(queue)), Err(ErrorCode::NoAuth));
    replica.by("web1", &create(queue)).unwrap();
    let held = replica.write_as(OTHER, &create_mode(&contender, CreateMode::Ephemeral));
    assert!(matches!(held, Ok(Response::Created { .. } | Response::Path(_))));
    let open = Request::SetAcl { path: queue, acl: Acl::open(), version: -1 };
    for name in ["ci", "db1"] {
        for request in [&delete(&contender), &create(&format!("{queue}/next")), &open] {
            assert_eq!(replica.by(name, request), Err(ErrorCode::NoAuth), "{name} {request:?}");
        }
    }
    // The holder has lost its access since.
    replica.identities = host("db1");
    replica.write_as(OTHER, &delete(&contender)).unwrap();
}

#[test]
fn an_empty_container_keeps_its_rule() {
    let mut replica = replica();
    let acl = Rule::new("/box", vec![], vec!["web".parse().unwrap()]).acl();
    replica.by("admin", &create_with("/box", CreateMode::Container, acl)).unwrap();
    replica.by("web1", &Request::Multi(vec![create("/box/a"), delete("/box/a")])).unwrap();
    assert_eq!(replica.expired_nodes(0), ["/box"]);
    let TestReplica { processor, tree, times, .. } = &mut replica;
    assert_eq!(processor.prepare_delete_container(tree, "/box", 0, times, 0), Ok(None));
}
