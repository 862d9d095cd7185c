//! The IDs that `import`, `export` and `restore` give to replicas. Each test follows the advice that
//! it gets.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::server::{four_letter_word, is_serving};
use znodefs_tests::{
    Directory, Process, Ran, Server, Shell, WireClient, Znoded, binary, free_port, wait_for,
    wait_until,
};

use crate::damage::{damage_value, log_file, path, value};

const SOON: Duration = Duration::from_secs(60);

/// Returns a shell with the programs in its `PATH`.
pub fn shell_in(directory: &Path) -> Shell {
    let programs = binary("znoded").with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    Shell::new(directory).variable("PATH", path)
}

/// Returns the commands that a message has in backquotes.
pub fn commands(message: &str) -> Vec<&str> {
    message.split('`').skip(1).step_by(2).collect()
}

/// Starts a replica with the `zoo.cfg` of a directory, and waits until it serves.
pub fn start_in(directory: &Path, port: u16) -> Process {
    let mut command = Command::new(binary("znoded"));
    command.current_dir(directory).arg("zoo.cfg");
    let mut process = Process::spawn(&mut command, &directory.join("znoded.log"));
    wait_until("the replica serves", SOON, || {
        assert!(process.exit_status().is_none(), "{}", process.log_text());
        is_serving(port)
    });
    process
}

/// Starts a replica with the `zoo.cfg` of a directory, and returns why it refuses.
pub fn refusal_in(directory: &Path) -> String {
    shell_in(directory).sh("timeout 30 znoded zoo.cfg").ends_saying(3, &[])
}

/// A machine with the files of a standalone ZooKeeper server in `old`, and the dataDir `data`.
pub struct Machine {
    directory: Directory,
    port: u16,
}

impl Machine {
    pub fn new() -> Machine {
        let machine = Machine { directory: Directory::new(), port: free_port() };
        let files = source_directory().join("server/src/tools/zookeeper/testdata/plain");
        machine.sh(&format!("cp -r '{}' old", files.display())).ok();
        machine.configure(&[]);
        machine
    }

    /// The same with the files of a member.
    fn of_member(id: u32) -> Machine {
        let machine = Machine::new();
        let script = "echo 1 | tee old/version-2/{accepted,current}Epoch";
        machine.sh(&format!("{script}; echo {id} > old/myid")).ok();
        machine
    }

    pub fn shell(&self) -> Shell {
        shell_in(&self.directory)
    }

    pub fn sh(&self, script: &str) -> Ran {
        self.shell().sh(script)
    }

    /// Writes a `zoo.cfg` with server lines for these IDs.
    fn configure(&self, ids: &[u8]) {
        let mut text = format!("dataDir=data\nclientPort={}\n", self.port);
        text += "clientPortAddress=127.0.0.1\ninitLimit=10\nsyncLimit=5\n";
        for id in ids {
            text += &format!("server.{id}=127.0.0.1:{}:{}\n", free_port(), free_port());
        }
        std::fs::write(self.directory.join("zoo.cfg"), text).unwrap();
    }

    /// Checks that a replica starts with ZooKeeper's znodes.
    pub fn assert_serves(&self) {
        let _process = start_in(&self.directory, self.port);
        assert!(WireClient::connect(&format!("127.0.0.1:{}", self.port)).stat("/t0").is_some());
    }
}

#[test]
fn a_single_server_starts_with_and_without_its_server_line() {
    let machine = Machine::new();
    machine.sh("echo 1 > old/myid; znoded import old data").ok();
    for ids in [&[1][..], &[], &[1]] {
        machine.configure(ids);
        machine.assert_serves();
    }
    assert!(!machine.sh("znoded export data back").ok().contains("other members"));

    machine.sh("znoded backup data backup; rm -r data/*; echo 1 > data/myid").ok();
    machine.sh("znoded restore backup data").fails("--id 0 for a standalone replica");
    machine.sh("znoded restore --id 0 backup data").ok();
    machine.configure(&[1, 2, 3]);
    assert!(refusal_in(&machine.directory).contains("belongs to replica 0, not to 1"));
    machine.configure(&[1]);
    machine.assert_serves();
}

#[test]
fn a_former_member_is_told_how_to_run_alone() {
    let machine = Machine::of_member(2);
    machine.sh("znoded import old data").ok();
    let refusal = refusal_in(&machine.directory);
    let [recover] = commands(&refusal)[..] else { panic!("{refusal}") };
    let preview = machine.sh(recover).fails("nothing was changed");
    machine.sh(commands(&preview)[0]).ok();
    machine.assert_serves();
}

#[test]
fn member_0_is_a_member() {
    let machine = Machine::of_member(0);
    let imported = machine.sh("znoded import old data").ok();
    assert!(imported.contains("created replica 0 of ensemble"), "{imported}");
    assert!(!machine.sh("znoded inspect data").ok().contains("standalone"));

    let exported = machine.sh("znoded export data back").ok();
    assert!(exported.contains("to the other members"), "{exported}");
    assert_eq!(machine.sh("cat data/myid back/myid back/version-2/currentEpoch").ok(), "0\n0\n1");

    let restored = machine.sh("znoded backup data backup; znoded restore --id 0 backup first").ok();
    let other = restored.split_once("for each other member, run: ").expect("the next step").1;
    machine.sh(&other.trim().replace("--id N", "--id 1")).ok();
}

#[test]
fn the_id_0_makes_a_standalone_server_of_any_other_member() {
    let machine = Machine::of_member(1);
    let imported = machine.sh("znoded import --id 0 old alone").ok();
    assert!(imported.contains("created a standalone replica"), "{imported}");

    machine.sh("znoded import old data; znoded export --id 0 data back").ok();
    assert_eq!(machine.sh("find alone back -name myid").ok(), "");
}

#[test]
fn a_repair_does_not_cut_the_log_of_member_0_unasked() {
    let machine = Machine::of_member(0);
    machine.sh("znoded import old data").ok();
    machine.configure(&[0]);
    machine.sh("echo standaloneEnabled=false >> zoo.cfg").ok();
    let mut process = start_in(&machine.directory, machine.port);
    let mut client = WireClient::connect(&format!("127.0.0.1:{}", machine.port));
    (0..3).for_each(|number| client.create(&path(number), Some(value(number).as_bytes())));
    process.kill();

    damage_value(&log_file(&machine.directory.join("data")), 1);
    machine.sh("znoded repair --yes data").fails("--accept-rollback");
}

#[test]
fn an_id_above_255_is_refused_with_a_way_out() {
    let machine = Machine::of_member(1001);
    machine.sh("mv old data").ok();
    machine.sh("znoded import data data").says_only(2, &["contains 1001", "--id N"]);
    let imported = machine.sh("znoded import --id 1 data data").ok();
    machine.sh(commands(&imported)[0]).ok();
    machine.configure(&[1]);
    machine.assert_serves();
}

#[test]
fn warnings_in_stat_have_one_colon() {
    let server = Znoded::configured("maxClientCnxns=2\nmaxTreeBytes=100000\n", "");
    let connect = || wait_for(SOON, || WireClient::try_connect(&server.address()).ok()).unwrap();
    connect().create("/large", Some(&[0; 85_000]));

    let stat = wait_for(SOON, || {
        let clients: Vec<_> = (0..3).map(|_| WireClient::try_connect(&server.address())).collect();
        drop(clients);
        four_letter_word(server.port(), "stat").filter(|stat| stat.contains("rejected clients"))
    });
    let stat = stat.expect("a warning about the rejected clients");
    assert!(stat.contains("\nTree: "), "{stat}");
    // zktop reads these lines so.
    let values = stat.split_once("\n\n").unwrap().1;
    assert!(values.lines().all(|line| line.split(':').count() == 2), "{stat}");
}
