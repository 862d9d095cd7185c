//! Python's lock libraries, and other programs that pass the open flags of special znodes.

use std::process::Command;

use znodefs_tests::binaries::python;
use znodefs_tests::{Server, World, on_every_server};

const ROUNDS: usize = 10;

/// The beginning of a loop of `ROUNDS` rounds.
const COUNTER: &str = "
import filelock, portalocker, sys
def count(name):
    with open(name) as file: value = int(file.read())
    with open(name, 'w') as file: file.write(str(value + 1))
for _ in range(int(sys.argv[1])):";

const FILE_LOCKS: &str = "
    with filelock.FileLock('a.lock'): count('a')
    with portalocker.Lock('c.lock', timeout=600, check_interval=0.02): count('c')
    with open('d', 'r+') as file:
        portalocker.lock(file, portalocker.LOCK_EX)
        value = int(file.read()); file.seek(0); file.write(str(value + 1))
";

/// `SoftFileLock` without its pauses, so that each file follows another one of the same name at once.
const LOCK_FILES: &str = "
    import os, time
    for turn in range(10):
        while True:
            try: lock = os.open('e.lock', os.O_CREAT | os.O_EXCL | os.O_WRONLY); break
            except FileExistsError: os.path.exists('e.lock')
        try:
            if turn == 0: count('e')
            time.sleep(0.002)
            assert os.fstat(lock).st_nlink == 1
            os.write(lock, b'x'); os.close(lock)
        finally: os.unlink('e.lock')
";

/// Creates files with the flags in its arguments, and prints all names.
const CREATOR: &str = "
import os, sys
for name, flags in zip('abcd', sys.argv[1:]):
    flags = sum(getattr(os, 'O_' + flag) for flag in flags.split('|'))
    os.open(name, os.O_CREAT | os.O_EXCL | flags, 0o644)
print(*sorted(name.rstrip('0123456789') + '#' * name[-1].isdigit() for name in os.listdir('.')))
";

/// Runs the body of the loop in four processes on two mounts, and checks the counters in `files`.
fn count(server: &mut dyn Server, options: &[&str], body: &str, files: &[&str]) {
    let world = World::of(server, options);
    let there = world.mount_again(options);
    let names = files.join(" ");
    world.sh(&format!("for name in {names}; do echo 0 > $name; done")).ok();
    there.sh("sync -d .").ok();
    std::thread::scope(|scope| {
        for mount in [&world.mount, &there, &world.mount, &there] {
            scope.spawn(|| {
                let mut command = Command::new(python());
                command.args(["-c", &[COUNTER, body].concat(), &ROUNDS.to_string()]);
                mount.shell().time_limit(std::time::Duration::from_secs(300)).run(&mut command).ok()
            });
        }
    });
    let total = (4 * ROUNDS).to_string();
    assert_eq!(world.sh(&format!("sync -d .; cat {names}")).ok(), total.repeat(files.len()));
    assert_eq!(world.sh("find . -name '*.lock?*'").ok(), "");
}

fn filelock_and_portalocker_keep_an_exact_counter(server: &mut dyn Server) {
    count(server, &[], FILE_LOCKS, &["a", "c", "d"]);
}

/// Its holder writes a record to the file and keeps it open. The others break a lock whose record
/// they cannot read.
fn a_soft_file_lock_keeps_an_exact_counter_with_sync(server: &mut dyn Server) {
    let body = "\n    with filelock.SoftFileLock('b.lock'): count('b')";
    count(server, &["-o", "sync"], body, &["b"]);
}

fn a_lock_file_is_never_taken_for_its_deleted_predecessor(server: &mut dyn Server) {
    count(server, &[], LOCK_FILES, &["e"]);
}

/// Returns the names while the files are open, and which of them are ephemeral or gone afterwards.
fn create(world: &World, flags: [&str; 3]) -> (String, usize) {
    world.sh("rm -rf d; mkdir d").ok();
    let mut command = Command::new(python());
    command.args(["-c", CREATOR]).args(flags);
    let names = znodefs_tests::Shell::new(&world.path("d")).run(&mut command).ok();
    let mut client = world.client();
    let is_persistent = |name: &String| {
        client.stat(&format!("/d/{name}")).is_some_and(|stat| stat.ephemeral_owner.0 == 0)
    };
    (names, 3 - world.client().children("/d").into_iter().filter(is_persistent).count())
}

const DOCUMENTED: [&str; 3] =
    ["RDWR|ASYNC|NONBLOCK", "WRONLY|ASYNC|NOATIME|NOFOLLOW", "RDWR|ASYNC"];

fn flags_create_special_files_only_beside_o_async(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let incidental = ["RDWR|NONBLOCK", "RDWR|NOATIME", "WRONLY|NOATIME|NONBLOCK"];
    assert_eq!(create(&world, incidental), ("a b c\n".into(), 0));
    assert_eq!(create(&world, DOCUMENTED), ("a# b c\n".into(), 2));
    let exclusive = "dd if=/dev/null of=n conv=excl oflag=nonblock";
    world.sh(exclusive).ok();
    world.sh(exclusive).fails("File exists");
}

fn noflags_leaves_only_the_suffixes(server: &mut dyn Server) {
    let world = World::of(server, &["-o", "noflags"]);
    assert_eq!(create(&world, DOCUMENTED), ("a b c\n".into(), 0));
    assert_eq!(world.sh("mkdir q; touch q/n@seq; ls q").ok(), "n0000000000\n");
}

on_every_server![
    filelock_and_portalocker_keep_an_exact_counter,
    a_soft_file_lock_keeps_an_exact_counter_with_sync,
    a_lock_file_is_never_taken_for_its_deleted_predecessor,
    flags_create_special_files_only_beside_o_async,
    noflags_leaves_only_the_suffixes,
];
