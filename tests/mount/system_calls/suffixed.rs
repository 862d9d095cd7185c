//! Renames to names with a suffix.

use znodefs::wire::Request;
use znodefs_tests::{Mount, Proxy, Server, WireClient, Znoded, on_every_server};

/// Unlike mv(1), this does not copy after `EXDEV`.
const RENAME: &str = "rename() { python3 -c 'import os, sys; os.rename(*sys.argv[1:])' $1 $2; }";

fn name_and_data_arrive_in_one_transaction(server: &mut dyn Server) {
    let mount = server.mount(&[]);
    let mut client = WireClient::connect(&server.address());
    mount.sh("mkdir q").ok();
    for (target, znode, is_ephemeral) in [
        ("item-@seq", "item-0000000000", false),
        ("@seq", "0000000001", false),
        ("n-@eph,seq", "n-0000000002", true),
        ("web1@eph", "web1", true),
        ("web1@eph", "web1", true),
    ] {
        let value = format!("{:x}\n", client.stat("/q").unwrap().pzxid.0);
        let script = format!(
            "printf '{value}' > t; chmod 640 t; mv t q/{target}; cat q/{znode}; stat -c %a q/{znode}
            test ! -e t"
        );
        assert_eq!(mount.sh(&script).ok(), format!("{value}640\n"), "{target}");
        let (data, stat) = client.get(&format!("/q/{znode}")).unwrap();
        assert_eq!((data.unwrap(), stat.version), (value.into(), 0), "{target}");
        assert_eq!(stat.ephemeral_owner.0 != 0, is_ephemeral, "{target}");
    }
    let many = "import os
for n in range(50):
    with open('t', 'w') as file: print(n, file=file)
    os.rename('t', 'q/job-@seq')";
    let jobs = mount.sh(&format!("python3 -c \"{many}\"; cat q/job-*; echo q/*@*")).ok();
    assert_eq!(jobs, mount.sh("seq 0 49; echo 'q/*@*'").ok());
}

fn only_a_closed_regular_file_moves_and_replaces_no_foreign_one(server: &mut dyn Server) {
    let (mount, other) = (server.mount(&[]), server.mount(&[]));
    other.sh("echo theirs | tee theirs@eph plain").ok();
    mount.sh("echo 1 > t; mkdir d lock@eph,container; ln -s t link; sync -d .").ok();
    for (script, error) in [
        ("rename d x@seq", "cross-device"),
        ("rename link x@seq", "cross-device"),
        ("rename theirs x@seq", "cross-device"),
        ("exec 3>> t; rename t x@seq", "cross-device"),
        ("rename t x@pid=$$", "cross-device"),
        ("rename t x@fd", "cross-device"),
        ("rename t lock/x@seq", "cross-device"),
        ("rename t theirs@eph", "File exists"),
        ("rename t plain@eph", "File exists"),
        ("rename t t@eph", "File exists"),
    ] {
        mount.sh(&format!("{RENAME}; {script}")).fails(error);
    }
    assert_eq!(mount.sh("cat t theirs plain; echo x*").ok(), "1\ntheirs\ntheirs\nx*\n");
}

on_every_server![
    steady;
    name_and_data_arrive_in_one_transaction,
    only_a_closed_regular_file_moves_and_replaces_no_foreign_one,
];

#[test]
fn a_file_that_is_renamed_to_a_ttl_expires() {
    let server =
        Znoded::configured("extendedTypesEnabled=true\nznode.container.checkIntervalMs=100\n", "");
    let mount = server.mount(&[]);
    let script = "echo 1 > t; rename t long@ttl=1h; echo 2 > t; rename t long@ttl=1h
        echo 3 > t; rename t brief@ttl=100ms; while [ -e brief ]; do sleep 0.05; done; cat long";
    assert_eq!(mount.sh(&format!("set -e; {RENAME}; {script}")).ok(), "2\n");
}

#[test]
fn a_lost_reply_gives_one_item() {
    for has_markers in [true, false] {
        let server = Znoded::start();
        let mut client = WireClient::connect(&server.address());
        client.create("/q", None);
        client.create("/t", Some(b"job"));
        if !has_markers {
            let acl = vec![znodefs::Acl::world(znodefs::Permissions::READ)];
            client.call(&Request::SetAcl { path: "/zookeeper", acl, version: -1 }).unwrap();
        }
        let link = Proxy::cutting_after_multi(&server.address(), 1);
        let mount = Mount::of(link.address(), &[]);
        assert_eq!(mount.sh(&format!("{RENAME}; rename t q/item-@seq && cat q/*")).ok(), "job");
        assert!(link.multis() >= 1);
        assert_eq!((client.children("/q").len(), client.stat("/t")), (1, None));
    }
}
