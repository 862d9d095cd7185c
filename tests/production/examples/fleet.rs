//! Two hosts with the shared directory of `docs/production.md`, and the faults that they suffer.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use znodefs::wire::{Request, Stat};
use znodefs_tests::binaries::example;
use znodefs_tests::deadline::pause;
use znodefs_tests::shell::SERVICE_USER;
use znodefs_tests::{Host, Mount, Production, Proxy, Random, number_in, wait_until};

use super::pages;
use super::run::{LIMIT, Run};

/// The host that suffers the faults.
pub const FAULTY: usize = 0;
pub const HEALTHY: usize = 1;

const HOSTS: [&str; 2] = ["web1", "web2"];

/// Widens the gaps between the steps of a script.
const ROUND_TRIP: Duration = Duration::from_millis(2);

pub fn rounds() -> u64 {
    number_in("ZNODEFS_ROUNDS").unwrap_or(1)
}

pub struct Fleet {
    mounts: [Mount; 2],
    production: Production,
    random: RefCell<Random>,
    numbers: Cell<u64>,
}

impl Fleet {
    /// Starts hosts whose mounts have `hard` or not, as the seed decides.
    pub fn start() -> Fleet {
        let mut random = Random::announced();
        let options: &[&str] = if random.between(0, 2) == 0 { &["-o", "soft"] } else { &[] };
        Fleet::new(random, options)
    }

    /// Starts hosts whose calls fail in an outage.
    pub fn with_soft_mounts() -> Fleet {
        Fleet::new(Random::announced(), &["-o", "soft"])
    }

    fn new(random: Random, options: &[&str]) -> Fleet {
        let production = Production::start();
        production.host(HOSTS[FAULTY]).delay(ROUND_TRIP);
        let mounts = HOSTS.map(|name| production.host(name).mount(options));

        let page = pages::read("docs/production.md");
        production.host("admin").sh(&pages::line(&page, "znode access /shared")).ok();
        let chown = pages::line(&page, "chown app /mnt/zk").replace("/mnt/zk", ".");
        mounts[HEALTHY].shell().user(0).sh(&chown.replace("app", &SERVICE_USER.to_string())).ok();
        mounts[FAULTY].sh("sync -d .").ok();
        Fleet { mounts, production, random: RefCell::new(random), numbers: Cell::new(0) }
    }

    pub fn host(&self, host: usize) -> &Host {
        self.production.host(HOSTS[host])
    }

    /// Puts an example of the client into each home, since the user may not reach the build.
    pub fn install(&self, name: &str) {
        for host in [FAULTY, HEALTHY] {
            std::fs::copy(example(name), self.host(host).home().join(name)).unwrap();
        }
    }

    /// Returns a number that no other call has returned.
    pub fn new_number(&self) -> u64 {
        self.numbers.replace(self.numbers.get() + 1) + 1
    }

    /// Starts a script in `/mnt/zk/shared` of a host.
    pub fn run(&self, host: usize, script: &str) -> Run {
        let script = format!("umask 077; cd /mnt/zk/shared || exit\n{script}");
        let mount = &self.mounts[host];
        Run::start(&mount.shell(), &script.replace("/mnt/zk", &mount.to_string_lossy()))
    }

    /// Returns the output of a script that must succeed, on a mount that has caught up.
    #[track_caller]
    pub fn ok(&self, host: usize, script: &str) -> String {
        let outcome = self.run(host, &format!("set -e; sync -d .; {script}")).finish();
        assert_eq!(outcome.code, Some(0), "{script}\nprinted:\n{}", outcome.output);
        outcome.output
    }

    pub fn stat(&self, path: &str) -> Option<Stat> {
        let mut client = self.production.client();
        client.call(&Request::Sync { path: "/" }).unwrap();
        client.stat(path)
    }

    /// Waits for a random time in part `index` of the `parts` of a span.
    pub fn pause_within(&self, span: Duration, index: u64, parts: u64) {
        let part = span.as_micros() as u64 / parts;
        pause(Duration::from_micros(part * index + self.random.borrow_mut().between(0, part + 1)));
    }

    /// Breaks the connections of the faulty host, and lets it connect again.
    pub fn interrupt(&self) {
        self.links().for_each(Proxy::cut);
        self.pause_within(Duration::from_millis(200), 1, 2);
        self.links().for_each(Proxy::mend);
    }

    /// Calls `before`, and cuts the faulty host off until its mount's session has expired and
    /// `during` has returned.
    pub fn outage<T>(&self, before: impl FnOnce() -> T, during: impl FnOnce(&T)) -> T {
        self.ok(FAULTY, ": > session@eph");
        let started = before();
        self.links().for_each(Proxy::cut);
        let expiry = "znode wait /shared/session --gone --wait 60";
        assert_eq!(self.run(HEALTHY, expiry).finish().code, Some(0), "the session must expire");
        during(&started);

        self.links().for_each(Proxy::mend);
        let has_session =
            || self.mounts[FAULTY].shell().time_limit(LIMIT).sh("sync -d .").code == 0;
        wait_until("the mount has a new session", LIMIT, has_session);
        started
    }

    fn links(&self) -> impl Iterator<Item = &Proxy> {
        self.host(FAULTY).links().iter()
    }
}
