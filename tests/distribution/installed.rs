//! The files of `scripts/install-system`, of which the package and the archive consist.

use std::path::{Path, PathBuf};
use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Backend, Directory, Ran, Shell, World, binary};

/// Installs everything below a new directory, with the programs under test.
fn install(below: &Path, prefix: &str) -> Ran {
    let binaries = binary("znode-mount").parent().expect("a directory").to_path_buf();
    let mut command = Command::new(source_directory().join("scripts/install-system"));
    command.arg(prefix).env("DESTDIR", below).env("BINARIES", binaries);
    Shell::new(below).run(&mut command)
}

#[test]
fn the_installation_is_complete_and_respects_the_prefix() {
    let root = Directory::new();
    install(&root, "/opt/znodefs").ok();
    for name in ["znode", "znoded", "znode-mount"] {
        let program = root.join("opt/znodefs/bin").join(name);
        let mut command = Command::new(&program);
        assert!(Shell::new(&root).run(command.arg("--version")).ok().starts_with(name));
    }
    for helper in ["mount.znodefs", "mount.fuse.znodefs"] {
        let target = std::fs::read_link(root.join("sbin").join(helper)).unwrap();
        assert_eq!(target, PathBuf::from("/opt/znodefs/bin/znode-mount"));
    }
    let units = root.join("opt/znodefs/lib/systemd/system");
    let unit = std::fs::read_to_string(units.join("znoded.service")).unwrap();
    assert!(unit.contains("\nExecStart=/opt/znodefs/bin/znoded /etc/znodefs/zoo.cfg\n"), "{unit}");
    assert!(root.join("opt/znodefs/share/man/man8/mount.znodefs.8").exists());
    install(&root, "relative").fails("expected an absolute path");
}

#[test]
fn the_installed_recipes_run_from_the_search_path() {
    let root = Directory::new();
    install(&root, "/usr").ok();
    let world = World::new(Backend::Znoded);
    let path = format!("{0}/usr/share/znodefs/recipes:{0}/usr/bin:/usr/bin:/bin", root.display());
    let shell = world.mount.shell().variable("PATH", path);
    for recipe in std::fs::read_dir(source_directory().join("scripts/recipes")).unwrap() {
        let name = recipe.unwrap().file_name().into_string().unwrap();
        if name != "common.sh" {
            shell.sh(&name).fails(&format!("usage: {name}"));
        }
    }
    for recipe in ["mutex-flock.sh file", "mutex-mkdir.sh directory"] {
        assert_eq!(shell.sh(&format!("{recipe} echo held")).ok(), "held\n");
    }
}
