//! Locks of processes with several threads, and of those that fork.

use znodefs_tests::{Backend, Background, World};

fn python(world: &World, program: &str) -> Background {
    Background::start(&world.mount, &format!("exec python3 -u -c '{program}' 2>&1"))
}

#[test]
fn a_signal_with_restart_fails_no_waiting_thread() {
    let world = World::new(Backend::Znoded);
    let holder = Background::start(&world.mount, "exec 9>f; flock 9; echo in; exec sleep 1000");
    holder.wait_for("in");
    let program = r#"
import fcntl, signal, threading
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.siginterrupt(signal.SIGUSR1, False)
def lock():
    with open("f") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        print("locked")
for _ in range(3): threading.Thread(target=lock).start()
lock()"#;
    let mut waiter = python(&world, program);
    let contenders = || world.client().children("/znodefs/locks/%2Ff");
    let limit = std::time::Duration::from_secs(30);
    for _ in 0..3 {
        znodefs_tests::wait_until("four threads wait", limit, || contenders().len() == 5);
        let before = contenders();
        waiter.process().signal(nix::sys::signal::Signal::SIGUSR1);
        znodefs_tests::wait_until("one starts again", limit, || {
            contenders().iter().any(|name| !before.contains(name))
        });
    }
    drop(holder);
    assert_eq!((waiter.code(), waiter.process().log_text()), (0, "locked\n".repeat(4)));
}

#[test]
fn a_read_lock_ends_with_its_process_although_a_child_has_the_file_open() {
    let world = World::new(Backend::Znoded);
    world.sh("touch f g").ok();
    let program = r#"
import fcntl, os, time
f, g = open("f"), open("g")
fcntl.lockf(f, fcntl.LOCK_SH)
fcntl.flock(g, fcntl.LOCK_SH)
if os.fork() == 0:
    print(os.getpid())
    time.sleep(100)"#;
    let mut parent = python(&world, program);
    assert_eq!(parent.code(), 0);
    // Only those who may trace a process learn which kind of lock it asks for.
    let may_trace = world.sh("cat /proc/$PPID/syscall").code == 0;
    let free = world.sh("flock -w 20 f true").code;
    let inherited = world.sh("flock -n g true").code;
    world.sh(&format!("kill {}", parent.process().log_text().trim())).ok();
    assert_eq!((free, inherited), (i32::from(!may_trace), 1));
}
