//! A mount that starts while another client of its address has used up `maxWatchesPerAddress`.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs_tests::{
    Directory, Mount, Proxy, Server, Shell, WireClient, Znoded, binary, wait_until,
};

use crate::LIMIT;

const REASON: &str = "this address has reached maxWatchesPerAddress";

/// Returns a server, and the client that has all watches.
fn exhausted() -> (Znoded, WireClient) {
    let server = Znoded::configured("maxWatchesPerAddress=5", "");
    let mut client = WireClient::connect(&server.address());
    for number in 0..5 {
        let path = format!("/{number}");
        client.create(&path, None);
        client.call(&Request::Exists { path: &path, watch: true }).unwrap();
    }
    (server, client)
}

fn status(mount: &Mount, name: &str) -> String {
    fs::read_to_string(mount.join("@status").join(name)).unwrap()
}

#[test]
fn the_mount_serves_and_names_the_limit_also_after_a_take_over() {
    let (server, mut client) = exhausted();
    let mut mount = Mount::of(&server.address(), &[]);
    assert_eq!(mount.sh("echo x > f; cat f").ok(), "x\n");
    let log = mount.process().log_text();
    assert!(!log.contains("do not support"), "{log}");
    for text in [log, status(&mount, "problems"), status(&mount, "events")] {
        assert!(text.contains(REASON) && text.contains("mount again"), "{text}");
    }

    mount.take_over(&[&server.address()]);
    wait_until("the limit is named", LIMIT, || status(&mount, "problems").contains(REASON));

    (0..5).for_each(|number| client.delete(&format!("/{number}")).unwrap());
    mount.take_over(&[&server.address()]);
    let is_named = || status(&mount, "problems").contains("started without its watch");
    wait_until("the missing watch is named", LIMIT, is_named);
    let again = Mount::of(&server.address(), &[]);
    assert_eq!([status(&again, "problems"), status(&again, "events")], ["", "all\n"]);
}

#[test]
fn stale_is_refused_with_the_limit_as_the_reason() {
    let ((server, _client), directory) = (exhausted(), Directory::new());
    let mount = Mount::of(&server.address(), &[]);
    let vacant = directory.subdirectory("mnt");
    for (flags, mountpoint) in [(&["-f"][..], &*vacant), (&["-f", "--take-over"], &*mount)] {
        let mut command = Command::new(binary("znode-mount"));
        command.args(flags).args(["-o", "stale=1h", &server.address()]).arg(mountpoint);
        let error = Shell::new(&directory).run(&mut command).fails(REASON);
        assert!(!error.contains("3.6"), "{error}");
    }
}

#[test]
fn an_early_mount_ends_with_the_limit_as_the_reason() {
    let (server, mut client) = exhausted();
    let proxy = Proxy::of(&server.address());
    proxy.cut();
    let mut mount = Mount::of(proxy.address(), &["-o", "early"]);

    proxy.mend();
    assert!(!mount.process().wait(LIMIT).expect("the mount ends").success());
    let log = mount.process().log_text();
    assert!(log.contains("option early requires a watch") && log.contains(REASON), "{log}");

    client.delete("/0").unwrap();
    mount.restart(Signal::SIGTERM, &["-o", "early", proxy.address()]);
    assert_eq!(mount.sh("ls -d 1; cat @status/events").ok(), "1\nall\n");
}
