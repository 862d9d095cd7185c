//! `scripts/quickstart`.

use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::reaper::Reaper;
use znodefs_tests::{Directory, Ran, Server, Shell, Znoded, binary, free_port, mount_table};

/// A directory with its own data and port.
struct Newcomer {
    directory: Directory,
    shell: Shell,
    reaper: Reaper,
}

impl Newcomer {
    fn new() -> Newcomer {
        let directory = Directory::new();
        let reaper = Reaper::of(&directory.join("mnt"));
        let shell = Shell::new(&directory)
            // Cargo may be locked by lints.
            .variable("BINARIES", binary("znode").parent().expect("a directory").display())
            .variable("ZNODE_DATA", directory.join("data").display())
            .variable("ZNODE_PORT", free_port());
        Newcomer { directory, shell, reaper }
    }

    #[track_caller]
    fn quickstart(&self, arguments: &[&str]) -> Ran {
        let script = source_directory().join("scripts/quickstart");
        self.shell.run(Command::new(script).args(arguments))
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        if mount_table::is_anything_mounted_below(&self.directory) {
            self.reaper.reap();
        }
    }
}

#[test]
fn quickstart_mounts_a_tree_and_keeps_its_data() {
    let newcomer = Newcomer::new();
    let first = newcomer.quickstart(&[]).ok();
    for shown in ["$ ls mnt\nzookeeper\n", "$ cat mnt/app/greeting\nhello, tree\n", "--stop"] {
        assert!(first.contains(shown), "'{shown}' is not in:\n{first}");
    }
    assert_eq!(newcomer.shell.sh("cat mnt/app/greeting").ok(), "hello, tree\n");
    let second = newcomer.quickstart(&[]);
    assert!(second.stderr.contains("already mounted"), "{second:#?}");
    newcomer.quickstart(&["--stop"]).ok();
    assert!(!mount_table::is_anything_mounted_below(&newcomer.directory));
    assert!(newcomer.quickstart(&["--stop"]).stderr.contains("nothing is mounted"));
    newcomer.quickstart(&["mnt"]).ok();
    assert_eq!(newcomer.shell.sh("wc --lines < mnt/app/visits").ok(), "3\n");
    newcomer.quickstart(&["--stop", "mnt"]).ok();
}

#[test]
fn quickstart_suggests_another_port_if_its_port_is_in_use() {
    let newcomer = Newcomer::new();
    let server = Znoded::start();
    let refused = newcomer.quickstart(&["--listen", &server.address()]);
    refused.ends_saying(1, &["ZNODE_PORT=", &server.port().to_string()]);
}

#[test]
fn quickstart_mounts_again_after_its_mount_was_killed() {
    let newcomer = Newcomer::new();
    newcomer.quickstart(&[]).ok();
    newcomer.shell.sh("kill -KILL \"$(cat data/pid)\"; while ls mnt; do :; done").ok();
    let again = newcomer.quickstart(&[]).ok();
    assert!(again.contains("$ cat mnt/app/greeting\nhello, tree\n"), "{again}");
    newcomer.quickstart(&["--stop"]).ok();
}
