//! A member's disk loses an acknowledged write at the end of the log, where it looks like an
//! interrupted one. The ensemble must keep the write.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use znodefs::Zxid;
use znodefs_server::harness::{FileHeader, FileKind};
use znodefs_tests::{Ensemble, Shell, WireClient, binary, wait_until};

const SOON: Duration = Duration::from_secs(40);
const VALUE: &[u8] = b"acknowledged last";

/// Waits until a member has recorded that transactions up to `zxid` are committed.
fn wait_until_noted(data: &Path, zxid: Zxid) {
    let file = data.join("znodefs-1/committed");
    wait_until("the last commit is recorded", SOON, || {
        let bytes = std::fs::read(&file).unwrap_or_default();
        FileHeader::decode(FileKind::Committed, None, &bytes).is_ok_and(|found| found.zxid >= zxid)
    });
}

/// Returns the log file that contains the value, and its offset.
fn place_of_value(data: &Path) -> (PathBuf, u64) {
    let files = std::fs::read_dir(data.join("znodefs-1")).expect("the member's files");
    let mut places = files.filter_map(|file| {
        let path = file.expect("a file").path();
        let is_log = path.file_name()?.to_str()?.starts_with("log.");
        let bytes = std::fs::read(&path).ok().filter(|_| is_log)?;
        let at = bytes.windows(VALUE.len()).position(|window| window == VALUE)?;
        Some((path, at as u64))
    });
    places.next().expect("the value is in the log")
}

fn lose_value(data: &Path) {
    let (log, at) = place_of_value(data);
    let file = std::fs::File::options().write(true).open(log).expect("the log");
    file.write_all_at(&[0; VALUE.len()], at).expect("the value is overwritten");
}

#[test]
fn a_member_that_lost_an_acknowledged_write_does_not_vote() {
    does_not_vote_after(lose_value);
}

#[test]
fn a_member_with_a_flipped_bit_in_its_last_record_does_not_vote() {
    does_not_vote_after(|data| {
        // As after a crash before the commit was recorded.
        std::fs::remove_file(data.join("znodefs-1/committed")).expect("it was written");
        let (log, at) = place_of_value(data);
        let file = std::fs::File::options().write(true).open(log).expect("the log");
        file.write_all_at(&[VALUE[0] ^ 4], at).expect("the bit is flipped");
        let mut inspect = Command::new(binary("znoded"));
        let found = Shell::new(data).run(inspect.arg("inspect").arg(data)).output();
        assert!(found.contains("written completely, but its checksum is wrong"), "{found}");
    });
}

fn does_not_vote_after(damage: impl Fn(&Path)) {
    let mut ensemble = Ensemble::start(3, 0);
    let (keeper, absent) = (ensemble.leader(), ensemble.follower());
    let damaged = 6 - keeper - absent;
    ensemble.kill(absent);
    let mut client = WireClient::connect(&ensemble.address(damaged));
    client.create("/a", Some(VALUE));
    wait_until_noted(&ensemble.data_directory(damaged), client.last_zxid);
    ensemble.kill(damaged);
    ensemble.kill(keeper);
    damage(&ensemble.data_directory(damaged));
    // These two would be a quorum without the write.
    ensemble.start_member(damaged);
    ensemble.start_member(absent);
    wait_until("the loss is logged", SOON, || {
        ensemble.log_text(damaged).contains("does not vote")
            && ensemble.word(absent, "ruok").is_some()
    });
    assert!(!ensemble.is_serving(damaged) && !ensemble.is_serving(absent));
    ensemble.start_member(keeper);
    for id in ensemble.ids() {
        ensemble.wait_until_serving(id);
        let mut client = WireClient::connect(&ensemble.address(id));
        assert_eq!(client.data("/a").as_deref(), Some(VALUE), "at member {id}");
    }
    assert!(ensemble.log_text(damaged).contains("voting again"));
    // Its vote counts again, also after another restart.
    ensemble.kill(absent);
    ensemble.kill(damaged);
    ensemble.start_member(damaged);
    ensemble.wait_until_serving(damaged);
    WireClient::connect(&ensemble.address(damaged)).set("/a", Some(b"after"));
}

#[test]
fn an_ensemble_of_one_can_accept_a_lost_write() {
    let mut ensemble = Ensemble::start_with(1, 0, "standaloneEnabled=false\n");
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/before", None);
    client.create("/a", Some(VALUE));
    let data = ensemble.data_directory(1);
    wait_until_noted(&data, client.last_zxid);
    ensemble.kill(1);
    lose_value(&data);
    ensemble.start_member(1);
    wait_until("it has started", SOON, || ensemble.word(1, "ruok").is_some());
    wait_until("the loss is logged", SOON, || ensemble.log_text(1).contains("does not vote"));
    ensemble.stop(1);
    let shell = Shell::new(&data);
    let znoded =
        |arguments: &[&str]| shell.run(Command::new(binary("znoded")).args(arguments).arg(&data));
    let found = znoded(&["inspect"]).output();
    assert!(found.contains("the disk lost an acknowledged write"), "{found}");
    znoded(&["repair", "--yes"]).ends_saying(1, &["--accept-rollback"]);
    znoded(&["repair", "--yes", "--accept-rollback"]).ok();
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    let mut client = WireClient::connect(&ensemble.address(1));
    assert!(client.stat("/before").is_some() && client.stat("/a").is_none());
    client.create("/a", None);
}
