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

/// The options of the hosts in a sequence that names none.
pub const PLAIN: [&str; HOSTS] = ["rw", "rw", "fresh"];

fn all_options(host: usize, own: &str) -> String {
    let sweeping = format!(",cache_time={}ms", CACHE_TIME.as_millis());
    format!("-oallow_other,timeout=40,{own}{}", if host == SWEEPER { &sweeping } else { "" })
}

pub struct Fleet {
    pub hosts: [Host; HOSTS],
    /// The number of sequences so far. Each has its own directory.
    pub sequences: usize,
    _server: Znoded,
}

impl Fleet {
    pub fn start() -> Fleet {
        let server = Znoded::start();
        let hosts = std::array::from_fn(|host| {
            let link = Proxy::of(&server.address());
            let options = all_options(host, PLAIN[host]);
            Host { mount: Mount::of(link.address(), &[&options]), link, options, is_cut: false }
        });
        Fleet { hosts, sequences: 0, _server: server }
    }

    /// Restarts the mounts that have other options than these.
    pub fn configure<'a>(&mut self, options: impl IntoIterator<Item = &'a str>) {
        for (number, (host, own)) in self.hosts.iter_mut().zip(options).enumerate() {
            if std::mem::replace(&mut host.options, all_options(number, own)) != host.options {
                host.restart();
            }
        }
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
            let is_replaying = self.is_replaying();
            if is_replaying.is_none() {
                pause(Duration::from_millis(50));
            }
            is_replaying != Some(true)
        });
    }

    /// Returns whether remote changes wait for their replay. Version 0.4 does not count them.
    pub fn is_replaying(&self) -> Option<bool> {
        let stats = self.status("stats");
        stats.lines().find_map(|line| Some(line.strip_prefix("queued_changes ")? != "0"))
    }

    pub fn mend(&mut self) {
        self.link.mend();
        self.is_cut = false;
        wait_until("it is connected", LIMIT, || self.status("state") == "connected\n");
        self.settle();
    }

    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|own| own == option)
    }

    pub fn wait_until_cut_off(&self) {
        wait_until("it notices the outage", LIMIT, || self.status("state") != "connected\n");
    }

    pub fn mend_link(&self) {
        self.link.mend();
    }

    /// With `early`, the mount starts without a server.
    fn restart(&mut self) {
        if self.has("early") {
            self.link.cut();
        }
        self.mount.restart(Signal::SIGTERM, &[&self.options, self.link.address()]);
        self.mend_link();
        assert!(self.mount.join("zookeeper").exists(), "the first call finds the tree");
    }

    pub fn disturb(&mut self, how: &str) {
        let arguments = [self.options.as_str(), self.link.address()];
        match how {
            "sweep" => pause(3 * CACHE_TIME),
            // The kernel forgets all that is unused, also if it is too old for sweeps.
            "remount" => self.mount.free_names(),
            "restart" => self.restart(),
            "take-over" => self.mount.take_over(&arguments),
            "cut" => {
                self.link.cut();
                self.is_cut = true;
            }
            _ => panic!("unknown disturbance {how:?}"),
        }
    }
}
