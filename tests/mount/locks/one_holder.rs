//! Ways to lock that had two holders, or lost a file.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Directory, Server, WireClient, Znoded, binary, wait_until};

const LIMIT: Duration = Duration::from_secs(30);

fn create_area(server: &Znoded) -> String {
    format!("{} -s {} locks --create-area /run", binary("znode").display(), server.address())
}

#[test]
fn flock_refuses_a_directory() {
    let server = Znoded::start();
    let mut mount = server.mount(&[]);
    mount.sh("mkdir d; flock d echo ran").fails("No locks available");
    mount.process().wait_for_log("flock on a directory would exclude no other host");
    assert_eq!(mount.sh("exec 3< d; cd d; flock f ls").ok(), "f\n");
}

#[test]
fn a_lock_covers_the_name_that_its_holder_moves_the_file_to() {
    let server = Znoded::start();
    let (mut here, there) = (server.mount(&[]), server.mount(&[]));
    here.sh("mkdir new cur; touch new/x cur/taken").ok();
    let script = "exec 9< new/x; flock 9; mv -n new/x cur/taken; mv new/x cur/x; mv cur/x new/x
        mv new/x cur/x; echo moved; exec sleep 1000";
    let mut worker = Background::start(&here, script);
    worker.wait_for("moved");
    here.take_over(&[&server.address()]);
    for mount in [&here, &there] {
        for (name, code) in [("cur/x", 1), ("new/x", 1), ("cur/taken", 0)] {
            assert_eq!(mount.sh(&format!("sync -d .; flock -n {name} true")).code, code, "{name}");
        }
    }
    worker.process().kill();
    there.sh("flock cur/x flock new/x true").ok();
}

#[test]
fn the_pid_in_an_open_lock_file_is_visible_and_other_output_is_not() {
    let server = Znoded::start();
    let mount = server.mount(&[]);
    let script = r#"exec python3 -c "if 1:
        import os, time
        for name, number in ('count', 7), ('lock', os.getpid()):
            os.write(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL), b'%d\nweb1\n' % number)
        time.sleep(1000)""#;
    let mut holder = Background::start(&mount, script);
    let expected = format!("{}\nweb1\n", holder.process().pid());
    let mut client = WireClient::connect(&server.address());
    wait_until("the PID is stored", LIMIT, || {
        client.stat("/lock").is_some()
            && client.data("/lock").as_deref() == Some(expected.as_bytes())
    });
    assert_eq!(client.stat("/count").unwrap().data_length, 0);
}

#[test]
fn a_lock_in_an_area_lasts_while_a_background_job_of_its_script_runs() {
    let server = Znoded::start();
    let (here, there, disk) = (server.mount(&[]), server.mount(&[]), Directory::new());
    here.sh(&create_area(&server)).ok();
    let go = disk.join("go");
    let job = format!("(until [ -e {} ]; do sleep 0.1; done) >/dev/null 2>&1 &", go.display());
    for (name, job) in [("left", &*job), ("ended", "")] {
        here.sh(&format!("setsid -w sh -c 'mkdir run/{name}; echo $$ > run/{name}/pid; {job}'"))
            .ok();
    }
    let is_free = |name: &str| there.sh(&format!("mkdir run/{name}")).code == 0;
    wait_until("the lock without a job ends", LIMIT, || is_free("ended"));
    assert!(!is_free("left"));

    // A script that does not lead its process group passes its lock on while its caller runs.
    let called = format!(
        "sh -c 'mkdir run/called; echo $$ > run/called/pid; {job}'
        sh -c 'mkdir run/after; echo $$ > run/after/pid'
        until mkdir run/after 2>/dev/null; do sleep 0.1; done; mkdir run/called"
    );
    here.sh(&called).fails("File exists");

    std::fs::write(go, "").unwrap();
    wait_until("the locks end with the jobs", LIMIT, || is_free("left"));
}

#[test]
fn what_is_copied_into_an_area_outlives_the_mount_and_a_lock_of_mv_does_not() {
    let server = Znoded::start();
    let (mut mount, disk) = (server.mount(&[]), Directory::new());
    mount.sh(&create_area(&server)).ok();
    let script = "M=$PWD/run; cd $D; mkdir -p tree/sub packed prepared
        echo x | tee moved copied tree/sub/f packed/f prepared/f; ln -s f packed/link
        mv moved $M; cp copied $M; cp -r tree $M; tar -c packed | tar -x -C $M; mv -T prepared $M/lock";
    mount.sh(&format!("set -e; D={}; {script}", disk.display())).ok();
    mount.process().signal(Signal::SIGTERM);
    mount.process().wait(LIMIT).expect("the end of the mount");
    let left = server.mount(&[]).sh("cd run; find * ! -type d | sort | xargs; test ! -e lock").ok();
    assert_eq!(left, "copied moved packed/f packed/link tree/sub/f\n");
}

#[test]
fn a_lock_in_an_area_does_not_pass_to_a_sibling_that_waits_for_it() {
    let server = Znoded::start();
    let mount = server.mount(&[]);
    mount.sh(&create_area(&server)).ok();
    let script = "sh -c 'until [ -e go ]; do sleep 0.1; done; mkdir run/lock; echo $$ > run/lock/pid; mkdir held' &
        timeout --foreground 60 sh -c 'until [ -e held ] && mkdir run/lock; do sleep 0.1; done; mkdir next' &";
    mount.sh(&format!("exec >/dev/null 2>&1; {script}")).ok();
    mount.sh("mkdir go").ok();
    wait_until("the waiter gets the lock", LIMIT, || mount.sh("test -e next").code == 0);
}

#[test]
fn a_lock_in_an_area_passes_to_no_process_that_its_script_has_not_started() {
    let server = Znoded::start();
    let (mount, disk) = (server.mount(&[]), Directory::new());
    mount.sh(&create_area(&server)).ok();
    let wait_for =
        |name: &str| format!("until [ -e {} ]; do sleep 0.1; done", disk.join(name).display());
    let touch = |name: &str| format!("touch {}", disk.join(name).display());

    // The launcher starts the waiter after the holder has its lock, and exits before both.
    let holder = format!(
        "mkdir run/lock; echo \\$\\$ > run/lock/pid; {}; {}",
        touch("held"),
        wait_for("go")
    );
    let waiter =
        "timeout --foreground 60 sh -c \"until mkdir run/lock; do sleep 0.1; done; mkdir next\"";
    let launcher = format!("sh -c \"{holder}\" & {}; {waiter} &", wait_for("held"));
    mount.sh(&format!("setsid -w sh -c '{launcher}' >/dev/null 2>&1; {}", touch("go"))).ok();
    wait_until("the waiter gets the lock", LIMIT, || mount.sh("test -e next").code == 0);
}
