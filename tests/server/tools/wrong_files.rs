//! A file that is not a plain backup is read, or named with the command that takes it.

use znodefs_tests::{Server, WireClient, Znoded};

use crate::migration::{Machine, commands};

fn with_backup() -> Machine {
    let machine = Machine::new();
    machine.sh("znoded import old first; znoded backup first backup").ok();
    machine
}

#[test]
fn a_backup_is_read_through_gzip_and_pipes() {
    let machine = with_backup();
    for script in [
        "gzip < backup > packed; znoded restore packed data",
        "cat backup | znoded restore /dev/stdin data",
        "gzip < backup | znoded restore - data",
        "gzip < backup | dd bs=10k conv=sync iflag=fullblock > padded; znoded restore padded data",
        "{ head -c 100 backup | gzip; tail -c +101 backup | gzip; } | znoded restore - data",
    ] {
        machine.sh(&format!("rm -rf data; {script}")).ok();
        machine.assert_serves();
    }
    machine.sh("head -c 900 packed | znoded restore - other").fails("-: damaged");
    machine.sh("head -c 900 backup | znoded restore - other").fails("-: damaged");
}

#[test]
fn endless_input_fills_neither_the_disk_nor_the_memory() {
    let machine = Machine::new();
    let header = "echo znodefs export 1; echo znode .";
    for (script, message) in [
        ("yes | znoded restore - data", "is not a backup"),
        ("yes | gzip | znoded restore - data", "is not a backup"),
        ("znoded restore /dev/zero data", "damaged"),
        ("znoded /dev/zero", "limit 4194304 bytes"),
        ("yes | znoded import /dev/stdin data", "limit 4194304 bytes"),
        ("echo dynamicConfigFile=/dev/zero > cfg; znoded cfg", "limit 4194304 bytes"),
        ("znode --tls-ca /dev/zero ls /", "limit 4194304 bytes"),
        ("znode import /a /dev/zero", "line too long"),
        (&format!("{{ {header}; yes acl ip:10.0.0.1:r; }} | znode import /a"), "ACL too large"),
        (
            &format!("{{ {header}; seq -f 'znode %02000.0f' inf; }} | znode import /a"),
            "text too large",
        ),
    ] {
        machine.sh(&format!("ulimit -f 1000 -d 200000; {script}")).fails(message);
    }
}

#[test]
fn only_damage_is_called_damage() {
    let machine = with_backup();
    machine.sh("tar cf all.tar first").ok();
    for (command, message) in [
        ("restore bakcup", "cannot read bakcup: No such file"),
        ("restore first", "is a directory"),
        ("restore all.tar", "is an archive"),
        ("restore zoo.cfg", "is not a backup"),
        ("restore old/version-2/log.50", "is a transaction log of Apache ZooKeeper"),
        ("import backup", "`znoded restore backup DIR`"),
    ] {
        let said = machine.sh(&format!("znoded {command} data")).fails(message);
        assert!(!said.contains("damaged") && !said.contains("another backup"), "{said}");
    }
}

#[test]
fn a_lone_snapshot_is_named_with_the_command_that_imports_it() {
    let machine = with_backup();
    machine.sh("znoded export first back; gzip < back/version-2/snapshot.* > packed").ok();
    machine.sh("cp old/version-2/snapshot.bb nightly.snap").ok();
    for command in ["restore nightly.snap", "import nightly.snap", "restore packed"] {
        let ran = machine.sh(&format!("znoded {command} data"));
        let said = ran.fails("is a snapshot of Apache ZooKeeper");
        let said = machine.sh(&commands(&said)[0].replace("DIR", "data")).ok();
        assert!(said.contains("can hold half of one"), "{said}");
        machine.assert_serves();
        machine.sh("rm -r data").ok();
    }
}

#[test]
fn the_text_of_an_export_is_named_with_the_command_that_imports_it() {
    let (machine, server) = (Machine::new(), Znoded::start());
    let mut client = WireClient::connect(&server.address());
    client.create("/app", Some(b"value"));
    let servers = format!("export ZNODE_SERVERS={}", server.address());
    machine.sh(&format!("{servers}; znode export /app > text")).ok();

    let said = machine.sh("znoded restore text data").fails("is the text of `znode export`");
    machine.sh(&format!("{servers}; {}", commands(&said)[1].replace("PATH", "/copy"))).ok();
    assert_eq!(client.data("/copy").as_deref(), Some(&b"value"[..]));
}
