//! Who may ask, and what a change requires.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use znodefs::acl::digest_id;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{DebianZooKeeper, Server, Shell, WireClient, Znoded, binary, wait_until};

use crate::Console;

/// Returns the status and the whole response.
fn send(console: &Console, line: &str, headers: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(&console.address).unwrap();
    let length = body.len();
    let head = format!("{line} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: {length}");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response)
}

fn ask(console: &Console, call: Value) -> (u16, String) {
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {}\r\n", console.token);
    send(console, "POST /api", &headers, &call.to_string())
}

fn call(console: &Console, call: Value) -> u16 {
    ask(console, call).0
}

/// Makes a call that must ask, and repeats it with the harms accepted. Returns their texts.
#[track_caller]
fn accept(console: &Console, mut change: Value) -> String {
    let (status, response) = ask(console, change.clone());
    assert_eq!(status, 428, "{response}");
    let harms: Vec<Value> =
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    change["accepted"] = harms.iter().skip(1).map(|harm| harm["id"].clone()).collect();
    assert_eq!(call(console, change.clone()), 428, "each harm must be accepted");
    change["accepted"] = harms.iter().map(|harm| harm["id"].clone()).collect();
    let (status, response) = ask(console, change);
    assert_eq!(status, 200, "{response}");
    Vec::from_iter(harms.iter().map(|harm| harm["text"].as_str().unwrap())).join("\n")
}

fn czxid(client: &mut WireClient, path: &str) -> String {
    format!("0x{:x}", client.stat(path).unwrap().czxid.0)
}

fn connected(server: &dyn Server, arguments: &[&str]) -> (Console, WireClient) {
    let console = Console::start(&server.address(), arguments);
    let mut client = WireClient::connect(&server.address());
    client.create("/a", Some(b"old"));
    let reads = || call(&console, json!({"call": "data", "path": "/a"})) == 200;
    wait_until("the console is connected", Duration::from_secs(60), reads);
    (console, client)
}

/// Returns a call that sets version 0 of the present `/a` to "new".
fn edit(client: &mut WireClient) -> Value {
    let czxid = czxid(client, "/a");
    json!({"call": "set", "path": "/a", "data": "bmV3", "version": 0, "czxid": czxid})
}

#[test]
fn a_call_needs_the_token_a_known_host_and_its_own_origin() {
    let server = Znoded::start();
    let (console, _client) = connected(&server, &["--allow-host", "zk.example"]);
    let token = format!("Authorization: Bearer {}", console.token);
    for (status, headers) in [
        (200, format!("Host: [::1]:9\r\n{token}")),
        (200, format!("Host: zk.example\r\nOrigin: https://zk.example\r\n{token}")),
        (
            200,
            format!(
                "Host: localhost\r\nAuthorization: Basic eDp5\r\nX-Znode-Token: {}",
                console.token
            ),
        ),
        (
            200,
            format!(
                "Host: localhost\r\nOrigin: https://zk.example:8443\r\nSec-Fetch-Site: same-origin\r\n{token}"
            ),
        ),
        (401, "Host: localhost\r\nX-Znode-Token: wrong".into()),
        (401, "Host: localhost".into()),
        (401, format!("Host: localhost\r\n{token}0")),
        (400, token.clone()),
        (403, format!("Host: localhost.example\r\n{token}")),
        (403, format!("Host: localhost:1\r\nOrigin: http://localhost:2\r\n{token}")),
        (403, format!("Host: localhost\r\nOrigin: null\r\n{token}")),
        (403, format!("Host: localhost\r\nSec-Fetch-Site: same-site\r\n{token}")),
    ] {
        let answer = send(&console, "POST /api", &format!("{headers}\r\n"), r#"{"call":"status"}"#);
        assert_eq!(answer.0, status, "{headers}: {}", answer.1);
    }
    for (status, line) in [(200, "GET /"), (404, "GET /../Cargo.toml"), (405, "OPTIONS /api")] {
        let (found, response) = send(&console, line, "Host: localhost\r\n", "");
        assert_eq!(found, status, "{response}");
        for rule in ["default-src 'none'", "frame-ancestors 'none'", "trusted-types 'none'"] {
            assert!(response.contains(rule), "{response}");
        }
        assert!(!response.contains("access-control") && !response.contains(&console.token));
    }
    assert_eq!(call(&console, json!({"call": "data", "path": "relative"})), 400);
    assert_eq!(call(&console, json!({"call": "unknown"})), 400);
}

#[test]
fn after_an_offline_restore_the_console_shows_the_backup() {
    let mut server = Znoded::start();
    let (console, mut client) = connected(&server, &[]);
    let offline = Shell::new(server.data_directory().parent().unwrap())
        .variable("ZNODED", binary("znoded").display());
    let shows = |call: &Value, text: &str| {
        let has_it = || ask(&console, call.clone()).1.contains(text);
        wait_until(&format!("{call} shows {text}"), Duration::from_secs(60), has_it);
    };
    let data = json!({"call": "data", "path": "/a"});
    let (children, locks) = (json!({"call": "children", "path": "/a"}), json!({"call": "locks"}));
    client.create("/a/5f__lock__0000000000", Some(b"restored"));
    offline.sh("$ZNODED backup data backup").ok();

    client.set("/a", Some(b"new"));
    client.delete("/a/5f__lock__0000000000").unwrap();
    client.create("/a/5f__lock__0000000001", Some(b"later"));
    shows(&data, "bmV3");
    shows(&children, "0000000001");
    shows(&locks, "later");

    drop(client);
    server.kill();
    offline.sh("mv data before; mkdir data; $ZNODED restore backup data").ok();
    server.start_again();
    shows(&data, "b2xk");
    shows(&children, "5f__lock__0000000000");
    shows(&locks, "restored");
}

#[test]
fn view_only_rejects_every_change() {
    let server = Znoded::start();
    let (console, mut client) = connected(&server, &["--view-only"]);
    let create = json!({"call": "create", "parent": "/a", "name": "b", "kind": "persistent",
        "acl": ["world:anyone:r"]});
    let delete = json!({"call": "delete", "path": "/a", "descendants": 0});
    let czxid = czxid(&mut client, "/a");
    let copy =
        json!({"call": "copy", "path": "/a", "czxid": czxid, "target": "/b", "moves": false});
    let acl = json!({"call": "acl", "path": "/a", "czxid": czxid, "aversion": 0,
        "acl": ["world:anyone:ra"]});
    let preview = json!({"call": "preview", "path": "/a", "before": czxid});
    let restore = json!({"call": "restore", "path": "/a", "before": czxid, "fingerprint": ""});
    for change in [create, edit(&mut client), delete, copy, acl, preview, restore] {
        assert_eq!(call(&console, change), 403);
    }
    let stat = client.stat("/a").unwrap();
    assert_eq!((stat.version, stat.num_children), (0, 0));
}

#[test]
fn view_only_lists_changes_without_their_values() {
    for (arguments, differences) in [(&["--view-only"][..], json!([])), (&[], json!(["-old"]))] {
        let server = Znoded::owner_only();
        let (console, mut client) = connected(&server, arguments);
        client.delete("/a").unwrap();
        let history = answer(&console, json!({"call": "history", "path": "/a", "limit": 1}));
        let deletion = &history["entries"][0];
        assert_eq!(
            (&deletion["action"], &deletion["differences"]),
            (&json!("delete"), &differences)
        );
    }
}

/// Returns the answer to a call that must succeed.
#[track_caller]
fn answer(console: &Console, call: Value) -> Value {
    let (status, response) = ask(console, call);
    assert_eq!(status, 200, "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[test]
fn a_restoration_below_a_chroot_makes_only_the_changes_of_its_preview() {
    let mut server = Znoded::owner_only();
    let mut client = WireClient::connect(&server.address());
    client.create("/team", None);
    client.create("/team/d", None);
    client.create("/team/d/a", Some(b"old"));
    client.create("/team/d/b", Some(b"old"));
    // The mistake is the first change after a restart.
    drop(client);
    server.kill();
    server.start_again();
    let mut client = WireClient::connect(&server.address());
    client.set("/team/d/a", Some(b"new"));
    client.create("/team/d/newer", Some(b"new"));
    let console = Console::start(&format!("{}/team", server.address()), &[]);
    let reads = || call(&console, json!({"call": "data", "path": "/d"})) == 200;
    wait_until("the console is connected", Duration::from_secs(60), reads);

    let history = answer(&console, json!({"call": "history", "path": "/d", "limit": 2}));
    let mistake = &history["entries"][1];
    assert_eq!((&mistake["path"], &history["hasMore"]), (&json!("/d/a"), &json!(true)));
    let preview = json!({"call": "preview", "path": "/d", "before": mistake["zxid"]});
    let restore = |seen: &Value| {
        json!({"call": "restore", "path": "/d", "before": mistake["zxid"],
            "fingerprint": seen["fingerprint"]})
    };
    let seen = answer(&console, preview.clone());
    assert_eq!(seen["skips"], json!([{"path": "/d/newer", "reason": "it is newer"}]));
    client.set("/team/d/b", Some(b"unseen"));
    assert_eq!(call(&console, restore(&seen)), 409);
    let seen = answer(&console, preview.clone());
    client.delete("/team/d/a").unwrap();
    client.create("/team/d/a", Some(b"same version"));
    client.set("/team/d/a", Some(b"same version"));
    assert_eq!(call(&console, restore(&seen)), 409);
    assert_eq!(client.data("/team/d/b").unwrap(), "unseen");

    let reverse = answer(&console, restore(&answer(&console, preview)));
    assert!(reverse.as_str().unwrap().contains(" undo /d --to 0x"), "{reverse}");
    for (name, value) in [("a", "old"), ("b", "old"), ("newer", "new")] {
        assert_eq!(client.data(&format!("/team/d/{name}")).unwrap(), value);
    }
    for (path, before) in [("d", "0x5"), ("/d", "soon"), ("/d", "0"), ("/d", "0x8000000000000000")]
    {
        let preview = json!({"call": "preview", "path": path, "before": before});
        assert_eq!(call(&console, preview), 400, "{path} {before}");
    }
}

fn a_change_fails_if_what_the_user_has_seen_is_outdated(server: &dyn Server) {
    let (console, mut client) = connected(server, &[]);
    let former = czxid(&mut client, "/a");
    let of_a_former_znode = edit(&mut client);
    client.delete("/a").unwrap();
    client.create("/a", Some(b"again"));
    assert_eq!(call(&console, of_a_former_znode), 409);
    let deletion = json!({"call": "delete", "path": "/a", "descendants": 0, "czxid": former});
    assert_eq!(call(&console, deletion), 409);
    assert_eq!(call(&console, edit(&mut client)), 200);
    assert_eq!(call(&console, edit(&mut client)), 409);
    assert_eq!(client.stat("/a").unwrap().version, 1);
    client.create("/a/b", None);
    let delete = |path, count| json!({"call": "delete", "path": path, "descendants": count});
    assert_eq!(call(&console, delete("/a", 0)), 409);
    assert_eq!(call(&console, delete("/", 100)), 400);
    assert_eq!(call(&console, delete("/zookeeper", 100)), 400);
    client.create("/zookeeper/quota/a", None);
    assert_eq!(call(&console, delete("/zookeeper/quota", 100)), 400);
    assert!(accept(&console, delete("/zookeeper/quota/a", 0)).contains("is bookkeeping"));
    assert_eq!(call(&console, delete("/a", 1)), 200);
    assert_eq!(client.stat("/a"), None);
}

fn an_acl_that_locks_the_console_out_needs_a_confirmation(server: &dyn Server) {
    let (console, mut client) = connected(server, &["--auth", "digest:ann:pw"]);
    let czxid = czxid(&mut client, "/a");
    let edit = |aversion: i32, acl: &[&str]| json!({"call": "acl", "path": "/a", "czxid": czxid, "aversion": aversion, "acl": acl});
    let set = |aversion: i32, acl: &[&str]| call(&console, edit(aversion, acl));
    let [own, mistyped] = ["ann:pw", "ann:wp"].map(|user| format!("digest:{}:ra", digest_id(user)));
    let link = "digest:znodefs;mode=120777:x:";
    assert_eq!(set(0, &["digest:ann:pw:cdrwa"]), 400);
    assert_eq!(set(0, &[]), 400);
    assert_eq!(set(0, &[&mistyped]), 428);
    assert_eq!(set(0, &["world:anyone:cdrw"]), 428);
    assert_eq!(set(0, &["world:anyone:r", &own, link]), 200);
    assert_eq!(set(0, &["world:anyone:r", &own]), 200, "repeated after a lost reply");
    assert_eq!(set(0, &["world:anyone:ra"]), 409);
    assert!(accept(&console, edit(1, &["world:anyone:r"])).contains("may lock you out"));
    assert_eq!(Acl::format_list(&client.acl("/a")), format!("world:anyone:r,{link}"));
}

fn a_subtree_is_copied_and_moved(server: &dyn Server) {
    let (console, mut client) = connected(server, &[]);
    client.create("/a/b", Some(b"below"));
    client.create_with("/a/x__lock__", Some(b"ann"), CreateMode::EphemeralSequential).unwrap();
    let impact = ask(&console, json!({"call": "impact", "path": "/a"})).1;
    assert!(
        impact.contains(r#""descendants":2"#) && impact.contains("/a, held by ann"),
        "{impact}"
    );
    let mut transfer = |path: &str, target: &str, moves: bool| {
        let czxid = czxid(&mut client, path);
        ask(
            &console,
            json!({"call": "copy", "path": path, "czxid": czxid, "target": target, "moves": moves}),
        )
    };
    assert_eq!(transfer("/a", "/copy/", false).0, 200);
    for (path, target, moves, reason) in [
        ("/a", "/moved", true, "ephemeral"),
        ("/a", "/a/c", false, "below it"),
        ("/a", "/copy", false, "already exists"),
        ("/a/b", "/a", true, "already exists"),
        ("/a", "relative", false, "must start with /"),
        ("/zookeeper/quota", "/moved", true, "cannot be deleted or moved"),
    ] {
        let (status, text) = transfer(path, target, moves);
        assert!(status == 400 && text.contains(reason), "{path} to {target}: {text}");
    }
    assert_eq!(transfer("/copy", "/new/place", true).0, 428);
    let czxid = czxid(&mut client, "/copy");
    let moving = json!({"call": "copy", "path": "/copy", "czxid": czxid, "target": "/new/place", "moves": true});
    assert_eq!(accept(&console, moving), "This also creates the missing parents: /new.");
    assert_eq!(client.children("/"), ["a", "new", "zookeeper"]);
    assert_eq!(client.children("/new/place"), ["b"]);
    assert_eq!(client.data("/new/place/b").unwrap(), "below");
}

fn a_change_of_type_or_of_a_lock_needs_consent(server: &dyn Server) {
    let (console, mut client) = connected(server, &[]);
    let create = json!({"call": "create", "parent": "/a/b", "name": "c.json", "data": "ew==",
        "kind": "persistent", "acl": ["world:anyone:cdrwa"]});
    let asked = accept(&console, create);
    for part in ["the file /a into a directory", "missing parents: /a/b.", "not valid JSON"] {
        assert!(asked.contains(part), "{asked}");
    }
    client.delete("/a/b/c.json").unwrap();
    for (version, data, part) in [(0, "bmV3", "/a/b into a file"), (1, "", "/a/b into a directory")]
    {
        let edit = json!({"call": "set", "path": "/a/b", "data": data, "version": version,
            "czxid": czxid(&mut client, "/a/b")});
        assert!(accept(&console, edit).contains(part));
    }

    client.create("/text", Some(b"{"));
    let copy = json!({"call": "copy", "path": "/text", "czxid": czxid(&mut client, "/text"),
        "target": "/text.json", "moves": false});
    assert!(accept(&console, copy).contains("not valid JSON"));

    client.create("/queue", None);
    let [holder, waiter] = [b"ann", b"bob"].map(|owner| {
        client
            .create_with("/queue/x__lock__", Some(owner), CreateMode::EphemeralSequential)
            .unwrap();
        format!("/queue/{}", client.children("/queue").pop().unwrap())
    });
    let delete = |path| json!({"call": "delete", "path": path, "descendants": 0});
    assert_eq!(call(&console, delete(waiter)), 200);
    assert_eq!(accept(&console, delete(holder)), "/queue, held by ann");
}

macro_rules! on_both_servers {
    ($($name:ident),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() { super::$name(&super::Znoded::start()); })*
        }
        mod zookeeper {
            $(#[test] fn $name() { super::$name(&super::DebianZooKeeper::start()); })*
        }
    };
}

on_both_servers![
    a_change_fails_if_what_the_user_has_seen_is_outdated,
    an_acl_that_locks_the_console_out_needs_a_confirmation,
    a_subtree_is_copied_and_moved,
    a_change_of_type_or_of_a_lock_needs_consent,
];
