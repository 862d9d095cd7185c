//! No program repeats a password that it has rejected: more people read logs than command lines.

use std::path::Path;

use znodefs_tests::{Shell, binary};

#[test]
fn a_password_in_the_wrong_place_is_rejected_and_not_repeated() {
    let path = format!("{}:/usr/bin:/bin", binary("znode").parent().unwrap().display());
    let shell = Shell::new(Path::new("/")).variable("PATH", path);
    let mut repeated = Vec::new();
    for (command, reason) in [
        ("znode -s bob:hunter2@localhost:1 ls /", "credentials"),
        ("znode ls / -s zk://bob:hunter2/x@localhost:1", "credentials"),
        ("ZNODE_SERVERS=bob:hunter2,x@localhost:1 znode ls /", "credentials"),
        ("ZNODE_CONFIG=<(echo servers=bob:hunter2@localhost:1) znode ls /", "credentials"),
        ("znode --auth digest:hunter2 ls /", "SCHEME:CREDENTIAL"),
        ("znode --auth hunter2 ls /", "SCHEME:CREDENTIAL"),
        ("znode digest:bob:hunter2 ls /", "subcommand"),
        ("znode ls / digest:bob:hunter2", "digest"),
        ("znode get digest:bob:hunter2", "must start with /"),
        ("znode-mount -o digest:bob:hunter2 localhost:1 /nonexistent", "unknown mount option"),
        ("znoded backup bob:hunter2@localhost:1 b", "expected a dataDir"),
        ("znode create /a --acl digest:bob:hunter2:r", "openssl dgst"),
        ("znode acl set /a world:anyone:r,digest:bob:hunter2", "PERMISSIONS"),
        ("echo create /a --acl digest:bob:hunter2:r | znode -s localhost:1 txn", "openssl dgst"),
        ("znoded backup --auth digest:hunter2 a b", "SCHEME:CREDENTIAL"),
        ("znode-mount bob:hunter2@localhost:1 /nonexistent", "credentials"),
        ("znode-mount -o auth=digest:bob:hunter2 localhost:1 /nonexistent", "auth"),
        ("znode --credentials digest:bob:hunter2 -s localhost:1 ls /", "credentials"),
    ] {
        let ran = shell.sh(command);
        assert!(ran.code != 0 && ran.stderr.contains(reason), "{command}: {ran:?}");
        if ran.output().contains("hunter2") {
            repeated.push(ran.stderr);
        }
    }
    assert!(repeated.is_empty(), "{repeated:#?}");
}
