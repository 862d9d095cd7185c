//! `znode locks --break`.

use std::time::Duration;

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{
    Background, DebianZooKeeper, Production, Proxy, Server, Shell, WireClient, Znoded, wait_until,
};

use super::{shell_for, start, wait_for_output};

/// Returns the kind of each ended claim.
#[track_caller]
fn break_lock(shell: &Shell, path: &str) -> String {
    shell
        .sh(&format!(
            r#"set -o pipefail; znode locks --break {path} | awk '$4 == "broken" {{ print $2 }}'"#
        ))
        .ok()
}

#[test]
fn breaking_a_flock_spares_the_file_and_the_waiters() {
    let production = start("");
    let admin = production.host("admin").shell();
    let [web1, web2] = ["web1", "web2"].map(|host| production.host(host).mount(&[]));
    web1.sh("echo data > f").ok();
    let queue = [(1, &web1, "-s"), (2, &web2, "-s"), (3, &web2, "-x"), (4, &web1, "-x")];
    let queue = queue.map(|(place, mount, mode)| {
        let script = format!("flock {mode} f -c 'echo held; sleep 3600'");
        let contender = Background::in_shell(&mount.shell(), &script);
        wait_for_output(&admin, "znode locks /f | grep -c ^/f", &format!("{place}\n"));
        contender
    });

    production.host("reader").sh("znode locks --break /f").fails("znode access");
    assert_eq!(break_lock(&admin, "/f"), "flock\nflock\n");
    queue[2].wait_for("held");
    assert_eq!(admin.sh("znode get /f; znode rm /f").ok(), "data\n");
    assert_eq!(admin.sh("znode locks /f | awk 'NR > 1 { print $4 }'").ok(), "holds\nwaits\n");
    assert_eq!(break_lock(&admin, "/f"), "flock\n");
}

#[test]
fn breaking_deletes_no_data() {
    let production = start("");
    let (admin, mount) = (production.host("admin").shell(), production.mount(&[]));
    mount
        .sh("set -e; echo data > f; cp f cache@ttl=1h; cp f member@eph; mkdir job@eph,container")
        .ok();
    admin.sh("znode locks --break /cache").ends_saying(1, &["no lock is held"]);

    let mut other = production.client();
    for mode in [CreateMode::Persistent, CreateMode::Ephemeral] {
        other.create_with("/job/result", None, mode).unwrap();
        admin.sh("znode locks --break /job").ends_saying(1, &["not broken: 'result'"]);
        other.delete("/job/result").unwrap();
    }
    assert_eq!(break_lock(&admin, "/job"), "mkdir\n");

    let holder = Background::in_shell(&mount.shell(), "flock member -c 'echo held; sleep 3600'");
    holder.wait_for("held");
    assert_eq!(break_lock(&admin, "/member"), "flock\n");
    assert_eq!(admin.sh("znode get /cache; znode get /member").ok(), "data\ndata\n");
}

#[test]
fn a_holder_that_exits_at_once_is_named_by_address_and_host() {
    let production = Production::start_with("4lw.commands.whitelist=*\n");
    let script = "exec znode lock --name '' /job sh -c 'echo held; exec sleep 3600'";
    let shell = |host| {
        production.host(host).shell().variable("ZNODE_SERVERS", production.secure_address(1))
    };
    let holder = Background::in_shell(&shell("web1"), script);
    holder.wait_for("held");
    let named = shell("admin").sh("znode locks --break /job | awk 'NR > 1 { print $7, $8 }'");
    assert_eq!(named.ok(), "127.0.0.1 web1\n");
}

fn each_kind_is_broken_and_nothing_else(server: &dyn Server, admin: &Shell) {
    admin.sh("znode locks --create-area /run").ok();
    let mount = server.mount(&[]);
    let script =
        "set -eC; mkdir run/dir plain plain/job@eph; echo x > run/dir/note; echo x > run/file
        ln -s target run/link; touch member@eph";
    mount.sh(script).ok();
    let mut client = WireClient::connect(&server.address());
    client.create_with("/service", None, CreateMode::Ephemeral).unwrap();
    let copy = client.create_with("/plain/copy__lock__", None, CreateMode::PersistentSequential);
    let remedy = format!("znode rm {}", copy.unwrap());
    for path in ["/", "/run", "/run/dir/note", "/member", "/service", "/missing"] {
        admin.sh(&format!("znode locks --break {path}")).ends_saying(1, &["no lock is held"]);
    }
    admin.sh("znode locks --break /plain").ends_saying(1, &[&remedy]);
    admin.sh(&remedy).ok();
    admin.sh("znode locks --break").fails("required");

    let mut queued =
        Background::in_shell(admin, "exec znode lock /queue sh -c 'echo held; exec sleep 3600'");
    queued.wait_for("held");
    for (path, kind) in [
        ("/run/dir", "mkdir\n"),
        ("/run/file", "file\n"),
        ("/run/link", "file\n"),
        ("/plain/job", "mkdir\n"),
        ("/queue", "queue\n"),
    ] {
        assert_eq!(break_lock(admin, path), kind, "{path}");
    }
    assert_ne!(queued.code(), 0);
    assert_eq!(admin.sh("znode locks --json /plain; znode locks --json /run").ok(), "");
    server.mount(&[]).sh("mkdir run/dir && test -e member").ok();
}

#[test]
fn each_kind_is_broken_on_a_closed_ensemble() {
    let production = start("");
    let admin = production.host("admin").shell();
    each_kind_is_broken_and_nothing_else(&production, &admin);
    production.mount(&[]).sh("mkdir timed@ttl=1h").ok();
    assert_eq!(break_lock(&admin, "/timed"), "mkdir\n");
}

#[test]
fn each_kind_is_broken_on_zookeeper() {
    let server = DebianZooKeeper::start();
    each_kind_is_broken_and_nothing_else(&server, &shell_for(&server.address()));
}

/// The lock changes hands during each of the command's round trips in turn.
#[test]
fn only_the_holder_that_is_named_loses_the_lock() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for round_trips in 2..10 {
        let path = &format!("/lock{round_trips}");
        let take = |holder: &str| {
            let acl =
                Acl::parse_list(&format!("world:anyone:cdrwa,digest:znodefs;holder={holder}:x:"));
            Request::Create(CreateRequest::new(path, None, acl.unwrap(), CreateMode::Ephemeral, 0))
        };
        client.call(&take("first")).unwrap();
        let link = Proxy::of(&server.address());
        link.delay(Duration::from_millis(40));
        let mut command = Background::in_shell(
            &shell_for(link.address()),
            &format!("exec znode locks --break {path}"),
        );
        wait_until("the command is under way", SERVICE_LIMIT, || {
            link.round_trips() >= round_trips || command.process().exit_status().is_some()
        });

        let was_broken = client.delete(path).is_err();
        client.call(&take("second")).unwrap();
        let (code, output) = (command.code(), command.process().log_text());
        assert_eq!(output.contains("first"), was_broken, "{output}");
        assert_eq!(output.contains("second"), client.stat(path).is_none(), "{output}");
        assert_eq!(code == 0, output.contains("OWNER"), "{output}");
        let is_spared = output.contains("just released") || output.contains("no lock is held");
        assert_eq!(code, i32::from(is_spared), "{output}");
    }
}
