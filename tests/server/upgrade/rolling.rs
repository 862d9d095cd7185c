//! Takes three members from the last release to this version and back, one at a time and under
//! load: `scripts/test-upgrade`. Fails after an outage, an expired session or a lost write. A mount
//! of the last release holds a lock and a watch meanwhile, and is then taken over under load.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::runtime::Runtime;
use znodefs::acl::digest_id;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::load::{self, Load};
use znodefs_tests::{
    Background, Ensemble, LastRelease, Mount, Ran, Replicas, Shell, binary, wait_until,
};

const SUPER: &str = "super:secret";
const WRITERS: usize = 8;
/// The number of acknowledged writes between two steps.
const WRITES: usize = 1000;
/// A longer time without a write is an outage.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Publishes numbers by rename, and collects them in a file that stays open.
const PUBLISHER: &str = r#"set -e; n=0
    until [ -e stop ]; do
        n=$((n + 1)); echo $n | tee $me.new; mv $me.new $me; [ "$(cat $me)" = $n ]
    done > $me.all
    seq $n | cmp - $me.all"#;

fn main() -> Result<()> {
    let release = LastRelease::find().context("ZNODEFS_TEST_LAST_RELEASE is not set")?;
    let runtime = Runtime::new()?;
    println!("the leader last, as the guide recommends");
    upgrade(&runtime, &release, false)?;
    println!("whichever member leads first, so that the new version also leads the old one");
    upgrade(&runtime, &release, true)
}

/// Upgrades a new ensemble, and rolls it back.
fn upgrade(runtime: &Runtime, old: &LastRelease, leader_first: bool) -> Result<()> {
    let settings =
        format!("reconfigEnabled=true\nsnapCount=2000\nsuperDigest={}", digest_id(SUPER));
    let mut ensemble = Ensemble::configure(3, 0, &settings);
    ensemble.set_program(old.binary("znoded"), Vec::new());
    ensemble.start_all();
    let mut mount = MountInUse::start(old, &ensemble);
    let load = Load::start(runtime, &ensemble, WRITERS);
    let mut steps = replace_members(&mut ensemble, &load, binary("znoded"), leader_first);
    mount.check("new-servers");
    mount.replace(&binary("znode-mount"));
    mount.replace(&old.binary("znode-mount"));
    znode(&ensemble, &["verify"]).ok();
    let back = replace_members(&mut ensemble, &load, old.binary("znoded"), leader_first);
    steps.extend(back.into_iter().map(|(moment, member)| (moment, format!("back: {member}"))));
    mount.check("old-servers");
    let verified = znode(&ensemble, &["verify"]);
    let report = load.stop(runtime);
    load::assert_nothing_is_lost(runtime, &ensemble, &report);
    verified.ok();
    for (moment, member) in steps {
        println!("  {member}: {} ms without a write", report.gap_at(moment).as_millis());
    }
    let longest = report.times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    println!(
        "  {} writes acknowledged, none lost; {} with an unknown outcome; longest pause {} ms; \
         digests equal",
        report.acknowledged.len(),
        report.unknown,
        longest.as_millis()
    );
    ensure!(longest <= PAUSE_MAX, "outage: {longest:?} without a write");
    Ok(())
}

/// Restarts each member with another program. Returns when which one was stopped.
#[allow(clippy::disallowed_methods, reason = "measures the service in real time")]
fn replace_members(
    ensemble: &mut Ensemble,
    load: &Load,
    program: PathBuf,
    leader_first: bool,
) -> Vec<(Instant, String)> {
    let let_writes_flow = || {
        let seen = load.count();
        wait_until("writes flow", SERVICE_LIMIT, || load.count() >= seen + WRITES);
    };
    ensemble.set_program(program, Vec::new());
    let (mut ids, mut steps) = (ensemble.ids(), Vec::new());
    while !ids.is_empty() {
        let_writes_flow();
        let leader = ensemble.leader();
        ids.sort_by_key(|id| (*id == leader) != leader_first);
        let id = ids.remove(0);
        let role = ensemble.role(id).unwrap_or_default();
        steps
            .push((Instant::now(), format!("server.{id} ({role}; the leader is server.{leader})")));
        ensemble.stop(id);
        ensemble.start_again(id);
    }
    let_writes_flow();
    steps
}

/// A mount that starts with the last release, and a program that holds a lock and watches there.
struct MountInUse {
    program: Background,
    mount: Mount,
    /// A mount of this version.
    other: Mount,
    servers: String,
}

impl MountInUse {
    fn start(release: &LastRelease, ensemble: &Ensemble) -> MountInUse {
        let servers = ensemble.connect_string();
        let (mount, other) = (release.mount(&servers, &[]), Mount::of(&servers, &[]));
        mount.sh("mkdir d").ok();
        MountInUse { program: hold_and_watch(&mount), mount, other, servers }
    }

    /// Checks that the program still has its lock and its watch.
    fn check(&self, step: &str) {
        self.other
            .sh(&format!("! flock --nonblock d/f true && mkdir d/{step} && rmdir d/{step}"))
            .ok();
        self.program.wait_for(&format!("CREATE,ISDIR {step}"));
    }

    /// Lets a program take the mount over while both mounts publish files.
    fn replace(&mut self, program: &Path) {
        let start = |(mount, name): (&Mount, &str)| {
            Background::start(mount, &format!("me={name}; {PUBLISHER}"))
        };
        self.other.sh("rm -f stop").ok();
        self.mount.sh("test ! -e stop").ok();
        let publishers = [(&self.mount, "here"), (&self.other, "there")].map(start);
        self.wait_for_publishers();
        self.mount.take_over_by(program, &[&self.servers]);
        self.check(if program == binary("znode-mount") { "upgrade" } else { "rollback" });
        self.wait_for_publishers();
        self.other.sh("touch stop").ok();
        assert_eq!(publishers.map(|mut publisher| publisher.code()), [0, 0], "a write was lost");
        println!("  {} has taken over; the lock and the watch stay", program.display());
    }

    fn wait_for_publishers(&self) {
        for name in ["here", "there"] {
            let round = || std::fs::read(self.other.join(name)).ok();
            let before = round();
            wait_until("a publisher goes on", SERVICE_LIMIT, || round() != before);
        }
    }
}

fn hold_and_watch(mount: &Mount) -> Background {
    let script = "exec 9> d/f; flock 9; exec inotifywait -m --format '%e %f' d";
    let program = Background::start(mount, script);
    program.wait_for("Watches established.");
    program
}

fn znode(ensemble: &Ensemble, arguments: &[&str]) -> Ran {
    let (servers, auth) = (ensemble.connect_string(), format!("digest:{SUPER}"));
    let mut command = Command::new(binary("znode"));
    command.args(["--servers", &servers, "--auth", &auth, "ensemble"]).args(arguments);
    Shell::new(&std::env::temp_dir()).run(&mut command)
}
