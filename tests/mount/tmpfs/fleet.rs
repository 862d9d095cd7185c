//! A server and three mounts, and what can happen to a mount between two calls.

use std::fs::{self, File};
use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::deadline::pause;
use znodefs_tests::{Mount, Proxy, Server, Znoded, wait_until};

use crate::step::HOSTS;

const LIMIT: Duration = Duration::from_secs(60);

/// The host that sweeps all the time.
pub const SWEEPER: usize = 1;
const CACHE_TIME: Duration = Duration::from_millis(200);

pub struct Fleet {
    pub hosts: [Host; HOSTS],
    /// The number of sequences so far. Each has its own directory.
    pub sequences: usize,
    _server: Znoded,
}

impl Fleet {
    pub fn start() -> Fleet {
        let server = Znoded::start();
        let sweeping = format!("cache_time={}ms", CACHE_TIME.as_millis());
        let hosts = ["rw", &sweeping, "fresh"].map(|option| {
            let link = Proxy::of(&server.address());
            let options = format!("-oallow_other,timeout=40,{option}");
            Host { mount: Mount::of(link.address(), &[&options]), link, options, is_cut: false }
        });
        Fleet { hosts, sequences: 0, _server: server }
    }
}

pub struct Host {
    pub mount: Mount,
    link: Proxy,
    options: String,
    pub is_cut: bool,
}

impl Host {
    fn status(&self, name: &str) -> String {
        fs::read_to_string(self.mount.join("@status").join(name)).unwrap_or_default()
    }

    /// `sync -d DIRECTORY`, after which reads see every earlier change.
    pub fn sync(&self) {
        File::open(&*self.mount).and_then(|root| root.sync_all()).expect("a sync");
    }

    /// Also waits until the kernel has been told of these changes.
    pub fn settle(&self) {
        self.sync();
        wait_until("the changes are reported", LIMIT, || {
            let stats = self.status("stats");
            let queued = stats.lines().find_map(|line| line.strip_prefix("queued_changes "));
            if queued.is_none() {
                // Version 0.4 does not count them.
                pause(Duration::from_millis(50));
            }
            queued.is_none_or(|count| count == "0")
        });
    }

    pub fn mend(&mut self) {
        self.link.mend();
        self.is_cut = false;
        wait_until("it is connected", LIMIT, || self.status("state") == "connected\n");
        self.settle();
    }

    pub fn disturb(&mut self, how: &str) {
        let arguments = [self.options.as_str(), self.link.address()];
        match how {
            "sweep" => pause(3 * CACHE_TIME),
            // The kernel forgets all that is unused, also if it is too old for sweeps.
            "remount" => self.mount.free_names(),
            "restart" => drop(self.mount.restart(Signal::SIGTERM, &arguments)),
            "take-over" => self.mount.take_over(&arguments),
            "cut" => {
                self.link.cut();
                self.is_cut = true;
            }
            _ => panic!("unknown disturbance {how:?}"),
        }
    }
}
