//! `-o stale`: what a mount has read stays readable while the servers have no quorum.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use znodefs::CreateMode;
use znodefs_tests::{
    DebianZooKeeper, Directory, Ensemble, LastRelease, Mount, Process, Proxy, Server, Shell,
    WireClient, Znoded, binary, wait_for, wait_until,
};

use crate::{LIMIT, statistic};

const CREATE: &str = "mkdir -p app/empty; echo one > app/config; ln -s config app/link; \
                      : > app/blank; echo own > app/@data; echo unread > unread";
const READ: &str = "ls -F app app/empty; cat app/config app/link app/blank app/@data; \
                    readlink app/link; stat --format='%s %a' app/config; ! test -e app/absent";
const TIMED_OUT: &str = "Connection timed out";

fn status(mount: &Mount, file: &str) -> String {
    fs::read_to_string(mount.join("@status").join(file)).expect(file)
}

#[track_caller]
fn wait_for_status(mount: &Mount, file: &str, part: &str) {
    wait_until(&format!("{file} has {part:?}"), LIMIT, || status(mount, file).contains(part));
}

/// Waits until the mount has received all changes so far, and has read them.
#[track_caller]
fn wait_until_refreshed(mount: &Mount) {
    let sent = || {
        mount.sh("sync -d .").ok();
        (statistic(mount, "stale_refreshes") == 0).then(|| statistic(mount, "requests_sent"))
    };
    // Only the request of `sync` itself may lie between two looks.
    let is_idle = || sent().zip(sent()).is_some_and(|(first, second)| second == first + 1);
    wait_until("the mount is idle", LIMIT, is_idle);
}

/// Waits until requests fail at once, since the session timeout has passed.
#[track_caller]
fn wait_for_timeout(mount: &Mount) {
    mount.sh("sync -d .").fails(TIMED_OUT);
}

#[allow(clippy::disallowed_methods, reason = "compares with the times in a status file")]
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

#[test]
fn what_was_read_stays_readable_while_a_lone_server_is_down() {
    let mut server = Znoded::start();
    let here = Mount::of(&server.address(), &["-o", "soft,stale=1h,timeout=4"]);
    Mount::of(&server.address(), &[]).sh(CREATE).ok();
    wait_until_refreshed(&here);
    let read = here.sh(READ).ok();
    here.sh("mkdir own; echo mine > own/f; cat own/f").ok();
    wait_until_refreshed(&here);
    assert_eq!(status(&here, "stale"), "");

    let before = now();
    server.kill();
    wait_for_status(&here, "stale", "source memory");
    let text = status(&here, "stale");
    let times: Vec<u64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert!((before..=now()).contains(&times[0]) && times[1] == times[0] + 3600, "{text}");
    assert_eq!(here.sh(READ).ok(), read);

    wait_for_timeout(&here);
    assert_eq!(here.sh(READ).ok(), read);
    assert_eq!(here.sh("cat own/f").ok(), "mine\n");
    for refused in [
        "cat unread",
        "echo two > app/config",
        "echo two >> app/config",
        "mkdir app/new",
        "rm app/config",
        "mv app/config app/other",
        "chmod 600 app/config",
        "touch app/config",
        "dd if=app/config iflag=sync",
        "flock --nonblock app/config true",
    ] {
        here.sh(refused).fails(TIMED_OUT);
    }
    assert_eq!((here.sh(READ).ok(), status(&here, "stale")), (read.clone(), text));

    server.start_again();
    wait_for_status(&here, "state", "connected");
    assert_eq!((here.sh(READ).ok(), status(&here, "stale")), (read, String::new()));
    here.sh("echo two > app/config").ok();
}

/// A mount behind a proxy, and one with a direct connection.
fn behind_proxy(server: &dyn Server, options: &str) -> (Mount, Mount, Proxy) {
    let (there, proxy) = (Mount::of(&server.address(), &[]), Proxy::of(&server.address()));
    there.sh(CREATE).ok();
    (Mount::of(proxy.address(), &["-o", options]), there, proxy)
}

fn cut(proxy: &Proxy, mount: &Mount) {
    wait_until_refreshed(mount);
    proxy.cut();
    wait_for_status(mount, "stale", "since");
}

fn follow_changes(server: &dyn Server) {
    let (here, there, proxy) = behind_proxy(server, "soft,stale=1h,timeout=40");
    here.sh(READ).ok();
    let directory = Directory::new();
    let mut command = Command::new("inotifywait");
    command.args(["-m", "--format", "%e %f", "-e", "create,modify,delete"]).arg(here.join("app"));
    let watcher = Process::spawn(&mut command, &directory.join("events"));
    let wait_for_event = |event| wait_until(event, LIMIT, || watcher.log_text().contains(event));
    wait_for_event("Watches established");

    // No program reads these changes before the outage.
    there.sh("echo two > app/new; mv app/new app/config; touch app/added").ok();
    let second = there.sh(READ).ok();
    cut(&proxy, &here);
    there.sh("echo three > app/config; rm app/added; touch app/later app/missed").ok();
    assert_eq!(here.sh(READ).ok(), second);
    assert!(!here.join("app/later").exists() && !watcher.log_text().contains("later"));

    let modifications = || watcher.log_text().matches("MODIFY config").count();
    let before = modifications();
    proxy.mend();
    ["DELETE added", "CREATE later", "CREATE missed"].into_iter().for_each(wait_for_event);
    wait_until("the new value is reported", LIMIT, || modifications() > before);

    // Nor does any read those of the first outage before the second one.
    let third = there.sh(READ).ok();
    cut(&proxy, &here);
    assert_eq!(here.sh(READ).ok(), third);
    proxy.mend();
    wait_for_status(&here, "state", "connected");
    assert_eq!(here.sh(READ).ok(), third);
}

#[test]
fn the_last_known_state_follows_changes_and_differences_become_events_on_znoded() {
    follow_changes(&Znoded::start());
}

#[test]
fn the_last_known_state_follows_changes_and_differences_become_events_on_zookeeper() {
    follow_changes(&DebianZooKeeper::start());
}

#[test]
fn a_directory_whose_files_were_all_read_stays_complete() {
    const READ_ALL: &str = "grep --recursive '' rules empty | sort";
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4");
    there.sh("mkdir rules empty part; for f in {rules,part}/{a,b}; do echo 1 > $f; done").ok();
    wait_until_refreshed(&here);
    here.sh(&format!("{READ_ALL}; ls part; cat part/a")).ok();
    there.sh("echo 2 | tee rules/c empty/c part/c; echo 3 > new; mv new rules/d").ok();
    there.sh("mkdir rules/more; echo 4 > rules/more/e").ok();
    cut(&proxy, &here);
    assert_eq!(here.sh(READ_ALL).ok(), there.sh(READ_ALL).ok());
    here.sh("cat part/c").fails(TIMED_OUT);

    there.sh("echo 5 | tee rules/missed rules/more/missed").ok();
    proxy.mend();
    wait_for_status(&here, "state", "connected");
    cut(&proxy, &here);
    assert_eq!(here.sh(READ_ALL).ok(), there.sh(READ_ALL).ok());
}

#[test]
fn a_directory_stays_complete_in_take_overs_with_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let (there, proxy) = (server.mount(&[]), Proxy::of(&server.address()));
    let arguments = ["-o", "soft,stale=1h,timeout=4", proxy.address()];
    there.sh("mkdir rules; echo 0 > rules/0").ok();
    let mut here = release.mount(proxy.address(), &arguments[..2]);
    wait_until_refreshed(&here);
    here.sh("cat rules/*").ok();
    let (old, new) = (release.binary("znode-mount"), binary("znode-mount"));
    for (number, program) in (1..).zip([&new, &new, &old]) {
        here.take_over_by(program, &arguments);
        wait_until_refreshed(&here);
        there.sh(&format!("echo {number} > rules/{number}")).ok();
        wait_until_refreshed(&here);
    }
    cut(&proxy, &here);
    assert_eq!(here.sh("cat rules/*").ok(), "0\n1\n2\n3\n");
}

#[test]
fn large_new_files_share_the_rate_limit_of_their_directory() {
    let server = Znoded::start();
    let (here, there, _proxy) = behind_proxy(&server, "soft,stale=1h");
    wait_until_refreshed(&here);
    here.sh("ls app/empty").ok();
    there.sh("for n in $(seq 10); do head --bytes=500000 /dev/zero > app/empty/$n; done").ok();
    wait_until_refreshed(&here);
    let bytes = statistic(&here, "stale_bytes");
    assert!((500_000..2_500_000).contains(&bytes), "{bytes}");
}

#[test]
fn large_new_files_share_that_limit_also_in_new_subdirectories() {
    let server = Znoded::start();
    let (here, _there, _proxy) = behind_proxy(&server, "soft,stale=1h");
    wait_until_refreshed(&here);
    here.sh("ls app/empty").ok();
    let (mut client, began) = (WireClient::connect(&server.address()), now());
    for number in 0..150 {
        client.create(&format!("/app/empty/{number}"), None);
        client.create(&format!("/app/empty/{number}/report"), Some(&[0; 16_384]));
    }
    wait_until_refreshed(&here);
    let bytes = statistic(&here, "stale_bytes");
    assert!((700_000..1_100_000 + (now() - began) * 16_384).contains(&bytes), "{bytes}");
}

#[test]
fn a_replaced_directory_of_small_files_is_fetched_at_once() {
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4");
    let deploy = |length: usize| {
        let fill = format!("head --bytes={length} /dev/zero | tee $(seq 120) > /dev/null");
        there.sh(&format!("rm -rf conf; mkdir conf; cd conf; {fill}")).ok();
    };
    deploy(10);
    wait_until_refreshed(&here);
    here.sh("cat conf/*").ok();
    deploy(16_000);
    cut(&proxy, &here);
    assert_eq!(here.sh("cat conf/* | wc --bytes").output(), "1920000\n");
}

#[test]
fn a_tiny_new_file_does_not_wait_for_a_bulk_copy() {
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4");
    wait_until_refreshed(&here);
    here.sh("ls app/empty").ok();
    there.sh("cd app/empty; head --bytes=17000 /dev/zero | tee $(seq 200) > /dev/null").ok();
    there.sh("echo allow > app/empty/rule").ok();
    cut(&proxy, &here);
    assert_eq!(here.sh("cat app/empty/rule").ok(), "allow\n");
    here.sh("cat app/empty/* > /dev/null").fails(TIMED_OUT);
}

#[test]
fn busy_files_do_not_starve_a_new_one_on_a_distant_link() {
    let server = Znoded::start();
    let (here, _there, proxy) = behind_proxy(&server, "soft,stale=1h");
    wait_until_refreshed(&here);
    here.sh("ls app/empty").ok();
    let mut client = WireClient::connect(&server.address());
    client.create("/app/empty/burst", Some(&vec![0; 820_000]));
    wait_until("the burst is used up", LIMIT, || statistic(&here, "stale_bytes") > 820_000);
    proxy.delay(Duration::from_millis(150));
    let busy = ["/app/empty/a", "/app/empty/b", "/app/empty/c"];
    for path in &busy {
        client.create(path, Some(&[0; 20_000]));
    }
    client.create("/app/empty/new", Some(&vec![0; 500_000]));
    wait_until("the new file is fetched", LIMIT, || {
        for path in &busy {
            client.set(path, Some(&[0; 20_000]));
        }
        statistic(&here, "stale_bytes") > 1_320_000
    });
}

#[test]
fn unread_files_displace_nothing_that_was_read() {
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4,cache_size=100K");
    there.sh("mkdir reports rules").ok();
    wait_until_refreshed(&here);
    here.sh("cat app/config; ls rules reports").ok();
    for round in 1..=4 {
        let flood = format!("head --bytes=15000 /dev/zero | tee reports/{round}{{a,b,c,d,e}}");
        there.sh(&format!("{flood} > /dev/null; echo {round} > rules/{round}")).ok();
        here.sh("sync -d .; ls -l reports").ok();
    }
    cut(&proxy, &here);
    let read = here.sh("cat app/config rules/*; ls reports | wc --lines").output();
    assert_eq!(read, "one\n1\n2\n3\n4\n20\n");
}

#[test]
fn a_session_and_its_locks_outlast_an_outage_without_a_read_only_server() {
    let mut ensemble = Ensemble::start(3, 0);
    let here = Mount::of(&ensemble.address(1), &["-o", "soft,stale=1h,timeout=6"]);
    here.sh("mkdir lock@eph").ok();
    let session = status(&here, "session");
    ensemble.kill_at_once(&[2, 3]);
    wait_for_status(&here, "stale", "source memory");
    wait_for_timeout(&here);
    // The mount tries its server several times meanwhile.
    let is_lost = || (status(&here, "state") != "suspended\n").then_some(());
    assert_eq!(wait_for(Duration::from_secs(3), is_lost), None);
    for id in [2, 3] {
        ensemble.start_member(id);
    }
    wait_for_status(&here, "state", "connected");
    assert_eq!(status(&here, "session"), session);
    here.sh("rmdir lock").ok();
}

const HOLD: &str = "mkdir locks services; mkdir locks/a@eph locks/b@eph,container; \
                    echo up > services/web@eph; echo kept > services/plain";
const OF_HOLDERS: [&str; 5] =
    ["cat services/web", "stat services/web", "ls services", "stat locks/a", "ls locks/b"];

#[test]
fn ephemeral_znodes_are_not_answered() {
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4");
    there.sh(HOLD).ok();
    wait_until_refreshed(&here);
    here.sh(&format!("{}; cat services/plain", OF_HOLDERS.join("; "))).ok();
    cut(&proxy, &here);
    for command in OF_HOLDERS {
        here.sh(command).fails(TIMED_OUT);
    }
    assert_eq!(here.sh("cat services/plain").ok(), "kept\n");
}

#[test]
fn reads_fail_after_the_duration() {
    let server = Znoded::start();
    let (here, _there, proxy) = behind_proxy(&server, "soft,stale=1s,timeout=4");
    here.sh(READ).ok();
    cut(&proxy, &here);
    // Neither the kernel nor the mount may cache an answer from before the end.
    let _ = fs::read(here.join("app/config"));
    wait_for_status(&here, "stale", "source none");
    here.sh("cat app/config").fails(TIMED_OUT);
    here.sh("ls app").fails(TIMED_OUT);
}

#[test]
fn the_memory_is_bounded() {
    let server = Znoded::start();
    let (here, there, proxy) = behind_proxy(&server, "soft,stale=1h,timeout=4,cache_size=100K");
    there.sh("for n in $(seq 20); do head --bytes=20000 /dev/zero > $n; done").ok();
    wait_until_refreshed(&here);
    here.sh("cat $(seq 20) > /dev/null").ok();
    cut(&proxy, &here);
    assert!((80_000..=100 << 10).contains(&statistic(&here, "stale_bytes")));
    assert_eq!(here.sh("cat 20 | wc --bytes").ok(), "20000\n");
    here.sh("cat 1").fails(TIMED_OUT);
}

/// Mounts the first member of an ensemble, reads, and kills the other members.
fn lose_quorum(settings: &str) -> (Mount, String, Ensemble) {
    let mut ensemble = Ensemble::start_with(3, 0, settings);
    let here = Mount::of(&ensemble.address(1), &["-o", "soft,stale=1h,timeout=4"]);
    here.sh(CREATE).ok();
    let mut holder = WireClient::connect(&ensemble.address(1));
    holder.create_with("/alive", Some(b"x"), CreateMode::Ephemeral).unwrap();
    wait_until_refreshed(&here);
    let read = here.sh(READ).ok();
    here.sh("cat alive").ok();
    wait_until_refreshed(&here);
    ensemble.kill_at_once(&[2, 3]);
    holder.abandon();
    (here, read, ensemble)
}

fn regain_quorum(here: &Mount, ensemble: &mut Ensemble) {
    for id in [2, 3] {
        ensemble.start_member(id);
    }
    wait_for_status(here, "state", "connected");
    assert_eq!(status(here, "stale"), "");
    assert_eq!(here.sh("echo two > app/config; cat app/config").ok(), "two\n");
}

#[test]
fn what_was_read_stays_readable_without_a_quorum() {
    let (here, read, mut ensemble) = lose_quorum("");
    wait_for_status(&here, "stale", "source memory");
    assert_eq!(here.sh(READ).ok(), read);
    wait_for_timeout(&here);
    assert_eq!(here.sh(READ).ok(), read);
    regain_quorum(&here, &mut ensemble);
}

#[test]
fn a_read_only_server_answers_all_reads_but_those_of_ephemeral_znodes_and_locks() {
    let (here, read, mut ensemble) = lose_quorum("readonlymode.enabled=true\n");
    wait_for_status(&here, "stale", "source server");
    assert_eq!(status(&here, "state"), "suspended\n");
    assert_eq!(here.sh(READ).ok(), read);
    assert_eq!(here.sh("cat unread").ok(), "unread\n");
    for refused in ["cat alive", "echo x > unread", "mkdir new", "flock --nonblock unread true"] {
        here.sh(refused).fails(TIMED_OUT);
    }

    let late = Mount::of(&ensemble.address(1), &["-o", "soft,stale=1h"]);
    assert_eq!(late.sh(READ).ok(), read);
    let brief = Mount::of(&ensemble.address(1), &["-o", "soft,stale=1s"]);
    let _ = fs::read(brief.join("unread"));
    wait_for_status(&brief, "stale", "source none");
    brief.sh("cat unread").fails(TIMED_OUT);
    drop((late, brief));
    regain_quorum(&here, &mut ensemble);
}

#[test]
fn the_option_requires_persistent_watches() {
    let (server, directory) = (Znoded::start(), Directory::new());
    let (proxy, mountpoint) = (Proxy::of_older(&server.address()), directory.subdirectory("mnt"));
    let mut command = Command::new(binary("znode-mount"));
    command.args(["-f", "-o", "soft,stale=1h", proxy.address()]).arg(&mountpoint);
    Shell::new(&mountpoint)
        .run(&mut command)
        .fails("stale requires servers with persistent watches");
}
