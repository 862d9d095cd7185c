//! Programs written for local disks. Each script runs on two mounts of one tree, `$M` and `$N`, and
//! on a tmpfs directory that is both. The output must be the same.

mod descriptors;
mod held;
mod metadata;

use std::path::Path;

use znodefs_tests::{Directory, Shell, World, on_znoded};

/// Runs a Python program with the paths `M` and `N` on the mounts and on tmpfs.
#[track_caller]
pub fn prints_the_same_as_on_tmpfs(world: &World, program: &str) {
    let other = world.mount_again(&["-o", "allow_other"]);
    let local = tempfile::tempdir_in("/dev/shm").expect("a directory of tmpfs");
    let directory = Directory::new();
    let script = directory.join("program.py");
    let header = "import fcntl, mmap, os, struct, subprocess, sys, time\nM, N = sys.argv[1:]\n";
    std::fs::write(&script, format!("{header}{program}")).expect("a script");
    let run = |one: &Path, two: &Path| {
        let command = format!(
            "exec /usr/bin/python3 {} {} {}",
            script.display(),
            one.display(),
            two.display()
        );
        Shell::new(&directory).sh(&command).ok()
    };
    let expected = run(local.path(), local.path());
    assert_eq!(run(&world.mount, &other), expected, "{program}");
}

fn a_rename_before_close_publishes_the_written_data(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
def show(path):
    # The other mount is notified asynchronously.
    for _ in range(500):
        if os.path.exists(path) and (value := open(path).read()):
            return print(path[len(N):], value)
        time.sleep(0.01)
    print(path[len(N):], 'is empty')
file = open(M + '/t', 'w'); file.write('new'); file.flush()
os.rename(M + '/t', M + '/config')
show(N + '/config')
os.mkdir(M + '/d')
inner = open(M + '/d/f', 'w'); inner.write('inner'); inner.flush()
os.rename(M + '/d', M + '/e')
show(N + '/e/f')
other = open(M + '/u', 'w'); other.write('by another process'); other.flush()
subprocess.run(['mv', M + '/u', M + '/v'], check=True)
show(N + '/v')
"#,
    );
}

fn an_open_file_description_lock_ends_with_the_last_close(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
def lock(path):
    file = open(path, 'r+')
    fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack('hhqqi4x', fcntl.F_WRLCK, 0, 0, 0, 0))
    return file
open(M + '/f', 'w').close()
first = lock(M + '/f')
copy = os.dup(first.fileno())
first.close()
try:
    lock(N + '/f'); print('granted too early')
except OSError as error:
    print('held by the copy')
os.close(copy)
for _ in range(500):
    try:
        lock(N + '/f'); print('granted'); break
    except OSError:
        time.sleep(0.01)
"#,
    );
}

fn a_new_file_written_on_two_machines_has_one_complete_value(world: &World) {
    let other = world.mount_again(&[]);
    let (one, two) = ("{\"a\":1}\n", "{\"a\":1,\"b\":2}\n");
    let first = world.path("n");
    let script = format!(
        "exec 8> {} ; printf '{one}' >&8; printf '{two}' > {}; exec 8>&-; cat {}",
        first.display(),
        other.join("n").display(),
        first.display()
    );
    let value = world.sh(&script).ok();
    assert!([one, two].contains(&value.as_str()), "{value}");
}

fn the_time_of_a_directory_changes_with_its_entries(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
os.mkdir(M + '/modules')
sys.path.insert(0, M + '/modules')
sys.dont_write_bytecode = True
try:
    import late
except ImportError:
    print('not yet')
before = os.stat(M + '/modules').st_mtime
time.sleep(0.02)
with open(N + '/modules/late.py', 'w') as module:
    module.write('print("imported")')
for _ in range(500):
    if os.path.exists(M + '/modules/late.py') and os.stat(M + '/modules/late.py').st_size:
        break
    time.sleep(0.01)
import late
created = os.stat(M + '/modules').st_mtime
time.sleep(0.02)
os.unlink(M + '/modules/late.py')
print(before < created < os.stat(M + '/modules').st_mtime)
"#,
    );
}

fn a_reader_gets_as_many_bytes_as_stat_reports(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
writer = open(M + '/log', 'w')
writer.write('x' * 5000); writer.flush()
print(os.fstat(writer.fileno()).st_size)
look = 'import os, sys; print(os.stat(sys.argv[1]).st_size == len(open(sys.argv[1]).read()))'
print(subprocess.check_output([sys.executable, '-c', look, M + '/log'], text=True).strip())
print(os.fstat(writer.fileno()).st_size, writer.seek(0, os.SEEK_END))
"#,
    );
}

fn a_descriptor_shows_one_value_while_the_file_is_replaced(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
def put(length):
    with open(N + '/.new', 'w') as file:
        file.write('x' * length + '\n')
    os.rename(N + '/.new', N + '/f')
put(1)
while not os.path.exists(M + '/f'):
    time.sleep(0.01)
writer = os.fork()
if writer == 0:
    for round in range(100):
        put(round * 7 % 100)
    os._exit(0)
bad = 0
while os.waitpid(writer, os.WNOHANG) == (0, 0):
    file = os.open(M + '/f', os.O_RDONLY)
    length = os.fstat(file).st_size
    value = os.read(file, length)
    bad += len(value) != length or not value.endswith(b'\n')
    os.close(file)
print(bad, 'cut values')
"#,
    );
}

fn a_file_can_be_mapped_shared_for_reading(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
for text in 'first', 'a second, longer value':
    with open(M + '/f', 'w') as file:
        file.write(text)
    with open(M + '/f', 'rb') as file:
        print(mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED, mmap.PROT_READ)[:])
"#,
    );
}

fn sendfile_copies_a_value_that_has_grown_completely(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
open(M + '/f', 'w').write('short')
os.stat(M + '/f')
for round in range(20):
    whole = 'longer ' * (round + 1)
    with open(N + '/f', 'w') as file:
        file.write(whole)
    while open(M + '/f').read() != whole:
        time.sleep(0.001)
    time.sleep(0.01)
    file = os.open(M + '/f', os.O_RDONLY)
    reader, writer = os.pipe()
    sent = 0
    while count := os.sendfile(writer, file, sent, 1 << 16):
        sent += count
    print(sent)
    for descriptor in file, reader, writer:
        os.close(descriptor)
"#,
    );
}

fn every_thread_sees_the_length_of_the_value_that_its_process_opened(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
import threading
open(M + '/f', 'w').write('a long value')
file = os.open(M + '/f', os.O_RDONLY)
open(N + '/new', 'w').write('short')
os.rename(N + '/new', N + '/f')
while subprocess.check_output(['cat', M + '/f']) != b'short':
    time.sleep(0.01)
threading.Thread(target=lambda: print(os.read(file, os.fstat(file).st_size))).start()
"#,
    );
}

fn truncate_applies_after_earlier_writes(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
with open(M + '/f', 'w') as file:
    file.write('abcdef'); file.flush()
    os.truncate(M + '/f', 2)
print(open(M + '/f').read())
"#,
    );
}

fn a_directory_has_the_time_of_its_last_change(world: &World) {
    prints_the_same_as_on_tmpfs(
        world,
        r#"
os.mkdir(M + '/d')
created = os.stat(M + '/d').st_mtime
while time.time() < created + 1.1:
    time.sleep(0.1)
open(N + '/d/x', 'w').close()
while not os.listdir(M + '/d'):
    time.sleep(0.01)
changed = os.stat(M + '/d').st_mtime
print(created + 1 < changed <= time.time())
os.rename(M + '/d', M + '/e')
print(os.stat(M + '/e').st_mtime >= changed)
"#,
    );
}

on_znoded![|server| &znodefs_tests::World::of(server, &[]);
    a_rename_before_close_publishes_the_written_data,
    an_open_file_description_lock_ends_with_the_last_close,
    a_new_file_written_on_two_machines_has_one_complete_value,
    the_time_of_a_directory_changes_with_its_entries,
    a_reader_gets_as_many_bytes_as_stat_reports,
    a_descriptor_shows_one_value_while_the_file_is_replaced,
    a_file_can_be_mapped_shared_for_reading,
    sendfile_copies_a_value_that_has_grown_completely,
    every_thread_sees_the_length_of_the_value_that_its_process_opened,
    truncate_applies_after_earlier_writes,
    a_directory_has_the_time_of_its_last_change,
];
