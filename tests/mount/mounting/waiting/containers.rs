//! Process 1 of a PID namespace in which a mount runs.

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use znodefs_tests::{
    Background, Feature, Proxy, Server, WireClient, Znoded, binary, free_port, wait_until,
};

use crate::health::metric;
use crate::{LIMIT, Place, send};

/// A shell that is process 1, with its own `/proc` and `/run`.
struct Container {
    init: Background,
    port: u16,
    link: Proxy,
    place: Place,
    server: Znoded,
}

impl Container {
    /// In the script, `$MOUNT` mounts at `mnt`, and `after NAME` waits for [`Container::go_on`].
    fn start(script: &str) -> Container {
        let server = Znoded::start();
        server.mount(&[]).sh("mkdir deny w; touch deny/a; echo old > result").ok();
        let (link, place, port) = (Proxy::of(&server.address()), Place::new(), free_port());
        let script = format!(
            "export MOUNT='{} -o allow_other,metrics=127.0.0.1:{port} {} mnt'
            exec unshare --pid --fork --kill-child --mount-proc bash -c '
                mount -t tmpfs run /run
                after() {{ echo \"before $1\"; until [ -e $1 ]; do sleep 0.1; done; }}
                {script}'",
            binary("znode-mount").display(),
            link.address()
        );
        Container { init: Background::start(&place.directory, &script), port, link, place, server }
    }

    fn go_on(&self, name: &str) {
        self.place.sh(&format!("touch {name}")).ok();
    }

    fn cut(&self) {
        self.init.wait_for("before cut");
        self.link.cut();
        wait_until("it is cut off", LIMIT, || metric(self.port, "connected") == Some(0));
        self.go_on("cut");
    }

    #[track_caller]
    fn has_waiting_call(&self) {
        wait_until("a call waits", LIMIT, || metric(self.port, "waiting_calls") == Some(1));
    }

    /// Returns the PID that process 1 has outside.
    fn pid(&mut self) -> Pid {
        let unshare = self.init.process().pid();
        let children = std::fs::read_to_string(format!("/proc/{unshare}/task/{unshare}/children"));
        Pid::from_raw(children.unwrap().trim().parse().unwrap())
    }
}

impl Drop for Container {
    /// After a failure, only the end of the outage may let process 1 exit.
    fn drop(&mut self) {
        self.link.mend();
        self.init.process().wait(LIMIT);
    }
}

#[test]
fn an_application_that_is_process_1_waits() {
    let script = "$MOUNT; test -e mnt/result; after cut; echo new > mnt/result; echo mnt/deny/*";
    let mut container = Container::start(script);
    container.cut();
    container.has_waiting_call();
    container.link.mend();
    container.init.wait_for("mnt/deny/a");
    assert_eq!(container.init.code(), 0);
    assert_eq!(WireClient::connect(&container.server.address()).data("/result").unwrap(), "new\n");
}

/// The kernel keeps process 1 in a queue of its own, until the `mkdir` of its child has a reply.
#[test]
fn a_kill_ends_a_container_whose_process_1_is_queued_behind_a_waiting_call() {
    if !Feature::WaitChannel.is_available() {
        return;
    }
    let script = "$MOUNT; touch mnt/w/f; after cut; rm mnt/w/f & after queue; : > mnt/w/g; exit";
    let mut container = Container::start(script);
    container.cut();
    container.has_waiting_call();
    container.go_on("queue");
    let init = container.pid();
    wait_until("process 1 waits for the directory", LIMIT, || {
        let status = std::fs::read_to_string(format!("/proc/{init}/status")).unwrap();
        let channel = std::fs::read_to_string(format!("/proc/{init}/wchan")).unwrap();
        status.contains("State:\tD") && !channel.contains("request_wait")
    });
    send(init, Signal::SIGKILL);
    assert_ne!(container.init.code(), 0);
}

/// As in the DaemonSet, the mount shares the PIDs of a node with systemd, but not its files.
#[test]
fn systemd_does_not_wait_even_behind_another_call() {
    let container = Container::start(
        "mkdir -p /run/systemd/system; mount --bind . .; mount --make-shared $PWD; cd $PWD
        after cut
        unshare --mount --propagation unchanged \
            sh -c \"mount --make-private /run; umount /run; mount -t tmpfs pod /run; $MOUNT -o early\"
        test -e mnt/deny || echo alone
        cat mnt/deny &
        after other
        test -e mnt/deny || echo behind",
    );
    container.link.cut();
    container.go_on("cut");
    container.init.wait_for("alone");
    container.has_waiting_call();
    container.go_on("other");
    container.init.wait_for("behind");
}
