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

on_znoded![|server| &znodefs_tests::World::of(server, &["-o", "allow_other"]);
    fcntl_can_set_and_clear_append_mode,
];
