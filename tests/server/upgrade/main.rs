//! This version on data that earlier releases wrote. `stored.rs` opens a sample of each release.
//! The tests here open two further archives of 0.1.0, with ephemeral znodes and restored members.
//! `scripts/test-upgrade` runs `rolling.rs`.

mod stored;

use std::path::{Path, PathBuf};
use std::process::Command;

use znodefs::acl::digest_id;
use znodefs_tests::binaries::source_directory;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{
    Directory, Ensemble, Ran, Server, Shell, WireClient, Znoded, binary, wait_until,
};

fn settings() -> String {
    let superuser = digest_id("super:secret");
    format!("extendedTypesEnabled=true\nmaxSessionTimeout=3600000\nsuperDigest={superuser}\n")
}

fn data(name: &str) -> PathBuf {
    source_directory().join("tests/server/upgrade/data").join(name)
}

fn unpack(release: &str) -> Directory {
    let directory = Directory::new();
    Shell::new(&directory)
        .run(Command::new("tar").arg("-xzf").arg(data(&format!("{release}.tar.gz"))))
        .ok();
    directory
}

/// Runs a command that finds `znode` and this server.
fn run(server: &str, command: &mut Command) -> Ran {
    let programs = binary("znode").parent().map(Path::to_owned).expect("a directory");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    Shell::new(&programs).variable("PATH", path).variable("ZNODE_SERVERS", server).run(command)
}

/// Returns the znodes that the two archives have.
fn show(server: &str) -> String {
    run(server, Command::new(data("show")).args(["/first", "/second", "/zookeeper/quota"])).ok()
}

/// Checks that the servers show the recorded tree, and continue its history across a crash.
fn assert_continues(servers: &str, recorded: &Path, mut restart: impl FnMut()) {
    assert_eq!(show(servers), std::fs::read_to_string(recorded).expect("a file of the archive"));
    let verify = ["--auth", "digest:super:secret", "ensemble", "verify"];
    run(servers, Command::new("znode").args(verify)).ok();
    let first = servers.split(',').next().unwrap_or(servers);
    WireClient::connect(first).create("/first/new", Some(b"value"));
    restart();
    let mut client = WireClient::connect(first);
    assert_eq!(client.data("/first/new").as_deref(), Some(&b"value"[..]));
    assert_eq!(client.data("/second/changed").as_deref(), Some(&b"two"[..]));
}

/// Configures three members with the directories `1` to `3` of `old`.
fn ensemble_of(old: &Path) -> Ensemble {
    let ensemble = Ensemble::configure(3, 0, &settings());
    for id in ensemble.ids() {
        std::fs::rename(old.join(id.to_string()), ensemble.data_directory(id)).expect("a dataDir");
    }
    ensemble
}

fn start(ensemble: &mut Ensemble) {
    ensemble.start_all();
}

fn killed_members_continue(release: &str) {
    let old = unpack(release);
    let mut ensemble = ensemble_of(&old);
    start(&mut ensemble);
    assert_continues(&ensemble.connect_string(), &old.join("ensemble.txt"), || {
        ensemble.kill_at_once(&[1, 2, 3]);
        start(&mut ensemble);
    });
}

fn a_stopped_standalone_server_continues(release: &str) {
    let (old, mut server) = (unpack(release), Znoded::configured(&settings(), ""));
    server.kill();
    std::fs::remove_dir_all(server.data_directory()).expect("the new data");
    std::fs::rename(old.join("standalone"), server.data_directory()).expect("a dataDir");
    let mut history = Command::new("znoded");
    history.arg("history").arg(server.data_directory()).arg("/second/deleted");
    assert_eq!(run("", &mut history).ok().matches("  delete /second/deleted").count(), 2);
    server.start_again();
    assert_continues(&server.address(), &old.join("standalone.txt"), || server.start_again());
}

#[test]
fn killed_members_of_the_first_release_continue_with_this_version() {
    killed_members_continue("0.1.0");
}

#[test]
fn killed_members_of_the_second_release_continue_with_this_version() {
    killed_members_continue("daf1925");
}

#[test]
fn a_stopped_standalone_server_of_the_first_release_continues_with_this_version() {
    a_stopped_standalone_server_continues("0.1.0");
}

#[test]
fn a_stopped_standalone_server_of_the_second_release_continues_with_this_version() {
    a_stopped_standalone_server_continues("daf1925");
}

#[test]
fn a_backup_of_the_second_release_gives_the_tree_that_this_release_restored_from_it() {
    let old = unpack("daf1925");
    let mut ensemble = ensemble_of(&old.join("restored"));
    start(&mut ensemble);
    let verify = ["--auth", "digest:super:secret", "ensemble", "verify"];
    let digests = run(&ensemble.connect_string(), Command::new("znode").args(verify)).ok();
    assert_eq!(digests.lines().count(), 4, "{digests}");

    let mut server = Znoded::configured(&settings(), "");
    server.kill();
    std::fs::remove_dir_all(server.data_directory()).expect("the new data");
    let mut restore = Command::new("znoded");
    run("", restore.arg("restore").arg(old.join("backup")).arg(server.data_directory())).ok();
    server.start_again();
    let [earlier, ours] = [ensemble.address(1), server.address()].map(|server| {
        let shown = show(&server);
        // Their ephemeral children have ended with other zxids.
        let is_parent = |line: &&str| line.contains("\"/first\"") || line.contains("\"/second\"");
        shown.lines().filter(|line| !is_parent(line)).collect::<Vec<_>>().join("\n")
    });
    assert!(ours.contains("/second/binary"), "{ours}");
    assert_eq!(ours, earlier);
}

#[test]
fn a_member_that_the_second_release_restored_into_its_ensemble_rolls_back_nothing() {
    let old = unpack("daf1925");
    let mut ensemble = ensemble_of(&old);
    ensemble.wipe(3);
    std::fs::rename(old.join("careless"), ensemble.data_directory(3)).expect("a dataDir");
    // It has the latest epoch, and wins the election.
    for id in [1, 3] {
        ensemble.start_member(id);
    }
    let refuses = || ensemble.log_text(1).contains("would lose later writes");
    wait_until("member 1 refuses its leader", SERVICE_LIMIT, refuses);
    ensemble.kill_at_once(&[1, 3]);
    ensemble.wipe(3);
    start(&mut ensemble);
    assert!(WireClient::connect(&ensemble.address(3)).stat("/after-the-backup").is_some());
}
