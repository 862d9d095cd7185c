//! Errors that are detected before anything is changed, with one line each.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use znodefs_tests::{Server, Znoded, binary, free_port};

use crate::Place;

#[test]
fn mounting_twice_is_rejected() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let again = place.mount(&[&server.address()]);
    again.says_only(1, &["already a znodefs mount", &server.address(), "fusermount3 -u"]);
    place.sh("umount $MNT").ok();
}

#[test]
fn unreachable_servers_are_all_reported_in_time() {
    let place = Place::new();
    let addresses = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let ran = place.mount(&["-o", "connect-timeout=500ms", &addresses.join(",")]);
    ran.says_only(1, &[&addresses[0], &addresses[1], "refused"]);
    assert!(!place.is_mounted());
}

#[test]
fn mounting_a_missing_chroot_reports_the_command_that_creates_it() {
    let server = Znoded::start();
    let place = Place::new();
    let ran = place.mount(&[&format!("{}/not/there", server.address())]);
    ran.says_only(1, &["/not/there", &server.address(), "znode -s", "create"]);
    assert!(!place.is_mounted());
}

#[test]
fn credentials_accessible_to_other_users_are_rejected() {
    let place = Place::new();
    let file = place.directory.join("secret");
    std::fs::write(&file, "digest:alice:hunter2\n").unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
    let ran = place.mount(&["-o", "credentials=secret", "127.0.0.1:1"]);
    ran.says_only(1, &["secret", "chmod 600"]);
    assert!(!ran.output().contains("hunter2"));
}

#[test]
fn fifos_instead_of_files_do_not_block() {
    let place = Place::new();
    place.sh("mkfifo --mode=600 fifo").ok();
    let ran = place.mount(&["-o", "credentials=fifo", "127.0.0.1:1"]);
    ran.says_only(1, &["fifo", "no credentials found"]);
    place.mount(&["-o", "log=fifo", "127.0.0.1:1"]).says_only(1, &["log file", "fifo"]);
}

#[test]
fn servers_with_other_protocols_are_reported() {
    let place = Place::new();
    for (answer, reason) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "not a ZooKeeper server"),
        (b"\0\0\0\x08garbage!", "malformed"),
        (b"", "closed"),
    ] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            use std::io::{Read, Write};
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 1000]);
                let _ = stream.write_all(answer);
            }
        });
        let ran = place.mount(&["-o", "connect_timeout=1", &address]);
        ran.says_only(1, &[&address, reason]);
    }
    assert!(!place.is_mounted());
}

#[test]
fn files_inside_the_mountpoint_are_rejected() {
    let place = Place::new();
    let data = place.mountpoint.join("data").display().to_string();
    place.mount(&["--embedded", &data]).says_only(1, &[&data, "inside the mountpoint"]);
    let log = format!("log={}", place.mountpoint.join("log").display());
    place.mount(&["-o", &log, "127.0.0.1:1"]).says_only(1, &["inside the mountpoint"]);
    assert_eq!(std::fs::read_dir(&place.mountpoint).unwrap().count(), 0);
}

#[test]
fn nonempty_hides_existing_files_until_unmounted() {
    let server = Znoded::start();
    let place = Place::new();
    std::fs::write(place.mountpoint.join("below"), "").unwrap();
    place.mount(&[&server.address()]).says_only(1, &["not empty", "below", "-o nonempty"]);
    place.mount(&["-o", "nonempty", &server.address()]).ok();
    assert!(!place.sh("ls $MNT").ok().contains("below"));
    place.sh("umount $MNT").ok();
    assert_eq!(place.sh("ls $MNT").ok(), "below\n");
}

#[test]
fn usage_errors_exit_with_2_and_change_nothing() {
    let place = Place::new();
    for (arguments, part) in [
        (&["-o", "uid=nosuchuser", "127.0.0.1:1"][..], "no such user"),
        (&["-o", "gid=nosuchgroup", "127.0.0.1:1"], "no such group"),
        (&["-o", "bind", "127.0.0.1:1"], "mount --bind"),
        (&["-o", "umask=888", "127.0.0.1:1"], "octal"),
        (&["-o", "timeout=never", "127.0.0.1:1"], "expected a time"),
        (&["-o", "ro=1", "127.0.0.1:1"], "takes no value"),
        (&["-o", "alow_other", "127.0.0.1:1"], "did you mean allow_other?"),
        (&["-o", "pid=0", "127.0.0.1:1"], "id or "),
        (&["-o", "rw,bogus=7", "127.0.0.1:1"], "unknown mount option \"bogus\""),
        (&["-o", "remount,ro", "127.0.0.1:1"], "unmount it and mount it again"),
        (&["127.0.0.1:http"], "http"),
        (&["--embedded", "data", "--listen", "nowhere"], "--listen"),
        (&[], "two arguments"),
    ] {
        place.mount(arguments).says_only(2, &["znode-mount: ", part]);
    }
    assert!(!place.directory.join("data").exists());
}

#[test]
fn unusable_paths_are_named_and_nothing_stays_mounted() {
    let server = Znoded::start();
    let (place, address) = (Place::new(), server.address());
    place.sh("touch file; mkdir directory; ln -s loop loop").ok();
    for (arguments, parts) in [
        (&["--embedded", "file"][..], ["file", "not a directory"]),
        (&["--embedded", "loop"], ["loop", "symbolic links"]),
        (&["--embedded", "data", "-o", "tls_ca=file"], ["tls_ca", "--embedded"]),
        (&["--pid-file", "missing/pid", &address], ["missing/pid", "No such file"]),
        (&["--pid-file", "directory", &address], ["pid file", "Is a directory"]),
    ] {
        place.mount(arguments).says_only(1, &parts);
        assert!(!place.is_mounted(), "{arguments:?}");
    }
    let ran = place.run(Command::new(binary("znode-mount")).args([&address, "loop"]));
    ran.says_only(1, &["mountpoint", "symbolic links"]);
}

#[test]
fn the_helper_processes_reject_an_invalid_parent_pid() {
    for helper in ["znode-guard", "znode-replay"] {
        let script = format!("exec -a {helper} {} bogus $MNT", binary("znode-mount").display());
        assert_eq!(Place::new().sh(&script).code, 2, "{helper}");
    }
}
