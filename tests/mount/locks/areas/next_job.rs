//! A worker that has lost its lock in an area, and goes on to the next job.

use znodefs_tests::{Background, Directory, Feature, Mount, Server, Znoded, binary, wait_until};

use super::{SOON, hold, hosts};

/// Runs a worker that takes `run/job1` and loses it, perhaps to a host that then takes it. Returns
/// the worker's results of `steps` and of a final write.
fn work([here, there]: &[Mount; 2], steps: &[&str], is_taken: bool) -> String {
    let program = r#"
import errno, os, shutil, subprocess, sys
os.mkdir("run/job1")
subprocess.run(os.environ["LOSE"], shell=True, check=True)
for step in sys.argv[1:] + ["open(\"out\", \"w\").close()"]:
    try: exec(step); print("ok", end=" ")
    except OSError as error: print(errno.errorcode[error.errno], end=" ")
"#;
    let take = if is_taken {
        format!("(cd {}; sync -d .; mkdir run/job1; touch run/job1/f);", there.display())
    } else {
        "".into()
    };
    let lose = format!("znode rm -r /run/job1; {take} sync -d .");
    let steps: String = steps.iter().map(|step| format!(" '{step}'")).collect();
    let results = here.sh(&format!("LOSE='{lose}' python3 -c '{program}'{steps}")).ok();
    here.sh("znode rm -r /run; rm -f out; znode locks --create-area /run; sync -d .").ok();
    there.sh("sync -d .").ok();
    results.trim_end().into()
}

#[test]
fn a_worker_that_cleans_up_gets_its_next_job() {
    let server = Znoded::start();
    let hosts = hosts(&server);
    for cleanup in [
        r#"shutil.rmtree("run/job1", ignore_errors=True)"#,
        r#"os.system("[ -d run/job1 ] && rmdir run/job1")"#,
    ] {
        for is_taken in [false, true] {
            let results = work(&hosts, &[cleanup, r#"os.mkdir("run/job2")"#], is_taken);
            assert_eq!(results, "ok ok ok", "{cleanup} {is_taken}");
        }
    }
}

#[test]
fn only_an_attempt_to_remove_the_next_holders_private_lock_frees_a_worker() {
    let server = Znoded::start();
    let [here, _] = hosts(&server);
    let script = "mkdir run/job; znode rm -r /run/job
        znode create --acl ip:192.0.2.1:cdrwa /run/job || exit; sync -d .
        ls -l run; [ -d run/job ] && exit 1; mkdir run/inner && exit 2
        rmdir run/job; mkdir run/next && touch out; exit $?";
    here.sh(script).ok();
}

/// A service user may have another ID on each host. The kernel then sends no `RMDIR`.
#[test]
fn a_worker_gets_its_next_job_if_a_sticky_area_stops_its_cleanup() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let [_, there] = hosts(&server);
    there.sh("chmod 1777 run").ok();
    let here = server.mount(&["-o", "allow_other"]);
    let script = r#"cd run; exec setpriv --reuid=65534 --clear-groups bash -c '
        mkdir job && echo held; until [ -e taken ]; do sleep 0.05; done
        [ -d job ] && rm -f job/f && mkdir inner && exit 1
        rmdir job; mkdir next && touch out; exit $?'"#;
    let mut worker = Background::start(&here, script);
    worker.wait_for("held");
    there.sh("znode rm -r /run/job; sync -d .; mkdir run/job; touch run/taken").ok();
    assert_eq!(worker.code(), 0);
}

#[test]
fn removing_another_users_lock_is_a_cleanup_and_removing_a_name_in_it_is_not() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let [_, there] = hosts(&server);
    let here = server.mount(&["-o", "allow_other"]);
    for (mode, remove) in
        [("1777", "rmdir"), ("0777", r#"python3 -c "import os, sys; os.rmdir(sys.argv[1])""#)]
    {
        here.sh(&format!("chmod {mode} run")).ok();
        let script = format!(
            "cd run; L=job{mode} exec setpriv --reuid=65534 --clear-groups bash -c '
            mkdir $L && echo held; until [ -e $L.taken ]; do sleep 0.05; done
            {remove} $L/tmp; rm -rf $L/f; mkdir $L.inner && exit 2
            rm -rf $L; mkdir $L.next && touch out; exit $?'"
        );
        let mut worker = Background::start(&here, &script);
        worker.wait_for("held");
        let take = "znode rm -r /$L; sync -d .; mkdir -m 755 $L; touch $L/f $L.taken";
        there.sh(&format!("L=run/job{mode}; {take}")).ok();
        assert_eq!(worker.code(), 0, "{mode}");
    }
}

/// Commands that take a lock of each type, at the path that follows.
const TAKE: [&str; 3] = ["mkdir", "echo $$ >", "ln -s $$"];

/// Returns whether a script can write after it has taken a lock `$L`, lost it, and run `steps`.
fn writes_after([here, there]: &[Mount; 2], take: &str, steps: &str) -> bool {
    let script = format!(
        "L=run/job$$; THERE={}; set -C; echo a >| run/data; {take} $L || exit
        znode rm -r /$L; sync -d . $THERE; {steps}; echo old >| result; echo $?",
        there.display()
    );
    here.sh(&script).ok().ends_with("0\n")
}

#[test]
fn a_holder_that_was_not_told_of_its_loss_cannot_write() {
    let server = Znoded::start();
    let hosts = hosts(&server);
    for take in TAKE {
        let check = format!("{take} $THERE/$L; sync -d .; stat $L || exit; ls -l run");
        for look in [&check, "touch $L; date >> $L; date >| $L/progress", "rm -f $L/tmp"] {
            let steps = format!("{look}; {take} $L.inner; sed -i s/a/b/ run/data");
            assert!(!writes_after(&hosts, take, &steps), "{steps}");
        }
    }
}

#[test]
fn a_command_that_takes_no_lock_does_not_create_a_lost_one_again() {
    let server = Znoded::start();
    let hosts = hosts(&server);
    for steps in ["mkdir -p $L/tmp", "install -D run/data $L/data"] {
        assert!(!writes_after(&hosts, "mkdir", steps), "{steps}");
    }
    assert_eq!(hosts[0].sh("ls run").ok(), "data\n");
    for steps in ["mkdir $L", "rm -rf $L; mkdir -p $L/tmp || exit"] {
        assert!(writes_after(&hosts, "mkdir", steps), "{steps}");
    }
}

#[test]
fn only_a_lock_of_the_same_type_is_the_next_job() {
    let server = Znoded::start();
    let hosts = hosts(&server);
    for (lost, next) in TAKE.into_iter().flat_map(|lost| TAKE.map(|next| (lost, next))) {
        let is_free = writes_after(&hosts, lost, &format!("[ -e $L ]; {next} $L.next"));
        assert_eq!(is_free, lost == next, "{lost}, then {next}");
    }
}

#[test]
fn a_worker_that_only_goes_on_stays_fenced() {
    let server = Znoded::start();
    let hosts = hosts(&server);
    let look = r#"os.path.isdir("run/job1")"#;
    let no_locks = [
        r#"open("run/plain", "w")"#,
        r#"os.mkdir("elsewhere@eph")"#,
        r#"subprocess.run("! mkdir -p run/d", shell=True, check=True); os.mkdir("d")"#,
    ];
    assert_eq!(work(&hosts, &[look], false), "ok ESTALE");
    assert_eq!(work(&hosts, &[r#"os.mkdir("run/inner")"#], false), "ESTALE ESTALE");
    for change in no_locks {
        assert_eq!(work(&hosts, &[look, change], false), "ok ESTALE ESTALE", "{change}");
    }
}

#[test]
fn problems_names_a_fenced_process_while_it_is_fenced() {
    let server = Znoded::start();
    let [here, _] = hosts(&server);
    let lose = "mkdir run/job1; znode rm -r /run/job1; sync -d .; touch out || true";
    let mut worker = hold(&here, lose);
    let (pid, problems) = (worker.process().pid(), here.sh("cat @status/problems").ok());
    assert_eq!(problems.lines().count(), 1, "{problems}");
    for part in [&format!("process {pid} ("), "/run/job1", "'rmdir'", &format!("'kill {pid}'")] {
        assert!(problems.contains(part), "{part}: {problems}");
    }
    drop(worker);
    wait_until("the line is gone", SOON, || here.sh("cat @status/problems").ok().is_empty());
    let _freed = hold(&here, &format!("{lose}; rmdir run/job1 || true"));
    assert_eq!(here.sh("cat @status/problems").ok(), "");
}

/// Without `CAP_SYS_PTRACE`, even root cannot see the system calls of a process with more rights.
#[test]
fn a_mount_that_cannot_see_system_calls_warns_once() {
    if !Feature::Root.is_available() {
        return;
    }
    let (server, local) = (Znoded::start(), Directory::new());
    let [here, _] = hosts(&server);
    let program = local.join("znode-mount");
    let start =
        format!("exec setpriv --bounding-set -sys_ptrace {}", binary("znode-mount").display());
    here.sh(&format!("echo '#!/bin/sh\n{start} \"$@\"' > {0}; chmod +x {0}", program.display()))
        .ok();
    let mut mount = Mount::of_build(&program, &server.address(), &[]);
    let warnings =
        |mount: &mut Mount| mount.process().log_text().matches("/proc/PID/syscall").count();
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let python = format!(
        "import os; os.mkdir('run/job'); os.system('{znode} rm -r /run/job; sync -d .'); os.rmdir('run/job')"
    );
    for _ in 0..2 {
        mount.sh(&format!("python3 -c \"{python}\"")).fails("No such file");
    }
    mount.process().wait_for_log("/proc/PID/syscall");
    assert_eq!(warnings(&mut mount), 1);
}
