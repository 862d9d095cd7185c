//! `scripts/quickstart`.

use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::reaper::Reaper;
use znodefs_tests::{
    Directory, Feature, Ran, Server, Shell, Znoded, binary, free_port, mount_table,
};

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

    /// Has only bash, BusyBox, and scripts with these names and bodies.
    fn with_busybox(programs: &[(&str, &str)]) -> Newcomer {
        let mut newcomer = Newcomer::new();
        let bin = newcomer.directory.subdirectory("bin");
        let built_with = [("cargo", "echo cargo 1.100.0"), ("cc", ""), ("pkg-config", "")];
        for (name, body) in built_with.iter().chain(programs) {
            std::fs::write(bin.join(name), format!("#!/bin/sh\n{body}\n")).expect("a file");
        }
        let links =
            r#"chmod +x bin/* && ln -s "$BASH" bin && "$(type -P busybox)" --install -s bin"#;
        newcomer.shell.sh(links).ok();
        newcomer.shell = newcomer.shell.clone().variable("PATH", bin.display());
        newcomer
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
fn a_port_is_only_a_port_and_an_address_admits_all_users() {
    if !Feature::Root.is_available() {
        return;
    }
    let newcomer = Newcomer::new();
    let port = newcomer.shell.sh("printf $ZNODE_PORT").ok().parse().unwrap();
    let address = format!("127.0.0.1:{port}");
    for (arguments, users) in [(&[][..], &[0][..]), (&["--listen", &address], &[0, 1001, 65534])] {
        newcomer.quickstart(arguments).ok();
        assert_eq!(crate::other_users::admitted_users(port), users);
        newcomer.quickstart(&["--stop"]).ok();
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
    assert_eq!(newcomer.shell.sh("getfattr --only-values -n user.znode.locks mnt/run").ok(), "1");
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

#[test]
fn quickstart_works_with_busybox_and_without_dpkg() {
    let newcomer = Newcomer::with_busybox(&[("fusermount3", r#"exec /bin/fusermount3 "$@""#)]);
    assert!(newcomer.quickstart(&[]).ok().contains("hello, tree\n"));
    newcomer.quickstart(&["--stop"]).ok();
    assert!(!mount_table::is_anything_mounted_below(&newcomer.directory));
}

#[test]
fn quickstart_says_in_one_sentence_what_the_machine_lacks() {
    for (programs, sentence) in [
        (&[("uname", "echo Darwin")][..], "only on Linux, and this is Darwin"),
        (&[("cargo", "echo cargo 1.65.0")], "Rust 1.65.0 is too old"),
        (&[("sed", "echo 00000000a80425fb")], "without the capability CAP_SYS_ADMIN"),
        (&[("dnf", ""), ("cc", "false")], "dnf install glibc-devel fuse3\n"),
        (&[("pacman", "")], "pacman -S fuse3\n"),
        (&[("ldd", "echo musl libc >&2")], "needs glibc"),
        (&[("apt-get", ""), ("id", "echo 1000")], "sudo was not found"),
    ] {
        let said = Newcomer::with_busybox(programs).quickstart(&[]).fails(sentence);
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}
