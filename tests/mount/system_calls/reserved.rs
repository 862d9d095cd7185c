//! Unusual calls on the names that the mount reserves: `@status`, `@data`, `@dir` and `@seq`.

use znodefs_tests::{Server, World, on_znoded};

/// Returns the value of a Python expression, or the name of its error.
fn outcome(world: &World, expression: &str) -> String {
    let program = format!(
        "import errno, fcntl, os\n\
         try: print({expression})\n\
         except OSError as error: print(errno.errorcode[error.errno])"
    );
    world.sh(&format!("exec /usr/bin/python3 -c \"{program}\"")).ok().trim().into()
}

fn reserved_names_refuse_what_they_cannot_be(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    world.sh("mkdir d; echo x > f").ok();
    for (expression, expected) in [
        ("'state' in os.listdir('@status')", "True"),
        ("os.listxattr('@status/state')", "[]"),
        ("open('@status/state', 'w')", "EACCES"),
        ("os.chmod('@status/state', 0o666)", "EPERM"),
        ("os.setxattr('@status/state', 'user.a', b'b')", "ENOTSUP"),
        ("fcntl.flock(open('@status/state'), fcntl.LOCK_EX)", "ENOTSUP"),
        ("os.rename('@status', 'other')", "EPERM"),
        ("os.mkdir('missing@dir')", "ENOENT"),
        ("os.rename('f@dir', 'other')", "EXDEV"),
        ("os.rename('f', 'other@fd')", "EXDEV"),
        ("os.mkdir('d/@data')", "EINVAL"),
        ("os.mknod('d/@data'), os.stat('d/@data').st_size", "None 0"),
    ] {
        assert_eq!(outcome(&world, expression), expected, "{expression}");
    }
    assert_eq!(world.sh("cat f; test ! -e other").ok(), "x\n");
}

fn a_sequential_file_reads_as_its_name_only_before_the_first_write(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let script =
        "mkdir d; exec 3<> d/f@seq; sed -n p <&3; echo a >&3; sed -n p <&3; echo b >&3; exec 3>&-";
    assert_eq!(world.sh(&format!("{script}; cat d/f0000000000")).ok(), "f0000000000\na\nb\n");
}

on_znoded![
    reserved_names_refuse_what_they_cannot_be,
    a_sequential_file_reads_as_its_name_only_before_the_first_write,
];
