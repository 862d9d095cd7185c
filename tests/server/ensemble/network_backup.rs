//! Network backups of a running ensemble, and restoring them into another one.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;
use znodefs::acl::Acl;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs::{CreateMode, Permissions};
use znodefs_tests::binaries::source_directory;
use znodefs_tests::{
    Directory, Ensemble, Process, Ran, Shell, WireClient, Znoded, binary, free_port, wait_until,
};

use crate::load::{Load, ROOT, client_of, create, names_at};

const LIMIT: Duration = Duration::from_secs(120);
/// The digest of `super:test`.
const SUPER_DIGEST: &str =
    "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";
const SUPER: [&str; 2] = ["--auth", "digest:super:test"];

/// Starts three members with a superuser and admin servers, whose ports are returned.
fn ensemble() -> (Ensemble, Vec<u16>) {
    let mut ensemble = Ensemble::configure(3, 0, SUPER_DIGEST);
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    for (id, port) in (1..=3).zip(&ports) {
        ensemble.set_settings(id, &format!("admin.enableServer=true\nadmin.serverPort={port}\n"));
        ensemble.start_member(id);
    }
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
    (ensemble, ports)
}

fn znoded(arguments: &[&str]) -> Ran {
    let shell = Shell::new(&std::env::temp_dir()).time_limit(LIMIT);
    shell.run(Command::new(binary("znoded")).args(arguments))
}

fn back_up(port: u16, file: &Path, credential: &[&str]) -> Ran {
    let url = format!("http://127.0.0.1:{port}");
    znoded(&[&["backup", &url, file.to_str().expect("a path")], credential].concat())
}

fn restore(file: &Path, ensemble: &Ensemble, more: &[&str]) -> Ran {
    let servers = ensemble.connect_string();
    let file = file.to_str().expect("a path");
    znoded(&[&["restore", file, "--servers", &servers], more].concat())
}

async fn superuser(ensemble: &Ensemble, id: u8) -> Client {
    let auth = vec![("digest".to_string(), Bytes::from_static(b"super:test"))];
    let options = ClientOptions { auth, ..ClientOptions::default() };
    let servers = ensemble.address(id).parse().expect("an address");
    Client::connect(&servers, options).await.expect("a session")
}

/// Creates a znode of each type.
async fn fill(client: &Client) {
    let mut read_only = Acl::open();
    read_only[0].permissions = Permissions::READ;
    let make = async |path: &str, data: Option<&'static [u8]>, acl: &[Acl], mode| {
        client.create(path, data.map(Bytes::from_static), acl.to_vec(), mode).await.expect(path);
    };
    let open = &Acl::open()[..];
    make("/null", None, open, CreateMode::Persistent).await;
    make("/closed", Some(b"look only"), &read_only, CreateMode::Persistent).await;
    make("/closed/below", Some(b""), &read_only, CreateMode::Persistent).await;
    make("/container", None, open, CreateMode::Container).await;
    make("/container/child", Some(b"x"), open, CreateMode::Persistent).await;
    make("/queue", None, open, CreateMode::Persistent).await;
    for _ in 0..7 {
        make("/queue/n-", None, open, CreateMode::PersistentSequential).await;
    }
    for number in 0..6 {
        client.delete(&format!("/queue/n-{number:010}"), None).await.expect("a delete");
    }
    make("/ephemeral", None, open, CreateMode::Ephemeral).await;
    make("/zookeeper/quota/queue", None, open, CreateMode::Persistent).await;
    let limits = Some(&b"count=1000,bytes=-1"[..]);
    make("/zookeeper/quota/queue/zookeeper_limits", limits, open, CreateMode::Persistent).await;
}

async fn assert_filled(ensemble: &Ensemble, id: u8) {
    let client = superuser(ensemble, id).await;
    client.sync("/").await.expect("a sync");
    let data = async |path: &str| client.get_data(path, false).await.expect(path).0;
    assert_eq!(data("/null").await, None);
    assert_eq!(data("/closed/below").await, Some(Bytes::new()));
    assert_eq!(data("/closed").await.as_deref(), Some(&b"look only"[..]));
    assert_eq!(data("/container/child").await.as_deref(), Some(&b"x"[..]));
    let limits = data("/zookeeper/quota/queue/zookeeper_limits").await;
    assert_eq!(limits.as_deref(), Some(&b"count=1000,bytes=-1"[..]));
    let (acl, _) = client.get_acl("/closed").await.expect("a list");
    assert_eq!(acl[0].permissions, Permissions::READ);
    assert!(client.exists("/ephemeral", false).await.expect("a read").is_none());
    let (names, _) = client.get_children("/queue", false).await.expect("children");
    assert_eq!(names, ["n-0000000006"]);
}

#[test]
fn a_network_backup_under_load_can_be_restored_into_another_ensemble() {
    let directory = Directory::new();
    let file = directory.join("backup");
    let runtime = Runtime::new().expect("a runtime");
    let (source, ports) = ensemble();
    // The session and its ephemeral znode exist during the backup.
    let client = runtime.block_on(superuser(&source, 1));
    runtime.block_on(fill(&client));
    let load = Load::start(&runtime, &source, 4);
    wait_until("writes flow", LIMIT, || load.count() >= 300);
    let member = source.follower();
    // Everything visible on this member before the backup.
    let before = runtime.block_on(names_at(&source.address(member)));
    let said = back_up(ports[usize::from(member) - 1], &file, &SUPER).ok();
    assert!(said.contains("as of transaction"), "{said}");
    load.stop(&runtime);
    drop(client);

    let (target, _) = ensemble();
    let said = restore(&file, &target, &SUPER).ok();
    assert!(said.contains("dropped 1 ephemeral znodes"), "{said}");
    let mut shown = None;
    for id in 1..=3 {
        runtime.block_on(assert_filled(&target, id));
        let names = runtime.block_on(names_at(&target.address(id)));
        let lost: Vec<_> = before.difference(&names).collect();
        assert!(lost.is_empty(), "not in the backup: {lost:?}");
        assert_eq!(shown.get_or_insert_with(|| names.clone()), &names, "member {id}");
    }
    runtime.block_on(async {
        let client = client_of(&target.address(1)).await;
        let mode = CreateMode::PersistentSequential;
        let (path, _) =
            client.create("/queue/n-", None, Acl::open(), mode).await.expect("a create");
        assert!(*path > *"/queue/n-0000000006", "{path} comes twice");
        create(&client, "/later", b"").await.expect("a create");
    });

    let said = restore(&file, &target, &SUPER).fails("already contains");
    assert!(said.contains("--replace"), "{said}");
    restore(&file, &target, &[&SUPER[..], &["--replace"]].concat()).ok();
    for id in 1..=3 {
        runtime.block_on(assert_filled(&target, id));
        runtime.block_on(async {
            let client = client_of(&target.address(id)).await;
            client.sync("/").await.expect("a sync");
            assert!(client.exists("/later", false).await.expect("a read").is_none());
        });
    }
}

#[test]
fn only_the_superuser_can_download_a_backup() {
    let directory = Directory::new();
    let file = directory.join("backup");
    let (ensemble, ports) = ensemble();
    for credential in ["digest:super:wrong", "digest:somebody:else"] {
        back_up(ports[0], &file, &["--auth", credential]).fails("only the superuser");
    }
    back_up(ports[0], &file, &[]).ends_saying(2, &["--credentials"]);
    back_up(ports[0], &file, &[&SUPER[..], &["--accept-stale"]].concat())
        .ends_saying(2, &["--accept-stale needs the files of a replica"]);
    assert!(get(ports[0], "/commands/snapshot").starts_with("HTTP/1.1 401 "));
    // The root's ACL is open in a new tree, so any client can take it over.
    Runtime::new().expect("a runtime").block_on(async {
        let client = client_of(&ensemble.address(1)).await;
        let id = znodefs::acl::digest_id("intruder:secret");
        let entry = Acl { permissions: Permissions::ALL, scheme: "digest".into(), id };
        client.set_acl("/", vec![entry], None).await.expect("a list");
        client.sync("/").await.expect("a sync");
    });
    back_up(ports[0], &file, &["--auth", "digest:intruder:secret"]).fails("only the superuser");
    assert_eq!(std::fs::read_dir(&*directory).unwrap().count(), 0, "nothing is left");
    let failed = ensemble.monitored(1, "zk_auth_failed_count").expect("a counter");
    assert_eq!(failed, "3");
    let credentials = directory.join("credentials");
    std::fs::write(&credentials, "# for backups\ndigest:super:test\n").unwrap();
    std::fs::set_permissions(&credentials, std::fs::Permissions::from_mode(0o600)).unwrap();
    let credentials = ["--credentials", credentials.to_str().expect("a path")];
    back_up(ports[0], &file, &credentials).ok();
    let said = back_up(ports[0], &file, &credentials).fails("already exists");
    assert!(said.contains(&file.display().to_string()), "{said}");
}

#[test]
fn a_backup_that_cannot_be_restored_changes_nothing() {
    let directory = Directory::new();
    let (file, damaged) = (directory.join("backup"), directory.join("damaged"));
    let runtime = Runtime::new().expect("a runtime");
    let (source, ports) = ensemble();
    runtime.block_on(async { fill(&superuser(&source, 1).await).await });
    back_up(ports[0], &file, &SUPER).ok();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).unwrap();
    let (target, _) = ensemble();
    runtime.block_on(async {
        let client = client_of(&target.address(1)).await;
        create(&client, "/mine", b"").await.expect("a create");
    });
    restore(&damaged, &target, &[&SUPER[..], &["--replace"]].concat()).fails("damaged at byte");
    restore(&file, &target, &["--replace"]).fails("only the superuser");
    restore(&file, &target, &["--replace", "--auth", "digest:super:wrong"])
        .fails("only the superuser");
    runtime.block_on(async {
        let client = client_of(&target.address(1)).await;
        let (mut names, _) = client.get_children("/", false).await.expect("children");
        names.sort();
        assert_eq!(names, ["mine", "zookeeper"]);
    });
}

#[test]
fn a_restore_continues_after_a_leader_failure() {
    const COUNT: usize = 20_000;
    let directory = Directory::new();
    let file = directory.join("backup");
    let runtime = Runtime::new().expect("a runtime");
    let (source, ports) = ensemble();
    runtime.block_on(async {
        let client = client_of(&source.address(1)).await;
        create(&client, ROOT, b"").await.expect("a create");
        let mut under_way = Vec::new();
        for number in 0..COUNT {
            let data = Some(Bytes::from(vec![b'x'; 300]));
            let path = format!("{ROOT}/{number}");
            under_way.push(client.create(&path, data, Acl::open(), CreateMode::Persistent));
            if under_way.len() == 500 {
                for one in under_way.drain(..) {
                    one.await.expect("a create");
                }
            }
        }
    });
    wait_until("member 1 has all", LIMIT, || {
        runtime.block_on(names_at(&source.address(1))).len() == COUNT
    });
    back_up(ports[0], &file, &SUPER).ok();
    let (mut target, _) = ensemble();
    let leader = target.leader();
    let mut command = Command::new(binary("znoded"));
    command.arg("restore").arg(&file).args(["--servers", &target.connect_string()]);
    let mut restoring = Process::spawn(&mut command, &directory.join("log"));
    wait_until("the restore has begun", LIMIT, || {
        let count = target.monitored(leader, "zk_znode_count").and_then(|text| text.parse().ok());
        count.is_some_and(|count: usize| count > 500)
    });
    target.kill(leader);
    let status = restoring.wait(LIMIT).expect("it ends");
    assert!(status.success(), "{}", restoring.log_text());
    target.start_member(leader);
    for id in 1..=3 {
        target.wait_until_serving(id);
        let names = runtime.block_on(names_at(&target.address(id)));
        assert_eq!(names.len(), COUNT, "member {id}");
    }
}

/// Returns the response of an admin server.
fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the admin server");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

/// Checks that the guide describes every metric.
fn assert_documented(metrics: &str) {
    let guide =
        std::fs::read_to_string(source_directory().join("docs/monitoring.md")).expect("the guide");
    assert!(metrics.contains("# TYPE learners "), "{metrics}");
    for name in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        let name = name.trim_end_matches("_seconds");
        assert!(guide.contains(&format!("`{name}`")), "docs/monitoring.md lacks {name}");
    }
}

#[test]
fn probes_and_monitoring_work_over_http() {
    let (mut ensemble, ports) = ensemble();
    let answers = |port, path: &str, status: &str, words: &[&str]| {
        let answer = get(port, path);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer}");
        for word in words {
            assert!(answer.contains(word), "{path}: {word}: {answer}");
        }
    };
    answers(ports[0], "/live", "200", &["live"]);
    answers(ports[0], "/ready", "200", &["ready"]);
    answers(ports[0], "/commands", "200", &["\"monitor\"", "\"mntr\""]);
    answers(ports[0], "/commands/ruok", "200", &["\"error\": null"]);
    for name in ["monitor", "mntr"] {
        answers(ports[0], &format!("/commands/{name}"), "200", &["\"quorum_size\": 3"]);
    }
    answers(ports[0], "/commands/conf", "200", &["\"client_port\": ", "\"tick_time\": 3000"]);
    answers(
        ports[0],
        "/commands/srvr",
        "200",
        &["\"data_dir_size\": ", "\"client_response_stats\": {"],
    );
    answers(ports[0], "/commands/leader", "200", &["\"leader_id\": "]);
    answers(ports[0], "/commands/initial_configuration", "200", &["server.3="]);
    answers(ports[0], "/commands/last_snapshot", "200", &["\"zxid\": \"", "\"timestamp\": "]);
    answers(ports[0], "/commands/observers", "200", &["\"synced_observers\": 0"]);
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create_with("/e", None, CreateMode::Ephemeral).expect("a znode");
    let session = format!("\"{}\": [\n      \"/e\"", client.session_id.0);
    answers(ports[0], "/commands/dump", "200", &["expiry_time_to_session_ids", &session]);
    assert_documented(&get(ports[usize::from(ensemble.leader()) - 1], "/metrics"));
    answers(ports[0], "/commands/nonsense", "404", &["no such command"]);
    ensemble.kill(2);
    ensemble.kill(3);
    wait_until("the one that is left is not ready", LIMIT, || {
        get(ports[0], "/ready").starts_with("HTTP/1.1 503")
    });
    answers(ports[0], "/live", "200", &[]);
    answers(ports[0], "/commands/monitor", "503", &["not currently serving"]);
    answers(ports[0], "/commands/ruok", "200", &[]);
}

#[test]
fn backups_can_be_disabled_or_limited_in_their_rate() {
    for (key, value, allowed) in
        [("snapshot.enabled", "false", 0), ("rateLimiterIntervalInMS", "300000", 1)]
    {
        let (directory, port) = (Directory::new(), free_port());
        let admin =
            format!("admin.enableServer=true\nadmin.serverPort={port}\nadmin.{key}={value}\n");
        let _replica = Znoded::configured(&format!("{SUPER_DIGEST}{admin}"), "");
        for _ in 0..allowed {
            back_up(port, &directory.join("allowed"), &SUPER).ok();
        }
        back_up(port, &directory.join("rejected"), &SUPER).fails(key);
    }
}
