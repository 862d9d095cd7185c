//! Times, modes, owners, extended attributes and links. As in [`crate::local`], each program runs
//! on two mounts of one tree and on tmpfs. Remote changes of attributes are visible after a second,
//! so programs wait for them.

use znodefs_tests::{Server, World, on_every_server};

use crate::local::prints_the_same_as_on_tmpfs;

/// Common functions of the programs.
const PRELUDE: &str = r#"
import contextlib, shutil, stat
os.umask(0o022)
def seen(look, expected):
    for _ in range(500):
        # The other mount may use a member that has not applied the creation yet.
        with contextlib.suppress(FileNotFoundError):
            if look() == expected:
                return 'seen'
        time.sleep(0.01)
    return look()
def run(command, **options):
    ran = subprocess.run(['sh', '-c', command], cwd=M, capture_output=True, text=True, **options)
    print(command, ran.returncode, (ran.stdout + ran.stderr).strip())
def put(path, text):
    with open(path, 'w') as file:
        file.write(text)
"#;

#[track_caller]
fn compare(server: &mut dyn Server, program: &str) {
    let world = World::of(server, &["-o", "allow_other"]);
    prints_the_same_as_on_tmpfs(&world, &format!("{PRELUDE}{program}"));
}

fn a_time_set_by_a_program_is_kept_until_the_next_write(server: &mut dyn Server) {
    compare(
        server,
        r#"
put(M + '/f', 'x')
os.utime(M + '/f', ns=(1_000_000_001, 2_000_000_002))
def times(path):
    found = os.stat(path)
    return found.st_atime_ns, found.st_mtime_ns
print(times(M + '/f'), seen(lambda: times(N + '/f'), (1_000_000_001, 2_000_000_002)))
os.rename(M + '/f', M + '/g')
print(times(M + '/g'))
put(M + '/old', 'x')
os.replace(M + '/g', M + '/old')
print(times(M + '/old'))
with open(M + '/old', 'a') as file:
    file.write('y')
print(time.time() - os.stat(M + '/old').st_mtime < 60)
with open(M + '/h', 'w') as file:
    file.write('x'); file.flush()
    os.utime(file.fileno(), (5, 5))
print(times(M + '/h'))
os.mkdir(M + '/d')
os.utime(M + '/d', (5, 5))
print(times(M + '/d'))
put(M + '/d/f', 'x')
print(os.stat(M + '/d').st_mtime > 5)
os.utime(M + '/d')
print(time.time() - os.stat(M + '/d').st_mtime < 60)
"#,
    );
}

fn times_before_1970_keep_their_fractions(server: &mut dyn Server) {
    compare(
        server,
        r#"
def times(path):
    return os.stat(path).st_atime_ns, os.stat(path).st_mtime_ns
for number, set in enumerate([(-1, -1_250_000_000), (-2_000_000_000, -999_999_999)]):
    put(f'{M}/{number}', 'x')
    os.utime(f'{M}/{number}', ns=set)
    print(times(f'{M}/{number}'), seen(lambda: times(f'{N}/{number}'), set))
"#,
    );
}

fn make_and_rsync_rely_on_times(server: &mut dyn Server) {
    compare(
        server,
        r#"
put(M + '/Makefile', 'b: a\n\tcp a b\n')
put(M + '/a', 'x')
for command in 'make', 'make', 'touch -d "1 hour" a; make', 'touch -d yesterday a; make':
    run(command)
run('cp -p a c; [ c -nt a ] || [ c -ot a ] || echo as old')
run('mkdir t; tar cf - a b | tar xf - -C t; [ t/a -nt a ] || [ t/a -ot a ] || echo as old')
run('git init -q r && cd r && cp ../a . && git add a && touch -d yesterday a && git status --short')
"#,
    );
}

fn modes_are_stored_and_enforced(server: &mut dyn Server) {
    compare(
        server,
        r#"
def mode(path):
    return oct(os.stat(path).st_mode)
put(M + '/f', '#!/bin/sh\necho ran\n')
os.mkdir(M + '/d')
print(mode(M + '/f'), mode(M + '/d'))
os.close(os.open(M + '/key', os.O_CREAT | os.O_WRONLY, 0o600))
print(mode(M + '/key'), seen(lambda: mode(N + '/key'), '0o100600'))
run('./f')
os.chmod(M + '/f', 0o750)
run('./f')
print(mode(M + '/f'), seen(lambda: mode(N + '/f'), '0o100750'))
os.chmod(M + '/d', 0o1777)
print(mode(M + '/d'))
run('install -m 640 f i && stat -c %a i; mv i key && stat -c %a key')
"#,
    );
}

fn other_users_own_the_files_they_create(server: &mut dyn Server) {
    compare(
        server,
        r#"
os.chmod(M, 0o755)
os.mkdir(M + '/home')
os.chown(M + '/home', 65534, 65534)
user = dict(user=65534, group=65534, extra_groups=[], env={'PATH': os.environ['PATH'], 'HOME': '/'})
put(M + '/program', 'x')
os.chmod(M + '/program', 0o755)
run('cd home && git init -q r && cd r && git status --short && stat -c "%u %g" .', **user)
run('cd home && cp -p ../program . && stat -c "%a %u" program', **user)
run('cd home && tar cf - program | (mkdir t && cd t && tar xpf -) && stat -c "%a %u" t/program', **user)
run('cd home && touch a && chmod 600 a && touch -d 2001-01-01 a && stat -c "%a %Y" a', **user)
run('chmod 777 program', **user)
run('touch -d 2001-01-01 program', **user)
run('touch new', **user)
run('chown 0 home/a', **user)
os.mkdir(M + '/shared')
os.chown(M + '/shared', 0, 4711)
os.chmod(M + '/shared', 0o2775)
put(M + '/shared/f', 'x')
os.mkdir(M + '/shared/d')
run('stat -c "%a %g" shared/*')
"#,
    );
}

fn extended_attributes_are_stored_or_rejected(server: &mut dyn Server) {
    compare(
        server,
        r#"
put(M + '/f', 'x')
os.setxattr(M + '/f', 'user.note', b'\0:;=')
print(os.listxattr(M + '/f'), os.getxattr(M + '/f', 'user.note'))
print(seen(lambda: os.listxattr(N + '/f'), ['user.note']))
run('cp --preserve=all f g; cp -a f h; cp --preserve=all h i')
run('mv f j; mkdir t; tar --xattrs -cf - j | tar --xattrs -xf - -C t')
for name in 'g', 'h', 'i', 'j', 't/j':
    print(name, os.getxattr(M + '/' + name, 'user.note'))
os.removexattr(M + '/j', 'user.note')
print(os.listxattr(M + '/j'))
for flags in os.XATTR_CREATE, os.XATTR_REPLACE:
    try:
        os.setxattr(M + '/g', 'user.note' if flags == os.XATTR_CREATE else 'user.new', b'', flags)
    except OSError as error:
        print(error.strerror)
"#,
    );
}

fn symbolic_links_are_followed(server: &mut dyn Server) {
    compare(
        server,
        r#"
os.mkdir(M + '/releases')
for release in '1', '2':
    put(M + '/releases/' + release, release)
os.symlink('releases/1', M + '/current')
print(seen(lambda: os.path.lexists(N + '/current') and open(N + '/current').read(), '1'))
print(os.readlink(N + '/current'), oct(os.lstat(N + '/current').st_mode), os.lstat(N + '/current').st_size)
run('ln -sfn releases/2 current; cat current; ls -dF c* r*; find . -type l')
print(seen(lambda: os.readlink(N + '/current'), 'releases/2'))
run('cp -a current copy; readlink copy; mv copy moved; readlink moved; rm moved; cat releases/2')
run('touch -h -d 2001-01-01 current; stat -c %Y current')
try:
    os.symlink('holder', M + '/lock'); os.symlink('another', N + '/lock')
except FileExistsError:
    print('held by', os.readlink(N + '/lock'))
os.symlink('loop', M + '/loop')
run('cat loop')
os.unlink(M + '/current')
print(seen(lambda: os.path.lexists(N + '/current'), False))
shutil.rmtree(M + '/releases')
"#,
    );
}

on_every_server![
    a_time_set_by_a_program_is_kept_until_the_next_write,
    times_before_1970_keep_their_fractions,
    make_and_rsync_rely_on_times,
    modes_are_stored_and_enforced,
    other_users_own_the_files_they_create,
    extended_attributes_are_stored_or_rejected,
    symbolic_links_are_followed,
];
