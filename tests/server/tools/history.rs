//! `znoded history`, `--to`, and the files that they read.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;
use znodefs::Zxid;
use znodefs::wire::{MultiOp, Request};
use znodefs_common::timestamp::format_time;
use znodefs_tests::{
    Directory, Ensemble, Feature, Mount, Production, Ran, Random, Server, Shell, SmallDisk,
};
use znodefs_tests::{WireClient, Znoded, binary, wait_until};

use crate::damage::{inner, names, znoded};

const SOON: Duration = Duration::from_secs(60);
const MANY_SNAPSHOTS: &str = "snapCount=20\npreAllocSize=64\n";
const NO_HISTORY: &str = "history.retainHours=0\npreAllocSize=64\n";

type Model = BTreeMap<String, String>;

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn history_files(data: &Path) -> usize {
    names(data).iter().filter(|name| name.starts_with("history.")).count()
}

/// Returns the values at and below `/t` that `inspect --tree` lists.
fn listed(arguments: &[&str]) -> Model {
    let options = ["inspect", "--json", "--tree", "--data", "--path", "/t"];
    let output = znoded(options.iter().chain(arguments)).ok();
    let items = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let field = |item: &Value, name| item[name].as_str().unwrap().to_owned();
    let znodes = items.filter(|item| item["kind"] == "znode");
    znodes.map(|item| (field(&item, "path"), field(&item, "data"))).collect()
}

fn back_up(data: &Path, directory: &Path, to: &str) -> (Ran, String) {
    let file = directory.join("backup");
    let _ = std::fs::remove_file(&file);
    (znoded(["backup", text(data), text(&file), "--to", to]), text(&file).to_owned())
}

/// Makes a random change below `/t`, and returns its zxid.
fn change(client: &mut WireClient, model: &mut Model, random: &mut Random) -> Zxid {
    let chosen = random.next_u64() as usize % model.len();
    let path = model.keys().nth(chosen).unwrap().clone();
    let child = format!("{path}/{}", random.next_u64() % 3);
    let value = format!("{:x}", random.next_u64());
    let is_leaf = !model.keys().any(|other| other.starts_with(&format!("{path}/")));
    match random.next_u64() % 3 {
        0 if is_leaf && path != "/t" => {
            client.delete(&path).unwrap();
            model.remove(&path);
            client.stat(znodefs::path::parent(&path).unwrap()).unwrap().pzxid
        }
        1 if !model.contains_key(&child) => {
            client.create(&child, Some(value.as_bytes()));
            model.insert(child.clone(), value);
            client.stat(&child).unwrap().czxid
        }
        _ => {
            client.set(&path, Some(value.as_bytes()));
            model.insert(path.clone(), value);
            client.stat(&path).unwrap().mzxid
        }
    }
}

#[test]
fn the_tree_at_random_zxids_is_that_of_a_model() {
    let mut random = Random::announced();
    let mut server = Znoded::configured(MANY_SNAPSHOTS, "");
    let (data, directory) = (server.data_directory(), Directory::new());
    let mut model = Model::from([("/t".into(), "top".into())]);
    WireClient::connect(&server.address()).create("/t", Some(b"top"));
    // Several blocks in each snapshot, so that changes can arrive between them.
    for number in 0..4 {
        WireClient::connect(&server.address()).create(&format!("/{number}"), Some(&[1; 70_000]));
    }
    let mut past = Vec::new();
    for _epoch in 0..2 {
        server.start_again();
        let mut client = WireClient::connect(&server.address());
        let before = history_files(&data);
        let enough = past.len() + 150;
        while past.len() < enough || history_files(&data) < before + 4 {
            past.push((change(&mut client, &mut model, &mut random), model.clone()));
        }
    }
    for round in 0..25 {
        let (zxid, expected) = &past[random.next_u64() as usize % past.len()];
        let (ran, file) = back_up(&data, &directory, &zxid.to_string());
        assert!(ran.ok().contains(&format!("as of transaction {zxid}")));
        assert_eq!(listed(&[&file]), *expected, "{zxid}");
        if round % 8 == 0 {
            assert_eq!(listed(&["--to", &zxid.to_string(), text(&data)]), *expected, "{zxid}");
        }
    }
    for options in [&[][..], &["--diff"]] {
        let lines = znoded(["history", text(&data), "/t"].iter().chain(options)).ok();
        let zxids = lines.lines().filter(|line| !line.starts_with(' '));
        let zxids: Vec<&str> = zxids.filter_map(|line| line.split("  ").nth(1)).collect();
        let expected: Vec<String> = past.iter().rev().map(|(zxid, _)| zxid.to_string()).collect();
        assert_eq!(zxids[..zxids.len() - 1], expected, "all but the creation of /t");
    }
}

#[test]
fn a_time_selects_the_changes_up_to_it() {
    let server = Znoded::configured(MANY_SNAPSHOTS, "");
    let (data, directory) = (server.data_directory(), Directory::new());
    let mut client = WireClient::connect(&server.address());
    client.create("/t", Some(b"first"));
    let mut times = Vec::new();
    for number in 0..100 {
        client.set("/t", Some(number.to_string().as_bytes()));
        times.push(client.stat("/t").unwrap().mtime);
    }
    for time_ms in [times[0], times[50], times[99]] {
        let last = times.iter().rposition(|other| *other <= time_ms).unwrap();
        let (ran, file) = back_up(&data, &directory, &format_time(time_ms));
        ran.ok();
        assert_eq!(listed(&[&file])["/t"], last.to_string());
    }
    let local = format_time(times[50] + 2 * 3_600_000).replace('T', " ").replace('Z', "");
    let mut command = Command::new(binary("znoded"));
    command.args(["inspect", "--tree", "--data", "--to", &local, text(&data)]);
    let shown = Shell::new(&directory).variable("TZ", "EET-2").run(&mut command).ok();
    let last = times.iter().rposition(|other| *other <= times[50]).unwrap();
    assert!(shown.contains(&format!("\n  /t \"{last}\"")), "{shown}");
    for early in ["1d", "2020-01-01 10:15", "0x1"] {
        back_up(&data, &directory, early).0.says_only(1, &["before the history", "the oldest"]);
    }
    for late in ["2200-01-01 10:15", "0x7000000000000000"] {
        back_up(&data, &directory, late).0.says_only(1, &["after the history"]);
    }
}

#[test]
fn the_history_says_who_changed_what() {
    let ensemble = Ensemble::start(2, 0);
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/app", Some(b"a\nb\n"));
    client.create("/application", None);
    client.call(&Request::Auth { scheme: "digest", credential: "alice:secret".into() }).unwrap();
    let set = |data: &'static str| MultiOp::SetData {
        path: "/app",
        data: Some(data.into()),
        version: -1,
    };
    client.multi(vec![set("a\nc\n"), set("a\n\x1b[2J\n")]);
    Mount::of(&ensemble.address(1), &[]).sh("rm app").ok();
    let history = |id| {
        let output = znoded(["history", "--diff", text(&ensemble.data_directory(id)), "/app"]).ok();
        let what = |line: &str| match line.split_once(", session 0x") {
            Some((line, _)) => line.splitn(3, "  ").last().unwrap().to_owned(),
            None => line.to_owned(),
        };
        output.lines().map(what).collect::<Vec<_>>().join("\n")
    };
    let host = nix::sys::utsname::uname().unwrap().nodename().to_string_lossy().into_owned();
    let reported = format!(" (reported: host {host}, uid {})\n", nix::unistd::geteuid());
    let listed = znoded(["history", text(&ensemble.data_directory(2)), "/app"]).ok();
    assert_eq!(listed.matches(&reported).count(), 1, "{listed}");
    let expected = String::from(
        "delete /app  by 127.0.0.1\n  -a\n  -\\u{1b}[2J\n\
         set /app  by digest:alice, 127.0.0.1\n  -c\n  +\\u{1b}[2J\n\
         set /app  by digest:alice, 127.0.0.1\n  -b\n  +c\n\
         create /app  by 127.0.0.1\n  +a\n  +b",
    );
    assert_eq!(history(1), expected);
    let elsewhere =
        expected.replace("digest:alice, ", "").replace("127.0.0.1", "an unknown key at server.1");
    assert_eq!(history(2), elsewhere);
}

#[test]
fn more_changes_than_memory_holds_are_listed_in_order() {
    let server = Znoded::owner_only();
    let mut client = WireClient::connect(&server.address());
    client.create("/t", None);
    let value = |number: usize| format!("{number:02}{}", "x".repeat(500_000));
    (0..40).for_each(|number| client.set("/t", Some(value(number).as_bytes())));
    let mut command = Command::new(binary("znode"));
    command.args(["-s", &server.address(), "history", "--diff", "/t"]);
    let output = Shell::new(&server.data_directory()).time_limit(SOON).run(&mut command).ok();
    let added = output.lines().filter_map(|line| line.strip_prefix("  +"));
    assert!(added.eq((0..40).rev().map(value)));
}

/// Sets `/t` until the history has some files; returns the first zxid.
fn make_history(address: &str, data: &Path) -> String {
    let mut client = WireClient::connect(address);
    client.create("/t", Some(b"first"));
    let first = client.stat("/t").unwrap().czxid;
    while history_files(data) < 8 {
        client.set("/t", Some(&[b'x'; 20_000]));
    }
    first.to_string()
}

#[test]
fn history_is_kept_for_a_day_and_damage_to_it_harms_nothing_else() {
    let mut server = Znoded::configured(MANY_SNAPSHOTS, "");
    let (data, directory) = (server.data_directory(), Directory::new());
    let first = make_history(&server.address(), &data);
    let now_ms = WireClient::connect(&server.address()).stat("/t").unwrap().mtime as u64;
    let mut restart_after_hours = |hours: u64| {
        server.kill();
        for name in names(&data) {
            let time = UNIX_EPOCH + Duration::from_millis(now_ms - hours * 3_600_000);
            std::fs::File::open(inner(&data).join(name)).unwrap().set_modified(time).unwrap();
        }
        server.start_again();
    };
    restart_after_hours(23);
    back_up(&data, &directory, &first).0.ok();
    for name in names(&data).iter().filter(|name| name.starts_with("history.log.")) {
        let file = std::fs::File::options().write(true).open(inner(&data).join(name)).unwrap();
        file.set_len(70).unwrap();
    }
    restart_after_hours(23);
    znoded(["inspect", text(&data)]).ok();
    back_up(&data, &directory, &first).0.says_only(1, &["before the history"]);
    back_up(&data, &directory, &format_time(now_ms as i64)).0.ok();
    znoded(["history", text(&data), "/t"]).says_only(3, &["damaged or missing"]);
    restart_after_hours(25);
    assert_eq!(history_files(&data), 0);
    back_up(&data, &directory, &first).0.says_only(1, &["before the history"]);
}

#[test]
fn history_is_the_first_thing_to_go_on_a_full_disk() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let mut ensemble = Ensemble::configure(1, 0, "snapCount=100\npreAllocSize=1024\n");
    let data = ensemble.data_directory(1);
    let disk = SmallDisk::mount(&data, 40);
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    make_history(&ensemble.address(1), &data);
    let mut client = WireClient::connect(&ensemble.address(1));
    // More than the disk holds; each write must succeed.
    (0..2200).for_each(|_| client.set("/t", Some(&[b'x'; 20_000])));
    assert!(history_files(&data) > 0);
    disk.fill();
    let set = Request::SetData { path: "/t", data: Some(vec![0; 1_000_000].into()), version: -1 };
    let mut written = 0;
    wait_until("writes use the space of the history", SOON, || {
        let answer =
            WireClient::try_connect(&ensemble.address(1)).and_then(|mut one| one.try_call(&set));
        written += usize::from(answer.is_ok_and(|answer| answer.is_ok()));
        written == 3
    });
    wait_until("the replica warns", SOON, || ensemble.log_text(1).contains("little free space"));
}

#[test]
fn a_disk_that_reports_no_size_keeps_the_history_and_its_authors() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let mut ensemble = Ensemble::configure(1, 0, MANY_SNAPSHOTS);
    let (data, directory) = (ensemble.data_directory(1), Directory::new());
    // A tmpfs without a limit has no blocks, like ramfs.
    let _disk = SmallDisk::mount(&data, 0);
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/t", None);
    let first = client.stat("/t").unwrap().czxid;

    wait_until("the history grows", SOON, || {
        WireClient::connect(&ensemble.address(1)).set("/t", None);
        history_files(&data) >= 8
    });
    back_up(&data, &directory, &first.to_string()).0.ok();
    let changes = znoded(["history", text(&data), "/t"]).ok();
    assert!(changes.lines().last().unwrap().contains("127.0.0.1"), "{changes}");
    assert!(!ensemble.log_text(1).contains("little free space"));
}

#[test]
fn a_disk_for_snapshots_that_hides_its_size_gives_up_the_history_when_it_is_full() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let directory = Directory::new();
    let source =
        "int fstatvfs(int file, struct statvfs *it) { *it = (struct statvfs){0}; return 0; }";
    let compile = format!("echo '{source}' | cc -shared -include sys/statvfs.h -xc - -o hide.so");
    Shell::new(&directory).sh(&compile).ok();

    let settings = format!("{MANY_SNAPSHOTS}dataLogDir={}\n", directory.display());
    let mut ensemble = Ensemble::configure(1, 0, &settings);
    let preload = format!("LD_PRELOAD={}/hide.so", directory.display());
    ensemble.set_program("env".into(), vec![preload, text(&binary("znoded")).into()]);
    let _disk = SmallDisk::mount(&ensemble.data_directory(1), 4);
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);

    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/t", None);
    client.create("/large", Some(&[1; 400_000]));
    wait_until("a snapshot succeeds after one has failed", SOON, || {
        (0..20).for_each(|_| client.set("/t", None));
        let log = ensemble.log_text(1);
        log.split_once("No space left").is_some_and(|(_, later)| later.contains("wrote snapshot"))
    });
}

#[test]
fn the_history_leaves_inodes_to_the_replica() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let mut ensemble = Ensemble::configure(1, 0, MANY_SNAPSHOTS);
    let data = ensemble.data_directory(1);
    let _disk = SmallDisk::with_inodes(&data, 80);
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/t", None);
    // Far more snapshots and logs than the disk has inodes; each write must succeed.
    (0..3000).for_each(|_| client.set("/t", None));
    assert!((1..30).contains(&history_files(&data)));
    assert!(ensemble.log_text(1).contains("few free inodes"));
}

#[test]
fn a_small_disk_for_snapshots_costs_no_log() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let directory = Directory::new();
    let settings = format!("snapCount=20\npreAllocSize=4096\ndataLogDir={}\n", directory.display());
    let mut ensemble = Ensemble::configure(1, 0, &settings);
    let data = ensemble.data_directory(1);
    let _disk = SmallDisk::mount(&data, 4);
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/t", Some(b"first"));
    let first = client.stat("/t").unwrap().czxid.to_string();
    client.create("/large", Some(&[1; 400_000]));
    // A snapshot for each, so more than the disk holds.
    wait_until("logs are kept", SOON, || {
        (0..20).for_each(|_| client.set("/t", None));
        history_files(&directory) >= 12
    });
    let (ran, file) = back_up(&data, &directory, &first);
    ran.ok();
    assert_eq!(listed(&[&file])["/t"], "first");
    assert!(!ensemble.log_text(1).contains("removed history"));
}

#[test]
fn metrics_say_how_far_back_the_history_reaches() {
    let mut ensemble = Ensemble::start_with(1, 0, MANY_SNAPSHOTS);
    let data = ensemble.data_directory(1);
    make_history(&ensemble.address(1), &data);
    let identity = std::fs::File::open(inner(&data).join("identity")).unwrap();
    let founded = identity.metadata().unwrap().modified().unwrap();
    identity.set_modified(founded - Duration::from_secs(7200)).unwrap();
    for (settings, reach, has_files) in
        [("", 7200..9000, true), ("history.retainHours=0", 1..1800, false)]
    {
        ensemble.stop(1);
        ensemble.set_settings(1, &format!("{settings}\n"));
        ensemble.start_member(1);
        let metric = |key| ensemble.monitored(1, key).and_then(|text| text.parse::<u64>().ok());
        wait_until("the metric has the reach", SOON, || {
            metric("zk_history_reach").is_some_and(|seconds| reach.contains(&seconds))
        });
        assert_eq!(metric("zk_history_size") > Some(0), has_files);
    }
}

#[test]
fn a_local_time_is_explained_and_must_occur_once() {
    let server = Znoded::start();
    check_local_times(&server.address(), &server.data_directory());
}

fn check_local_times(server: &str, data: &Path) {
    let directory = Directory::new();
    let mut client = WireClient::connect(server);
    client.create("/time", None);
    let time_ms = client.stat("/time").unwrap().mtime;
    let back_up = |zone: &str, time: &str| {
        let mut command = Command::new(binary("znoded"));
        command.args(["backup", text(data), "file", "--to", time]);
        Shell::new(&directory).variable("TZ", zone).run(&mut command)
    };
    let berlin = "CET-1CEST,M3.5.0,M10.5.0/3";
    let both = "write 2025-10-26T00:30:00.000Z or 2025-10-26T01:30:00.000Z";
    back_up(berlin, "2025-10-26 02:30").fails(both);
    back_up(berlin, "2025-03-30 02:30").fails("does not exist");
    back_up("Europe/Berlni", "2025-10-26 03:00").fails("unknown time zone");
    back_up(berlin, "2025-10-26 03:00").ends_saying(1, &["2025-10-26T02:00:00.000Z is before"]);
    let said = back_up("EET-2", format_time(time_ms + 7_200_000).trim_end_matches('Z')).ok();
    assert!(said.contains(&format!("--to selects {}, which is", format_time(time_ms))), "{said}");
}

#[test]
fn the_guide_gets_a_deleted_value_off_the_disk() {
    check_removal_of_a_secret(&mut Ensemble::start_with(1, 0, NO_HISTORY));
}

fn check_removal_of_a_secret(ensemble: &mut Ensemble) {
    let shell = Shell::new(&ensemble.data_directory(1));
    let is_on_disk = || shell.sh("grep -rq hunter2 .").code != 1;
    let mut client = WireClient::connect(&ensemble.address(1));
    client.create("/secret", Some(b"hunter2"));
    client.delete("/secret").unwrap();
    drop(client);
    ensemble.stop(1);
    assert!(is_on_disk());
    ensemble.add_settings(1, "snapCount=10\n");
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    wait_until("sessions have caused enough snapshots", SOON, || {
        drop(WireClient::connect(&ensemble.address(1)));
        !is_on_disk()
    });
}

#[test]
fn a_backup_needs_no_hard_links() {
    let server = Znoded::start();
    check_backup_without_hard_links(&server, &server.data_directory());
}

fn check_backup_without_hard_links(server: &dyn Server, data: &Path) {
    WireClient::connect(&server.address()).create("/t", Some(b"kept"));
    let mount = server.mount(&[]);
    mount.sh("ln t link").fails("not permitted");
    let file = mount.join("backup");
    znoded(["backup", text(data), text(&file)]).ok();
    assert_eq!(listed(&[text(&file)])["/t"], "kept");
    assert_eq!(mount.sh("ls -A").ok(), "backup\nt\nzookeeper\n");
}

#[test]
fn backups_and_the_removal_of_a_secret_work_in_production() {
    let mut production = Production::start_with(NO_HISTORY);
    let leader = production.ensemble.leader();
    let data = production.ensemble.data_directory(leader);
    check_backup_without_hard_links(&production, &data);
    check_local_times(&production.ensemble.address(leader), &data);
    check_removal_of_a_secret(&mut production.ensemble);
}
