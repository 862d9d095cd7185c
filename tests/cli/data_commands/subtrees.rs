//! `znode export`, `import` and `acl set -R`: what they print, refuse and leave alone.

use std::time::Duration;

use znodefs::CreateMode;
use znodefs_tests::{Proxy, on_znoded, wait_until};

use crate::znode::Service;

/// Returns a script that passes these lines, between header and end, to `znode import`.
fn import(arguments: &str, lines: &str) -> String {
    format!("znode import {arguments} <<'END'\nznodefs export 1\n{lines}\nend\nEND")
}

fn an_export_is_sorted_text_without_ephemerals(service: &Service) {
    let mut client = service.client();
    client.create("/a", None);
    client.create("/a/b-c", Some(b""));
    client.create("/a/b", Some(b"one\ntwo \nthree"));
    client.create("/a/b/z", Some(b"\xff\0"));
    client.create_with("/a/alive", None, CreateMode::Ephemeral).unwrap();
    let ran = service.sh("znode acl set /a/b-c world:anyone:r; znode export /a");
    assert_eq!(ran.stderr, "znode: /a: ephemeral znodes left out: 1\n");
    assert_eq!(
        ran.ok(),
        "znodefs export 1\nznode .\nznode b\n  line one\n  line \"two \"\n  data three\n\
         znode b/z\n  base64 /wA=\nznode b-c\n  acl world:anyone:r\n  data \"\"\nend\n"
    );
    assert!(!service.sh("znode export /").ok().contains("zookeeper"));
    let chroot = "znode create /a/zookeeper >&2; znode -s $ZNODE_SERVERS/a export /";
    assert!(service.sh(chroot).ok().contains("znode zookeeper\n"));
    service.sh("znode export /a/alive").says_only(1, &["ephemeral"]);
    service.sh("znode export /missing").says_only(1, &["/missing: no such znode"]);
}

fn a_queue_continues_after_an_export_and_an_import(service: &Service) {
    let script = "set -e; znode create /a; znode create /a/plain
        for queue in full drained; do
            znode create /a/$queue; for n in 0 1 2 3 4 5; do znode create -s /a/$queue/item- x; done
        done
        for n in 0 1 2 5; do znode rm /a/full/item-000000000$n; done
        for n in 0 1 2 3 4 5; do znode rm /a/drained/item-000000000$n; done
        znode create /a/gone; znode rm /a/gone";
    service.sh(script).ok();
    assert_eq!(service.sh("znode export /a").ok().matches("counter").count(), 2);
    let script =
        "set -e; znode export /a | znode import /b; znode export /b | cmp - <(znode export /a)
        znode export /a | grep -v counter | znode import /old
        for queue in b/full b/drained old/full; do znode create -s /$queue/item-; done";
    let next = "/b/full/item-0000000006\n/b/drained/item-0000000006\n/old/full/item-0000000005\n";
    assert_eq!(service.sh(script).ok(), next);
}

fn an_incomplete_export_cannot_be_imported(service: &Service) {
    let create = "znode create -p --auth digest:ann:pw --acl world:anyone:r,auth::cdrwa /a/mine x";
    service.sh(&format!("{create}; znode create -p /b/kept")).ok();
    service.sh("znode export /a").says_only(1, &["/a/mine", "password hashes", "--no-acl"]);
    service
        .sh("znode export /a | znode import --prune /b")
        .ends_saying(1, &["line ", "incomplete"]);
    service.sh("znode export --no-acl /a | znode import /b").ok();
    assert_eq!(
        service.sh("znode ls /b; znode acl /b/mine").ok(),
        "kept\nmine\nworld:anyone:cdrwa\n"
    );
    let again = service.sh("znode --auth digest:ann:pw export /a | znode import /a");
    again.says_only(0, &["without their password hashes: 1"]);
    service.sh("znode --auth digest:ann:pw acl set /a/mine auth::cdrwa").ok();
    service.sh("znode export --no-acl /a").says_only(1, &["/a/mine: not permitted"]);
    let ran = service.sh(&import("--prune /a", "znode .\nznode mine\nznode mine/x\nznode new"));
    ran.says_only(1, &["/a/mine: cannot be read, so it is left as it is"]);
    assert_eq!(service.sh("znode ls /a").ok(), "mine\nnew\n");
}

fn an_import_that_fails_changes_nothing(service: &Service) {
    service.sh("znode create -p /a/fixed old --acl world:anyone:r").ok();
    let mut client = service.client();
    client.create_with("/a/alive", None, CreateMode::Ephemeral).unwrap();
    let large = format!("znode large\n  data {}", "x".repeat(2000));
    for (last, message) in [
        ("znode x\n  text y", "standard input: line 5: unknown keyword 'text'"),
        ("znode x/y", "line 4: the text lacks the parent (add the line 'znode x')"),
        ("znode first", "line 4: line 3 has this znode already"),
        ("znode alive", "line 4: /a/alive exists and is ephemeral"),
        ("znode x\n  acl nonsense:a:r", "line 4: /a/x: invalid ACL"),
        ("znode fixed\n  acl world:anyone:r\n  data new", "nothing was changed"),
        (
            "znode x\n  acl digest:bob:secret:r",
            "line 5: the digest entry for 'bob' has no password",
        ),
        (&large, "line 4: /a/large: request too large"),
    ] {
        let script = import("--jute-maxbuffer 2020 /a", &format!("znode .\nznode first\n{last}"));
        service.sh(&script).says_only(1, &[message]);
        assert_eq!(service.sh("znode ls /a").ok(), "alive\nfixed\n", "{last}");
    }
    service.sh(&import("/", "znode .\nznode zookeeper")).says_only(1, &["line 3", "servers"]);
    service.sh("znode import /a /no/such/file").says_only(1, &["cannot read /no/such/file"]);
}

fn a_dry_run_shows_what_an_import_changes(service: &Service) {
    service
        .sh(&import(
            "/a",
            "znode .\nznode c\n line 1\n line 2\n line 3\nznode x\nznode x/y\nznode z",
        ))
        .ok();
    let mut client = service.client();
    client.create_with("/a/z/alive", None, CreateMode::Ephemeral).unwrap();
    let text = "znode .\nznode n\nznode c\n acl world:anyone:ra\n line 1\n line two\n line 3";
    let changes = "change /a/c\n-  acl world:anyone:cdrwa\n+  acl world:anyone:ra\n\
                   -  line 2\n+  line two\ncreate /a/n\n";
    assert_eq!(service.sh(&import("--dry-run /a", text)).ok(), changes);
    let pruned = service.sh(&import("--dry-run --prune /a", text));
    assert_eq!(pruned.stderr, "znode: /a: ephemeral znodes kept: 1\n");
    assert_eq!(pruned.ok(), format!("{changes}delete /a/x\ndelete /a/x/y\n"));
    service.sh(&import("--prune /a", text)).ok();
    assert_eq!(service.sh(&import("--dry-run --prune /a", text)).ok(), "");
    let state = service.sh("znode ls /a; znode get /a/c; znode acl /a/c").ok();
    assert_eq!(state, "c\nn\nz\n1\ntwo\n3\nworld:anyone:ra\n");
    let changed = client.stat("/a/c").unwrap().mzxid;
    assert_eq!(client.stat("/a/n").unwrap().czxid, changed, "one transaction");
}

fn an_interrupted_import_continues_when_it_is_repeated(service: &Service) {
    // The importer may not read or fill the directories afterwards.
    let open = "  acl world:anyone:cdrwa\n";
    let child = |number| format!("znode d/e/{number:02}\n{open}  data {}\n", "x".repeat(300));
    let private = "  acl ip:192.0.2.1:cdrwa\n";
    let text = format!(
        "znode .\nznode d\n{private}znode d/e\n{private}{}",
        (0..20).map(child).collect::<String>()
    );
    let invalid = format!("{text}znode z\n  acl nonsense:a:r");
    let run = |text: &str| service.sh(&import("--jute-maxbuffer 1024 /a", text));
    run(&invalid).says_only(1, &["/a/z: invalid ACL", "nothing was changed"]);
    assert_eq!(service.client().stat("/a"), None);
    let proxy = Proxy::cutting_after_multi(&service.server.address(), 9);
    let arguments = format!("--servers {} --jute-maxbuffer 1024 /a", proxy.address());
    service.sh(&import(&arguments, &text)).says_only(1, &["repeat it to continue"]);
    let created = service.client().children("/a/d/e").len();
    assert!((1..20).contains(&created), "{created}");
    run(&text).ok();
    service.sh("znode ls /a/d").says_only(1, &["not permitted"]);
    assert_eq!(service.client().children("/a"), ["d"]);
    assert_eq!(service.sh("znode get /a/d/e/19 | wc -c").ok(), "300\n");
}

/// With restarts of members, any of the import's many requests may lose its reply.
fn an_import_that_is_repeated_until_it_succeeds_gives_the_exported_tree(service: &Service) {
    let directory = |number| {
        format!("znode {number:03}\n  acl world:anyone:ra\nznode {number:03}/v\n  data {number}\n")
    };
    let text = format!("znode .\n{}", (0..200).map(directory).collect::<String>());
    let script = import("--jute-maxbuffer 1024 /a", text.trim_end());
    wait_until("an import succeeds", Duration::from_secs(120), || service.sh(&script).code == 0);
    assert_eq!(service.sh("znode export /a").ok(), format!("znodefs export 1\n{text}end\n"));
}

fn a_stray_blank_replaces_no_znode(service: &Service) {
    service.sh("znode create -p /a/b x").ok();
    let created = service.client().stat("/a/b");
    service.sh(&import("--prune /a", "znode . \nznode b \t\n  data x")).ok();
    let leading = "znode .\nznode  b\n  data x";
    service.sh(&import("--prune /a", leading)).says_only(1, &["line 3", "'/a/ b' would replace"]);
    assert_eq!(service.client().stat("/a/b"), created);
    // Earlier exports do not quote such a name.
    service.sh(&import("--prune /c", leading)).ok();
    assert!(service.sh("znode export /c").ok().contains("znode \" b\"\n"));
    service.sh("znode export /c | znode import --prune /a").ok();
    assert_eq!(service.client().children("/a"), [" b"]);
}

#[test]
fn many_znodes_are_imported_with_the_scheme_auth() {
    let server = znodefs_tests::Znoded::start();
    let text =
        r"echo znodefs export 1; echo znode .; seq 3000 | sed 's/.*/znode &\nacl auth::cdrwa/'";
    let import = "znode --auth digest:$(seq -s '' 200):pw import /a";
    Service::of(&server).sh(&format!("{{ {text}; echo end; }} | {import}")).ok();
    let service = Service::of(&server);
    assert_eq!(service.client().children("/a").len(), 3000);
    let txn =
        "seq -f 'create --acl auth::r /%g' 3000 | znode --auth digest:$(seq -s '' 200):pw txn";
    service.sh(txn).says_only(1, &["too large", "split it"]);
}

#[test]
fn acls_are_compared_as_the_servers_store_them() {
    let server = znodefs_tests::Znoded::start();
    let service = Service::of(&server);
    let text = "znode .\n acl world:anyone:ra\n acl auth::cdrwa\n\
                znode masked\n acl auth::r\n acl world:anyone:r\n\
                znode twice\n acl world:anyone:r\n acl world:anyone:r";
    let run = |options: &str| service.sh(&import(&format!("{options} /a"), text)).ok();
    run("--auth digest:ann:pw --auth digest:bob:pw");
    assert_eq!(run("--dry-run --auth digest:ann:pw --auth digest:bob:pw"), "");
    for other in ["--auth digest:ann:pw", "--auth digest:ann:new --auth digest:bob:pw", ""] {
        assert!(run(&format!("--dry-run {other}")).starts_with("change /a\n"), "{other}");
    }
}

fn a_subtree_whose_top_must_stay_is_not_emptied(service: &Service) {
    service.sh("znode create -p /a/b/c; znode acl set /a world:anyone:r").ok();
    service.sh("znode quota set /a --count 9").ok();
    service.sh("znode rm -r /a/b").says_only(1, &["/a/b: not permitted"]);
    service.sh("znode rm -r /zookeeper/quota").says_only(1, &["reserved"]);
    assert_eq!(service.sh("znode ls /a/b; znode ls /zookeeper/quota").ok(), "c\na\n");
}

fn progress_is_shown_only_on_a_terminal(service: &Service) {
    let text = "{ echo znodefs export 1; echo znode .; seq -f znode\\ %g 1200; echo end; }";
    let on_terminal =
        |command: &str| service.sh(&format!("script -qec '{command}' /dev/null")).ok();
    assert!(on_terminal(&format!("{text} | znode import /a")).contains("1000 znodes changed"));
    assert!(on_terminal("znode export /a > /dev/null").contains("1000 znodes exported"));
    assert_eq!(
        service.sh("znode export /a | znode import /b; znode ls /b | wc -l").output(),
        "1200\n"
    );
}

fn an_acl_is_set_on_a_whole_subtree(service: &Service) {
    let link = "digest:znodefs;mode=120777:x:";
    let script = format!(
        "znode create -p /a/b/link target --acl 'world:anyone:cdrwa,{link}' &&
        znode create -p /a/b/fixed --acl world:anyone:rc && znode create /a/b/fixed/below &&
        znode create /ab"
    );
    service.sh(&script).ok();
    let ann = "znode --auth digest:ann:pw";
    service
        .sh(&format!("{ann} acl set -R /a auth::ra"))
        .says_only(1, &["/a/b/fixed: not permitted"]);
    let own = format!("digest:{}:ra\n", znodefs::acl::digest_id("ann:pw"));
    let acl = |path: &str| service.sh(&format!("{ann} acl {path}")).ok();
    assert_eq!([acl("/a"), acl("/a/b"), acl("/a/b/fixed/below")], [&*own; 3]);
    assert_eq!(acl("/a/b/link"), format!("{own}{link}\n"));
    assert_eq!(acl("/ab"), "world:anyone:cdrwa\n");
    service.sh(&format!("{ann} acl set -R / world:anyone:ra")).says_only(1, &["/a/b/fixed"]);
    assert_eq!([acl("/ab"), acl("/zookeeper")], ["world:anyone:ra\n", "world:anyone:cdrwa\n"]);
    service.sh("znode acl set -R /missing world:anyone:r").says_only(1, &["no such znode"]);
}

on_znoded![|server| &super::Service::of(server);
    an_export_is_sorted_text_without_ephemerals,
    a_queue_continues_after_an_export_and_an_import,
    an_incomplete_export_cannot_be_imported,
    an_import_that_fails_changes_nothing,
    a_dry_run_shows_what_an_import_changes,
    an_interrupted_import_continues_when_it_is_repeated,
    an_import_that_is_repeated_until_it_succeeds_gives_the_exported_tree,
    a_stray_blank_replaces_no_znode,
    a_subtree_whose_top_must_stay_is_not_emptied,
    progress_is_shown_only_on_a_terminal,
    an_acl_is_set_on_a_whole_subtree,
];
