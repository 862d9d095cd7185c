//! Trees go from Apache ZooKeeper to `znoded` and back with `znode export` and `znode import`. A
//! client of the test's own builds and compares them.

use std::collections::BTreeMap;

use znodefs::acl::digest_id;
use znodefs::wire::Request;
use znodefs::{Acl, Permissions, path};
use znodefs_tests::{DebianZooKeeper, Random, Server, WireClient, Znoded};

use crate::znode::Service;

const CREDENTIAL: &str = "admin:secret";
/// Lets servers accept ACLs of the scheme `sasl`.
const SASL: &str = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n";
const JAAS: &str =
    "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_kafka=\"pw\"; };";

/// Data and ACLs by path, with the top of the subtree as root.
type Tree = BTreeMap<String, (Option<Vec<u8>>, Vec<Acl>)>;

fn client(server: &dyn Server) -> WireClient {
    let mut client = WireClient::connect(&server.address());
    client.call(&Request::Auth { scheme: "digest", credential: CREDENTIAL.into() }).unwrap();
    client
}

fn build(server: &dyn Server, top: &str, tree: &Tree) {
    let mut client = client(server);
    let place = |path| path::clean(&format!("{top}{path}"));
    for (path, (data, _)) in tree {
        client.create(&place(path), data.as_deref());
    }
    for (path, (_, acl)) in tree {
        client
            .call(&Request::SetAcl { path: &place(path), acl: acl.clone(), version: -1 })
            .unwrap();
    }
}

fn read(server: &dyn Server, top: &str) -> Tree {
    let (mut client, mut tree) = (client(server), Tree::new());
    let mut unvisited = vec!["/".to_string()];
    while let Some(path) = unvisited.pop() {
        let znode = path::clean(&format!("{top}{path}"));
        unvisited.extend(client.children(&znode).iter().map(|name| path::join(&path, name)));
        let data = client.get(&znode).unwrap().0.map(Vec::from);
        tree.insert(path, (data, client.acl(&znode)));
    }
    tree
}

/// Copies a subtree, and checks that a second import finds nothing to do.
fn copy(from: (&dyn Server, &str), to: (&dyn Server, &str)) {
    let znode =
        |server: &dyn Server| format!("znode -s {} --auth digest:{CREDENTIAL}", server.address());
    let export = format!("{} export {}", znode(from.0), from.1);
    let import = format!("{} import --prune {}", znode(to.0), to.1);
    let script = format!("set -o pipefail; {export} | {import} && {export} | {import} --dry-run");
    assert_eq!(Service::of(from.0).sh(&script).output(), "");
}

fn admin(permissions: Permissions) -> Acl {
    Acl { permissions, scheme: "digest".into(), id: digest_id(CREDENTIAL) }
}

#[test]
fn the_trees_of_kafka_and_clickhouse_go_to_znoded_and_back() {
    let acl = |text| [Acl::parse_list(text).unwrap(), vec![admin(Permissions::ALL)]].concat();
    let (public, private) = (acl("sasl:kafka:cdrwa,world:anyone:r"), acl("sasl:kafka:cdrwa"));
    let mut tree = Tree::new();
    let mut add = |path: &str, data: Option<&[u8]>, acl: &[Acl]| {
        for ancestor in std::iter::successors(path::parent(path), |path| path::parent(path)) {
            tree.entry(ancestor.into()).or_insert((None, acl.to_vec()));
        }
        tree.insert(path.into(), (data.map(Vec::from), acl.to_vec()));
    };
    add("/kafka/controller_epoch", Some(b"7"), &public);
    add("/kafka/config/users/CN%3Dann", Some(br#"{"version":1,"config":{"a":"b\\c"}}"#), &private);
    add("/kafka/kafka-acl/Topic/*", Some(br#"{"version":1,"acls":[]}"#), &private);
    let table = "/clickhouse/tables/01/events";
    let columns =
        b"columns format version: 1\n2 columns:\n`id` UInt64\n`at` Date\tDEFAULT\ttoday()\n";
    add(&format!("{table}/columns"), Some(columns), &Acl::open());
    add(&format!("{table}/replicas/r1/queue"), Some(b""), &Acl::open());
    for number in 0..50_u8 {
        let state = format!(r#"{{"leader":{number},"isr":[1,2,3]}}"#);
        let partition = format!("/kafka/brokers/topics/orders/partitions/{number}/state");
        add(&partition, Some(state.as_bytes()), &public);
        let entry = format!("format version: 4\nblock_id: \nget\nall_{number}_{number}_0\n");
        add(&format!("{table}/log/log-{number:010}"), Some(entry.as_bytes()), &Acl::open());
        // Together these do not fit into one transaction.
        let checksums = [0x82, 0, number].repeat(8000);
        add(&format!("{table}/replicas/r1/parts/all_{number}"), Some(&checksums), &Acl::open());
    }
    let (zookeeper, znoded) =
        (DebianZooKeeper::configured(SASL, JAAS), Znoded::configured(SASL, JAAS));
    build(&zookeeper, "/old", &tree);
    copy((&zookeeper, "/old"), (&znoded, "/"));
    copy((&znoded, "/"), (&zookeeper, "/new/place"));
    assert!(read(&zookeeper, "/new/place") == tree);
    let mut between = read(&znoded, "/");
    between.retain(|path, _| !path::is_within(path, "/zookeeper"));
    assert!(between == tree);
}

fn pick<'a, T>(random: &mut Random, items: &'a [T]) -> &'a T {
    &items[random.between(0, items.len() as u64) as usize]
}

/// Returns a tree in which the test's user has at least the permissions `own`.
fn random_tree(random: &mut Random, own: Permissions) -> Tree {
    const NAMES: [&str; 12] = [
        "a",
        "a-b",
        "a b ",
        " ",
        "\"q\"",
        "#",
        "end",
        "zookeeper",
        "...",
        "\\n",
        "é\u{202e}",
        "$(x)",
    ];
    const PIECES: [&str; 12] =
        ["\n", "\r\n", " ", "\t", "\"", "\\", "end", "znode x", "\u{feff}", "\x1b[2J", "😀", "\0"];
    let mut paths = vec!["/".to_string()];
    for _ in 0..random.between(0, 40) {
        let (parent, name) = (pick(random, &paths), pick(random, &NAMES));
        paths.push(path::join(parent, name));
    }
    let znode = |path| {
        let length = random.between(0, 8);
        let data = match random.between(0, 4) {
            0 => None,
            1 => Some(random.bytes(30 * length as usize)),
            _ => Some((0..length).flat_map(|_| pick(random, &PIECES).bytes()).collect()),
        };
        let mut permissions = || Permissions(random.between(0, 32) as i32);
        let own = admin(permissions().union(own));
        let named = Acl { permissions: permissions(), scheme: "sasl".into(), id: "a,b c:d".into() };
        let metadata = Acl::parse("digest:znodefs;mode=120777:x:").unwrap();
        let acls =
            [Acl::open(), vec![Acl::world(permissions()), own.clone()], vec![own, named, metadata]];
        (path, (data, pick(random, &acls).clone()))
    };
    paths.into_iter().map(znode).collect()
}

#[test]
fn random_trees_go_to_znoded_and_back() {
    let mut random = Random::announced();
    let (zookeeper, znoded) =
        (DebianZooKeeper::configured(SASL, JAAS), Znoded::configured(SASL, JAAS));
    for round in 0..12 {
        // A new subtree gets ACLs that do not let the importer create its znodes. An existing one
        // gets all kinds of differences.
        let (own, place) = match round % 2 {
            0 => (Permissions::READ.union(Permissions::ADMIN), format!("/new-{round}")),
            _ => (Permissions::ALL, "/existing".into()),
        };
        let (tree, source) = (random_tree(&mut random, own), format!("/source-{round}"));
        build(&zookeeper, &source, &tree);
        copy((&zookeeper, &source), (&znoded, &place));
        assert_eq!(read(&znoded, &place), tree);
        copy((&znoded, &place), (&zookeeper, &place));
        assert_eq!(read(&zookeeper, &place), tree);
    }
}
