//! The port of an embedded replica is as private as its mount, unless `--listen` is given.

use znodefs_tests::{Feature, Ran, binary};

use crate::{Place, wait_until_ended};

pub fn address_in(announcement: &str) -> String {
    announcement.split_whitespace().nth(1).expect("an address").to_string()
}

/// Mounts an embedded replica, and returns the result of `znode get /f` for each of three users.
fn answers(listen: &[&str]) -> (String, [Ran; 3]) {
    let place = Place::new();
    let data = place.directory.join("data").display().to_string();
    let text = place.mount(&[&["--embedded", &data], listen].concat()).ok();
    let address = address_in(&text);
    place.sh("echo secret > $MNT/f").ok();
    let answers = [0, 65534, 1001].map(|user| {
        place.sh(&format!(
            "cd /; exec timeout 20 setpriv --reuid={user} --regid={user} --clear-groups \
             {} -s {address} get /f",
            binary("znode").display()
        ))
    });
    place.sh("umount $MNT").ok();
    wait_until_ended("znode-mount", &place.mountpoint);
    (text, answers)
}

#[test]
fn other_users_cannot_bypass_the_mount_through_its_port() {
    let (said, [owner, nobody, other]) = answers(&[]);
    assert!(said.contains("for you and root only"), "{said}");
    assert_eq!(owner.ok(), "secret\n");
    for stranger in [nobody, other] {
        assert_ne!(stranger.code, 0, "{stranger:#?}");
        assert!(!stranger.output().contains("secret"), "{stranger:#?}");
    }
}

#[test]
fn listen_opens_the_port_to_everyone() {
    let (said, answers) = answers(&["--listen", "127.0.0.1:0"]);
    assert!(!said.contains("only"), "{said}");
    for answer in answers {
        assert_eq!(answer.ok(), "secret\n");
    }
}

#[test]
fn two_embedded_replicas_get_different_ports() {
    let places = [Place::new(), Place::new()];
    let [first, second] =
        places.each_ref().map(|place| address_in(&place.mount(&["--embedded", "data"]).ok()));
    assert_ne!(first, second);
}

#[test]
fn a_replica_that_listens_on_all_addresses_is_reached_through_loopback() {
    if !Feature::NetworkNamespaces.is_available() || !Feature::Ipv6.is_available() {
        return;
    }
    for (listen, loopback) in [("0.0.0.0:2181", "127.0.0.1:2181"), ("[::]:2181", "[::1]:2181")] {
        let text = Place::new().sh(&format!(
            "unshare --net sh -fc 'ip link set lo up; {} --embedded data --listen {listen} $MNT'",
            binary("znode-mount").display()
        ));
        assert_eq!(address_in(&text.ok()), loopback);
    }
}
