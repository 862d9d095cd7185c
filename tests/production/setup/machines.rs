//! Empty machines with the package installed. Each has its own network, name, processes, `/etc`,
//! `/var/lib` and `/mnt`. The folder has their boot script and stand-ins for `ssh` and `systemctl`.

use std::process::Command;
use std::time::Duration;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{
    Background, Directory, Feature, Network, Process, Ran, Shell, binary, wait_until,
};

pub const LIMIT: Duration = Duration::from_secs(60);
const SCRIPTS: &str = "tests/production/setup/machines";

pub struct Machines {
    /// Each keeps the namespaces of a machine, and takes its processes along when it ends.
    _first_processes: Vec<Process>,
    _network: Network,
    directory: Directory,
}

impl Machines {
    /// Boots these machines and `admin`; `None` if the kernel does not allow it.
    pub fn boot(names: &[&str]) -> Option<Machines> {
        let needed = [Feature::NetworkNamespaces, Feature::PidNamespaces, Feature::Overlays];
        if !needed.into_iter().all(Feature::is_available) {
            return None;
        }
        let nodes: Vec<(u8, &str)> = (1..).zip(names.iter().copied().chain(["admin"])).collect();
        let network = Network::new(&nodes.iter().map(|(node, _)| *node).collect::<Vec<_>>());
        let directory = Directory::new();
        let hosts = nodes.iter().map(|(node, name)| format!("{} {name}\n", network.address(*node)));
        std::fs::write(directory.join("hosts"), hosts.collect::<String>()).unwrap();
        let boot = |&(node, name): &(u8, &str)| {
            let mut command = Command::new("unshare");
            command.args(["--mount", "--uts"]).env("MACHINES", &*directory);
            // From a PID namespace of its own, `ssh` could not enter the others.
            if name != "admin" {
                command.args(["--pid", "--kill-child", "--mount-proc"]);
            }
            command.arg(source_directory().join(SCRIPTS).join("boot")).arg(name);
            command.arg(binary("znode").parent().unwrap()).arg(source_directory());
            network.put(node, &mut command);
            let mut process = Process::spawn(&mut command, &directory.join(format!("{name}.log")));
            std::fs::write(directory.join(name), process.pid().to_string()).unwrap();
            wait_until("the machine has booted", LIMIT, || {
                assert_eq!(process.exit_status(), None, "{}", process.log_text());
                process.log_text().contains("booted")
            });
            process
        };
        Some(Machines {
            _first_processes: nodes.iter().map(boot).collect(),
            _network: network,
            directory,
        })
    }

    /// Runs a script as root on a machine.
    #[track_caller]
    pub fn sh(&self, name: &str, script: &str) -> Ran {
        self.shell().sh(&ssh(name, script))
    }

    pub fn start(&self, name: &str, script: &str) -> Background {
        Background::in_shell(&self.shell(), &ssh(name, script))
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn until(&self, name: &str, script: &str) {
        wait_until(script, LIMIT, || self.sh(name, script).code == 0);
    }

    fn shell(&self) -> Shell {
        Shell::new(&source_directory().join(SCRIPTS)).variable("MACHINES", self.directory.display())
    }
}

fn ssh(name: &str, script: &str) -> String {
    format!("exec ./ssh {name} 'set -e; {}'", script.replace('\'', r"'\''"))
}
