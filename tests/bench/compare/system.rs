//! The ensembles under comparison, with three servers each.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use znodefs_tests::replicas::{Replicas, ZooKeeperEnsemble};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::zookeeper::Java;
use znodefs_tests::{Ensemble, SlowDisks, binary};

use crate::compare::Settings;
use crate::tls::Certificates;

/// Both have the same limits for clients, all of which come from one address.
const SETTINGS: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\n";

/// An ensemble.
pub struct System {
    pub name: String,
    /// Its place in the tables.
    pub index: usize,
    pub is_java: bool,
    pub ensemble: Box<dyn Replicas>,
    pub tls: Option<Rc<Certificates>>,
}

impl System {
    /// Starts `znoded`, the builds `beside` it, and a ZooKeeper for each class path in `jars`.
    pub fn start_all(
        beside: Vec<PathBuf>,
        jars: Vec<String>,
        &Settings { znodes, snap_count, .. }: &Settings,
        tls: Option<Rc<Certificates>>,
        disks: Option<&SlowDisks>,
    ) -> Vec<System> {
        // The default of the timeout, which `syncLimit` alone would turn off.
        let mut settings = format!("{SETTINGS}maxSessionsPerAddress=0\nquorum.peerTimeout=1000\n");
        settings += &format!("snapCount={snap_count}\n");
        settings.extend(tls.iter().map(|tls| tls.settings()));
        let mut systems = Vec::new();
        let mut add = |name, is_java, ensemble: Box<dyn Replicas>| {
            systems.push(System { name, index: systems.len(), is_java, ensemble, tls: tls.clone() })
        };
        add("znoded".into(), false, start_znoded(&binary("znoded"), &settings, disks));
        for program in beside {
            add(program.display().to_string(), false, start_znoded(&program, &settings, disks));
        }
        for jars in jars {
            // The default would be a quarter of the machine's memory for each server.
            let heap_mib = 1024.max(znodes * 4 / 1024);
            let mut options = vec![format!("-Xms{heap_mib}m"), format!("-Xmx{heap_mib}m")];
            // The default collector trades throughput for short pauses.
            options.push("-XX:+UseParallelGC".into());
            let mut java = Java { jars, options, preload: disks.map(SlowDisks::library) };
            let mut settings = format!("maxClientCnxns=0\nsnapCount={snap_count}\n");
            settings.extend(tls.iter().map(|tls| tls.zookeeper_settings(&mut java)));
            let ensemble = Box::new(ZooKeeperEnsemble::start_with(&settings, java));
            let version = version(&ensemble.connect_string());
            add(format!("ZooKeeper {version}"), true, ensemble);
        }
        systems
    }

    /// Returns the addresses of the servers.
    pub fn addresses(&self) -> Vec<String> {
        self.ensemble.connect_string().split(',').map(str::to_string).collect()
    }

    /// Returns the ID of a server that does not lead.
    pub fn follower(&self) -> u8 {
        let leader = self.ensemble.leader();
        (1..=self.ensemble.count()).find(|id| *id != leader).unwrap_or(1)
    }

    /// Returns the CPU time that all servers have used.
    pub fn cpu_time(&mut self) -> std::io::Result<Duration> {
        (1..=self.ensemble.count()).map(|id| self.ensemble.process(id).cpu_time()).sum()
    }

    /// Returns the resident memory of each server in MiB.
    pub fn memory_mib(&mut self) -> Vec<f64> {
        let count = self.ensemble.count();
        let of = |id| {
            let pid = self.ensemble.process(id).pid();
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<f64>().ok());
            kib.unwrap_or_default() / 1024.0
        };
        (1..=count).map(of).collect()
    }
}

fn start_znoded(program: &Path, settings: &str, disks: Option<&SlowDisks>) -> Box<Ensemble> {
    let mut ensemble = Ensemble::configure(3, 0, settings);
    match disks {
        Some(disks) => disks.preload(&mut ensemble, program, Vec::new()),
        None => ensemble.set_program(program.to_owned(), Vec::new()),
    }
    ensemble.start_all();
    Box::new(ensemble)
}

/// Returns the version of a ZooKeeper server, such as 3.8.0.
fn version(servers: &str) -> String {
    let address = servers.split(',').next().unwrap_or_default();
    let answer = four_letter_word_to(address, "srvr").unwrap_or_default();
    let version = answer.strip_prefix("Zookeeper version: ").unwrap_or_default();
    version.split(['-', ',', '\n']).next().unwrap_or_default().to_string()
}
