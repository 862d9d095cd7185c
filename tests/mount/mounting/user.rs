//! Mounting as an ordinary user through fusermount3. The device is accessible to all users in a
//! separate mount namespace, whatever the machine's settings.

use znodefs_tests::ports::free_range;
use znodefs_tests::{LastRelease, Ran, Server, Znoded, binary};

use crate::Place;

/// Runs `script` as nobody in a new mount namespace, with the programs in its path.
pub(crate) fn as_nobody(place: &Place, script: &str) -> Ran {
    as_nobody_after(place, "", script)
}

/// Like [`as_nobody`], after root has run `preparation` in that namespace.
fn as_nobody_after(place: &Place, preparation: &str, script: &str) -> Ran {
    let setup = r#"
        chmod 755 . && mkdir -p bin
        for program in znode znoded znode-mount; do
            touch bin/$program && mount --bind "${BINARY%/*}/$program" bin/$program
        done
        if [ "$(stat --format=%a /dev/fuse)" != 666 ]; then
            # Device files do not work in a /tmp mounted with nodev.
            mkdir -p dev && mount -t tmpfs dev dev
            mknod -m 666 dev/fuse c 10 229
            mount --bind dev/fuse /dev/fuse
        fi
        mount -t tmpfs shm /dev/shm
        chown 65534 "$MNT"
        eval "$PREPARATION"
        exec setpriv --reuid=65534 --regid=65534 --clear-groups \
            env PATH="$PWD/bin:/usr/bin:/bin" bash -c "$SCRIPT"
    "#;
    let line = format!(
        "PREPARATION={} SCRIPT={} exec unshare --mount --propagation private bash -ec {}",
        quoted(preparation),
        quoted(script),
        quoted(setup)
    );
    place.sh(&format!("BINARY={} ; export BINARY; {line}", binary("znode-mount").display()))
}

/// Creates `run` for the user's PID file.
fn create_run_directory(place: &Place) {
    std::os::unix::fs::chown(place.directory.subdirectory("run"), Some(65534), None).unwrap();
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Waits until the mount has disappeared in the namespace.
const GONE: &str = r#"for _ in $(seq 500); do grep -q " $MNT " /proc/mounts || break; sleep 0.01; done
    ! grep " $MNT " /proc/mounts"#;

#[test]
fn a_user_mounts_works_and_unmounts() {
    let server = Znoded::start();
    let place = Place::new();
    let address = server.address();
    let script = format!(
        r#"set -e
        znode-mount {address},{address} $MNT
        grep " $MNT " /proc/mounts
        echo x > $MNT/f; cat $MNT/f
        fusermount3 -u $MNT
        {GONE}"#
    );
    let text = as_nobody(&place, &script).ok();
    assert!(text.contains(&format!("{address},{address} ")), "{text}");
    assert!(text.contains("fuse.znodefs") && text.contains("user_id=65534"), "{text}");
    assert!(text.ends_with("x\n"), "{text}");
}

#[test]
fn a_user_runs_the_demo_and_interrupts_it() {
    let place = Place::new();
    // With job control the demo has its own process group and gets SIGINT, as in a terminal.
    let script = format!(
        r#"set -em
        cd $MNT
        trap 'kill $! 2>/dev/null || true' EXIT
        znode demo --port {} "my demo" > output &
        until grep --quiet Ctrl-C output; do kill -0 $!; sleep 0.05; done
        (. "my demo/env"; echo hello > a/greeting; sync -d b; cat b/greeting)
        kill -KILL $(cat "my demo/a.pid")
        while [ -e "my demo/a.pid" ]; do sleep 0.05; done
        kill -INT -- -$!
        wait $!
        rm -r "my demo""#,
        free_range(9)
    );
    assert_eq!(as_nobody(&place, &script).ok(), "hello\n");
}

#[test]
fn a_users_killed_mount_fails_until_it_is_mounted_again() {
    let server = Znoded::start();
    let place = Place::new();
    let address = server.address();
    let script = format!(
        r#"set -e
        znode-mount --pid-file run/pid {address} $MNT || exit 9
        kill -9 $(cat run/pid)
        while ls $MNT 2>/dev/null; do sleep 0.01; done
        mkdir $MNT/lock 2>&1 | grep -q 'not connected'
        znode-mount {address} $MNT
        mkdir $MNT/lock
        fusermount3 -u $MNT
        {GONE}
        rmdir $MNT/lock 2>&1 | grep 'No such file'"#
    );
    create_run_directory(&place);
    as_nobody(&place, &script).ok();
}

#[test]
fn options_forbidden_by_fusermount3_are_rejected_early() {
    let place = Place::new();
    let fuse_conf = std::fs::read_to_string("/etc/fuse.conf").unwrap_or_default();
    if !fuse_conf.lines().any(|line| line.trim() == "user_allow_other") {
        let ran = as_nobody(&place, "znode-mount -o allow_other 127.0.0.1:1 $MNT");
        ran.says_only(1, &["allow_other", "user_allow_other", "/etc/fuse.conf"]);
    }
    let ran = as_nobody(&place, "znode-mount 127.0.0.1:1 /usr/share");
    ran.says_only(1, &["/usr/share", "not writable"]);
    let ran = as_nobody(&place, "znode-mount --embedded /usr/share $MNT");
    ran.says_only(1, &["/usr/share", "read and write"]);
}

#[test]
fn a_closed_device_and_a_failing_fusermount3_are_explained() {
    let server = Znoded::start();
    let mount = format!("znode-mount {} $MNT", server.address());
    let closed = "mkdir closed; mount -t tmpfs closed closed
                  mknod -m 600 closed/fuse c 10 229; mount --bind closed/fuse /dev/fuse";
    let without_setuid =
        "install /usr/bin/fusermount3 .; mount --bind fusermount3 /usr/bin/fusermount3";
    for (preparation, message) in
        [(closed, "chmod 666 /dev/fuse"), (without_setuid, "Operation not permitted")]
    {
        as_nobody_after(&Place::new(), preparation, &mount).fails(message);
    }
}

#[test]
fn a_user_shares_a_mount_if_fuse_conf_allows_it() {
    let server = Znoded::start();
    let allow = "echo user_allow_other > conf; mount --bind conf /etc/fuse.conf";
    let script = format!(
        r#"set -e
        znode-mount -o allow_root {} $MNT > /dev/null
        grep " $MNT " /proc/mounts | grep -o allow_other
        fusermount3 -u $MNT
        {GONE}"#,
        server.address()
    );
    assert_eq!(as_nobody_after(&Place::new(), allow, &script).ok(), "allow_other\n");
}

#[test]
fn a_users_mount_takes_names_and_noexec_and_stops_while_it_is_busy() {
    let server = Znoded::start();
    let place = Place::new();
    create_run_directory(&place);
    let script = format!(
        r#"set -e
        znode-mount -o noexec,uid=root,gid=root --pid-file run/pid {} $MNT > /dev/null
        grep " $MNT " /proc/mounts | grep -o noexec
        stat --format=%u:%g $MNT
        exec 3< $MNT
        kill $(< run/pid)
        while [ -e run/pid ]; do sleep 0.01; done
        {GONE}"#,
        server.address()
    );
    assert_eq!(as_nobody(&place, &script).ok(), "noexec\n0:0\n");
}

/// Takes a lock on a mount of `first`, and checks that its holder is fenced after `steps`.
fn the_fence_outlasts(place: &Place, first: &str, steps: &str) {
    let server = Znoded::start();
    create_run_directory(place);
    let script = format!(
        r#"set -e
        start() {{ "$@" --pid-file run/pid {} $MNT > /dev/null; }}
        stop() {{ kill $(< run/pid); while [ -e run/pid ]; do sleep 0.01; done; }}
        log_out() {{ rm -r /dev/shm/znodefs-fences-65534; }}
        start {first}
        trap stop EXIT
        mkdir $MNT/lock@pid=$$
        {steps}
        echo x > $MNT/f || echo fenced
        mkdir $MNT/lock@pid=$$; rmdir $MNT/lock@pid=$$
        stop; start znode-mount
        echo free | tee $MNT/f"#,
        server.address()
    );
    assert_eq!(as_nobody(place, &script).ok(), "fenced\nfree\n", "{first}; {steps}");
}

#[test]
fn fences_outlast_a_logout() {
    the_fence_outlasts(&Place::new(), "znode-mount", "log_out; stop; start znode-mount");
}

#[test]
fn fences_are_shared_with_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let place = Place::new();
    std::fs::copy(release.binary("znode-mount"), place.directory.join("old")).unwrap();
    for (first, steps) in [
        ("./old", "stop; start znode-mount; log_out; stop; start znode-mount"),
        ("znode-mount", "stop; start ./old; stop; start znode-mount"),
    ] {
        the_fence_outlasts(&place, first, steps);
    }
}

#[test]
fn a_lock_works_while_proc_hides_the_ancestors_of_its_holder() {
    let server = Znoded::start();
    let script = format!(
        r#"set -e
        znode-mount {} $MNT > /dev/null
        bash -c 'mkdir $MNT/lock@pid=$$ && echo held > $MNT/f'
        while [ -e $MNT/lock ]; do sleep 0.01; done
        cat $MNT/f
        fusermount3 -uz $MNT"#,
        server.address()
    );
    let hide = "mount -t proc -o hidepid=2 proc /proc";
    assert_eq!(as_nobody_after(&Place::new(), hide, &script).ok(), "held\n");
}

#[test]
fn a_missing_fusermount3_or_fuse_conf_is_named() {
    for (preparation, message) in [
        ("mount --bind /dev/null /usr/bin/fusermount3", "install the package fuse3"),
        ("mount -t tmpfs etc /etc", "requires the line user_allow_other"),
    ] {
        let mount = "znode-mount -o allow_other 127.0.0.1:1 $MNT";
        as_nobody_after(&Place::new(), preparation, mount).fails(message);
    }
}
