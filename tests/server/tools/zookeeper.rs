//! Debian's ZooKeeper and `znoded` take turns on one directory. Each test follows the advice that it
//! gets.

use std::path::PathBuf;

use znodefs::CreateMode;
use znodefs::wire::ConnectRequest;
use znodefs_tests::{
    Background, DebianZooKeeper, Feature, Process, Production, Ran, Server, WireClient, Znoded,
    free_port,
};

use crate::migration::{Machine, commands, refusal_in, shell_in, start_in};

/// A stopped ZooKeeper server, whose `zoo.cfg` is that of the replica too.
struct Site {
    zookeeper: DebianZooKeeper,
    directory: PathBuf,
}

impl Site {
    fn new() -> Site {
        let mut zookeeper = DebianZooKeeper::configured("preAllocSize=64\n", "");
        WireClient::connect(&zookeeper.address()).create("/app", Some(b"first"));
        zookeeper.kill();
        let directory = zookeeper.data_directory().with_file_name("");
        Site { zookeeper, directory }
    }

    fn imported() -> Site {
        let site = Site::new();
        site.sh("znoded import data data").ok();
        site
    }

    fn sh(&self, script: &str) -> Ran {
        shell_in(&self.directory).sh(script)
    }

    fn start_znoded(&self) -> Process {
        let port = self.zookeeper.address().rsplit_once(':').unwrap().1.parse().unwrap();
        start_in(&self.directory, port)
    }

    fn client(&self) -> WireClient {
        WireClient::connect(&self.zookeeper.address())
    }

    fn set_on_zookeeper(&mut self, value: &str) {
        self.zookeeper.start_again();
        self.client().set("/app", Some(value.as_bytes()));
        self.zookeeper.kill();
    }

    #[track_caller]
    fn assert_znoded_serves(&self, value: &str) -> String {
        let process = self.start_znoded();
        assert_eq!(self.client().data("/app").as_deref(), Some(value.as_bytes()));
        process.wait_for_log("listening for clients");
        process.log_text()
    }

    /// Exports a directory, and starts ZooKeeper on it with the options that the export names.
    fn go_back_from(&mut self, data: &std::path::Path, option: &str) {
        let said = self.sh(&format!("rm -r data; znoded export '{}' data", data.display())).ok();
        let found = said.split([' ', ',']).find(|word| word.starts_with(option));
        self.zookeeper.add_option(found.unwrap_or_else(|| panic!("no {option} in {said}")));
        self.zookeeper.start_again();
    }
}

#[test]
fn the_way_back_that_import_names_strands_no_client() {
    let mut site = Site::new();
    let said = site.sh("znoded import data data").ok();
    assert_eq!(commands(&said), ["znoded export"]);
    site.sh("echo session.zookeeperPasswords=true >> zoo.cfg").ok();
    let mut replica = site.start_znoded();
    let mut client = site.client();
    client.create("/later", None);
    let request = ConnectRequest {
        last_zxid_seen: client.stat("/later").unwrap().czxid,
        timeout_ms: 30_000,
        session_id: client.session_id,
        password: Some(client.password.clone()),
        ..ConnectRequest::default()
    };
    client.abandon();
    replica.kill();

    site.sh("mv data/version-2 old; znoded export data data").ok();
    site.zookeeper.start_again();
    let client = WireClient::connect_with(&site.zookeeper.address(), &request).unwrap();
    assert_eq!(client.session_id, request.session_id);
}

#[test]
fn a_replica_refuses_to_hide_later_writes_and_names_both_choices() {
    let mut site = Site::imported();
    site.set_on_zookeeper("second");
    site.sh(&commands(&refusal_in(&site.directory))[..2].join("; ").replace("ZOO_CFG", "zoo.cfg"))
        .ok();
    assert!(!site.assert_znoded_serves("second").contains("lacks"));

    site.sh("mv data/version-2 old; znoded export data data").ok();
    site.set_on_zookeeper("third");
    site.sh(commands(&refusal_in(&site.directory))[2]).ok();
    site.assert_znoded_serves("second");
}

#[test]
fn the_advice_also_works_if_only_the_directory_of_the_logs_is_shared() {
    let mut site = Site::new();
    site.sh("znoded import data own; cp zoo.cfg theirs").ok();
    site.sh("{ grep -v ^dataDir= theirs; echo dataDir=own; echo dataLogDir=data; } > ours").ok();
    site.sh("cp ours zoo.cfg").ok();
    site.assert_znoded_serves("first");
    site.sh("cp theirs zoo.cfg").ok();
    site.set_on_zookeeper("second");

    // A snapshot of an earlier layout says nothing about the present one.
    site.sh("cp ours zoo.cfg; mkdir own/version-2; cp data/version-2/snapshot.0 own/version-2")
        .ok();
    let refusal = refusal_in(&site.directory);
    let [set_aside, import, _] = commands(&refusal)[..] else { panic!("{refusal}") };
    site.sh(&format!("{set_aside} && {}", import.replace("ZOO_CFG", "theirs"))).ok();
    site.assert_znoded_serves("second");
}

#[test]
fn a_member_says_that_the_others_need_their_own_commands() {
    let mut site = Site::new();
    site.sh("znoded import --id 2 data data; echo 2 > data/myid").ok();
    site.set_on_zookeeper("second");
    for id in 1..=3 {
        let member = format!("server.{id}=127.0.0.1:{}:{}", free_port(), free_port());
        site.sh(&format!("printf '\\n{member}\\n' >> zoo.cfg")).ok();
    }

    let refusal = refusal_in(&site.directory);
    assert!(commands(&refusal)[1].contains("import --id 2 "), "{refusal}");
    assert!(refusal.contains("on every member, each with its own --id"), "{refusal}");
}

#[test]
fn a_rehearsal_that_shares_the_logs_is_told_how_to_leave_them_alone() {
    let mut site = Site::new();
    site.sh("znoded import data own").ok();
    site.set_on_zookeeper("second");
    site.sh("sed -i '/^dataDir=/d' zoo.cfg; printf 'dataDir=own\\ndataLogDir=data\\n' >> zoo.cfg")
        .ok();

    let refusal = refusal_in(&site.directory);
    assert!(refusal.contains("leave its files alone and move znodefs-1"), "{refusal}");
    site.sh(
        "mkdir logs; mv data/znodefs-1 logs; sed -i 's/^dataLogDir=.*/dataLogDir=logs/' zoo.cfg",
    )
    .ok();
    site.assert_znoded_serves("first");
}

#[test]
fn a_replica_that_has_written_since_starts_and_warns() {
    let mut site = Site::imported();
    site.set_on_zookeeper("second");
    site.sh("mv data/version-2 hidden").ok();
    site.assert_znoded_serves("first");
    site.sh("mv hidden data/version-2").ok();
    assert!(site.assert_znoded_serves("first").contains("that this replica lacks"));
}

#[test]
fn a_replica_starts_after_a_harmless_run_and_beside_unreadable_logs() {
    let mut site = Site::imported();
    site.zookeeper.start_again();
    let mut client = site.client();
    client.create_with("/app/owner", None, CreateMode::Ephemeral).unwrap();
    client.set("/app/owner", Some(b"me"));
    client.delete("/app/owner").unwrap();
    client.create("/zookeeper/marker", None);
    assert!(client.delete("/missing").is_err());
    client.abandon();
    site.zookeeper.kill();

    site.sh("cd data/version-2; echo junk > log.f0; mkdir log.f1; mkfifo log.f2").ok();
    assert!(!site.assert_znoded_serves("first").contains("lacks"));
}

#[test]
fn an_import_that_has_left_out_transactions_starts() {
    let mut site = Site::new();
    site.set_on_zookeeper("second");
    site.set_on_zookeeper("third");
    site.sh("rm $(ls -tr data/version-2/log.* | sed -n 2p) data/version-2/snapshot.[1-9]*").ok();
    site.sh("znoded import --accept-damage data data").ok();
    site.assert_znoded_serves("first");
}

#[test]
fn no_option_imports_a_directory_without_its_logs() {
    let site = Site::new();
    site.sh("mkdir -p logs/version-2; mv data/version-2/log.* logs/version-2").ok();
    for source in ["data", "--accept-damage data", "--accept-damage data/version-2/snapshot.0"] {
        let said = site.sh(&format!("znoded import {source} own")).fails("--log-dir");
        assert!(!said.contains("--accept-damage"), "{said}");
    }
    site.sh("znoded import --log-dir logs data data").ok();
    site.assert_znoded_serves("first");
}

#[test]
fn a_running_server_is_found_by_any_syntax_and_in_a_container() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let machine = Machine::new();
    let server = "exec -a QuorumPeerMain bash -c 'echo running; read <> pipe'";
    let in_container = "mount -t tmpfs none /mnt; mkdir /mnt/volume; mount --bind $OWN /mnt/volume
        ln -s /mnt/volume /mnt/data; echo dataDir=/mnt/data > /mnt/zoo.cfg";
    machine
        .sh("cp -r old other; mkfifo pipe; printf '! mine\\ndataDir: o\\\\\\n  ld' > theirs")
        .ok();
    for (script, is_in_use) in [
        (format!("{server} theirs"), true),
        (format!("OWN=old; {in_container}; {server} /mnt/zoo.cfg"), true),
        (format!("OWN=other; {in_container}; {server} /mnt/zoo.cfg"), false),
    ] {
        let shell = machine.shell().variable("SCRIPT", &script);
        let running = Background::in_shell(&shell, r#"exec unshare --mount bash -ec "$SCRIPT""#);
        running.wait_for("running");
        let ran = machine.sh("rm -rf data; znoded import old data");
        assert_eq!(ran.stderr.contains("in use by ZooKeeper"), is_in_use, "{script}: {ran:?}");
        assert_eq!(ran.code != 0, is_in_use);
    }
}

#[test]
fn an_export_names_the_option_for_large_values() {
    let mut server = Znoded::configured("jute.maxbuffer=4000000\n", "");
    WireClient::connect(&server.address()).create("/large", Some(&vec![1; 3_000_000]));
    server.kill();
    let mut site = Site::new();
    site.go_back_from(&server.data_directory(), "-Djute.maxbuffer=");
    assert_eq!(site.client().stat("/large").unwrap().data_length, 3_000_000);
}

#[test]
fn an_export_names_the_option_for_a_closed_ensemble() {
    let mut production = Production::start();
    production.host("admin").shell().sh("znode create /app").ok();
    let leader = production.ensemble.leader();
    production.ensemble.kill_at_once(&[1, 2, 3]);
    let mut site = Site::new();
    site.go_back_from(&production.ensemble.data_directory(leader), "-Dzookeeper.skipACL=");
    site.client().create("/app/new", None);
}
