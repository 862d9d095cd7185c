//! The times of a file do not change after its close, as Lucene expects of its lock file.

use znodefs_tests::{Server, on_every_server};

const PROGRAM: &str = r#"
import os, time
def times(file): return os.stat(file).st_mtime_ns, os.stat(file).st_ctime_ns
def empty(name): return os.open(name, os.O_WRONLY | os.O_CREAT)
def exclusive(name): return os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL)
def read_only(name):
    file = os.open(name, os.O_WRONLY | os.O_CREAT, 0o444); os.write(file, b"1"); return file
def log(name):
    file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_APPEND); os.write(file, b"1\n"); return file
kinds = [empty, exclusive, read_only, log]
files = [kind(kind.__name__) for kind in kinds]
# The close must not fall into the millisecond of the creation, and the log must have a commit.
while os.getxattr("log", "user.znode.version") == b"0": time.sleep(0.02)
# The mount learns of the last close later if a mapping or another process has kept the file.
keeper = os.fork()
if keeper == 0: time.sleep(1000)
seen = {}
for kind, file in zip(kinds, files):
    os.close(file)
    seen[kind.__name__] = times(kind.__name__)
os.kill(keeper, 9); os.wait()
for name in seen: open(name).close()
time.sleep(1.1)
print([name for name in seen if times(name) != seen[name]])
"#;

fn closed_files_keep_their_times(server: &mut dyn Server) {
    let mut mount = server.mount(&[]);
    assert_eq!(mount.sh(&format!("python3 -c '{PROGRAM}'")).ok(), "[]\n");
    let show = "stat -c '%y %z' empty exclusive log";
    let before = mount.sh(show).ok();
    mount.take_over(&[&server.address()]);
    assert_eq!(mount.sh(&format!("sync -d .; {show}")).ok(), before);
    let changed = "a=$(stat -c %y empty); touch empty; test \"$a\" != \"$(stat -c %y empty)\"";
    mount.sh(changed).ok();
}

on_every_server![steady; closed_files_keep_their_times];
