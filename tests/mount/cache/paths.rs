//! Remote changes and outages leave working directories and the mounts inside a mount alone, and
//! names that were removed are not used.

use std::fs;

use znodefs_tests::{
    Background, Directory, Feature, Mount, Proxy, Server, Shell, Znoded, wait_until,
};

use crate::LIMIT;

/// Works in `$HERE/locks`, with a tmpfs inside the mount and its file bound to `$BOUND`, until `stop`
/// exists.
const WORKER: &str = r#"set -e
    trap 'umount --quiet --lazy $BOUND $HERE/d/sub' EXIT
    mount -t tmpfs t $HERE/d/sub
    echo kept > $HERE/d/sub/f
    test -e $BOUND || touch $BOUND
    mount --bind $HERE/d/sub/f $BOUND
    /usr/bin/python3 -c '
import os, time
here, flags = os.environ["HERE"], os.getcwd()
os.chdir(here + "/locks")
open(flags + "/ready", "w").close()
while not os.path.exists(flags + "/stop"):
    os.listdir(".")
    os.stat("../d/sub/f")
    os.path.exists(here + "/locks/absent")
    for _ in range(10):
        os.getcwd()
        time.sleep(0.0001)'
    cat $HERE/d/sub/f $BOUND"#;

/// Runs the [`WORKER`] on one mount while `disturb` uses its proxy and another mount. `bound` is a
/// path within the mount.
fn assert_undisturbed(bound: &str, disturb: impl FnOnce(&Mount, &Proxy, &Mount)) {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let here = Mount::of(proxy.address(), &["-o", "timeout=60"]);
    let there = Mount::of(&server.address(), &[]);
    here.sh("mkdir -p locks d/sub; echo 0 > d/bound").ok();
    let flags = Directory::new();
    let shell = Shell::new(&flags).variable("HERE", here.display());
    let shell = shell.variable("BOUND", here.join(bound).display()).time_limit(4 * LIMIT);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| shell.sh(WORKER));
        let is_ready = || flags.join("ready").exists() || worker.is_finished();
        wait_until("the worker is ready", LIMIT, is_ready);
        disturb(&here, &proxy, &there);
        there.sh("touch locks/last").ok();
        wait_until("all changes have arrived", LIMIT, || here.join("locks/last").exists());
        fs::write(flags.join("stop"), "").unwrap();
        assert_eq!(worker.join().unwrap().ok(), "kept\nkept\n");
    });
}

#[test]
fn working_directories_and_inner_mounts_survive_remote_changes() {
    assert_undisturbed("d/bound", |_, _, there| {
        for round in 0..20 {
            for name in ["locks/l", "d/other", "d/sub/hidden", "top"] {
                fs::create_dir(there.join(name)).unwrap();
                fs::remove_dir(there.join(name)).unwrap();
            }
            fs::write(there.join("d/bound"), round.to_string()).unwrap();
        }
    });
}

fn cut_and_mend(here: &Mount, proxy: &Proxy, there: &Mount) {
    let wait_for_state = |state: &str| {
        let is_so = || fs::read_to_string(here.join("@status/state")).unwrap() == state;
        wait_until(state, LIMIT, is_so);
    };
    for round in 0..3 {
        proxy.cut();
        wait_for_state("suspended\n");
        there.sh(&format!("mkdir locks/{round} d/{round}")).ok();
        proxy.mend();
        wait_for_state("connected\n");
    }
}

#[test]
fn working_directories_and_mounts_on_directories_survive_outages() {
    assert_undisturbed("d/sub/bound", cut_and_mend);
}

#[test]
fn mounts_on_files_survive_outages() {
    if Feature::ExpiringNames.is_available() {
        assert_undisturbed("d/bound", cut_and_mend);
    }
}

#[test]
fn a_name_is_not_found_after_a_later_change_was_seen() {
    const NAMES: usize = 50;
    let server = Znoded::start();
    let [here, there] = [(); 2].map(|()| Mount::of(&server.address(), &[]));
    there.sh("mkdir d; : > removed").ok();
    (1..=NAMES).for_each(|number| fs::write(there.join(format!("d/{number}")), "").unwrap());
    let exists = |number: usize| match fs::metadata(here.join(format!("d/{number}"))) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
        found => found.map(|_| true).unwrap(),
    };
    assert!((1..=NAMES).all(exists), "the kernel caches them");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 1..=NAMES {
                fs::remove_file(there.join(format!("d/{number}"))).unwrap();
                fs::write(there.join("removed"), number.to_string()).unwrap();
            }
        });
        while !writer.is_finished() {
            if let Ok(number) = fs::read_to_string(here.join("removed")).unwrap().parse() {
                assert!(!exists(number), "{number} was removed before");
            }
        }
    });
}

/// Linux 6.12 and older drop a name whose lookup fails.
#[test]
fn a_read_that_fails_in_an_outage_detaches_nothing() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let script = r#"set -e; top=$PWD; mkdir -p d/sub d/work; echo x > d/f
        trap 'umount --quiet --lazy --no-canonicalize $top/d/sub' EXIT
        mount -t tmpfs t d/sub; echo kept > d/sub/f; cd d/work; echo ready
        while [ $(< $top/@status/state) = connected ]; do sleep 0.1; done
        cat $top/d/f 2>&1 | grep 'timed out'
        [ $(readlink /proc/self/cwd) = $top/d/work ]; echo failed
        until [ $(< $top/@status/state) = connected ]; do sleep 0.1; done
        grep kept $top/d/sub/f"#;
    let server = Znoded::start();
    for options in ["soft,fresh,timeout=4", "soft,fresh,timeout=4,allow_other"] {
        let proxy = Proxy::of(&server.address());
        let mount = Mount::of(proxy.address(), &["-o", options]);
        let mut shell = Background::start(&mount, script);
        shell.wait_for("ready");
        proxy.cut();
        shell.wait_for("failed");
        proxy.mend();
        assert_eq!(shell.code(), 0, "{options}: {}", shell.process().log_text());
    }
}
