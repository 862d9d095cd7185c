//! Changes made while a mount is disconnected are reported after it has reconnected.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use znodefs_tests::proxy::Severance;
use znodefs_tests::{
    Background, DebianZooKeeper, Mount, Proxy, Server, Znoded, wait_for, wait_until,
};

use crate::fixture::{Inotifywait, LIMIT};

/// A mount behind a proxy, and one with a direct connection.
struct CutOff {
    here: Mount,
    there: Mount,
    proxy: Proxy,
    // Declared last, so that it ends after its clients.
    _server: Box<dyn Server>,
}

impl CutOff {
    fn new(server: impl Server + 'static, session_timeout: &str) -> CutOff {
        let proxy = Proxy::of(&server.address());
        let option = format!("timeout={session_timeout}");
        let here = Mount::of(proxy.address(), &["-o", &option]);
        let there = Mount::of(&server.address(), &[]);
        CutOff { here, there, proxy, _server: Box::new(server) }
    }

    fn wait_for_state(&self, state: &str) {
        let file = self.here.join("@status/state");
        let is_so = || std::fs::read_to_string(&file).is_ok_and(|text| text.trim() == state);
        wait_until(&format!("the mount is {state}"), LIMIT, is_so);
    }

    fn cut(&self) {
        self.proxy.cut();
        self.wait_for_state("suspended");
    }

    fn mend(&self) {
        self.proxy.mend();
        self.wait_for_state("connected");
    }
}

fn count(events: &[String], event: &str) -> usize {
    events.iter().filter(|known| *known == event).count()
}

const BEFORE: &str = "mkdir -p d/going d/staying d/turning; echo 1 > d/file; echo 1 > d/same; \
                      echo 1 > d/replaced; echo 1 > d/gone; mkdir -p d/of-data/child; echo 1 > d/of-data/@data";
const MEANWHILE: &str = "rmdir d/going; rmdir d/turning; echo now a file > d/turning; \
                         echo 2 > d/file; rm d/replaced; echo 2 > d/replaced; rm d/gone; \
                         mkdir d/new; echo x > d/new/inside; touch d/made; \
                         echo brief > d/brief; rm d/brief; echo 2 > d/of-data/@data";

/// The events that MEANWHILE must cause, exactly once each.
const EXPECTED: [&str; 10] = [
    "DELETE,ISDIR going",
    "DELETE,ISDIR turning",
    "CREATE turning",
    "MODIFY file",
    "CREATE replaced",
    "DELETE gone",
    "CREATE,ISDIR new",
    "CREATE made",
    "MODIFY of-data/@data",
    "CREATE new/inside",
];

fn changes_during_an_outage_are_reported_afterwards(mounts: &CutOff, outage: impl FnOnce()) {
    mounts.there.sh(BEFORE).ok();
    // No local program has accessed its entries.
    let watching = Inotifywait::of(&mounts.here.join("d"));
    // Changes of a directory are replayed in order, so earlier ones were reported when these are.
    mounts.there.sh("touch d/quiet d/of-data/quiet").ok();
    watching.wait_for("CREATE of-data/quiet");
    let before = watching.wait_for("CREATE quiet").len();
    mounts.cut();
    mounts.there.sh(MEANWHILE).ok();
    outage();
    mounts.mend();
    // The content of a new directory is not watched until inotifywait has processed its event.
    let wanted = &EXPECTED[..EXPECTED.len() - 1];
    for event in wanted {
        let is_reported = || count(&watching.events()[before..], event) > 0;
        wait_until(&format!("{event} is announced"), LIMIT, is_reported);
    }
    mounts.there.sh("touch d/last").ok();
    let events = &watching.wait_for("CREATE last")[before..];
    for event in wanted {
        assert_eq!(count(events, event), 1, "{event} in {events:#?}");
    }
    for name in ["same", "staying", "brief"] {
        assert!(!events.iter().any(|event| event.contains(name)), "{name} in {events:#?}");
    }
    let here = mounts.here.sh("cat d/turning d/file d/replaced d/of-data/@data; ls d").ok();
    assert_eq!(here, mounts.there.sh("cat d/turning d/file d/replaced d/of-data/@data; ls d").ok());
}

#[test]
fn changes_during_a_short_outage_are_reported() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    changes_during_an_outage_are_reported_afterwards(&mounts, || {});
}

/// The server names the changed entries of such a directory.
#[test]
fn changes_in_a_large_directory_are_reported() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("mkdir -p d/same{1..100}").ok();
    changes_during_an_outage_are_reported_afterwards(&mounts, || {});
}

/// The mount asks about the entries one by one, and follows their directories all the same.
#[test]
fn changes_are_reported_if_the_server_limits_batched_reads() {
    for limit in ["multiRead.maxOps=1\n", "multiRead.maxResponseBytes=1\n"] {
        let mounts = CutOff::new(Znoded::configured(limit, ""), "20s");
        changes_during_an_outage_are_reported_afterwards(&mounts, || {});
    }
}

fn a_watch_that_began_in_a_busy_directory_learns_of_missed_changes(mounts: &CutOff) {
    mounts.there.sh("mkdir d; for f in busy changed removed; do echo 1 > d/$f; done").ok();
    mounts.proxy.delay(Duration::from_millis(20));
    let busy = "while :; do echo x > d/busy; echo x > d/brief; rm d/brief; done";
    let writer = Background::start(&mounts.there, busy);
    let watching = Inotifywait::without_subdirectories(&mounts.here.join("d"));
    // The root has `d`, and on some servers `zookeeper`.
    let names = |mount: &Mount| mount.sh("ls | wc -l").ok().trim().parse::<usize>().unwrap();
    let listed = names(&mounts.there) + 3;
    let is_surveyed = || crate::forgetting::count(&mounts.here, "announced_names") > listed;
    wait_until("the directory is known while it changes", LIMIT, is_surveyed);
    drop(writer);
    mounts.cut();
    mounts.there.sh("echo 2 > d/changed; rm d/removed").ok();
    mounts.mend();
    watching.wait_for("CLOSE_WRITE changed");
    watching.wait_for("DELETE removed");
}

#[test]
fn a_busy_directory_is_compared_after_an_outage() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    a_watch_that_began_in_a_busy_directory_learns_of_missed_changes(&mounts);
}

#[test]
fn changes_during_a_short_outage_are_reported_zookeeper() {
    let mounts = CutOff::new(DebianZooKeeper::start(), "20s");
    changes_during_an_outage_are_reported_afterwards(&mounts, || {});
}

#[test]
fn changes_are_reported_after_the_session_was_lost() {
    let mounts = CutOff::new(Znoded::start(), "2s");
    mounts.here.sh("touch own@eph").ok();
    let id = mounts.here.sh("grep id @status/session").ok();
    let watching = Inotifywait::of(&mounts.here);
    changes_during_an_outage_are_reported_afterwards(&mounts, || {
        let expired = || mounts.there.sh("test -e own").code != 0;
        wait_until("the session has expired", LIMIT, expired);
    });
    watching.wait_for("DELETE own");
    assert_ne!(mounts.here.sh("grep id @status/session").ok(), id);
}

#[test]
fn a_deletion_has_the_old_type_although_a_program_has_seen_the_successor() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("mkdir -p d/was-directory; echo 1 > d/was-file").ok();
    let watching = Inotifywait::without_subdirectories(&mounts.here.join("d"));
    mounts.here.sh("ls -l d").ok();
    mounts.cut();
    let reader = "exec 3< d/new 4< d/was-directory 5< d/was-file; echo opened
        until test -e d/read; do sleep 0.05; done; cat <&4; echo done";
    let reader = Background::start(&mounts.here, reader);
    let turn = "cd d; rm -r was-*; echo successor > was-directory; mkdir was-file; touch new";
    mounts.there.sh(turn).ok();
    // The comparison needs more round trips than the reader.
    mounts.proxy.delay(Duration::from_millis(50));
    mounts.mend();
    reader.wait_for("opened");
    watching.wait_for("CREATE was-directory");
    let mut events = watching.wait_for("CREATE,ISDIR was-file");
    events.retain(|event| event.starts_with("DELETE"));
    events.sort();
    assert_eq!(events, ["DELETE was-file", "DELETE,ISDIR was-directory"]);
    mounts.there.sh("touch d/read").ok();
    reader.wait_for("successor");
}

#[test]
fn changes_of_open_files_during_an_outage_are_reported() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("echo 1 > changed; echo 1 > deleted; echo 1 > same").ok();
    let open = std::fs::File::open(mounts.here.join("deleted")).expect("an open file");
    let watching: Vec<_> = ["changed", "deleted", "same"]
        .iter()
        .map(|name| Inotifywait::of(&mounts.here.join(name)))
        .collect();
    mounts.cut();
    mounts.there.sh("echo 2 > changed; rm deleted").ok();
    mounts.mend();
    watching[0].wait_for("MODIFY .");
    watching[1].wait_for("ATTRIB .");
    drop(open);
    watching[1].wait_for("DELETE_SELF .");
    assert_eq!(watching[2].events(), Vec::<String>::new());
}

fn a_file_that_is_replaced_in_an_outage_is_not_reported_as_deleted(mounts: &CutOff) {
    let names = ["mode", "owner", "read-only", "found", "unwatched"];
    let prepare = "mkdir d; cd d; echo 1 | tee mode owner read-only found unwatched member@eph
        chmod 444 read-only; ln -s 1 link";
    mounts.there.sh(prepare).ok();
    let directory = Inotifywait::without_subdirectories(&mounts.here.join("d"));
    let files: Vec<_> =
        names[..4].iter().map(|it| Inotifywait::of(&mounts.here.join("d").join(it))).collect();
    mounts.here.sh("ls -l d; cat d/{mode,member}").ok();
    for round in 2..=3 {
        mounts.cut();
        let reader = Background::start(&mounts.here, "cat d/found; echo done");
        let replace = format!(
            "cd d; set -e; new() {{ echo {round} > t; $2 t; mv -f t $1; }}
            for f in mode found unwatched; do new $f 'chmod 6{round}4'; done
            new owner 'chown {round}'; new read-only 'chmod 444'
            rm link member; ln -s {round} link; echo {round} > member@eph"
        );
        mounts.there.sh(&replace).ok();
        mounts.mend();
        reader.wait_for("done");
        for name in names {
            let closes = || count(&directory.events(), &format!("CLOSE_WRITE {name}"));
            wait_until(&format!("{name} is reported"), LIMIT, || closes() >= round - 1);
        }
        for (file, name) in files.iter().zip(names) {
            let writes = || count(&file.events(), "CLOSE_WRITE .");
            wait_until(&format!("the watch of {name} wakes"), LIMIT, || writes() >= round - 1);
        }
        wait_until("the link is reported", LIMIT, || {
            count(&directory.events(), "CREATE link") == round - 1
        });
        wait_until("the member is reported", LIMIT, || {
            count(&directory.events(), "CREATE member") == round - 1
        });
        let values = mounts
            .here
            .sh("cd d; { cat mode owner read-only found unwatched; readlink link; } | uniq");
        assert_eq!(values.ok(), format!("{round}\n"));
    }
    let mut deletions: Vec<_> =
        files.iter().chain([&directory]).flat_map(Inotifywait::events).collect();
    deletions.retain(|event| event.contains("DELETE"));
    assert_eq!(deletions, ["DELETE member"; 2]);
}

#[test]
fn files_that_are_replaced_in_an_outage_keep_their_watchers() {
    a_file_that_is_replaced_in_an_outage_is_not_reported_as_deleted(&CutOff::new(
        Znoded::start(),
        "20s",
    ));
}

#[test]
fn files_that_are_replaced_in_an_outage_keep_their_watchers_zookeeper() {
    let mounts = CutOff::new(DebianZooKeeper::start(), "20s");
    a_file_that_is_replaced_in_an_outage_is_not_reported_as_deleted(&mounts);
}

#[test]
fn a_link_that_is_published_in_an_outage_is_reported_as_moved() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("mkdir d; cd d; ln -s v1 current; ln -s v1 same; echo 1 > file").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    mounts.here.sh("readlink d/current d/same").ok();
    for round in 2..=3 {
        mounts.cut();
        let publish = format!(
            "cd d; set -e; echo {round} > file
            for name in current new{round}; do ln -s v{round} t; mv -T t $name; done"
        );
        mounts.there.sh(&publish).ok();
        mounts.mend();
        watching.wait_for(&format!("MOVED_TO new{round}"));
        wait_until("the link is reported", LIMIT, || {
            count(&watching.events(), "MOVED_TO current") == round - 1
        });
        let targets = mounts.here.sh(&format!("readlink d/current d/new{round}")).ok();
        assert_eq!(targets, format!("v{round}\n").repeat(2));
    }

    // Neither a file, nor a link that has not changed or whose creation was seen, counts as moved.
    mounts.there.sh("ln -s v1 d/seen; touch d/last").ok();
    watching.wait_for("CREATE last");
    let mut moved = watching.names_of("MOVED_TO");
    moved.sort();
    moved.dedup();
    assert_eq!(moved, ["current", "new2", "new3"]);
    assert_eq!(watching.names_of("MOVED_FROM"), Vec::<String>::new());
}

#[test]
fn a_replaced_directory_is_reported_although_a_program_has_found_it_first() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("mkdir -p d/conf; echo 0 > d/conf/f").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    for round in 1..=6 {
        mounts.here.sh("cat d/conf/f").ok();
        mounts.cut();
        let reader = Background::start(&mounts.here, "ls d/conf & cat d/conf/f; wait; echo done");
        mounts.there.sh(&format!("rm -r d/conf; mkdir d/conf; echo {round} > d/conf/f")).ok();
        mounts.mend();
        reader.wait_for("done");
        for event in ["DELETE,ISDIR conf", "CREATE,ISDIR conf"] {
            wait_until(event, LIMIT, || count(&watching.events(), event) == round);
        }
        let inode = std::fs::metadata(mounts.here.join("d/conf")).unwrap().ino();
        watching.wait_for_watch(inode, "conf");
        mounts.there.sh(&format!("touch d/conf/{round}")).ok();
        watching.wait_for(&format!("CREATE conf/{round}"));
    }
}

#[test]
fn changes_of_the_session_state_are_reported() {
    let mounts = CutOff::new(Znoded::start(), "3s");
    let watching = Inotifywait::of(&mounts.here.join("@status/state"));
    for round in 1..=3 {
        mounts.cut();
        let modified = || count(&watching.events(), "MODIFY .");
        wait_until("the loss is announced", LIMIT, || modified() >= 2 * round - 1);
        mounts.mend();
        wait_until("the return is announced", LIMIT, || modified() >= 2 * round);
    }
}

#[test]
fn repeated_outages_miss_no_changes() {
    let mounts = CutOff::new(Znoded::start(), "20s");
    mounts.there.sh("mkdir d").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    std::thread::scope(|scope| {
        let script = "for n in $(seq 1 400); do echo $n > d/f$n; sleep 0.01; done";
        let writer = scope.spawn(|| mounts.there.sh(script).ok());
        for _ in 0..8 {
            mounts.proxy.cut();
            std::thread::sleep(Duration::from_millis(150));
            mounts.proxy.mend();
            mounts.wait_for_state("connected");
        }
        writer.join().expect("the writer");
    });
    let not_once = || {
        let events = watching.events();
        let announced = |number: usize| count(&events, &format!("CREATE f{number}"));
        let wrong = (1..=400).map(|number| (number, announced(number))).filter(|(_, n)| *n != 1);
        wrong.collect::<Vec<_>>()
    };
    let is_reported = wait_for(LIMIT, || not_once().is_empty().then_some(()));
    assert!(is_reported.is_some(), "not announced once: {:?}", not_once());
    assert_eq!(mounts.here.sh("cat d/f* | sort -n | tail -1; ls d | wc -l").ok(), "400\n400\n");
}

#[test]
fn an_offline_restore_is_reported_as_its_differences() {
    let mut server = Znoded::start();
    let mount = Mount::of(&server.address(), &[]);
    mount
        .sh("mkdir d d/directory; for f in back changed replaced same; do echo old > d/$f; done")
        .ok();
    let data = server.data_directory();
    let offline = znodefs_tests::Shell::new(data.parent().unwrap())
        .variable("ZNODED", znodefs_tests::binary("znoded").display());
    offline.sh("$ZNODED backup data backup").ok();
    let changes = "rm -r back directory replaced; echo longer | tee changed replaced later";
    mount.sh(&format!("cd d; {changes}")).ok();
    let watching = Inotifywait::of(&mount.join("d"));
    server.kill();
    offline.sh("mv data before; mkdir data; $ZNODED restore backup data").ok();
    server.start_again();
    let expected = [
        "CREATE back",
        "CREATE,ISDIR directory",
        "MODIFY changed",
        "CREATE replaced",
        "DELETE later",
    ];
    wait_until("the file is back", LIMIT, || mount.join("d/back").exists());
    for event in &expected {
        drop(watching.wait_for(event));
    }
    let found = mount.sh("cd d; stat --format=%s changed; cat changed replaced; touch last").ok();
    assert_eq!(found, "4\nold\nold\n");
    let events = watching.wait_for("CREATE last");
    assert!(expected.iter().all(|event| count(&events, event) == 1), "{events:#?}");
    assert!(!events.iter().any(|event| event.ends_with(" same")), "{events:#?}");
}

/// Makes a change whose reply is lost, and returns the events. `meanwhile` runs on another mount
/// before the first one has reconnected.
fn events_after_a_lost_reply(server: &dyn Server, change: &str, meanwhile: &str) -> Vec<String> {
    let proxy = Proxy::severable(&server.address());
    let (here, there) = (Mount::of(proxy.address(), &["-o", "timeout=20"]), server.mount(&[]));
    here.sh("rm -rf watched; mkdir watched; cd watched; echo 1 >t; echo 2 >old").ok();
    let is_quiet = || here.sh("cat @status/stats").ok().contains("queued_changes 0");
    let watching = Inotifywait::without_subdirectories(&here.join("watched"));
    let names = || there.sh("sync -d .; ls watched").ok();
    let before = names();

    proxy.sever(Severance::AfterMulti("/watched/"));
    let mut program = Background::start(&here, &format!("cd watched; {change}"));
    wait_until("the change is made", LIMIT, || names() != before);
    there.sh(&format!("cd watched; {meanwhile}")).ok();
    proxy.mend();
    assert_eq!(program.code(), 0);
    wait_until("the comparison has ended", LIMIT, is_quiet);
    there.sh("mkdir watched/last").ok();
    let mut events = watching.wait_for("CREATE,ISDIR last");
    events.pop();
    events
}

#[test]
fn an_own_change_whose_reply_is_lost_is_reported_once() {
    let server = Znoded::start();
    let cases = [
        ("mkdir d", ":", &["CREATE,ISDIR d"][..]),
        ("mv t n", ":", &["MOVED_FROM t", "MOVED_TO n"]),
        ("mv t old", ":", &["MOVED_FROM t", "MOVED_TO old"]),
        ("rm t", ":", &["DELETE t"]),
        ("mkdir d", "rmdir d", &["CREATE,ISDIR d", "DELETE,ISDIR d"]),
        ("mv t n", "echo 3 >n", &["MOVED_FROM t", "MOVED_TO n", "MODIFY n", "CLOSE_WRITE n"]),
    ];
    for (change, meanwhile, expected) in cases {
        let events = events_after_a_lost_reply(&server, change, meanwhile);
        assert_eq!(events, expected, "{change}, and then {meanwhile}");
    }
}
