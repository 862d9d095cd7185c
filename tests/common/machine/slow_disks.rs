//! Disks whose syncs take a given time, by a library that servers preload.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::{Directory, Ensemble, Process, Shell, binary};

/// The directory with a file for each delay.
const DELAYS: &str = "delays";

/// The library, and the delays of the processes that have loaded it.
#[derive(Debug)]
pub struct SlowDisks {
    directory: Directory,
}

impl SlowDisks {
    /// Compiles the library. No disk is slow yet.
    pub fn build() -> SlowDisks {
        let disks = SlowDisks { directory: Directory::new() };
        let source = disks.directory.join("slow_disks.c");
        std::fs::write(&source, include_str!("slow_disks.c")).expect("a fresh directory");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(disks.library()).arg(source);
        compiler.arg(format!("-DDIRECTORY=\"{}\"", disks.directory.subdirectory(DELAYS).display()));
        Shell::new(&disks.directory).run(&mut compiler).ok();
        disks
    }

    /// Returns the value for `LD_PRELOAD`.
    pub fn library(&self) -> PathBuf {
        self.directory.join("slow_disks.so")
    }

    /// Like [`Ensemble::start_with`], with members that load the library.
    pub fn start_ensemble(&self, voters: u8, settings: &str) -> Ensemble {
        let mut ensemble = Ensemble::configure(voters, 0, settings);
        self.preload(&mut ensemble, &binary("znoded"), Vec::new());
        ensemble.start_all();
        ensemble
    }

    /// Like [`Ensemble::set_program`], for members that load the library.
    pub fn preload(&self, ensemble: &mut Ensemble, program: &Path, arguments: Vec<String>) {
        let preload = format!("LD_PRELOAD={}", self.library().display());
        let command = [vec![preload, program.display().to_string()], arguments];
        ensemble.set_program("env".into(), command.concat());
    }

    /// Delays each sync of a process.
    pub fn slow_down(&self, process: &Process, delay: Duration) {
        self.set_delay(&process.pid().to_string(), delay);
    }

    /// Delays each sync of all other processes, also of those that start later.
    pub fn slow_down_all(&self, delay: Duration) {
        self.set_delay("all", delay);
    }

    fn set_delay(&self, name: &str, delay: Duration) {
        let file = self.directory.join(DELAYS).join(name);
        std::fs::write(file, delay.as_millis().to_string()).expect("a file in its directory");
    }

    /// Ends the delay of a process, also for a sync in progress.
    pub fn mend(&self, process: &Process) {
        let file = self.directory.join(DELAYS).join(process.pid().to_string());
        std::fs::remove_file(file).expect("a process with a slow disk");
    }

    /// Ends all delays.
    pub fn mend_all(&self) {
        for file in std::fs::read_dir(self.directory.join(DELAYS)).expect("its directory").flatten()
        {
            std::fs::remove_file(file.path()).expect("a file in its directory");
        }
    }
}
