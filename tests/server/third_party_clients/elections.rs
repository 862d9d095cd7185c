//! kazoo, Curator and a mount stay connected while the leadership moves.

use std::process::Command;
use std::time::Duration;

use znodefs::acl::digest_id;
use znodefs_tests::binaries::{python, source_directory};
use znodefs_tests::{Background, Directory, Ensemble, Mount, Shell, binary, wait_until};

#[test]
fn kazoo_curator_and_a_mount_do_not_notice_a_transfer_of_the_leadership() {
    let settings = format!("quorum.holdClients=60000\nsuperDigest={}", digest_id("super:secret"));
    let ensemble = Ensemble::start_with(3, 0, &settings);
    let (directory, sources) = (Directory::new(), source_directory().join("tests"));
    let (sources, servers) = (sources.display(), ensemble.connect_string());
    let kazoo = format!("{} -B {sources}/common/clients/kazoo_pipeline.py", python().display());
    let mut scripts: Vec<String> =
        ensemble.ids().into_iter().map(|id| format!("{kazoo} {}", ensemble.address(id))).collect();
    scripts.push(format!(
        "java -ea -XX:TieredStopAtLevel=1 -Xmx128m \
         -cp $(printf '/usr/share/java/%s.jar:' zookeeper guava curator-{{client,framework,recipes}}) \
         {sources}/server/third_party_clients/Latch.java {servers}"
    ));
    // The slow start of Java must not wait for the writers.
    let start = |script: &String| {
        let client = Background::start(&directory, &format!("exec {script}"));
        wait_until("it is ready", Duration::from_secs(120), || client.has_said("ready"));
        client
    };
    let mut clients: Vec<Background> = scripts.iter().rev().map(start).collect();
    let mount = Mount::of(&servers, &["-o", "timeout=40"]);
    for id in [1, 2, 3] {
        let mut command = Command::new(binary("znode"));
        command.args(["--servers", &ensemble.address(id), "--auth", "digest:super:secret"]);
        let command = command.args(["ensemble", "transfer-leader", &id.to_string()]);
        Shell::new(&directory).run(command).ok();
        mount.sh(&format!("echo {id} >>log")).ok();
        ensemble.ids().into_iter().for_each(|id| ensemble.wait_until_serving(id));
    }
    std::fs::write(directory.join("end"), "").expect("a file");
    for client in &mut clients {
        assert_eq!(client.code(), 0, "{}", client.process().log_text());
        assert!(!client.has_said("SUSPENDED"));
    }
    assert_eq!(mount.sh("cat log").ok(), "1\n2\n3\n");
    for id in ensemble.ids() {
        let resumed = ensemble.monitored(id, "zk_connection_revalidate_count");
        assert_eq!(resumed.as_deref(), Some("0"), "sessions resumed at member {id}");
    }
}
