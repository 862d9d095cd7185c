//! An ensemble of Debian's ZooKeeper moves to `znoded` with its files, and back.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bytes::Bytes;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{ConnectRequest, Request};
use znodefs::{Acl, CreateMode, SessionId, Stat};
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::replicas::Replicas;
use znodefs_tests::{Ensemble, Ran, Shell, WireClient, ZooKeeperEnsemble, binary, wait_until};

/// The data, the metadata and the ACL of each znode by its path.
type Tree = BTreeMap<String, (Option<Bytes>, Stat, Vec<Acl>)>;

fn znoded(command: &str, from: &Path, to: &Path, more: &[&str]) -> Ran {
    let shell = Shell::new(&std::env::temp_dir());
    shell.run(Command::new(binary("znoded")).arg(command).arg(from).arg(to).args(more))
}

/// Reads everything but the configuration, which names the members.
fn tree_of(client: &mut WireClient) -> Tree {
    let mut found = Tree::new();
    let mut waiting = vec!["/".to_owned()];
    while let Some(path) = waiting.pop() {
        let children = client.children(&path);
        waiting
            .extend(children.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))));
        let (data, stat) = client.get(&path).expect("a world-readable znode");
        if path != "/zookeeper/config" {
            let acl = client.acl(&path);
            found.insert(path, (data, stat, acl));
        }
    }
    found
}

/// Continues a session.
fn resume(address: &str, session_id: SessionId, password: &Bytes) -> WireClient {
    let password = Some(password.clone());
    let request =
        ConnectRequest { timeout_ms: 30_000, session_id, password, ..ConnectRequest::default() };
    let client = WireClient::connect_with(address, &request).expect("an answer");
    assert_eq!(client.session_id, session_id, "the session was refused");
    client
}

/// Creates znodes until the server is killed; returns how many were acknowledged.
fn write_until_killed(address: &str, number: usize, acknowledged: &AtomicUsize) -> usize {
    let mut client = WireClient::connect(address);
    client.create(&format!("/load{number}"), None);
    for count in 0.. {
        let path = format!("/load{number}/{count}");
        let data = Some(vec![b'x'; count % 300].into());
        let create = CreateRequest::new(&path, data, Acl::open(), CreateMode::Persistent, 0);
        if !matches!(client.try_call(&Request::Create(create)), Ok(Ok(_))) {
            client.abandon();
            return count;
        }
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    unreachable!("the servers are killed")
}

/// Imports a member's files and returns the ID of its ensemble with its last transaction.
fn import(from: &Path, to: &Path, id: u8) -> (String, String) {
    let output = znoded("import", from, to, &["--id", &id.to_string()]).ok();
    let after = |mark: &str| {
        let rest = output.split_once(mark).expect("the mark").1;
        rest.split([',', ';', '\n']).next().unwrap_or_default().to_owned()
    };
    assert!(output.contains("verified with ZooKeeper's digest"), "{output}");
    (after("of ensemble "), after("as of transaction "))
}

/// Imports every member's own files, and those of the newest member where others differ.
fn import_all(zookeeper: &ZooKeeperEnsemble, ensemble: &Ensemble) {
    let mut found: Vec<(String, String)> = (1..=3)
        .map(|id| import(&zookeeper.data_directory(id), &ensemble.data_directory(id), id))
        .collect();
    // Zxids of one epoch have the same length. The last writes may not have reached all members.
    let newest = (1..=3).max_by_key(|id| found[usize::from(*id) - 1].1.clone()).expect("three");
    let newest_id = found[usize::from(newest) - 1].0.clone();
    for id in 1..=3 {
        if found[usize::from(id) - 1].0 != newest_id {
            ensemble.wipe(id);
            let again = import(&zookeeper.data_directory(newest), &ensemble.data_directory(id), id);
            found[usize::from(id) - 1] = again;
        }
    }
    assert!(found.iter().all(|(id, _)| *id == newest_id), "{found:?}");
}

/// Gives every server the state of the first replica.
fn export_to_all(ensemble: &Ensemble, zookeeper: &ZooKeeperEnsemble) {
    for id in 1..=3 {
        let target = zookeeper.data_directory(id);
        std::fs::remove_dir_all(target.join("version-2")).expect("the old files");
        znoded("export", &ensemble.data_directory(1), &target, &["--id", &id.to_string()]).ok();
    }
}

#[test]
fn an_ensemble_of_zookeeper_moves_to_znoded_and_back_with_its_files() {
    let mut zookeeper = ZooKeeperEnsemble::start();
    let addresses: Vec<String> = zookeeper.connect_string().split(',').map(str::to_owned).collect();
    let mut owner = WireClient::connect(&addresses[0]);
    owner.create("/queue", None);
    owner.create_with("/queue/n-", Some(b"1"), CreateMode::PersistentSequential).unwrap();
    owner.create_with("/owned", Some(b"mine"), CreateMode::Ephemeral).unwrap();
    owner.create_with("/container", None, CreateMode::Container).unwrap();
    let (session_id, password) = (owner.session_id, owner.password.clone());

    let total = AtomicUsize::new(0);
    let acknowledged: Vec<usize> = thread::scope(|scope| {
        let total = &total;
        let writers: Vec<_> = addresses
            .iter()
            .enumerate()
            .map(|(number, address)| {
                scope.spawn(move || write_until_killed(address, number, total))
            })
            .collect();
        wait_until("znodes were created", SERVICE_LIMIT, || total.load(Ordering::Relaxed) > 600);
        (1..=3).for_each(|id| zookeeper.kill(id));
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect()
    });
    owner.abandon();

    let mut ensemble = Ensemble::configure(3, 0, "session.zookeeperPasswords=true\n");
    import_all(&zookeeper, &ensemble);
    (1..=3).for_each(|id| ensemble.start_member(id));
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));

    let mut owner = resume(&ensemble.address(2), session_id, &password);
    assert_eq!(owner.data("/owned").as_deref(), Some(&b"mine"[..]));
    let next = owner.create_with("/queue/n-", None, CreateMode::PersistentSequential);
    assert_eq!(next.as_deref(), Ok("/queue/n-0000000001"));
    for (number, count) in acknowledged.into_iter().enumerate() {
        let created = owner.children(&format!("/load{number}")).len();
        // The outcome of the last request is unknown.
        assert!(created == count || created == count + 1, "{created} of {count}");
    }
    let tree = tree_of(&mut owner);
    let password = owner.password.clone();
    owner.abandon();

    (1..=3).for_each(|id| ensemble.stop(id));
    export_to_all(&ensemble, &zookeeper);
    zookeeper.start_all_again();
    let mut owner = resume(&addresses[2], session_id, &password);
    let back = tree_of(&mut owner);
    for (path, node) in &tree {
        assert_eq!(back.get(path), Some(node), "{path}");
    }
    assert_eq!(back.len(), tree.len());
    let next = owner.create_with("/queue/n-", None, CreateMode::PersistentSequential);
    assert_eq!(next.as_deref(), Ok("/queue/n-0000000002"));
    for id in 1..=3 {
        let mismatches = zookeeper.word(id, "mntr").expect("an answer");
        let line = mismatches.lines().find(|line| line.contains("digest_mismatches_count"));
        assert_eq!(line, Some("zk_digest_mismatches_count\t0"));
    }
}
