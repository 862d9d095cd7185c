//! Many programs exit in an outage. The mount commits their data at once and in order, and other
//! programs go on working.

use std::time::Duration;

use znodefs_common::mount_request::{ask_leader, check_lock};
use znodefs_tests::proxy::Severance;
use znodefs_tests::{Feature, LastRelease};

use super::*;

/// Options with which the session outlasts the outage.
const LASTING: &str = "timeout=30";

/// Runs `writers.py` in `w`, and lets its processes exit in an outage, which goes on.
fn write_in_an_outage(host: &Host, times: usize, lists: &[&str]) {
    let program = host.scratch.join("writers.py");
    std::fs::write(&program, include_str!("writers.py")).unwrap();
    let go = host.scratch.join("go");
    let lists: String = lists.iter().map(|names| format!(r#" "$(echo {names})""#)).collect();
    let arguments = format!("{} {} {times}{lists}", program.display(), go.display());
    let writers = host.start(&format!("cd w; exec python3 -I {arguments}"));
    writers.wait_for("ready");
    host.cut();
    host.go_on();
    writers.wait_for("ended");
}

fn wait_for_the_last_close(host: &Host) {
    wait_until("the files close", LIMIT, || metric(host.port, "open_handles") == Some(0));
}

#[test]
fn recovery_takes_far_fewer_round_trips_than_files() {
    let host = Host::new(LASTING, "touch w/{1..40} w/log");
    let names = "{1..90} lock{1..30} $(yes log | head -30)";
    write_in_an_outage(&host, 1, &[names]);
    host.link.delay(Duration::from_millis(50));
    let before = host.link.round_trips();
    host.link.mend();
    host.mount.sh("mkdir d/unrelated").ok();
    let round_trips = host.link.round_trips() - before;
    assert!(round_trips < 50, "{round_trips} round trips for 150 writers");
    let other = host.server.mount(&[]);
    other.sh(&format!("cd w; diff <(cat * | sort) <(printf '%s\\n' {names} | sort)")).ok();
    other.sh("cd w; for lock in lock*; do flock --nonblock $lock true || exit; done").ok();
}

/// The other host appends while the first transaction of the recovery is held up.
#[test]
fn nothing_lands_before_a_kept_commit_that_meets_a_conflict() {
    let cases = [
        (Severance::BeforeMulti("/w/data.log"), "other data.log ready\n"),
        (Severance::AfterMulti("/w/data.log"), "data.log other ready\n"),
    ];
    for (severance, expected) in cases {
        let host = Host::behind(Proxy::severable, LASTING, "touch w/{data.log,ready,lock}");
        let (other, mut client) = (host.server.mount(&[]), host.client());
        write_in_an_outage(&host, 1, &["data.log", "ready", "lock"]);
        let next = Background::start(&other, "cd w; flock lock cat data.log ready | xargs");
        host.link.sever(severance);
        host.link.mend();
        wait_until("the transaction is sent", LIMIT, || host.link.is_severed());
        if let Severance::AfterMulti(_) = severance {
            wait_until("it is applied", LIMIT, || client.data("/w/data.log").unwrap() != "");
        }
        other.sh("echo other >>w/data.log").ok();
        let conflict = client.stat("/w/data.log").unwrap().mzxid;
        host.link.mend();
        wait_for_the_last_close(&host);

        assert_eq!(other.sh("sync -d .; cat w/data.log w/ready | xargs").ok(), expected);
        let [data, ready] = ["/w/data.log", "/w/ready"].map(|it| client.stat(it).unwrap().mzxid);
        if let Severance::BeforeMulti(_) = severance {
            assert!(conflict < data && data <= ready, "{conflict:?}, {data:?}, {ready:?}");
            next.wait_for(expected.trim());
        }
    }
}

/// No two of the large files fit into a transaction, so each takes a round trip.
#[test]
fn a_lock_is_confirmed_before_the_data_of_other_programs_is_stored() {
    let host = Host::new(LASTING, "touch w/log");
    let locked = std::fs::File::open(host.mount.join("w/log")).unwrap();
    locked.lock().unwrap();
    write_in_an_outage(&host, 200_000, &["{10..25}", "log"]);
    let mut client = host.client();
    host.link.delay(Duration::from_millis(300));
    host.link.mend();
    ask_leader(&locked).unwrap();
    check_lock(&locked).unwrap();
    assert_eq!(client.stat("/w/log").unwrap().data_length, 0);
    host.link.delay(Duration::ZERO);
    drop(locked);
    wait_for_the_last_close(&host);
    assert_eq!(client.stat("/w/log").unwrap().data_length, 800_000);
}

/// One transaction with all of them would keep pings off a slow link for longer than a session lasts.
#[test]
fn a_transaction_of_the_recovery_stays_short() {
    let host = Host::new(LASTING, ":");
    write_in_an_outage(&host, 10_000, &["{10..19}"]);
    host.link.mend();
    wait_for_the_last_close(&host);
    let mut client = host.client();
    let stats: Vec<_> = (10..20).map(|name| client.stat(&format!("/w/{name}")).unwrap()).collect();
    for stat in &stats {
        assert_eq!(stat.data_length, 30_000);
        assert!(stats.iter().filter(|other| other.mzxid == stat.mzxid).count() <= 2);
    }
}

#[test]
fn files_that_are_too_long_to_share_a_batch_take_one_round_trip_each() {
    let host = Host::new(LASTING, "touch w/{10..39}");
    write_in_an_outage(&host, 13_000, &["{10..39}"]);
    host.link.delay(Duration::from_millis(30));
    let before = host.link.round_trips();
    host.link.mend();
    host.mount.sh("mkdir d/unrelated").ok();
    let round_trips = host.link.round_trips() - before;
    assert!(round_trips < 50, "{round_trips} round trips for 30 writers");
    assert_eq!(host.server.mount(&[]).sh("cat w/* | wc -c").ok(), "1170000\n");
}

#[test]
fn kept_files_do_not_exceed_a_hard_quota_together() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let host = Host::of(server, Proxy::of, LASTING, "touch w/{10..17}");
    let znode = format!("{} --servers {}", binary("znode").display(), host.server.address());
    host.mount.sh(&format!("{znode} quota set /w --hard-bytes 1000")).ok();
    write_in_an_outage(&host, 100, &["{10..17}"]);
    host.link.mend();
    wait_for_the_last_close(&host);
    assert_eq!(host.server.mount(&[]).sh("cat w/* | wc -c").ok(), "900\n");
    assert_eq!(metric(host.port, "lost_writes_total"), Some(5));
}

/// Lets 100 writers exit in an outage, during which `znode` runs with arguments that make all their
/// commits fail. Returns the round trips of the recovery.
fn fail_in_a_recovery(arguments: &str) -> (Host, u64) {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let host = Host::of(server, Proxy::of, LASTING, "touch w/{100..199}");
    write_in_an_outage(&host, 10, &["{100..199}"]);
    let znode = format!("{} --servers {}", binary("znode").display(), host.server.address());
    Shell::new(Path::new("/")).sh(&format!("{znode} {arguments}")).ok();
    host.link.delay(Duration::from_millis(10));
    let before = host.link.round_trips();
    host.link.mend();
    host.mount.sh("mkdir d/unrelated").ok();
    let round_trips = host.link.round_trips() - before;
    wait_for_the_last_close(&host);
    assert_eq!(metric(host.port, "lost_writes_total"), Some(100));
    (host, round_trips)
}

#[test]
fn files_that_all_exceed_a_quota_are_dropped_together() {
    let (_, round_trips) = fail_in_a_recovery("quota set /w --hard-bytes 10");
    assert!(round_trips < 50, "{round_trips} round trips for 100 writers");
}

#[test]
fn files_that_all_fail_do_not_each_pay_for_a_batch() {
    let (_, round_trips) = fail_in_a_recovery("acl set --recursive /w world:anyone:r");
    assert!(round_trips < 170, "{round_trips} round trips for 100 writers");
}

#[test]
fn the_log_names_every_lost_file_and_the_list_counts_those_that_it_leaves_out() {
    let mut host = Host::new(LASTING, "touch w/{100..139}");
    write_in_an_outage(&host, 1, &["{100..139}"]);
    host.server.mount(&[]).sh("echo newer | tee w/*").ok();
    host.link.mend();
    wait_for_the_last_close(&host);
    for name in 100..140 {
        host.mount.process().wait_for_log(&format!("path=/w/{name}"));
    }
    let problems = host.mount.sh("cat @status/problems").ok();
    assert_eq!(problems.matches("was lost").count(), 16, "{problems}");
    assert!(problems.contains("not listed here: 24 "), "{problems}");
}

#[test]
fn kept_closes_pass_from_and_to_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    if !Feature::ResentCalls.is_available() {
        return;
    }
    let last = release.binary("znode-mount");
    let mut host = Host::new(LASTING, "echo old | tee w/{1..4} w/log");
    let take_over = |host: &mut Host, program: &Path| {
        host.mount.take_over_by(program, &["-o", &host.options, host.link.address()]);
    };
    take_over(&mut host, &last);
    write_in_an_outage(&host, 1, &["{1..4} log"]);
    host.server.mount(&[]).sh("echo newer >w/4").ok();
    for program in [&binary("znode-mount"), &last, &binary("znode-mount")] {
        take_over(&mut host, program);
    }
    host.link.mend();
    wait_for_the_last_close(&host);
    assert_eq!(host.mount.sh("cat w/* | xargs").ok(), "1 2 3 newer old log\n");
    assert_eq!(metric(host.port, "lost_writes_total"), Some(1));
}

#[test]
fn remembered_files_can_be_executed_and_mapped_while_many_closes_wait() {
    let host = Host::new("timeout=30,stale=1h", "cp $(type -P dash) e/sh");
    host.mount.sh("cat e/sh e/b >/dev/null").ok();
    write_in_an_outage(&host, 1, &["{1..70}"]);
    let map = "import mmap; f = open('e/b'); print(mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)[:1])";
    let programs = host.start(&format!("e/sh -c 'echo executed'; python3 -I -c \"{map}\""));
    programs.wait_for("executed");
    programs.wait_for("b'2'");
    host.link.mend();
    wait_for_the_last_close(&host);
}
