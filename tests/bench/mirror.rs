//! Measures `znode mirror` with TLS, in alternating rounds with what a local disk needs for the same
//! work: `scripts/bench mirror [FILES [ROUNDS]]`.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use notify::{RecursiveMode, Watcher};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::deadline::pause;
use znodefs_tests::{Directory, Process, SecureReplica, Spread, WireClient, binary};

const FEW_FILES: usize = 100;
const FILES_PER_DIRECTORY: usize = 100;
const DATA: &[u8] = &[b'x'; 100];
const CHANGES: usize = 200;
/// The time between two changes, in which the mirror finishes the syncs of the first.
const CHANGE_PAUSE: Duration = Duration::from_millis(20);
const IDLE_PERIOD: Duration = Duration::from_secs(20);
const LIMIT: Duration = Duration::from_secs(300);

pub fn run() -> Result<()> {
    let argument =
        |number, default| std::env::args().nth(number).map_or(Ok(default), |it| it.parse());
    let (many, rounds) = (argument(2, 100_000)?, argument(3, 5)?);
    let replica = SecureReplica::start("");
    let connect = || WireClient::connect(&format!("127.0.0.1:{}", replica.plain));
    for (top, files) in [("/few", FEW_FILES), ("/many", many)] {
        create(&mut connect(), top, files)?;
    }
    first_copy(&replica, many, rounds)?;

    println!(
        "Milliseconds from the reply to a write until the rename: median and range of {CHANGES}"
    );
    for (top, files) in [("/few", FEW_FILES), ("/many", many)] {
        let directory = Directory::new();
        let mirror = start(&replica, top, &directory)?;
        let [change, local] = changes(&mut connect(), top, &directory)?;
        let more = change.median - local.median;
        println!(
            "among {files} files {change:.2}, a local write with fsync {local:.2}: {more:+.2}"
        );
        let wakeups = mirror.wakeups_per_second(IDLE_PERIOD);
        println!("  idle: {wakeups:.2} wakeups a second");
    }
    Ok(())
}

fn create(client: &mut WireClient, top: &str, files: usize) -> Result<()> {
    client.create(top, None);
    for number in 0..files.div_ceil(FILES_PER_DIRECTORY) {
        let directory = format!("{top}/{number}");
        client.create(&directory, None);
        let count = FILES_PER_DIRECTORY.min(files - number * FILES_PER_DIRECTORY);
        let paths: Vec<_> = (0..count).map(|name| format!("{directory}/{name}")).collect();
        let requests = paths.iter().map(|path| {
            let data = Some(Bytes::from_static(DATA));
            Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
        });
        client.call(&Request::Multi(requests.collect())).ok().context("cannot create the files")?;
    }
    Ok(())
}

/// Starts a mirror into `copy` below a directory, and waits until its first copy is durable.
fn start(replica: &SecureReplica, top: &str, directory: &Path) -> Result<Process> {
    let socket = UnixDatagram::bind(directory.join("notify"))?;
    socket.set_read_timeout(Some(LIMIT))?;
    let mut command = Command::new(binary("znode"));
    command.args(["-s", &format!("localhost:{}", replica.secure), "--tls-ca"]);
    command.arg(replica.directory.join("ca.pem")).arg("--tls-cert").arg(replica.client("web1"));
    command.args(["mirror", top]).arg(directory.join("copy"));
    command.env("NOTIFY_SOCKET", directory.join("notify"));
    let mirror = Process::spawn(&mut command, &directory.join("log"));
    let mut message = [0; 1024];
    while !message.starts_with(b"READY=1") {
        socket.recv(&mut message).with_context(|| mirror.log_text())?;
    }
    Ok(mirror)
}

fn sh(script: &str, directory: &Path) -> Result<()> {
    let status = Command::new("sh").args(["-ec", script]).current_dir(directory).status()?;
    ensure!(status.success(), "'{script}' failed: {status}");
    Ok(())
}

fn first_copy(replica: &SecureReplica, files: usize, rounds: usize) -> Result<()> {
    let (mut results, mut directories) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        // ext4 creates files slowly while it has recently deleted inodes, so all copies stay.
        directories.push(Directory::new());
        let directory = directories.last().context("just added")?;
        sh("sync -f .", directory)?;
        let began = Instant::now();
        let mirror = start(replica, "/many", directory)?;
        let mirrored = began.elapsed().as_secs_f64();
        let status = fs::read_to_string(format!("/proc/{}/status", mirror.pid()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kibibytes: f64 = peak.context("VmHWM")?.trim_end_matches("kB").trim().parse()?;
        drop(mirror);
        let began = Instant::now();
        sh("cp -a copy second; sync -f second", directory)?;
        results.push([mirrored, began.elapsed().as_secs_f64(), kibibytes / 1024.0]);
    }
    let [mirror, cp, memory] = [0, 1, 2].map(|it| Spread::of(results.iter().map(|row| row[it])));
    println!("The first copy of {files} files: median and range of {rounds} rounds");
    let ratio = mirror.median / cp.median;
    println!("seconds {mirror:.2}, cp -a with sync {cp:.2}: {ratio:.2}×; peak MiB {memory:.0}");
    Ok(())
}

/// Returns the milliseconds for a change of the copy, and for a durable local one.
fn changes(client: &mut WireClient, top: &str, directory: &Path) -> Result<[Spread; 2]> {
    let (sender, events) = std::sync::mpsc::channel();
    let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
        if event.is_ok_and(|event| event.kind.is_modify()) {
            let _ = sender.send(Instant::now());
        }
    })?;
    watcher.watch(&directory.join("copy/0"), RecursiveMode::NonRecursive)?;
    let mut rounds = Vec::new();
    for number in 0..CHANGES {
        let data = format!("{number:0100}");
        client.set(&format!("{top}/0/0"), Some(data.as_bytes()));
        let written = Instant::now();
        let change = events.recv_timeout(LIMIT)?.saturating_duration_since(written);
        pause(CHANGE_PAUSE);
        let began = Instant::now();
        let mut file = File::create(directory.join("new"))?;
        file.write_all(data.as_bytes())?;
        file.sync_all()?;
        fs::rename(directory.join("new"), directory.join("local"))?;
        rounds.push([change, began.elapsed()].map(|time| time.as_secs_f64() * 1000.0));
        File::open(directory)?.sync_all()?;
        pause(CHANGE_PAUSE);
    }
    Ok([0, 1].map(|column| Spread::of(rounds.iter().map(|round| round[column]))))
}
