//! Znodes with `@fd` end with the last descriptor of their file, and znodes with `@pid` with their
//! process, however that ends.

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Server, World, Znoded, binary, on_every_backend};

use crate::wait_until_gone;

/// Runs a Python program in the root of the mount.
fn python(world: &World, program: &str) -> Background {
    let program = format!("import os, signal, socket, sys, threading, time\n{program}");
    Background::start(&world.mount, &format!("exec /usr/bin/python3 -uc '{program}'"))
}

/// Creates both kinds in Python. `f` is the descriptor.
const MAKE: &str = "
f = os.open(\"member@fd\", os.O_RDWR | os.O_CREAT | os.O_EXCL)
os.mkdir(f\"lock@pid={os.getpid()}\")
print(\"ready\")
";

#[track_caller]
fn is_there(world: &World, znode: &str) {
    assert!(world.client().stat(znode).is_some(), "{znode}");
}

fn znodes_end_however_their_process_ends(world: &World) {
    for ending in [
        "os._exit(3)",
        "sys.exit(0)",
        "os.abort()",
        "os.kill(os.getpid(), signal.SIGKILL)",
        "os.kill(os.getpid(), signal.SIGTERM)",
        "os.execvp(\"true\", [\"true\"])",
        "raise SystemExit",
    ] {
        let mut process = python(world, &format!("{MAKE}{ending}"));
        process.wait_for("ready");
        wait_until_gone(world, "/member");
        wait_until_gone(world, "/lock");
        process.code();
    }
}

fn a_zombie_process_counts_as_ended(world: &World) {
    let _parent = python(
        world,
        &format!(
            "
if os.fork() == 0:
    {}
    os._exit(0)
time.sleep(1000)",
            MAKE.replace('\n', "\n    ")
        ),
    );
    _parent.wait_for("ready");
    wait_until_gone(world, "/member");
    wait_until_gone(world, "/lock");
}

fn znodes_survive_exec(world: &World) {
    let mut process = python(
        world,
        &format!(
            "{MAKE}
g = os.open(\"closes@fd\", os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC)
os.set_inheritable(f, True)
print(\"both\")
os.execvp(\"sleep\", [\"sleep\", \"1000\"])"
        ),
    );
    process.wait_for("both");
    wait_until_gone(world, "/closes");
    is_there(world, "/member");
    is_there(world, "/lock");
    process.process().signal(Signal::SIGKILL);
    wait_until_gone(world, "/member");
    wait_until_gone(world, "/lock");
}

fn duplicated_inherited_and_sent_descriptors_keep_the_znode(world: &World) {
    let mut process = python(
        world,
        &format!(
            "{MAKE}
one, other = socket.socketpair()
kept = os.dup(f)
child = os.fork()
if child == 0:
    os.close(f); os.close(kept)
    print(\"child\", os.getpid())
    # A descriptor in transit through a socket is open too.
    _, received, _, _ = socket.recv_fds(other, 1, 1)
    other.send(b\"got\")
    time.sleep(1000)
os.close(f)
os.dup2(kept, 9)
os.close(kept)
socket.send_fds(one, [b\"x\"], [9])
os.close(9)
one.recv(3)
os.rmdir(\"lock\")
print(\"sent\")
signal.pause()
os.kill(child, signal.SIGKILL)"
        ),
    );
    process.wait_for("sent");
    // Only the receiver has it now.
    is_there(world, "/member");
    world.sh("[ -e member ] && ! [ -e lock ]").ok();
    let said = process.process().log_text();
    let child = said.lines().find_map(|line| line.strip_prefix("child ")).expect("its number");
    process.process().signal(Signal::SIGKILL);
    process.code();
    is_there(world, "/member");
    world.sh(&format!("kill -9 {child}")).ok();
    wait_until_gone(world, "/member");
}

fn the_end_of_a_thread_does_not_end_the_znode(world: &World) {
    let mut process = python(
        world,
        "
def make():
    global f
    f = os.open(\"member@fd\", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.mkdir(f\"lock@pid={os.getpid()}\")
thread = threading.Thread(target=make)
thread.start(); thread.join()
print(\"ended\")
time.sleep(1000)",
    );
    process.wait_for("ended");
    // This one would end after them.
    world.sh("mkdir last@pid=$$").ok();
    wait_until_gone(world, "/last");
    is_there(world, "/member");
    is_there(world, "/lock");
    process.process().signal(Signal::SIGTERM);
    wait_until_gone(world, "/member");
    wait_until_gone(world, "/lock");
}

fn a_mapping_keeps_a_file_open(world: &World) {
    let process = python(
        world,
        "
import mmap
f = os.open(\"member@fd\", os.O_RDWR | os.O_CREAT | os.O_EXCL)
os.write(f, b\"x\" * 100); os.fsync(f)
m = mmap.mmap(f, 100, flags=mmap.MAP_PRIVATE)
os.close(f)
print(\"mapped\")
os.mkdir(f\"last@pid={os.getpid()}\")
sys.stdin.close()
while not os.path.exists(\"go\"): time.sleep(0.01)
m.close()
print(\"unmapped\")
time.sleep(1000)",
    );
    process.wait_for("mapped");
    is_there(world, "/member");
    world.sh("touch go").ok();
    process.wait_for("unmapped");
    wait_until_gone(world, "/member");
}

on_every_backend!(
    znodes_end_however_their_process_ends,
    a_zombie_process_counts_as_ended,
    znodes_survive_exec,
    duplicated_inherited_and_sent_descriptors_keep_the_znode,
    the_end_of_a_thread_does_not_end_the_znode,
    a_mapping_keeps_a_file_open,
);

#[test]
fn the_history_names_no_user_for_the_end_of_a_file_with_its_descriptor() {
    let server = Znoded::owner_only();
    let mount = server.mount(&[]);
    let znode = binary("znode").display().to_string();
    let script = format!("(exec 9> held@fd); {znode} fs register -d up member true; : > f; rm f");
    mount.sh(&format!("{script}; while [ -e held -o -e member ]; do sleep 0.05; done")).ok();
    let address = server.address();
    let has_user = |name| {
        let last =
            mount.sh(&format!("{znode} --servers {address} history /{name} | sed -n 1p")).ok();
        assert!(last.contains("delete") && last.contains("reported: host"), "{last}");
        last.contains(", uid ")
    };
    assert_eq!(["held", "member", "f"].map(has_user), [false, false, true]);
}
