//! Take-overs that are refused or fail. The mount goes on.

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use znodefs_tests::{
    Background, DebianZooKeeper, Directory, Feature, LastRelease, Mount, Production, Proxy, Ran,
    Server, Shell, WireClient, Znoded, binary, free_port, wait_until,
};

use super::read;
use crate::user::as_nobody;
use crate::{LIMIT, Place, processes, send, wait_until_ended};

fn attempt(mount: &Mount, arguments: &[&str]) -> Ran {
    let mut command = Command::new(binary("znode-mount"));
    Shell::new(Path::new("/")).run(command.arg("--take-over").args(arguments).arg(&**mount))
}

#[test]
fn what_the_kernel_or_the_tree_fixes_is_refused() {
    // Epochs are derived from the clock, so the order of the starts matters.
    let behind = Znoded::start();
    let server = Znoded::start();
    let source = server.address();
    let mut mount = Mount::of(&source, &[]);
    mount.sh("mkdir d member@eph").ok();
    let session = read(&mount, "@status/session");
    let ahead = Znoded::start();
    let mut client = WireClient::connect(&ahead.address());
    (0..100).for_each(|number| client.create(&format!("/{number}"), None));
    let data = Directory::new();
    let nobody = format!("127.0.0.1:{}", free_port());
    let cases: [(&[&str], &str); 10] = [
        (&[&format!("{source}/d")], "the mount has the chroot \"/\", not the chroot \"/d\""),
        (&["-o", "allow_other", &source], "not allow_other"),
        (&["-o", "allow_root", &source], "not allow_root"),
        (&["-o", "noexec", &source], "not noexec"),
        (&["-o", "subtype=other", &source], "subtype \"other\""),
        (&["-o", "fsname=other", &source], "fsname"),
        (&["-o", "connect_timeout=1", &nobody], &nobody),
        (&["--embedded", data.to_str().unwrap()], "--embedded"),
        (&[&behind.address()], "another ensemble"),
        (&[&ahead.address()], "another ensemble"),
    ];
    for (arguments, reason) in cases {
        attempt(&mount, arguments).says_only(1, &["cannot take over", reason]);
    }
    assert_eq!(mount.process().exit_status(), None);
    assert_eq!(mount.sh("echo x > f; rmdir member@eph; cat @status/session").ok(), session);
    let (embedded, address) = Mount::embedded(&data, &[]);
    attempt(&embedded, &[&address]).says_only(1, &["embedded replica"]);
}

#[test]
fn a_mount_that_cannot_come_to_rest_goes_on() {
    if !Feature::WaitChannel.is_available() {
        return;
    }
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let mount = Mount::of(proxy.address(), &["-o", "timeout=40"]);
    proxy.cut();
    wait_until("the outage is noticed", LIMIT, || read(&mount, "@status/state") == "suspended\n");
    let script = format!("exec mkdir {}/once", mount.display());
    let mut waiting = Background::start(Path::new("/"), &script);
    let channel = format!("/proc/{}/wchan", waiting.process().pid());
    let is_waiting = || std::fs::read_to_string(&channel).unwrap().contains("request_wait");
    wait_until("the call waits", LIMIT, is_waiting);
    let ran = attempt(&mount, &["-o", "connect_timeout=1", proxy.address()]);
    ran.says_only(1, &["did not come to rest"]);
    proxy.mend();
    assert_eq!(waiting.code(), 0);
}

#[test]
fn a_stopped_predecessor_is_named_and_goes_on_later() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &["-o", "timeout=40"]);
    mount.sh("mkdir member@eph").ok();
    let pid = Pid::from_raw(mount.process().pid() as i32);
    send(pid, Signal::SIGSTOP);
    let ran = attempt(&mount, &[&server.address()]);
    send(pid, Signal::SIGCONT);
    ran.says_only(1, &["does not answer", &format!("kill -CONT {pid}")]);
    mount.sh("rmdir member@eph").ok();
    assert_eq!(mount.process().exit_status(), None);
}

#[test]
fn a_successor_that_hangs_is_given_up() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &["-o", "timeout=6"]);
    mount.sh("mkdir member@eph").ok();
    // It stops after it has loaded the state, while the mount waits for it.
    let script = format!(
        "exec strace -o /dev/null -e inject=dup3:signal=STOP {} -f --take-over {} {}",
        binary("znode-mount").display(),
        server.address(),
        mount.display()
    );
    let mut tracer = Background::start(Path::new("/"), &script);
    wait_until("it is given up", LIMIT, || mount.process().log_text().contains("take-over failed"));
    mount.sh("echo x > f").ok();
    let own = Pid::from_raw(mount.process().pid() as i32);
    let successors = processes("znode-mount", &mount).into_iter().filter(|pid| *pid != own);
    successors.for_each(|successor| send(successor, Signal::SIGCONT));
    assert_eq!(tracer.code(), 1);
    assert_eq!(mount.sh("rmdir member@eph; cat f").ok(), "x\n");
}

#[test]
fn only_the_owner_and_root_can_take_over() {
    let server = Znoded::start();
    let address = server.address();
    let place = Place::new();
    let run = place.directory.subdirectory("run");
    std::os::unix::fs::chown(&run, Some(65534), None).unwrap();
    let take_over = format!("znode-mount --take-over --pid-file run/pid {address} $MNT");
    let script = format!(
        r#"set -e
        {take_over} > /dev/null
        mkdir $MNT/member@eph
        {take_over} > /dev/null
        cat run/pid"#
    );
    let pid = as_nobody(&place, &script).ok();
    let inside =
        format!("nsenter --target {} --mount --wdns=$PWD env PATH=$PWD/bin:$PATH", pid.trim());
    let stranger = format!(
        "{inside} setpriv --reuid=7 --regid=7 --clear-groups znode-mount --take-over {address} $MNT"
    );
    let refused = place.sh(&stranger);
    let roots_file =
        place.sh(&format!("{inside} znode-mount --take-over --pid-file pid {address} $MNT"));
    let by_root = place.sh(&format!(
        "{inside} sh -ec '{take_over}
        setpriv --reuid=65534 --regid=65534 --clear-groups sh -ec \"
            cat $MNT/@status/events; stat --format %u $MNT/member; fusermount3 -u -z $MNT\"'"
    ));
    refused.says_only(1, &["only the mount's owner and root"]);
    roots_file.says_only(1, &["cannot write pid file", "user 65534", "Permission denied"]);
    assert!(by_root.ok().ends_with("all\n65534\n"));
    wait_until_ended("znode-mount", &place.mountpoint);
}

/// Writes a file with Alice's password, and returns the mount option for it.
fn password(directory: &Directory, password: &str) -> String {
    Shell::new(directory).sh(&format!("umask 077; echo digest:alice:{password} > {password}")).ok();
    format!("-ocredentials={}", directory.join(password).display())
}

fn set_root_acl(mount: &Mount, acl: &str) {
    mount.sh(&format!("setfattr -n user.znode.acl -v {acl} .")).ok();
}

fn a_mistyped_password_is_refused(server: &dyn Server) {
    let source = server.address();
    let directory = Directory::new();
    let [right, wrong] = ["right", "wrong"].map(|text| password(&directory, text));
    let mut mount = Mount::of(&source, &[&right]);
    set_root_acl(&mount, "auth::cdrwa");
    mount.sh("mkdir lock@eph").ok();
    attempt(&mount, &[&wrong, &source]).says_only(1, &["cannot read the root znode"]);
    attempt(&mount, &[&source]).says_only(1, &["cannot read the root znode"]);
    set_root_acl(&mount, "auth::cdrwa,world:anyone:r");
    attempt(&mount, &[&wrong, &source]).says_only(1, &["may not delete \"/lock\""]);
    // Another identity that may release the lock is welcome.
    set_root_acl(&mount, "world:anyone:cdrwa");
    mount.take_over(&[&wrong, &source]);
    assert!(WireClient::connect(&source).children("/").contains(&"lock".into()));
}

#[test]
fn a_mistyped_password_is_refused_on_znoded() {
    a_mistyped_password_is_refused(&Znoded::start());
}

#[test]
fn a_mistyped_password_is_refused_on_zookeeper() {
    a_mistyped_password_is_refused(&DebianZooKeeper::start());
}

#[test]
fn a_mistyped_password_is_refused_in_an_upgrade() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let directory = Directory::new();
    let mount = release.mount(&server.address(), &[&password(&directory, "right")]);
    set_root_acl(&mount, "auth::cdrwa");
    let ran = attempt(&mount, &[&password(&directory, "wrong"), &server.address()]);
    ran.says_only(1, &["cannot read the root znode"]);
    mount.sh("echo x > f").ok();
}

#[test]
fn a_password_cannot_change_during_an_outage() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let directory = Directory::new();
    let [right, wrong] = ["right", "wrong"].map(|text| password(&directory, text));
    let mut mount = Mount::of(proxy.address(), &[&right, "-o", "timeout=40"]);
    proxy.cut();
    wait_until("the outage is noticed", LIMIT, || read(&mount, "@status/state") == "suspended\n");
    attempt(&mount, &[&wrong, proxy.address()]).says_only(1, &["no server can check them"]);
    mount.take_over(&[&right, proxy.address()]);
    proxy.mend();
    mount.sh("echo x > f").ok();
}

#[test]
fn a_bind_mount_is_refused_with_the_mountpoint() {
    let server = Znoded::start();
    let source = server.address();
    let mut mount = Mount::of(&source, &[]);
    mount.sh("mkdir d").ok();
    for bound in ["d", "."] {
        let place = Place::new();
        place.sh(&format!("mount --bind {} $MNT", mount.join(bound).display())).ok();
        let advice = format!("--take-over with the mountpoint {})", mount.display());
        place.mount(&["--take-over", &source]).says_only(1, &["bind mount", &advice]);
        mount.take_over(&[&source]);
        place.sh("echo x > $MNT/f && umount --lazy $MNT").ok();
    }
}

#[test]
fn a_pid_file_that_cannot_be_written_is_refused() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let directory = Directory::new();
    let ran = attempt(&mount, &["--pid-file", directory.to_str().unwrap(), &server.address()]);
    ran.says_only(1, &["cannot write pid file", "Is a directory"]);
    assert_eq!(mount.process().exit_status(), None);
}

#[test]
fn the_slower_of_two_take_overs_says_why_it_fails() {
    check_two_take_overs(&Znoded::start().address(), "rw");
}

#[test]
fn the_slower_of_two_take_overs_in_production_says_why_it_fails() {
    let production = Production::start();
    check_two_take_overs(&production.secure_address(1), &production.host("web1").mount_options());
}

fn check_two_take_overs(server: &str, options: &str) {
    let place = Place::new();
    // At first nothing is mounted.
    for reason in ["is already a znodefs mount", "another take-over came first"] {
        let proxy = Proxy::beside(server);
        proxy.cut();
        let script = format!(
            "exec {} -fv --take-over -o {options},connect_timeout=60 {} {}",
            binary("znode-mount").display(),
            proxy.address(),
            place.mountpoint.display()
        );
        let mut slower = Background::start(Path::new("/"), &script);
        wait_until("it waits", LIMIT, || slower.process().log_text().contains("disconnected"));
        place.mount(&["--take-over", "-o", options, server]).ok();
        proxy.mend();
        assert_eq!(slower.code(), 1);
        let said = slower.process().log_text();
        assert!(said.contains(reason), "{said}");
    }
    place.sh("echo x > $MNT/f && umount --lazy $MNT").ok();
    assert!(!place.is_mounted());
    wait_until_ended("znode-mount", &place.mountpoint);
}

#[test]
fn a_bind_mount_that_has_outlived_the_mountpoint_is_refused() {
    let (server, place) = (Znoded::start(), Place::new());
    let mount = server.mount(&[]);
    let whole = mount.display();
    place.sh(&format!("mkdir {whole}/d; mount --bind {whole}/d $MNT; umount --lazy {whole}")).ok();
    place.mount(&["--take-over", &server.address()]).fails("bind mount of a subdirectory");
    place.sh("echo x > $MNT/f && umount --lazy $MNT").ok();
}
