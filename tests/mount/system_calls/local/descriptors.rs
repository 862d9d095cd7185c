//! Files that are used through several descriptors, or by several processes, compared with tmpfs.

use znodefs_tests::{World, on_znoded};

use crate::local::prints_the_same_as_on_tmpfs;

/// Runs a Python program in the directory `M`.
#[track_caller]
fn compare(world: &World, program: &str) {
    let header = "
os.chdir(M)
def sh(command):
    print(subprocess.check_output(['bash', '-ec', command]))
";
    prints_the_same_as_on_tmpfs(world, &format!("{header}{program}"));
}

fn fcntl_can_set_and_clear_append_mode(world: &World) {
    compare(
        world,
        r#"
# make does this with its standard output.
log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
os.write(log, b'start\n')
fcntl.fcntl(log, fcntl.F_SETFL, os.O_APPEND)
for line in 'first', 'second':
    sh('ls -l > /dev/null')
    subprocess.run(['echo', line], stdout=log)
fcntl.fcntl(log, fcntl.F_SETFL, 0)
os.write(log, b'end\n')
os.pwrite(log, b'F', 6)
os.close(log)
with open('log', 'a+b') as file, mmap.mmap(file.fileno(), 0) as mapped:
    mapped[:1] = b'S'
sh('cat log')
"#,
    );
}

fn a_truncation_at_open_does_not_erase_later_writes(world: &World) {
    compare(
        world,
        r#"
for command in [
    '(flock 9; echo new > f) 9> f',
    '(flock 9; echo new >> f) 9> f',
    '/bin/echo new > f 2> f',
    '/bin/echo new 2> f > f',
    'echo new > f 2> f',
    'echo new 2> f > f',
    'echo new > f 2> f >&2',
    '{ /bin/echo new > f; } 2> f',
    '{ echo new > f; } 2> f',
    'sh -c "echo new > /dev/stdout" > f',
    '{ /bin/echo one; /bin/echo two >> f; } > f',
]:
    sh(f'echo a long old value > f; {command}; cat f')
"#,
    );
}

fn the_creator_of_a_file_does_not_erase_what_others_wrote(world: &World) {
    compare(
        world,
        r#"
file = os.open('f', os.O_WRONLY | os.O_CREAT)
sh(f'flock {N}/f sh -c "echo first >> {N}/f"')
fcntl.flock(file, fcntl.LOCK_EX)
os.lseek(file, 0, os.SEEK_END); os.write(file, b'second'); os.close(file)
sh('cat f')
"#,
    );
}

fn a_command_can_read_and_write_an_open_temporary_file(world: &World) {
    compare(
        world,
        r#"
import tempfile
with tempfile.NamedTemporaryFile(dir='.', buffering=0) as file:
    file.write(b'draft')
    sh(f'cat {file.name}; echo edited > {file.name}')
    file.seek(0)
    print(file.read())
sh(': > t; exec 3< t; echo output > t; rm t; cat <&3')
"#,
    );
}

fn a_process_does_not_conflict_with_its_own_touch_and_truncate(world: &World) {
    compare(
        world,
        r#"
for change in os.utime, lambda path: os.truncate(path, 1):
    sh('echo old > f')
    with open('f', 'r+') as file:
        file.read(); change('f'); file.write('new')
    sh('cat f')
"#,
    );
}

fn a_descriptor_that_has_read_nothing_gets_the_newest_value(world: &World) {
    compare(
        world,
        r#"
for write in 'echo new > f', 'echo longer > f', ': > f', f'echo a remote one > {N}/f; sync -d .':
    for read in 'cat <&3', 'read -r line <&3 || true; echo $line', 'wc -c <&3':
        sh(f'echo old > f; exec 3< f; {write}; {read}')
for mode in 'r', 'r+':
    with open('f', mode) as file:
        sh(f'echo {mode} > {N}/f; sync -d .')
        print(os.fstat(file.fileno()).st_size, file.read())
"#,
    );
}

fn a_reader_does_not_shorten_the_mapping_of_a_writer(world: &World) {
    compare(
        world,
        r#"
file = os.open('f', os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 9000)
with mmap.mmap(file, 0) as mapped:
    sh('cat f | wc -c')
    mapped[-3:] = b'end'
os.close(file)
sh('tail -c 3 f')
"#,
    );
}

fn fsync_and_the_end_of_a_lock_commit_other_descriptors(world: &World) {
    compare(
        world,
        r#"
file = open('f', 'wb', buffering=0)
file.write(b'synced')
sh('sync -d f; cat f')
with open('f') as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    file.write(b' locked')
sh(f'flock {N}/f cat {N}/f')
"#,
    );
}

fn a_write_does_not_hide_a_chmod_on_another_mount(world: &World) {
    compare(
        world,
        r#"
with open('f', 'w') as file:
    os.chmod(N + '/f', 0o600)
    file.write('x')
sh('stat -c %a f')
"#,
    );
}

fn a_private_file_that_replaces_a_public_one_is_never_public(world: &World) {
    compare(
        world,
        r#"
for name in map(str, range(20)):
    sh(f'echo old > {name}; umask 077; echo secret > {N}/new')
    with subprocess.Popen(['mv', N + '/new', f'{N}/{name}']):
        while (stat := os.stat(name)).st_size == 4:
            pass
    print(oct(stat.st_mode))
"#,
    );
}

fn capabilities_override_permissions(world: &World) {
    compare(
        world,
        r#"
sh('chmod 755 .; echo secret > f; chmod 600 f; install -m 711 /bin/true program')
user = 'setpriv --reuid 1 --regid 1 --clear-groups'
for capability in 'kill', 'dac_read_search', 'dac_override', 'fowner', 'chown':
    for command in './program', 'cat f', ': >> f', 'chmod u+x f', 'chown 2 f':
        sh(f'{user} --inh-caps +{capability} --ambient-caps +{capability} sh -c "{command}" || echo no')
sh(f'chmod u+s f; chown 3 f; stat -c %a f; {user} unshare -r cat f || echo no')
"#,
    );
}

fn a_truncation_erases_earlier_writes_that_are_closed_later(world: &World) {
    compare(
        world,
        r#"
from subprocess import PIPE
for mode in 'wb', 'ab':
    for new in '', 'new':
        script = f'exec 3> f; printf "{new}" | cat >&3; echo; read line'
        with open('f', mode, buffering=0) as old:
            old.write(b'an old line')
            other = subprocess.Popen(['sh', '-c', script], stdin=PIPE, stdout=PIPE)
            other.stdout.readline()
        other.communicate()
        sh('cat f')
"#,
    );
}

fn the_lock_or_fsync_of_another_process_does_not_publish_half_a_value(world: &World) {
    let script = "echo old > f; exec 3> f; /bin/echo half >&3
        flock f true; flock f cat f; echo new | dd of=f conv=fsync status=none; cat f; true";
    assert_eq!(world.sh(script).ok(), "old\nnew\n");
}

fn a_lock_that_became_shared_admits_readers_and_an_upgrade_at_once(world: &World) {
    compare(
        world,
        r#"
with open('f', 'w+') as file, open('f') as reader:
    for round in range(50):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(file, fcntl.LOCK_SH)
        if round % 2:
            fcntl.flock(reader, fcntl.LOCK_SH | fcntl.LOCK_NB)
            fcntl.flock(reader, fcntl.LOCK_UN)
"#,
    );
}

on_znoded![|server| &znodefs_tests::World::of(server, &["-o", "allow_other"]);
    fcntl_can_set_and_clear_append_mode,
    a_truncation_at_open_does_not_erase_later_writes,
    the_creator_of_a_file_does_not_erase_what_others_wrote,
    a_command_can_read_and_write_an_open_temporary_file,
    a_process_does_not_conflict_with_its_own_touch_and_truncate,
    a_descriptor_that_has_read_nothing_gets_the_newest_value,
    a_reader_does_not_shorten_the_mapping_of_a_writer,
    fsync_and_the_end_of_a_lock_commit_other_descriptors,
    a_write_does_not_hide_a_chmod_on_another_mount,
    a_private_file_that_replaces_a_public_one_is_never_public,
    capabilities_override_permissions,
    a_truncation_erases_earlier_writes_that_are_closed_later,
    the_lock_or_fsync_of_another_process_does_not_publish_half_a_value,
    a_lock_that_became_shared_admits_readers_and_an_upgrade_at_once,
];
