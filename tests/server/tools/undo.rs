//! The page "I deleted something", and `znoded restore --path`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use znodefs::acl::digest_id;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{EventType, MultiOp, Request};
use znodefs::{Acl, CreateMode};
use znodefs_tests::binaries::read_page;
use znodefs_tests::{Directory, Mount, Ran, Server, Shell, WireClient, Znoded, binary, wait_until};

use crate::damage::znoded;

/// Whether a word of an example differs between runs: a time, a zxid, a session or a host.
fn varies(word: &str) -> bool {
    word.starts_with("0x")
        || word.starts_with("20") && word.ends_with('Z')
        || ["vm", "0)"].contains(&word)
}

#[test]
fn the_page_leads_from_the_mistake_to_the_restored_tree() {
    let server = Znoded::owner_only();
    let mount = Mount::of(&server.address(), &[]);
    let programs = binary("znoded").parent().expect("a directory").display().to_string();
    let shell = Shell::new(mount.parent().expect("a directory"))
        .variable("PATH", format!("{programs}:/usr/bin:/bin"))
        .variable("ZNODE_SERVERS", server.address());
    let config = server.data_directory().with_file_name("zoo.cfg");
    let mut actual = HashMap::from([
        ("/etc/znodefs/zoo.cfg", config.display().to_string()),
        ("127.0.0.1:2181", server.address()),
    ]);
    let page = read_page("docs/undo.md");
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let steps: Vec<&str> = blocks.flat_map(|block| block.split("\n$ ").skip(1)).collect();
    assert!(steps.len() >= 7, "the page has lost its examples");
    for step in steps {
        let (command, documented) = step.split_once('\n').unwrap_or((step, ""));
        if let Some(file) = command.strip_prefix("cat mnt/") {
            wait_until("the mount has the event", Duration::from_secs(30), || {
                mount.join(file).exists()
            });
        }
        let words = command.split(' ').map(|word| actual.get(word).map_or(word, String::as_str));
        let printed = shell.sh(&format!("exec 2>&1; {}", words.collect::<Vec<_>>().join(" "))).ok();
        let [expected, found] = [documented, &printed].map(|text| text.split_whitespace().count());
        assert_eq!(found, expected, "{command} printed:\n{printed}");
        for (expected, found) in documented.split_whitespace().zip(printed.split_whitespace()) {
            if varies(expected.trim_end_matches([',', ';', ':'])) {
                drop(actual.insert(expected, found.to_owned()));
            } else {
                assert_eq!(found, expected, "{command} printed:\n{printed}");
            }
        }
    }
}

/// A backup of a running server.
pub struct Backup {
    /// The servers to restore into.
    pub server: String,
    pub file: PathBuf,
    _directory: Directory,
}

impl Backup {
    pub fn of(server: &Znoded) -> Backup {
        let directory = Directory::new();
        let file = directory.join("backup");
        znoded(["backup".as_ref(), server.data_directory().as_os_str(), file.as_os_str()]).ok();
        Backup { server: server.address(), file, _directory: directory }
    }

    pub fn restore(&self, options: &str) -> Ran {
        let first = ["restore", self.file.to_str().unwrap(), "--servers", &self.server];
        znoded(first.into_iter().chain(options.split_whitespace()))
    }
}

#[test]
fn a_dry_run_of_a_whole_restore_lists_the_changes_and_makes_none() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    client.create("/changed", Some(b"old"));
    client.create("/deleted", None);
    let backup = Backup::of(&server);
    client.set("/changed", Some(b"new"));
    client.delete("/deleted").unwrap();
    client.create("/newer", Some(b"x"));
    let before = (client.stat("/"), client.stat("/changed"));

    let listed = backup.restore("--replace --dry-run").ok();
    let changes = "change /changed\n-new\n+old\ncreate /deleted\ndelete /newer\n";
    assert!(listed.starts_with(changes), "{listed}");
    assert!(listed.contains("1 created, 1 reset, 1 deleted"), "{listed}");
    backup.restore("--dry-run").ends_saying(1, &["add --replace"]);
    assert_eq!((client.stat("/"), client.stat("/changed")), before);
    backup.restore("--replace").ok();
    assert_eq!(client.data("/changed").unwrap(), "old");
}

#[test]
fn files_come_back_with_their_modes_links_and_times() {
    let server = Znoded::start();
    let mount = Mount::of(&server.address(), &[]);
    mount
        .sh("mkdir -p a/app/sub && cd a/app && echo x > sub/run && chmod 750 sub/run && : > empty &&
             ln -s sub/run link && echo y > old && touch -d @1000000000 old && chmod 555 sub &&
             mkdir job@eph,container")
        .ok();
    let show = "cd a/app && stat -c '%n %A %s %N' sub sub/run empty link old && stat -c %Y old";
    let before = mount.sh(show).ok();
    let backup = Backup::of(&server);
    mount.sh("rm -rf a").ok();
    assert!(backup.restore("--path /a/app/").ok().contains("7 created"));
    mount.sh("until [ -d a ]; do sleep 0.05; done").ok();
    assert_eq!(mount.sh(show).ok(), before);
    assert_eq!(mount.sh("ls -A a/app").ok(), "empty\nlink\nold\nsub\n", "no lock comes back");
    assert!(backup.restore("--path /a --replace").ok().contains("0 created, 0 reset, 0 deleted"));
    mount.sh("echo z > a/app/old && [ $(stat -c %Y a/app/old) -gt 1000000000 ]").ok();
}

/// Returns the events of all changes so far.
pub fn events(client: &mut WireClient) -> Vec<(EventType, String)> {
    client.call(&Request::Sync { path: "/" }).unwrap();
    client.events_so_far()
}

#[test]
fn only_replace_changes_what_exists_and_nothing_touches_sessions_or_other_subtrees() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for path in ["/app", "/app/changed", "/app/deleted", "/app/taken", "/application"] {
        client.create(path, Some(b"one\ntwo\n"));
    }
    let backup = Backup::of(&server);
    for path in ["/app/deleted", "/app/taken", "/application"] {
        client.delete(path).unwrap();
    }
    client.set("/app/changed", Some(b"one\n2\n"));
    for path in &["/app/later", "/app/later/child", "/app/lock"] {
        client.create(path, None);
    }
    for path in ["/app/taken", "/app/lock/holder"] {
        client.create_with(path, None, CreateMode::Ephemeral).unwrap();
    }
    let planned = backup.restore("--path /app --replace --dry-run").ok();
    let expected = "change /app/changed\n-2\n+two\n".to_owned()
        + "create /app/deleted\ndelete /app/later\ndelete /app/later/child\n/app: would be";
    assert!(planned.starts_with(&expected), "{planned}");
    assert!(client.stat("/app/deleted").is_none());

    client.call(&Request::AddWatch { path: "/", mode: 1 }).unwrap();
    assert!(backup.restore("--path /app").ok().contains("without --replace: 3"));
    assert_eq!(events(&mut client), [(EventType::NodeCreated, "/app/deleted".to_owned())]);
    backup.restore("--path /app --replace").ok();
    let expected = [
        (EventType::NodeDeleted, "/app/later/child"),
        (EventType::NodeDeleted, "/app/later"),
        (EventType::NodeDataChanged, "/app/changed"),
    ];
    assert_eq!(events(&mut client), expected.map(|(kind, path)| (kind, path.to_owned())));
    assert_eq!(client.data("/app/changed").as_deref(), Some(&b"one\ntwo\n"[..]));
    backup.restore("--path /app/later --replace").says_only(1, &["does not contain /app/later"]);
    backup.restore("--path /zookeeper/config").says_only(2, &["belongs to the servers"]);
    backup.restore("--path app").fails("--path");
}

#[test]
fn sequential_names_continue_and_acls_that_lock_the_client_out_come_back() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    let next = |client: &mut WireClient| {
        client.create_with("/queue/n-", Some(&[7; 2000]), CreateMode::PersistentSequential).unwrap()
    };
    client.create("/queue", None);
    let names: Vec<_> = (0..200).map(|_| next(&mut client)).collect();
    names[190..].iter().for_each(|name| client.delete(name).unwrap());
    let acl = format!("world:anyone:r,digest:{}:cdrwa", digest_id("bob:secret"));
    let acl = Acl::parse_list(&acl).unwrap();
    client.call(&Request::Auth { scheme: "digest", credential: "bob:secret".into() }).unwrap();
    for path in ["/private", "/private/key"] {
        let create = CreateRequest::new(path, None, acl.clone(), CreateMode::Persistent, 0);
        client.multi(vec![MultiOp::Create(create)]);
    }
    let backup = Backup::of(&server);
    let others = ["/queue", "/private/key", "/private"];
    for path in names[..190].iter().map(String::as_str).chain(others) {
        client.delete(path).unwrap();
    }
    backup.restore("--path /").ok();
    assert_eq!(client.children("/queue").len(), 190);
    assert_eq!(next(&mut client), "/queue/n-0000000200");
    assert_eq!([client.acl("/private"), client.acl("/private/key")], [acl.clone(), acl]);

    client.delete("/private/key").unwrap();
    backup.restore("--path /private").says_only(1, &["--credentials", "nothing was changed"]);
    backup.restore("--path /private --auth digest:bob:secret").ok();
    assert!(client.stat("/private/key").is_some());
}
