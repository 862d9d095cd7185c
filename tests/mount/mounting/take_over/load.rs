//! Many take-overs, and successors that are killed, while scripts lock, append and watch.

use std::path::Path;
use std::process::Command;

use znodefs_tests::{
    Background, DebianZooKeeper, Directory, Feature, Mount, Server, Shell, WireClient, Znoded,
    binary, number_in, wait_for,
};

use super::read;
use crate::LIMIT;

const KILLS: usize = 13;

/// The system calls of a successor, with their numbers, before which it is killed: it has
/// started, has tried its servers, has got the state, and has resumed the session.
const STEPS: [(&str, u32); 4] = [("connect", 1), ("sendmsg", 1), ("dup3", 1), ("sendmsg", 2)];

/// The directory of each kind of lock, and how a script runs `work` under it.
const LOCKS: [(&str, &str); 5] = [
    ("flock", "exec 9< log; flock 9; work; exec 9<&-"),
    ("pid", "take 'mkdir lock@pid=$$'; work; rmdir lock@pid=$$"),
    ("eph", "take 'mkdir lock@eph'; work; rmdir lock@eph"),
    ("container", "L=lock@pid=$$,container; take 'mkdir $L'; work; rmdir $L"),
    ("fd", "set -C; take 'command exec 9> lock@fd'; set +C; work; exec 9>&-"),
];

const OPTIONS: &str = "timeout=30,connect_timeout=25";

/// Like the scripts, with a lock of fcntl(2).
const FCNTL: &str = r#"exec python3 -c '
import fcntl, os, sys, time
rounds = 0
while not os.path.exists(sys.argv[1]):
    with open("log", "r+") as log:
        fcntl.lockf(log, fcntl.LOCK_EX)
        log.write(f"{len(log.readlines())}\n")
    rounds += 1
    time.sleep(0.02)
print(rounds)' "$STOP""#;

/// Returns a script that appends the number of lines to a file under a lock until `$STOP` exists,
/// and then prints how often. It prints every error other than that of a taken lock.
fn script(round: &str) -> String {
    format!(
        r#"take() {{
            until eval "$1" 2>| "$STOP.$$"; do
                read -r error < "$STOP.$$"; [[ $error = *exist* ]] || echo "$error"; sleep 0.1
            done
        }}
        work() {{ mapfile lines < log; echo ${{#lines[@]}} >> log; }}
        for ((rounds = 0; ; rounds++)); do [ ! -e "$STOP" ] || break; {round}; sleep 0.02; done
        echo $rounds"#
    )
}

/// Returns the number of take-overs after those with a kill. `ZNODEFS_TAKE_OVERS` sets it.
fn plain_take_overs() -> usize {
    number_in("ZNODEFS_TAKE_OVERS").unwrap_or(3)
}

fn kill_a_successor(mount: &Mount, source: &str, (call, number): (&str, u32)) {
    let mut command = Command::new("strace");
    command.args(["-o", "/dev/null", "-e"]);
    command.arg(format!("inject={call}:error=EIO:signal=KILL:when={number}"));
    command
        .arg(binary("znode-mount"))
        .args(["-f", "--take-over", "-o", OPTIONS, source])
        .arg(&**mount);
    let ran = Shell::new(Path::new("/")).run(&mut command);
    assert_eq!((ran.code, ran.output().as_str()), (128 + 9, ""), "{call} {number}");
}

/// `is_exact`: whether the events of the servers have zxids, without which a take-over merges them.
fn programs_notice_nothing(server: &dyn Server, is_exact: bool) {
    let source = server.address();
    let mut here = Mount::of(&source, &["-o", OPTIONS]);
    let there = Mount::of(&source, &["-o", OPTIONS]);
    let session = read(&here, "@status/session");
    here.sh("mkdir watched member@eph; for d in flock pid eph container fd fcntl; do mkdir $d; touch $d/log; done").ok();
    there.sh("sync -d .").ok();
    let directory = Directory::new();
    let stop = directory.join("stop");
    let start = |mount: &Mount, script: &str| {
        Background::start(mount, &format!("STOP={}; {script}", stop.display()))
    };
    let mut watcher = start(&here, "exec inotifywait -m -e create,delete --format '%e %f' watched");
    watcher.wait_for("Watches established.");
    let scripts = LOCKS.map(|(name, round)| (name, script(round)));
    let scripts = scripts.into_iter().chain([("fcntl", FCNTL.into())]);
    let workers = scripts.map(|(name, script)| {
        (name, [&here, &there].map(|mount| start(mount, &format!("cd {name}; {script}"))))
    });
    let workers: Vec<_> = workers.collect();
    let mut creators = vec![start(&there, &script("mkdir watched/$rounds"))];

    let can_kill = Feature::Tracing.is_available();
    for number in 0..KILLS + plain_take_overs() {
        if can_kill && number < KILLS {
            kill_a_successor(&here, &source, STEPS[number % STEPS.len()]);
        }
        // The last step costs the mount its connection, after which no event reports such names.
        if is_exact && number == KILLS {
            creators.push(start(
                &there,
                &script("mkdir watched/brief$rounds; rmdir watched/brief$rounds"),
            ));
        }
        here.take_over(&["-o", OPTIONS, &source]);
    }

    std::fs::write(&stop, "").unwrap();
    let rounds = |worker: &mut Background| {
        assert_eq!(worker.code(), 0);
        let said = worker.process().log_text();
        said.trim().parse::<usize>().unwrap_or_else(|_| panic!("errors: {said}"))
    };
    let mut client = WireClient::connect(&source);
    for (name, mut workers) in workers {
        let total: usize = workers.iter_mut().map(rounds).sum();
        let expected: String = (0..total).map(|number| format!("{number}\n")).collect();
        assert_eq!(client.data(&format!("/{name}/log")).unwrap(), expected, "{name}");
        assert!(total > 0, "{name}");
    }
    let counts: Vec<_> = creators.iter_mut().map(rounds).collect();
    check_events(&mut watcher, counts[0], counts.get(1).copied().unwrap_or(0));
    assert_eq!(read(&here, "@status/session"), session);
    assert!(client.stat("/member").is_some());
}

/// Checks that each lasting name was reported once, and the brief ones in their order too.
fn check_events(watcher: &mut Background, lasting: usize, brief: usize) {
    let log = watcher.process();
    let has_all = || (log.log_text().lines().count() >= 2 + lasting + 2 * brief).then_some(());
    wait_for(LIMIT, has_all);
    let text = log.log_text();
    let (of_brief, mut of_lasting): (Vec<_>, Vec<_>) =
        text.lines().skip(2).partition(|line| line.contains("brief"));
    of_lasting.sort_by_key(|line| (line.len(), *line));
    let created = (0..lasting).map(|number| format!("CREATE,ISDIR {number}"));
    assert_eq!(of_lasting, created.collect::<Vec<_>>());
    let both = |number| ["CREATE", "DELETE"].map(|kind| format!("{kind},ISDIR brief{number}"));
    assert_eq!(of_brief, (0..brief).flat_map(both).collect::<Vec<_>>());
}

#[test]
fn programs_notice_nothing_on_znoded() {
    programs_notice_nothing(&Znoded::start(), true);
}

#[test]
fn programs_notice_nothing_on_zookeeper() {
    programs_notice_nothing(&DebianZooKeeper::start(), false);
}
