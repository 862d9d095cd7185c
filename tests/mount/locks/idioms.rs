//! Lock scripts that were written for a local disk run unchanged in a lock area, on hosts with PID
//! namespaces of their own. `docs/semantics.md` shows this [`table`] to users. Each also runs in an ordinary
//! directory, where it must be no better.

mod table;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use znodefs_tests::{
    Background, DebianZooKeeper, Directory, Feature, Mount, Proxy, Server, Shell, Znoded,
};

use crate::areas::{CREATE_AREA, wait_until_gone};
use table::{Idiom, PROGRAMS, SCRIPTS};

const JOB: &str = r#"#!/bin/sh
# dehydrated calls this hook without its lock too.
[ "$1" = exit_hook ] && exit
echo "$HOST" >> "$STATE/runs"
case $HOST in
    killed) kill -9 0 ;;
    dying) echo inside > "$STATE/held"; exec sleep 1000 ;;
esac
mkdir "$STATE/inside" || echo overlap >> "$STATE/runs"
sleep 0.1
rmdir "$STATE/inside"
"#;

/// `attempt` runs the idiom as a process group, and `enter N` until the host has run N jobs.
const FUNCTIONS: &str = r#"attempt() { setsid -w sh -c "$IDIOM"; true; }
    enter() { until [ "$(grep -cx "$HOST" "$STATE/runs")" = "$1" ]; do attempt; sleep 0.05; done; }"#;

/// Starts a host's PID namespace, all of whose processes end with it.
const BOOT: &str = r#"exec unshare --pid --kill-child sh -c "$SCRIPT""#;

/// Takes the lock and keeps it. No process of another host gets a PID as high as the holder's.
const HOLD: &str = "for n in $(seq 30); do (:); done; mkfifo held; cat held & enter 1";

/// The runs of one idiom.
struct Trial {
    idiom: &'static Idiom,
    state: Directory,
}

impl Trial {
    fn new(idiom: &'static Idiom) -> Trial {
        let state = Directory::new();
        std::fs::write(state.join("runs"), "").unwrap();
        std::fs::write(state.join("job"), JOB).unwrap();
        std::fs::set_permissions(state.join("job"), PermissionsExt::from_mode(0o755)).unwrap();
        Trial { idiom, state }
    }

    /// Returns a shell in which [`BOOT`] runs a script, with the lock in `run` below `root`.
    fn host(&self, name: &str, root: &Path, script: &str) -> Shell {
        Shell::new(&self.state)
            .variable("HOST", name)
            .variable("STATE", self.state.display())
            .variable("JOB", self.state.join("job").display())
            .variable("LOCK", root.join("run").join(self.idiom.name).display())
            .variable("IDIOM", self.idiom.script)
            .variable("SCRIPT", format!("exec 2>&1; {FUNCTIONS}\n{script}"))
    }

    #[track_caller]
    fn run(&self, name: &str, root: &Path, script: &str) {
        let said = self.host(name, root, script).sh(BOOT).ok();
        println!("{} on {name}:\n{said}", self.idiom.name);
    }

    #[track_caller]
    fn assert_runs(&self, expected: &[&str]) {
        let runs = std::fs::read_to_string(self.state.join("runs")).unwrap();
        let mut runs: Vec<_> = runs.lines().collect();
        runs.sort_unstable();
        assert_eq!(runs, expected, "{}", self.idiom.name);
    }
}

fn excludes_under_contention(idiom: &'static Idiom, [near, far]: [&Path; 2]) {
    let trial = Trial::new(idiom);
    std::thread::scope(|scope| {
        scope.spawn(|| trial.run("far", far, "enter 2"));
        trial.run("near", near, "enter 3");
    });
    trial.assert_runs(&["far", "far", "near", "near", "near"]);
}

/// `roots` are two hosts' directories in which `run` is not an area.
fn excludes_elsewhere_as_listed(idiom: &'static Idiom, [holding, other]: [&Path; 2]) {
    let trial = Trial::new(idiom);
    let holder = Background::in_shell(&trial.host("dying", holding, HOLD), BOOT);
    holder.wait_for("inside");
    trial.run("other", other, r#"sync -d "${LOCK%/*}"; attempt"#);
    trial.assert_runs(if idiom.excludes_anywhere { &["dying"] } else { &["dying", "other"] });
}

fn recovers_as_listed(idiom: &'static Idiom, mount: &Path) {
    let disk = Directory::new();
    disk.subdirectory("run");
    let [on_disk, in_area] = idiom.recovers;
    assert!(in_area || !on_disk, "{}", idiom.name);
    for (root, recovers) in [(&*disk, on_disk), (&mount.join("plain"), on_disk), (mount, in_area)] {
        let trial = Trial::new(idiom);
        let next = if recovers { "enter 1" } else { r#"attempt; rm -r "$LOCK""# };
        trial.run("next", root, &format!("(HOST=killed; enter 1); {next}"));
        trial.assert_runs(if recovers { &["killed", "next"] } else { &["killed"] });
    }
}

fn last_as_long_as_their_host(idioms: &'static [Idiom], server: &dyn Server, other: &Mount) {
    let mut dying = server.mount(&["-o", "session_timeout=6"]);
    dying.sh("touch alive@eph").ok();
    let hold = |idiom| {
        let trial = Trial::new(idiom);
        let holder = Background::in_shell(&trial.host("dying", &dying, HOLD), BOOT);
        holder.wait_for("inside");
        trial.run("other", other, "attempt; attempt");
        trial.assert_runs(&["dying"]);
        (trial, holder)
    };
    let (trials, holders): (Vec<_>, Vec<_>) = idioms.iter().map(hold).unzip();
    dying.process().kill();
    drop(holders);
    wait_until_gone(server, "/alive");
    for trial in trials {
        trial.run("other", other, "enter 1");
        trial.assert_runs(&["dying", "other"]);
    }
}

fn are_safe(idioms: &'static [Idiom], server: &dyn Server) {
    if !Feature::PidNamespaces.is_available() {
        return;
    }
    let near = server.mount(&[]);
    near.sh(&format!("{CREATE_AREA} && mkdir -p plain/run")).ok();
    let link = Proxy::of(&server.address());
    let far = Mount::of(link.address(), &[]);
    link.delay(Duration::from_millis(10));
    last_as_long_as_their_host(idioms, server, &far);
    for idiom in idioms {
        excludes_under_contention(idiom, [&near, &far]);
        recovers_as_listed(idiom, &near);
        excludes_elsewhere_as_listed(idiom, [&near.join("plain"), &far.join("plain")]);
    }
}

#[test]
fn scripts_are_safe_on_znoded() {
    are_safe(SCRIPTS, &Znoded::start());
}

#[test]
fn scripts_are_safe_on_zookeeper() {
    are_safe(SCRIPTS, &DebianZooKeeper::start());
}

#[test]
fn rsnapshot_and_dehydrated_are_safe() {
    are_safe(PROGRAMS, &Znoded::start());
}
