//! The copy stays through outages, and when the servers lack its tree.

use std::fs;

use znodefs_tests::server::four_letter_word;
use znodefs_tests::{DebianZooKeeper, Server, Znoded};

use crate::world::{LIMIT, OWN, World, spawn, view, wait_for_text};

/// Returns how many bytes the server has sent in replies.
fn bytes_sent(server: &Znoded) -> u64 {
    let metrics = four_letter_word(server.port(), "mntr").unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix("zk_response_bytes\t"));
    value.unwrap().parse().unwrap()
}

#[test]
fn after_an_outage_and_a_start_in_one_only_the_differences_are_fetched() {
    let server = Znoded::configured("4lw.commands.whitelist=*\n", "");
    let world = World::of(&server);
    let mut mirror = world.mirror("");
    world.write("for n in $(seq 20); do head --bytes=100000 /dev/zero > $n; done");
    world.catch_up();
    for restarts in [false, true] {
        world.proxy.cut();
        let before = view(&world.copy).unwrap();
        if restarts {
            mirror.kill();
            mirror = world.start("--timeout 1s");
        }
        mirror.wait_for_log("the copy is behind: no server");
        world.write(&format!("echo {restarts} > small"));
        assert_eq!(view(&world.copy).unwrap(), before);
        let sent = bytes_sent(&server);
        world.proxy.mend();
        mirror.wait_for_log("the copy is up to date");
        assert_eq!(fs::read_to_string(world.copy.join("small")).unwrap(), format!("{restarts}\n"));
        assert!((1000..100_000).contains(&(bytes_sent(&server) - sent)));
    }
}

#[test]
fn one_pass_waits_for_a_server_unless_it_has_a_limit() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("echo one > f");
    world.proxy.cut();
    world.sh("znode mirror --once --connect-timeout 200ms /app copy").fails("no server");
    let mut once = world.start("--once --timeout 1s");
    once.wait_for_log("no server");
    // Longer than the default limit of other commands.
    assert_eq!(once.wait(std::time::Duration::from_secs(4)), None);
    world.proxy.mend();
    assert!(once.wait(LIMIT).unwrap().success());
    assert_eq!(fs::read_to_string(world.copy.join("f")).unwrap(), "one\n");
}

#[test]
fn the_copy_stays_while_its_znode_is_missing() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("mkdir d; echo one > d/f");
    let mut mirror = world.mirror("");
    let before = view(&world.copy).unwrap();
    world.mount.sh("mv app moved").ok();
    mirror.wait_for_log("/app: the copy is behind: the znode does not exist");
    mirror.terminate(LIMIT);
    world.sh("znode mirror --once /app copy").fails("does not exist");
    world.mount.sh("rm -r moved; ln -s elsewhere app").ok();
    let mirror = world.start("");
    mirror.wait_for_log("is a symbolic link");
    assert_eq!(view(&world.copy).unwrap(), before);
    world.mount.sh("rm app; mkdir app; echo two > app/g").ok();
    world.wait_until_equal();
}

fn refuses_another_tree(one: &dyn Server, other: &dyn Server) {
    let [world, elsewhere] = [one, other].map(World::of);
    world.write("echo one > f");
    elsewhere.write("echo other > g");
    world.sh("znode mirror --once /app copy").ok();
    let (before, once) = (view(&world.copy).unwrap(), "znode mirror --once /app copy");
    let shell = world.shell().variable("ZNODE_SERVERS", other.address());
    shell.sh(once).fails("the servers have another tree");
    assert_eq!(view(&world.copy).unwrap(), before);
    shell.sh(&format!("rm copy/{OWN}/source; {once}")).ok();
    assert_eq!(world.sh("ls copy").ok(), "g\n");
}

#[test]
fn another_tree_replaces_the_copy_only_on_request_on_znoded() {
    refuses_another_tree(&Znoded::start(), &Znoded::start());
}

#[test]
fn another_tree_replaces_the_copy_only_on_request_on_zookeeper() {
    refuses_another_tree(&DebianZooKeeper::start(), &DebianZooKeeper::start());
}

#[test]
fn the_copy_stays_when_the_servers_lose_their_data() {
    let mut server = Znoded::start();
    let world = World::of(&server);
    world.write("echo one > f");
    let mirror = world.mirror("--timeout 2s");
    world.proxy.cut();
    server.kill();
    fs::remove_dir_all(server.data_directory()).unwrap();
    server.start_again();
    world.sh(&format!("znode -s {} create -p /app/g other", server.address())).ok();
    world.proxy.mend();
    mirror.wait_for_log("the servers have another tree");
    assert_eq!(world.sh("ls copy").ok(), "f\n");
}

#[test]
fn new_servers_in_the_settings_end_an_outage() {
    let server = Znoded::start();
    let world = World::of(&server);
    let settings = world.directory.join("client.conf");
    fs::write(&settings, format!("servers={}\n", world.proxy.address())).unwrap();
    world.write("echo one > f");
    world.proxy.cut();
    let script = "unset ZNODE_SERVERS; ZNODE_CONFIG=client.conf exec znode mirror --timeout 1s \
        /app copy --exec sh -c 'znode get /app/f > got'";
    let mirror = spawn(&world.shell(), script, &world.directory);
    mirror.wait_for_log("no server");
    fs::write(&settings, format!("servers={}\n", server.address())).unwrap();
    wait_for_text(&world.copy.join("f"), "one\n");
    wait_for_text(&world.directory.join("got"), "one\n");
}
