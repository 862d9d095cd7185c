//! The systemd units.

use std::path::Path;
use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Directory, Server, Shell, Znoded, binary, wait_until};

use crate::{LIMIT, Place};

/// Returns the value of a setting in a unit.
fn setting(unit: &Path, name: &str) -> String {
    let text = std::fs::read_to_string(unit).unwrap_or_else(|error| panic!("{unit:?}: {error}"));
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("{name} in {unit:?}")).to_string()
}

#[test]
fn systemd_accepts_the_units() {
    let directory = Directory::new();
    let binaries = binary("znoded").parent().expect("a directory").display().to_string();
    let mut command = Command::new("systemd-analyze");
    command.args(["verify", "--man=no"]);
    for unit in std::fs::read_dir(source_directory().join("docs/systemd")).unwrap() {
        let unit = unit.unwrap();
        let text = std::fs::read_to_string(unit.path()).unwrap();
        let name = unit.file_name().into_string().unwrap().replace('@', "@mnt-zk");
        std::fs::write(directory.join(&name), text.replace("/usr/local/bin", &binaries)).unwrap();
        command.arg(directory.join(name));
    }
    let ran = Shell::new(&directory).run(&mut command);
    assert_eq!((ran.code, ran.output().as_str()), (0, ""), "{ran:#?}");
}

#[test]
fn a_mount_works_with_the_capabilities_of_its_unit() {
    let server = Znoded::start();
    let place = Place::new();
    let unit = source_directory().join("docs/systemd/znode-mount@.service");
    let capabilities = setting(&unit, "CapabilityBoundingSet").to_lowercase();
    let kept: Vec<_> = capabilities
        .split_whitespace()
        .map(|name| format!("+{}", name.strip_prefix("cap_").expect("a capability")))
        .collect();
    let script = format!(
        "setpriv --no-new-privs --bounding-set=-all,{} {} -o allow_other {} $MNT
        echo x > $MNT/f; flock $MNT/f cat $MNT/f; mkdir $MNT/d@pid=$$
        setpriv --reuid=65534 --clear-groups cat $MNT/f",
        kept.join(","),
        binary("znode-mount").display(),
        server.address(),
    );
    std::fs::set_permissions(
        &*place.directory,
        std::os::unix::fs::PermissionsExt::from_mode(0o755),
    )
    .unwrap();
    let said = place.sh(&script).ok();
    assert!(said.ends_with("x\nx\n"), "{said}");
    // The mount reports the remaining changes meanwhile.
    wait_until("it is unmounted", LIMIT, || place.sh("umount $MNT").code == 0);
}
