//! Waiting for a lock: order, signals and timeouts.

use nix::sys::signal::Signal;
use znodefs_tests::{
    Background, Mount, Proxy, Server, World, Znoded, on_every_backend, wait_until,
};

const LIMIT: std::time::Duration = std::time::Duration::from_secs(20);
const LOCK: &str = "/znodefs/locks/%2Ff";

#[track_caller]
fn wait_for_contenders(world: &World, count: usize) {
    let mut client = world.client();
    wait_until("so many contenders", LIMIT, || {
        client.stat(LOCK).is_some_and(|stat| stat.num_children as usize == count)
    });
}

fn holder_of(world: &World) -> Background {
    world.sh("touch f").ok();
    let holder = Background::start(&world.mount, "exec 9<f; flock 9; echo in; exec sleep 1000");
    holder.wait_for("in");
    holder
}

fn ten_waiters_get_the_lock_in_order(world: &World) {
    let there = world.mount_again(&[]);
    let holder = holder_of(world);
    let mut waiters = Vec::new();
    for number in 0..10 {
        let mount = if number % 2 == 0 { &world.mount } else { &there };
        let script = format!("exec flock f -c 'echo {number} >> order'");
        waiters.push(Background::start(mount, &script));
        wait_for_contenders(world, waiters.len() + 1);
    }
    drop(holder);
    for waiter in &mut waiters {
        assert_eq!(waiter.code(), 0);
    }
    assert_eq!(world.sh("sync -d .; tr '\\n' ' ' < order").ok(), "0 1 2 3 4 5 6 7 8 9 ");
    wait_for_contenders(world, 0);
}

fn a_waiter_that_times_out_does_not_block_others(world: &World) {
    let there = world.mount_again(&[]);
    let holder = holder_of(world);
    assert_eq!(there.sh("flock -w 0.3 -E 9 f true").code, 9);
    assert_eq!(there.sh("timeout --signal=INT 0.3 flock f true").code, 124);
    wait_for_contenders(world, 1);
    drop(holder);
    there.sh("flock -w 20 f true").ok();
}

fn a_signal_ends_the_wait_at_once(world: &World) {
    let _holder = holder_of(world);
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGKILL] {
        let mut waiter = Background::start(&world.mount, "exec flock f true");
        wait_for_contenders(world, 2);
        waiter.process().signal(signal);
        assert_eq!(waiter.code(), 128 + signal as i32);
        wait_for_contenders(world, 1);
    }
}

fn a_handled_signal_interrupts_and_a_blocked_one_does_not(world: &World) {
    let holder = holder_of(world);
    let script = "exec /usr/bin/python3 -uc '
import fcntl, signal
class Interrupted(Exception): pass
def interrupt(*_): raise Interrupted()
signal.signal(signal.SIGUSR1, interrupt)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
f = open(\"f\")
try: fcntl.flock(f, fcntl.LOCK_EX)
except Interrupted: print(\"interrupted\")
fcntl.flock(f, fcntl.LOCK_EX)
print(\"locked\")'";
    let mut waiter = Background::start(&world.mount, script);
    wait_for_contenders(world, 2);
    waiter.process().signal(Signal::SIGUSR2);
    assert!(!waiter.has_said("interrupted"));
    waiter.process().signal(Signal::SIGUSR1);
    waiter.wait_for("interrupted");
    wait_for_contenders(world, 2);
    drop(holder);
    waiter.wait_for("locked");
    assert_eq!(waiter.code(), 0);
}

#[test]
fn a_signal_ends_the_wait_of_a_caller_outside_the_pid_namespace() {
    let server = Znoded::start();
    let world = &World::of(&server, &[]);
    let _holder = holder_of(world);
    let contained = Mount::in_pid_namespace(&server.address(), &[]);
    let mut waiter = Background::start(&contained, "exec flock f true");
    wait_for_contenders(world, 2);
    waiter.process().signal(Signal::SIGTERM);
    assert_eq!(waiter.code(), 128 + Signal::SIGTERM as i32);
    wait_for_contenders(world, 1);
}

#[test]
fn a_program_with_a_fast_timer_gets_a_free_lock_from_a_distant_server() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let far = Mount::of(link.address(), &[]);
    far.sh("touch f").ok();
    link.delay(std::time::Duration::from_millis(20));
    let script = r#"exec /usr/bin/python3 -uc '
import fcntl, signal
file = open("f")
signal.signal(signal.SIGALRM, lambda *_: None)
signal.siginterrupt(signal.SIGALRM, False)
signal.setitimer(signal.ITIMER_REAL, 0.005, 0.005)
fcntl.flock(file, fcntl.LOCK_EX)
signal.setitimer(signal.ITIMER_REAL, 0)
print("locked")'"#;
    Background::start(&far, script).wait_for("locked");
}

/// Linux gives SIGCHLD to the thread that has started the child.
#[test]
fn a_child_of_one_waiting_thread_interrupts_no_other() {
    let server = Znoded::start();
    let world = &World::of(&server, &[]);
    let script = r#"exec /usr/bin/python3 -uc '
import fcntl, os, signal, subprocess, sys, threading
signal.signal(signal.SIGCHLD, lambda *_: None)
signal.siginterrupt(signal.SIGCHLD, False)
def wait(command):
    child = command and subprocess.Popen(command, shell=True)
    try:
        with open("f") as file: fcntl.flock(file, fcntl.LOCK_EX); print("locked")
    except OSError as error: print("errno", error.errno); os._exit(1)
older = threading.Thread(target=wait, args=[None])
if sys.argv[1] == "thread": older.start()
threading.Thread(target=wait, args=["until [ -e go ]; do sleep 0.02; done; echo exits"]).start()
if sys.argv[1] == "main": older.run()
'"#;
    for older in ["main", "thread"] {
        let holder = holder_of(world);
        let mut waiter = Background::start(&world.mount, &format!("{script} {older}"));
        wait_for_contenders(world, 3);
        world.sh("touch go").ok();
        waiter.wait_for("exits");
        // Nothing shows that the mount has decided not to interrupt.
        std::thread::sleep(std::time::Duration::from_secs(if older == "main" { 1 } else { 3 }));
        drop(holder);
        assert_eq!(waiter.code(), 0, "{}", waiter.process().log_text());
        world.sh("rm go").ok();
    }
}

#[test]
fn ctrl_c_ends_the_wait_of_a_main_thread_beside_another() {
    let server = Znoded::start();
    let world = World::of(&server, &[]);
    let _holder = holder_of(&world);
    let script = r#"exec /usr/bin/python3 -uc '
import fcntl, os, signal, threading
signal.signal(signal.SIGINT, lambda *_: os._exit(7))
def wait(): fcntl.flock(open("f"), fcntl.LOCK_EX)
threading.Thread(target=wait).start()
wait()'"#;
    let mut waiter = Background::start(&world.mount, script);
    wait_for_contenders(&world, 3);
    waiter.process().signal(Signal::SIGINT);
    assert_eq!(waiter.code(), 7);
}

fn many_waiters_do_not_block_the_mount(world: &World) {
    let holder = holder_of(world);
    let mut waiters: Vec<_> =
        (0..20).map(|_| Background::start(&world.mount, "exec flock f true")).collect();
    wait_for_contenders(world, 21);
    world.sh("mkdir d; echo x > d/x; ls; cat d/x; rm -r d").ok();
    drop(holder);
    for waiter in &mut waiters {
        assert_eq!(waiter.code(), 0);
    }
}

on_every_backend!(
    ten_waiters_get_the_lock_in_order,
    a_waiter_that_times_out_does_not_block_others,
    a_signal_ends_the_wait_at_once,
    a_handled_signal_interrupts_and_a_blocked_one_does_not,
    many_waiters_do_not_block_the_mount,
);
