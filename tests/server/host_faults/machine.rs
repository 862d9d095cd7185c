//! Clock jumps, machines without IPv4, and read-only disks.

use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{Request, Response};
use znodefs::{Acl, CreateMode, Stat};
use znodefs_tests::reaper::Reaper;
use znodefs_tests::{Directory, Ensemble, WireClient, free_port, wait_until};

use crate::{SOON, Writers, start_through_shell};

const DAY_MS: i64 = 86_400_000;

/// A directory that is mounted read-only over itself.
struct ReadOnly {
    path: PathBuf,
    _reaper: Reaper,
}

impl ReadOnly {
    fn cover(path: &Path) -> ReadOnly {
        let reaper = Reaper::of(path);
        let nothing = None::<&str>;
        let bind = |flags| mount(Some(path), path, nothing, MsFlags::MS_BIND | flags, nothing);
        bind(MsFlags::empty()).expect("a bind mount: tests run as root");
        bind(MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY).expect("nothing is open for writing yet");
        ReadOnly { path: path.to_path_buf(), _reaper: reaper }
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        umount2(&self.path, MntFlags::MNT_DETACH).expect("the mount exists");
    }
}

#[test]
fn read_only_disks_stop_writes_until_they_are_writable_again() {
    let mut ensemble = Ensemble::configure(3, 0, "snapCount=300\n");
    start_through_shell(&mut ensemble, "", "");
    let writers = Writers::start(&ensemble);
    let covered = |ensemble: &Ensemble, id: u8| {
        ReadOnly::cover(&ensemble.data_directory(id).join("znodefs-1"))
    };
    let is_out = |ensemble: &Ensemble, id: u8| {
        ensemble.word(id, "srvr").is_some_and(|answer| answer.contains("disk is full"))
    };
    let leader = ensemble.leader();
    let one = covered(&ensemble, leader);
    wait_until("the leader leaves", SOON, || is_out(&ensemble, leader));
    writers.wait_for(100);
    drop(one);
    ensemble.wait_until_serving(leader);
    writers.wait_for(100);

    let all: Vec<ReadOnly> = ensemble.ids().iter().map(|id| covered(&ensemble, *id)).collect();
    wait_until("writes fail", SOON, || {
        ensemble.ids().iter().filter(|id| is_out(&ensemble, **id)).count() >= 2
    });
    drop(all);
    for id in ensemble.ids() {
        ensemble.wait_until_serving(id);
        assert!(ensemble.process(id).exit_status().is_none(), "member {id} has ended");
    }
    writers.wait_for(100);
    writers.find_nothing_lost(&ensemble);
}

#[test]
fn an_ensemble_works_with_ipv6_only() {
    let mut ensemble = Ensemble::configure(3, 0, "");
    for id in ensemble.ids() {
        let [quorum, election, client] = [(); 3].map(|()| free_port());
        let line = format!("server.{id}=[::1]:{quorum}:{election};[::1]:{client}");
        ensemble.set_line(id, &line);
    }
    start_through_shell(&mut ensemble, "", "");
    let writers = Writers::start(&ensemble);
    let leader = ensemble.leader();
    ensemble.kill(leader);
    writers.wait_for(100);
    ensemble.start_member(leader);
    ensemble.wait_until_serving(leader);
    writers.find_nothing_lost(&ensemble);
}

/// Returns the library of Debian's package `faketime` for multithreaded programs.
fn faketime_library() -> PathBuf {
    let found = std::fs::read_dir("/usr/lib").expect("/usr/lib").filter_map(|entry| {
        let library = entry.ok()?.path().join("faketime/libfaketimeMT.so.1");
        library.exists().then_some(library)
    });
    found.last().expect("the package faketime, which scripts/test installs")
}

/// Removes the files with which the library shares its clock with children. A killed process leaves
/// them, and the program `faketime` fails if it later gets the same PID.
fn unshare_clock(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        // Some versions of the library create neither.
        let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
    }
}

/// A client that observes the servers' clock.
struct Observer(WireClient);

impl Observer {
    fn create_with_ttl(&mut self, path: &str, ttl_ms: i64) {
        let mode = CreateMode::PersistentWithTtl;
        let create = CreateRequest::new(path, None, Acl::open(), mode, ttl_ms);
        self.0.call(&Request::Create(create)).expect(path);
    }

    fn stat(&mut self, path: &str) -> Option<Stat> {
        match self.0.call(&Request::Exists { path, watch: false }) {
            Ok(Response::Stat(stat)) => Some(stat),
            _ => None,
        }
    }

    /// Returns the time of a new znode in milliseconds since 1970.
    fn time_ms(&mut self) -> i64 {
        self.0.create("/clock", None);
        let stat = self.stat("/clock").expect("the znode just created");
        self.0.call(&Request::Delete { path: "/clock", version: -1 }).expect("the same");
        stat.ctime
    }

    /// Waits until znodes with a very short TTL are deleted.
    fn wait_for_removal(&mut self) {
        self.create_with_ttl("/short", 1);
        wait_until("a znode is removed after its TTL", SOON, || self.stat("/short").is_none());
    }
}

#[test]
fn sessions_and_znodes_with_a_ttl_survive_clocks_that_jump() {
    let directory = Directory::new();
    let offset = directory.join("offset");
    let set_offset = |text: &str| {
        std::fs::write(directory.join("next"), text).expect("a file in a fresh directory");
        std::fs::rename(directory.join("next"), &offset).expect("the same");
    };
    set_offset("+0");
    let settings = "extendedTypesEnabled=true\nznode.container.checkIntervalMs=100\n";
    let mut ensemble = Ensemble::configure(3, 0, settings);
    let clock = format!(
        "FAKETIME_TIMESTAMP_FILE='{}' FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD='{}'",
        offset.display(),
        faketime_library().display()
    );
    start_through_shell(&mut ensemble, &clock, "");
    ensemble.ids().into_iter().for_each(|id| unshare_clock(ensemble.process(id).pid()));
    let writers = Writers::start(&ensemble);
    let mut observer = Observer(WireClient::connect(&ensemble.address(1)));
    observer.create_with_ttl("/hour", 3_600_000);
    let before = observer.time_ms();
    set_offset("+2d");
    wait_until("the clock jumps", SOON, || observer.time_ms() > before + DAY_MS);
    observer.wait_for_removal();
    writers.wait_for(100);
    assert!(observer.stat("/hour").is_some(), "the TTL expired early");
    set_offset("-2d");
    wait_until("the clock jumps back", SOON, || observer.time_ms() < before - DAY_MS);
    observer.wait_for_removal();
    writers.wait_for(100);
    assert!(observer.stat("/hour").is_some(), "the TTL expired early");
    // Writers panic if their session expires.
    writers.find_nothing_lost(&ensemble);
}
