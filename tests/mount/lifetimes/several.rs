//! Many locks on one mount, several in one process, and names that only resemble locks.

use std::fs;

use znodefs_tests::{
    Background, Mount, Server, World, Znoded, in_production, on_every_server, wait_until,
};

use crate::SOON;
use crate::stage::{Stage, TRY, results};

/// Returns the fewest read calls that the mount makes for a bystander's write.
fn reads_for_a_write(mount: &mut Mount) -> u64 {
    let counters = format!("/proc/{}/io", mount.process().pid());
    let reads = || -> u64 {
        let text = fs::read_to_string(&counters).unwrap();
        text.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
    };
    let write = |_| {
        let before = reads();
        mount.sh("echo x > f").ok();
        reads() - before
    };
    (0..5).map(write).min().unwrap()
}

#[test]
fn the_locks_of_others_cost_a_bystander_no_reads() {
    for take in ["mkdir $n@pid=$$", "exec {fd}>>$n; flock $fd", "exec {fd}>$n@fd"] {
        let server = Znoded::start();
        let mut mount = Mount::of(&server.address(), &[]);
        let mut holders = Vec::new();
        let [few, many] = ["1 1", "2 100"].map(|range| {
            let script = format!(
                "set -e; for n in $(seq {range}); do {take}; done; echo in; exec sleep 1000"
            );
            let holder = Background::start(&mount, &script);
            holder.wait_for("in");
            holders.push(holder);
            reads_for_a_write(&mut mount)
        });
        println!("{take}: {few} reads with one lock, {many} with 100");
        // A write looks at its process again if a tick has passed since the open.
        assert!(many < few + 99, "{take}: a read for each lock");
    }
}

fn a_holder_takes_two_lost_locks_again(server: &mut dyn Server) {
    let stage = Stage::new(server);
    for (number, before) in ["true", "rmdir b"].into_iter().enumerate() {
        let script = format!(
            "{TRY} mkdir {number}; cd {number}; mkdir a@pid=$$ b@pid=$$; step {number}; {before}
            try other mkdir c@pid=$$; try b mkdir b@pid=$$; try write touch f
            try a mkdir a@pid=$$; try write touch f"
        );
        let holder = stage.start("bash", &script);
        stage.at(&number.to_string(), &format!("cd {number}; rmdir a b"));
        assert_eq!(results(holder), "no other, b, no write, a, write", "{before}");
    }
}

#[test]
fn only_an_exclusive_creation_with_a_ttl_is_a_lock() {
    let server = Znoded::configured("extendedTypesEnabled=true\n", "");
    let stage = Stage::new(&server);
    let script = "echo on > quiet@ttl=1h; echo on > own@ttl=1h; mkdir lock@ttl=1h was@ttl=1h
        set -C; : > file@ttl=1h; step made
        try flag rm quiet; try own rm own@ttl=1h; try other rm was; try lock rmdir lock; try file rm file";
    let script = stage.start("bash", &format!("{TRY}{script}"));
    stage.at(
        "made",
        "rm -r quiet lock was file; echo on | tee quiet was file@ttl=1h; mkdir lock@ttl=1h",
    );
    assert_eq!(results(script), "flag, own, other, no lock, no file");
}

fn only_a_removal_of_the_lock_itself_gives_it_back(world: &World) {
    let script = r#"exec /usr/bin/python3 -u -c '
import errno, os, time
def result(call, path):
    try: call(path); return "ok"
    except OSError as error: return errno.errorcode[error.errno]
for remove in os.rmdir, os.unlink:
    lock = remove.__name__
    os.mkdir(f"{lock}@pid={os.getpid()}")
    while os.path.exists(lock): time.sleep(0.02)
    inside = [result(call, lock + path) for call in (os.rmdir, os.unlink) for path in ("/pid", "/a/b")]
    print("=", *set(inside), result(os.lstat, lock), result(os.mkdir, "no"))
    print("=", result(remove, lock), result(os.mkdir, lock + ".done"))'"#;
    let holder = Background::in_shell(&world.mount.shell(), script);
    for lock in ["/rmdir", "/unlink"] {
        wait_until("it is broken", SOON, || world.client().delete(lock).is_ok());
    }
    assert_eq!(results(holder), ["ENOENT ENOENT ESTALE, ENOENT ok"; 2].join(", "));
}

on_every_server![steady; a_holder_takes_two_lost_locks_again];

mod giving_back {
    use super::*;

    znodefs_tests::on_every_backend![only_a_removal_of_the_lock_itself_gives_it_back];
    in_production![only_a_removal_of_the_lock_itself_gives_it_back];
}
