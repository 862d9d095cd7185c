//! Calls that wait for a server without a limit: `-o early` and `-o hard`.

mod containers;
mod failover;
mod kept;
mod recovery;
mod unseen;

use std::path::Path;

use nix::sys::signal::Signal;
use znodefs_tests::{
    Background, Directory, Mount, Proxy, Server, Shell, WireClient, Znoded, binary, free_port,
    wait_until,
};

use crate::health::metric;
use crate::{LIMIT, Place};

/// A mount whose link to its server can fail.
struct Host {
    mount: Mount,
    options: String,
    port: u16,
    link: Proxy,
    server: Znoded,
    scratch: Directory,
}

impl Host {
    /// With `early`, the link is down from the start.
    fn new(options: &str, prepare: &str) -> Host {
        Host::behind(Proxy::of, options, prepare)
    }

    fn behind(proxy: fn(&str) -> Proxy, options: &str, prepare: &str) -> Host {
        Host::of(Znoded::start(), proxy, options, prepare)
    }

    fn of(server: Znoded, proxy: fn(&str) -> Proxy, options: &str, prepare: &str) -> Host {
        server.mount(&[]).sh(&format!("mkdir d e w; echo 1 >d/a; echo 2 >e/b; {prepare}")).ok();
        let (link, port) = (proxy(&server.address()), free_port());
        if options.contains("early") {
            link.cut();
        }
        let options = format!("allow_other,timeout=4,metrics=127.0.0.1:{port},{options}");
        let mount = Mount::of(link.address(), &["-o", &options]);
        let host = Host { mount, options, port, link, server, scratch: Directory::new() };
        host.has_waiting(0);
        host
    }

    fn cut(&self) {
        self.link.cut();
        wait_until("it is cut off", LIMIT, || metric(self.port, "connected") == Some(0));
    }

    /// In the script, `stand_by` returns after [`Host::go_on`].
    fn start(&self, script: &str) -> Background {
        let go = self.scratch.join("go");
        let wait = format!("echo ready; until [ -e {} ]; do sleep 0.1; done", go.display());
        Background::start(&self.mount, &format!("stand_by() {{ {wait}; }}; {script}"))
    }

    fn go_on(&self) {
        std::fs::write(self.scratch.join("go"), "").unwrap();
    }

    #[track_caller]
    fn has_waiting(&self, calls: u64) {
        let what = format!("{calls} calls wait");
        wait_until(&what, LIMIT, || metric(self.port, "waiting_calls") == Some(calls));
    }

    /// Starts a successor that reaches the server. Old kernels refuse that while calls wait.
    fn take_over_or(&mut self, repair: fn(&Proxy)) {
        let servers = format!("{},{}", self.link.address(), self.server.address());
        if !self.mount.try_take_over(&["-o", &self.options, &servers]) {
            self.mount.process().wait_for_log("Linux 6.9");
            self.mount.sh("uname -r | awk -F. '{ exit $1 * 100 + $2 >= 609 }'").ok();
            repair(&self.link);
        }
    }

    fn client(&self) -> WireClient {
        WireClient::connect(&self.server.address())
    }

    #[track_caller]
    fn can_be_inspected(&self) {
        let shell = Shell::new(Path::new("/")).variable("M", self.mount.display());
        shell.sh("df $M; mountpoint $M; grep -v connected $M/@status/state").ok();
    }
}

#[test]
fn calls_wait_for_the_first_connection_and_later_ones_time_out() {
    let host = Host::new("early,soft", ":");
    let root = host.start("exec inotifywait --monitor --event create --format %f .");
    root.wait_for("Watches established.");
    let [listing, pattern] = ["echo [dew]", "cat d/*"].map(|script| host.start(script));
    let watcher = host.start("exec inotifywait --event create --format %f e");
    host.has_waiting(3);
    host.can_be_inspected();
    host.link.mend();
    listing.wait_for("d e w");
    pattern.wait_for("1");
    root.wait_for("w");
    watcher.wait_for("Watches established.");
    host.client().create("/e/new", None);
    watcher.wait_for("new");
    assert_eq!(host.mount.sh("cat @status/{watch,events}").ok(), "filtered\nall\n");
    host.cut();
    host.mount.sh("cat w/other").fails("timed out");
}

#[test]
fn the_mode_of_the_root_binds_calls_that_came_before_it_was_known() {
    let host = Host::new("early", "chmod 700 .");
    let start = |command| {
        host.start(&format!("setpriv --reuid 65534 --regid 65534 --clear-groups {command}"))
    };
    let strangers = ["cat d/a", "ls"].map(start);
    host.has_waiting(2);
    host.link.mend();
    for mut stranger in strangers {
        assert_ne!(stranger.code(), 0);
        assert!(stranger.process().log_text().contains("Permission denied"));
    }
}

#[test]
fn a_missing_chroot_is_no_empty_tree() {
    let server = Znoded::start();
    let (link, place) = (Proxy::of(&server.address()), Place::new());
    link.cut();
    place.mount(&["-o", "early,log=log", &format!("{}/missing", link.address())]).ok();
    link.mend();
    assert_ne!(place.sh("ls $MNT").code, 0);
    wait_until("it has failed", LIMIT, || place.is_dead());
    place.sh("grep 'chroot /missing does not exist' log").ok();
}

#[test]
fn reads_and_changes_outlast_the_session_and_happen_once() {
    for options in ["hard", "hard,fresh,sync"] {
        let host = Host::new(options, "mkdir x y z; touch x/old y/lock");
        let scripts = [
            ("stand_by; ls -a d | xargs", ". .. a"),
            ("stand_by; cat e/b", "2"),
            ("cd x; stand_by; mv old new; ls", "new"),
            ("exec 9<y/lock; stand_by; flock -n 9 && echo held", "held"),
            ("exec 3>>z/log; (stand_by) 3>&-; echo line >&3; exec 3>&-; xargs <z/log", "line"),
            ("cd w; mkdir member@eph; stand_by; mkdir n-@seq; ls | grep -c n-", "1"),
        ];
        let programs = scripts.map(|(script, _)| host.start(script));
        for program in &programs {
            program.wait_for("ready");
        }
        host.cut();
        host.go_on();
        host.has_waiting(6);
        wait_until("the session expires", LIMIT, || host.client().stat("/w/member").is_none());
        host.can_be_inspected();
        host.link.mend();
        programs.iter().zip(scripts).for_each(|(program, (_, said))| program.wait_for(said));
    }
}

#[test]
fn only_a_signal_to_stop_ends_the_wait_and_cancels_the_change() {
    let host = Host::new("hard", "mkdir x; touch x/kept");
    let scripts = [
        "trap : USR1; stand_by; echo d/*",
        "trap 'echo stopped' TERM; stand_by; test -e e/b",
        "stat x/kept; stand_by; exec unlink x/kept",
    ];
    let [mut pattern, mut handler, mut removal] = scripts.map(|script| host.start(script));
    for program in &[&pattern, &handler, &removal] {
        program.wait_for("ready");
    }
    host.cut();
    host.go_on();
    host.has_waiting(3);
    pattern.process().signal(Signal::SIGUSR1);
    handler.process().signal(Signal::SIGTERM);
    handler.wait_for("stopped");
    removal.process().signal(Signal::SIGTERM);
    assert_eq!(removal.code(), 143);
    host.has_waiting(1);
    host.link.mend();
    pattern.wait_for("d/a");
    host.mount.sh("sync -d .; test -e x/kept").ok();
}

/// The kernel reports only the first signal of a request.
#[test]
fn a_kill_ends_a_wait_that_a_handled_signal_has_not_ended() {
    let host = Host::new("hard", ":");
    let mut pattern = host.start("trap : USR1; stand_by; echo d/*");
    pattern.wait_for("ready");
    host.cut();
    host.go_on();
    host.has_waiting(1);
    pattern.process().signal(Signal::SIGUSR1);
    // Nothing shows that the mount has decided not to interrupt.
    std::thread::sleep(std::time::Duration::from_millis(300));
    host.has_waiting(1);
    pattern.process().signal(Signal::SIGKILL);
    assert_eq!(pattern.code(), 128 + Signal::SIGKILL as i32);
}

#[test]
fn a_lock_that_is_lost_during_the_wait_fences_and_a_bystander_keeps_its_data() {
    let host = Host::new("hard", ":");
    let mut holder = host.start("mkdir w/lock@pid=$$; stand_by; mkdir d/late");
    let mut bystander = host.start("exec 3>e/out; (stand_by) 3>&-; exec echo last >&3");
    for program in &[&holder, &bystander] {
        program.wait_for("ready");
    }
    host.cut();
    host.go_on();
    wait_until("the session expires", LIMIT, || host.client().stat("/w/lock").is_none());
    host.has_waiting(2);
    bystander.process().kill();
    host.link.mend();
    assert_eq!(holder.code(), 1);
    assert!(holder.process().log_text().contains("Stale file handle"));
    wait_until("the data arrives", LIMIT, || {
        host.client().data("/e/out").as_deref() == Some(b"last\n")
    });
}

/// Lets programs end with buffered data right after `fail`, while their commits are still pending.
/// The last has written under a lock, which ends with the session.
fn exit_in_an_outage(fail: impl Fn(&Host)) -> Host {
    let host = Host::new("hard", "echo first >w/log; echo old >w/locked");
    let mut writers = [">e/new", ">d/a", ">>w/log", ">>w/locked; flock 3"].map(|file| {
        host.start(&format!("exec 3{file}; cd /; (stand_by) 3>&-; exec >&3; echo last"))
    });
    for writer in &writers {
        writer.wait_for("ready");
    }
    host.mount.sh("mkdir member@eph").ok();
    fail(&host);
    host.go_on();
    for writer in &mut writers {
        assert_eq!(writer.code(), 0);
    }
    wait_until("the session expires", LIMIT, || host.client().stat("/member").is_none());
    wait_until("the files wait", LIMIT, || metric(host.port, "waiting_calls") >= Some(3));
    host
}

#[track_caller]
fn commits_after_the_outage(host: &Host) {
    let other = host.server.mount(&[]);
    wait_until("the files close", LIMIT, || metric(host.port, "open_handles") == Some(0));
    wait_until("the data arrives", LIMIT, || {
        other.sh("cat e/new d/a w/log w/locked | xargs").ok() == "last last first last old\n"
    });
}

#[test]
fn data_outlasts_a_program_that_ends_early_in_an_outage() {
    let host = exit_in_an_outage(Host::cut);
    host.link.mend();
    commits_after_the_outage(&host);
}

#[test]
fn data_outlasts_a_program_that_ends_before_an_outage_is_noticed() {
    let host = exit_in_an_outage(|host| host.link.fall_silent());
    host.link.speak();
    commits_after_the_outage(&host);
}

#[test]
fn data_outlasts_a_program_and_the_mount_that_it_has_written_to() {
    let mut host = exit_in_an_outage(|host| host.link.fall_silent());
    host.take_over_or(Proxy::speak);
    commits_after_the_outage(&host);
}

#[test]
fn a_signal_ends_a_read_that_was_sent_before_the_outage() {
    let host = Host::new("hard", ":");
    let mut reader = host.start("stat e/b; stand_by; exec cat e/b");
    reader.wait_for("ready");
    host.link.fall_silent();
    host.go_on();
    wait_until("it is cut off", LIMIT, || metric(host.port, "connected") == Some(0));
    reader.process().signal(Signal::SIGTERM);
    assert_eq!(reader.code(), 143);
    host.link.speak();
    assert_eq!(host.mount.sh("cat e/b").ok(), "2\n");
    wait_until("no file stays open", LIMIT, || metric(host.port, "open_handles") == Some(0));
}

#[test]
fn a_change_with_an_unknown_outcome_fails() {
    let host = Host::new("hard", ":");
    let script =
        "exec 3>>d/a; echo 2 >&3; sync -d d/a; (stand_by) 3>&-; echo 3 | dd conv=fsync >&3";
    let mut writer = host.start(script);
    writer.wait_for("ready");
    host.link.fall_silent();
    host.go_on();
    wait_until("it fails", LIMIT, || writer.process().log_text().contains("timed out"));
}

#[test]
fn with_stale_only_the_unknown_waits_and_the_mount_can_stop() {
    let mut host = Host::new("hard,stale=1h", ":");
    host.mount.sh("cat d/a; stat e").ok();
    wait_until("it is known", LIMIT, || {
        host.mount.sh("grep 'refreshes 0' @status/stats").code == 0
    });
    host.cut();
    let mut reader = host.start("cat e/b");
    host.has_waiting(1);
    assert_eq!(host.mount.sh("cat d/a").ok(), "1\n");
    assert!(host.mount.stop(Signal::SIGTERM).success());
    assert_eq!(reader.code(), 1);
}

#[test]
fn waiting_calls_pass_to_a_successor() {
    for options in ["early", "hard"] {
        let mut host = Host::new(options, ":");
        let locker = host.start("exec 9<d/a; stand_by; flock 9 && echo held");
        if options == "hard" {
            wait_until("it is open", LIMIT, || metric(host.port, "open_handles") == Some(1));
        }
        host.cut();
        host.go_on();
        let [listing, change] = ["echo [dew]", "mkdir e/new && echo made"].map(|it| host.start(it));
        host.has_waiting(if options == "hard" { 2 } else { 3 });
        host.take_over_or(Proxy::mend);
        listing.wait_for("d e w");
        change.wait_for("made");
        locker.wait_for("held");
        host.has_waiting(0);
    }
}

#[test]
fn an_unlock_waits_for_a_server() {
    let host = Host::new("hard,timeout=30", ":");
    let holder = host.start("exec 9< d/a; flock 9; stand_by; flock --unlock 9 && echo unlocked");
    holder.wait_for("ready");
    host.cut();
    host.go_on();
    host.has_waiting(1);
    host.link.mend();
    holder.wait_for("unlocked");
    host.server.mount(&[]).sh("flock --nonblock d/a true").ok();
}

#[test]
fn a_lock_query_times_out_in_an_outage() {
    let host = Host::new("soft", ":");
    let ask = "python3 -c 'import os; os.lockf(9, os.F_TEST, 0)' 2>&1 | grep -o 'timed out'";
    let asker = host.start(&format!("exec 9< d/a; cd /; stand_by; {ask}"));
    asker.wait_for("ready");
    host.cut();
    host.go_on();
    asker.wait_for("timed out");
}
