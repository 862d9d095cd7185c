//! Values above 1 MiB: `znode` and the mount respect the servers' `jute.maxbuffer`, and their
//! errors name the side that has rejected a request.

use znodefs_tests::{Directory, Ensemble, Mount, Server, Shell, Znoded, binary};

fn shell_to(address: &str, directory: &Directory) -> Shell {
    let path =
        format!("{}:/usr/bin:/bin", binary("znode").parent().expect("a directory").display());
    Shell::new(directory).variable("PATH", path).variable("ZNODE_SERVERS", address)
}

#[test]
fn the_limit_for_values_follows_the_servers() {
    let ensemble = Ensemble::start_with(1, 0, "jute.maxbuffer=8388608\n");
    let directory = Directory::new();
    let shell = shell_to(&ensemble.address(1), &directory);
    shell.sh("head -c 7000000 /dev/urandom > value; znode create /v x").ok();
    let limits = ["client limit 1048575", "JUTE_MAXBUFFER"];
    shell.sh("znode set /v --file value").ends_saying(1, &limits);
    shell.sh("znode --jute-maxbuffer 8388608 set /v --file value; znode get /v | cmp - value").ok();
    shell
        .sh("export JUTE_MAXBUFFER=8388608; znode set /v - < value && znode get /v | cmp - value")
        .ok();
    let mount = Mount::of(&ensemble.address(1), &["-o", "jute_maxbuffer=8M"]);
    let mounted = mount.display();
    shell
        .sh(&format!("cp value {mounted}/w && cmp value {mounted}/w && cmp value {mounted}/v"))
        .ok();
    shell.sh("znode get /w | cmp - value").ok();
}

#[test]
fn a_server_with_a_lower_limit_than_the_client_is_reported() {
    let server = Znoded::start();
    let directory = Directory::new();
    let shell = shell_to(&server.address(), &directory);
    shell.sh("head -c 2000000 /dev/zero > value; znode create /v x").ok();
    let rejected = shell.sh("znode --jute-maxbuffer 8388608 set /v --file value");
    rejected.ends_saying(1, &["may exceed its jute.maxbuffer"]);
    let mount = Mount::of(&server.address(), &["-o", "jute_maxbuffer=8M"]);
    shell.sh(&format!("cp value {}/w", mount.display())).fails("File too large");
}

#[test]
fn a_value_above_a_lower_limit_of_the_servers_fails_and_the_mount_goes_on() {
    let ensemble = Ensemble::start_with(1, 0, "jute.maxbuffer=500000\n");
    let mut mount = Mount::of(&ensemble.address(1), &[]);
    mount.sh("echo old > f; mkdir lock@eph d; for n in 1 2; do head -c 300000 /dev/zero > d/$n; done").ok();
    for write in ["tee f", "tee -a f"] {
        mount
            .sh(&format!("head -c 600000 /dev/zero | {write} > /dev/null"))
            .fails("File too large");
    }
    // The rename is too long for one request, so mv copies.
    let script =
        "cat f; test -d lock && mv d e && head -c 490000 /dev/zero > f && cat f e/* | wc -c";
    assert_eq!(mount.sh(script).ok(), "old\n1090000\n");
    mount.process().wait_for_log("jute_maxbuffer");
}
