//! An ensemble of three, of znodefs or Debian's ZooKeeper, whose members can be stopped and
//! started.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::deadline::{pause, wait_until};
use crate::ensemble::SERVICE_LIMIT;
use crate::server::{STOP_LIMIT, four_letter_word, wait_until_serving};
use crate::zookeeper::{Java, spawn_zookeeper, write_log4j};
use crate::{Directory, Ensemble, Process, Random, free_port};

/// An ensemble whose members can be restarted.
pub trait Replicas {
    /// Returns the connect string with all members.
    fn connect_string(&self) -> String;

    /// Returns the number of members. IDs start at 1.
    fn count(&self) -> u8;

    /// Kills a member with SIGKILL.
    fn kill(&mut self, id: u8);

    /// Stops a member with SIGTERM.
    fn stop(&mut self, id: u8);

    /// Waits for a leader and returns its ID.
    fn leader(&self) -> u8;

    /// Starts a member with its existing data, and waits until it serves.
    fn start_again(&mut self, id: u8);

    /// Returns the process of a running member.
    fn process(&mut self, id: u8) -> &mut Process;
}

impl Replicas for Ensemble {
    fn connect_string(&self) -> String {
        Ensemble::connect_string(self)
    }

    fn count(&self) -> u8 {
        self.ids().len() as u8
    }

    fn kill(&mut self, id: u8) {
        Ensemble::kill(self, id);
    }

    fn stop(&mut self, id: u8) {
        Ensemble::stop(self, id);
    }

    fn leader(&self) -> u8 {
        Ensemble::leader(self)
    }

    fn start_again(&mut self, id: u8) {
        self.start_member(id);
        self.wait_until_serving(id);
    }

    fn process(&mut self, id: u8) -> &mut Process {
        Ensemble::process(self, id)
    }
}

/// Kills a random member and restarts it.
pub fn restart_one(replicas: &mut dyn Replicas, random: &mut Random) {
    let victim = random.between(1, u64::from(replicas.count()) + 1) as u8;
    replicas.kill(victim);
    pause(Duration::from_millis(random.between(0, 1000)));
    replicas.start_again(victim);
}

/// An ensemble of ZooKeeper servers from Debian, three by default.
#[derive(Debug)]
pub struct ZooKeeperEnsemble {
    ports: Vec<u16>,
    processes: Vec<Option<Process>>,
    java: Java,
    directory: Directory,
}

impl ZooKeeperEnsemble {
    /// Starts an ensemble with empty directories and waits until all members serve.
    pub fn start() -> ZooKeeperEnsemble {
        ZooKeeperEnsemble::start_with("", Java::default())
    }

    /// The same with more lines for every configuration file, and with this Java.
    pub fn start_with(settings: &str, java: Java) -> ZooKeeperEnsemble {
        ZooKeeperEnsemble::start_members(3, settings, java)
    }

    /// The same with this number of members.
    pub fn start_members(count: u8, settings: &str, java: Java) -> ZooKeeperEnsemble {
        let directory = Directory::new();
        let ports: Vec<[u16; 3]> =
            (0..count).map(|_| [free_port(), free_port(), free_port()]).collect();
        let lines: Vec<String> = (1..)
            .zip(&ports)
            .map(|(id, [client, quorum, election])| {
                format!("server.{id}=127.0.0.1:{quorum}:{election};127.0.0.1:{client}\n")
            })
            .collect();
        let lines = settings.to_string() + &lines.concat();
        for id in 1..=count {
            configure(&directory.subdirectory(&id.to_string()), id, &lines);
        }
        let ports = ports.into_iter().map(|[client, ..]| client).collect();
        let processes = (0..count).map(|_| None).collect();
        let mut ensemble = ZooKeeperEnsemble { ports, processes, java, directory };
        for id in 1..=count {
            ensemble.spawn(id);
        }
        for id in 1..=count {
            ensemble.wait_until_serving(id);
        }
        ensemble
    }

    fn spawn(&mut self, id: u8) {
        let directory = self.directory.join(id.to_string());
        self.processes[usize::from(id) - 1] = Some(spawn_zookeeper(&directory, &self.java));
    }

    fn wait_until_serving(&mut self, id: u8) {
        let index = usize::from(id) - 1;
        let process = self.processes[index].as_mut().expect("a member that was started");
        wait_until_serving(self.ports[index], process);
    }

    /// Returns the dataDir of a member.
    pub fn data_directory(&self, id: u8) -> PathBuf {
        self.directory.join(id.to_string()).join("data")
    }

    /// Starts all members with their existing data. None may be running.
    pub fn start_all_again(&mut self) {
        (1..=self.count()).for_each(|id| self.spawn(id));
        (1..=self.count()).for_each(|id| self.wait_until_serving(id));
    }

    /// Returns the answer to a four-letter word.
    pub fn word(&self, id: u8, word: &str) -> Option<String> {
        four_letter_word(self.ports[usize::from(id) - 1], word)
    }
}

fn configure(directory: &Path, id: u8, lines: &str) {
    let data = directory.join("data");
    let configuration = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\n4lw.commands.whitelist=*\n\
         admin.enableServer=false\n{lines}",
        data.display()
    );
    std::fs::create_dir_all(&data).expect("a directory in a fresh one");
    std::fs::write(data.join("myid"), format!("{id}\n")).expect("a file in it");
    std::fs::write(directory.join("zoo.cfg"), configuration).expect("the same");
    write_log4j(directory);
}

impl Replicas for ZooKeeperEnsemble {
    fn connect_string(&self) -> String {
        let all: Vec<_> = self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        all.join(",")
    }

    fn count(&self) -> u8 {
        self.ports.len() as u8
    }

    fn kill(&mut self, id: u8) {
        if let Some(mut process) = self.processes[usize::from(id) - 1].take() {
            process.kill();
        }
    }

    fn stop(&mut self, id: u8) {
        if let Some(mut process) = self.processes[usize::from(id) - 1].take() {
            process.terminate(STOP_LIMIT);
        }
    }

    fn leader(&self) -> u8 {
        let leads =
            |id: &u8| self.word(*id, "srvr").is_some_and(|answer| answer.contains("Mode: leader"));
        let mut found = None;
        wait_until("a ZooKeeper leads", SERVICE_LIMIT, || {
            found = (1..=self.count()).find(leads);
            found.is_some()
        });
        found.unwrap_or_default()
    }

    fn start_again(&mut self, id: u8) {
        self.spawn(id);
        self.wait_until_serving(id);
    }

    fn process(&mut self, id: u8) -> &mut Process {
        let process = self.processes[usize::from(id) - 1].as_mut();
        process.unwrap_or_else(|| panic!("ZooKeeper {id} is not running"))
    }
}
