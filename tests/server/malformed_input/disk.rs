//! Damaged logs and unusable data directories.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use std::time::Duration;

use znodefs_tests::{
    Directory, Process, Ran, Server, Shell, WireClient, Znoded, binary, free_port, server,
    wait_until,
};

/// The exit code for an unusable data directory, as in ZooKeeper.
const DATA_UNUSABLE: i32 = 3;

/// The number of values that are acknowledged before the log is damaged.
const VALUES: usize = 100;

/// Returns a stopped replica that has acknowledged [`VALUES`] values.
fn stopped_replica() -> Znoded {
    let mut server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for number in 0..VALUES {
        client.create(&path(number), Some(value(number).as_bytes()));
    }
    server.kill();
    server
}

fn path(number: usize) -> String {
    format!("/value-{number}")
}

fn value(number: usize) -> String {
    format!("the {number}th value of the log")
}

#[track_caller]
fn assert_all_there(server: &Znoded) {
    let mut client = WireClient::connect(&server.address());
    for number in 0..VALUES {
        let data = client.data(&path(number));
        assert_eq!(data.as_deref(), Some(value(number).as_bytes()), "{}", path(number));
    }
}

/// Returns the newest log file and the end of its last record. Preallocated zeros follow.
fn log_file(server: &Znoded) -> (PathBuf, u64) {
    let mut logs = Vec::new();
    let mut pending = vec![server.data_directory()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() {
                pending.push(path);
            } else if name.starts_with("log") {
                logs.push(path);
            }
        }
    }
    logs.sort();
    let newest = logs.pop().expect("a log");
    let bytes = std::fs::read(&newest).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    (newest, end)
}

fn write_at(path: &Path, offset: u64, bytes: &[u8]) {
    std::fs::File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

/// Tries to start a replica that must refuse.
fn start(command: &mut Command) -> Ran {
    Shell::new(Path::new("/")).run(command)
}

#[test]
fn an_incomplete_record_at_the_end_of_the_log_is_removed() {
    let mut server = stopped_replica();
    let (log, end) = log_file(&server);
    let bytes = std::fs::read(&log).unwrap();
    // Part of a copy of the last record, as in an interrupted write. The gap is necessary because
    // zeros at the end of the last complete record look like preallocated ones.
    let half = &bytes[end as usize - 40..end as usize - 10];
    write_at(&log, (end + 16).next_multiple_of(8), half);
    server.start_again();
    assert_all_there(&server);
    WireClient::connect(&server.address()).create("/afterwards", Some(b"x"));
    server.start_again();
    assert_all_there(&server);
    assert!(WireClient::connect(&server.address()).stat("/afterwards").is_some());
}

#[test]
fn a_log_truncated_in_its_last_record_loses_only_that_record() {
    let mut server = stopped_replica();
    let (log, end) = log_file(&server);
    std::fs::File::options().write(true).open(&log).unwrap().set_len(end - 7).unwrap();
    server.start_again();
    let mut client = WireClient::connect(&server.address());
    for number in 0..VALUES - 1 {
        assert_eq!(client.data(&path(number)).as_deref(), Some(value(number).as_bytes()));
    }
}

#[test]
fn damage_in_the_middle_of_a_log_is_reported_with_file_and_offset() {
    let server = stopped_replica();
    let (log, end) = log_file(&server);
    let middle = end / 2;
    let byte = std::fs::read(&log).unwrap()[middle as usize];
    write_at(&log, middle, &[!byte]);
    let directory = server.data_directory().parent().unwrap().to_path_buf();
    let ran = start(&mut Znoded::command(&directory, free_port()));
    let line = ran.ends_saying(DATA_UNUSABLE, &[&log.display().to_string(), "at byte "]);
    let offset = line.split("at byte ").nth(1).and_then(|rest| rest.split(':').next());
    let offset: u64 = offset.and_then(|offset| offset.parse().ok()).expect(&line);
    assert!(offset <= middle && middle < offset + 200, "the record with byte {middle}: {line}");
    // The file was not changed, so undoing the damage restores everything.
    write_at(&log, middle, &[byte]);
    let mut server = server;
    server.start_again();
    assert_all_there(&server);
}

#[test]
fn a_file_instead_of_the_data_directory_is_reported() {
    let directory = Directory::new();
    let file = directory.join("data");
    std::fs::write(&file, "not a directory").unwrap();
    let ran = start(&mut Znoded::command(&directory, free_port()));
    ran.ends_saying(DATA_UNUSABLE, &[&file.display().to_string()]);
}

#[test]
fn an_unreadable_data_directory_is_reported() {
    let directory = Directory::new();
    std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o755)).unwrap();
    let data = directory.subdirectory("data");
    std::fs::set_permissions(&data, PermissionsExt::from_mode(0o700)).unwrap();
    // Other users may lack access to the build directory.
    let program = directory.join("znoded");
    std::fs::copy(binary("znoded"), &program).unwrap();
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(program);
    command.arg("--standalone").arg(&data).arg("--listen");
    command.arg(format!("127.0.0.1:{}", free_port()));
    start(&mut command)
        .ends_saying(DATA_UNUSABLE, &[&data.display().to_string(), "ermission denied"]);
}

#[test]
fn an_unreadable_myid_is_reported_without_the_advice_to_write_it() {
    let directory = Directory::new();
    std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::copy(binary("znoded"), directory.join("znoded")).unwrap();
    let script = r#"mkdir -m 700 data; echo 1 > data/myid
        printf '%s\n' "dataDir=$PWD/data" 'server.1=127.0.0.1:1:2;3' 'server.2=127.0.0.1:4:5;6' > zoo.cfg
        setpriv --reuid=65534 --regid=65534 --clear-groups ./znoded backup zoo.cfg -"#;
    let ran = Shell::new(&directory).sh(script);
    ran.ends_saying(2, &["data/myid", "ermission denied", "as the owner"]);
    assert!(!ran.stderr.contains("write"), "{ran:?}");
}

#[test]
fn a_data_directory_in_use_is_reported() {
    let server = Znoded::start();
    let directory = server.data_directory().parent().unwrap().to_path_buf();
    let ran = start(&mut Znoded::command(&directory, free_port()));
    ran.ends_saying(DATA_UNUSABLE, &[&server.data_directory().display().to_string()]);
}

#[test]
fn a_replica_does_not_start_while_the_file_system_of_its_log_is_not_mounted() {
    let (directory, port) = (Directory::new(), free_port());
    let (data, log) = (directory.subdirectory("data"), directory.subdirectory("log"));
    let file = directory.join("zoo.cfg");
    let text = format!(
        "dataDir={}\ndataLogDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\n",
        data.display(),
        log.display()
    );
    std::fs::write(&file, text).unwrap();
    let command = || {
        let mut command = Command::new(binary("znoded"));
        command.arg(&file);
        command
    };
    let serve = || {
        let process = Process::spawn(&mut command(), &directory.join("znoded.log"));
        let limit = Duration::from_secs(20);
        wait_until("the replica serves", limit, || server::is_serving(port));
        (process, WireClient::connect(&format!("127.0.0.1:{port}")))
    };
    let (mut process, mut client) = serve();
    client.create("/a", Some(b"kept"));
    process.kill();
    let mounted = directory.join("mounted");
    std::fs::rename(&log, &mounted).unwrap();
    std::fs::create_dir(&log).unwrap();
    for _ in 0..2 {
        start(&mut command()).ends_saying(DATA_UNUSABLE, &[&log.display().to_string(), "mount"]);
    }
    std::fs::remove_dir(&log).expect("nothing was written below the mount point");
    std::fs::rename(&mounted, &log).unwrap();
    let (_process, mut client) = serve();
    assert_eq!(client.data("/a").as_deref(), Some(&b"kept"[..]));
}
