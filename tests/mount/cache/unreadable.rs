//! A name that was missing, and then belongs to a file that the mount may not read.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use znodefs_tests::{Directory, Mount, Server, on_every_server, wait_until};

fn mount_with_credentials(server: &dyn Server, local: &Directory) -> Mount {
    let file = local.join("credentials");
    fs::write(&file, "digest:alice:secret\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    server.mount(&["-o", &format!("credentials={}", file.display())])
}

fn a_private_file_is_refused_and_not_missing(server: &mut dyn Server) {
    let local = Directory::new();
    let (owner, other) = (mount_with_credentials(server, &local), server.mount(&[]));
    other.sh("mkdir -m 777 d; touch d/removed; rm d/removed").ok();
    for name in ["d/f", "d/removed"] {
        other.sh(&format!("cat {name}")).fails("No such file");
        owner.sh(&format!("umask 077; echo secret > {name}")).ok();
        other.sh(&format!("sync -d .; cat {name}")).fails("Permission denied");
    }
    other.sh("cat d/listed").fails("No such file");
    owner.sh("umask 077; echo secret > d/listed").ok();
    let is_listed = || other.sh("ls d").ok().contains("listed");
    wait_until("it is listed", Duration::from_secs(20), is_listed);
    other.sh("cat d/listed").fails("Permission denied");
    other.sh("cat d/later").fails("No such file");
    owner.sh("umask 077; mkdir d/later").ok();
    let is_refused = || other.sh("cat d/later").output().contains("Permission denied");
    wait_until("it is refused without a sync", Duration::from_secs(30), is_refused);
}

on_every_server![steady; a_private_file_is_refused_and_not_missing];
