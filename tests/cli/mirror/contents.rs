//! What a copy contains, how a change arrives, and `--exec`.

use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::sys::signal::Signal;
use znodefs_tests::binaries::read_page;
use znodefs_tests::{DebianZooKeeper, Server, Znoded, wait_until};

use crate::world::{Events, LIMIT, World, wait_for_text, wait_until_equal};

const CREATE: &str = "mkdir -p d/deep empty; echo one > d/deep/f; echo own > d/@data; : > blank
    ln -s d/deep/f link; ln -s /nowhere dangling; echo x > plan@@eph; echo y > 'ü ber'; echo z > .dot
    echo up > web@eph; mkdir lock@eph,container; echo mine > lock/pid; echo leaf > leaf
    install -m 750 -o 7 -g 8 /dev/null tool; mkdir -m 1777 spool; chown -h 9:9 link";

fn shows_what_a_mount_shows(server: &dyn Server) {
    let world = World::of(server);
    world.write(CREATE);
    world.sh("znode create /app/$(printf %0300d 0) long").ok();
    let _mirror = world.mirror("");
    assert_eq!(world.sh("stat -c '%a %u:%g' copy/tool; ls -A copy/lock").ok(), "750 7:8\npid\n");
    for change in [
        "echo two > d/deep/f; mkdir leaf@dir/below",
        "rm d/@data web; echo again > d/deep/@data; rm -r lock",
        "mv d moved; ln -sfn moved link; echo file > d",
        "rm d; mkdir d; echo in > d/f; rm -r moved; ln -s d moved",
        "echo secret > new; chmod 600 new; mv new blank",
    ] {
        world.write(change);
        world.wait_until_equal();
    }
    if server.reports_acl_changes() {
        world.write("chmod 640 d/f; chown 5:6 d; chmod 750 . d");
        world.wait_until_equal();
    }
    // A mount that has it cached keeps showing a directory.
    world.sh("znode rm /app/leaf/below").ok();
    wait_for_text(&world.copy.join("leaf"), "leaf\n");
}

#[test]
fn a_copy_shows_what_a_mount_shows_on_znoded() {
    shows_what_a_mount_shows(&Znoded::start());
}

#[test]
fn a_copy_shows_what_a_mount_shows_on_zookeeper() {
    shows_what_a_mount_shows(&DebianZooKeeper::start());
}

#[test]
#[ignore = "waits a minute"]
fn a_comparison_finds_a_late_chmod_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let world = World::of(&server);
    world.write("echo one > f");
    let _mirror = world.mirror("");
    world.write("chmod 600 f");
    let has_mode = || fs::metadata(world.copy.join("f")).unwrap().mode() & 0o777 == 0o600;
    wait_until("the mode arrives", 8 * LIMIT, has_mode);
}

#[test]
fn a_copy_of_the_root_has_no_bookkeeping_znodes() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("touch f; flock f true; echo x > ../@@status");
    assert!(world.sh("znode ls /; znode ls /zookeeper").ok().contains("znodefs\n"));
    let listed = world.sh("znode mirror --once / all; ls all all/zookeeper").ok();
    assert_eq!(listed, "all:\n@@status\napp\nzookeeper\n\nall/zookeeper:\nconfig\nquota\n");
    world.sh("znode -s $ZNODE_SERVERS/app mirror --once / below").ok();
    wait_until_equal(&world.directory.join("below"), &world.mount.join("app"));
}

#[test]
fn only_whole_files_arrive_and_equal_ones_stay_untouched() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("echo same > same; ln -s same link");
    let _mirror = world.mirror("");
    let events = Events::of(&world.copy, &[""]);
    let mut open = fs::File::create(world.mount.join("app/new")).unwrap();
    std::io::Write::write_all(&mut open, b"half").unwrap();
    // A child process would close its copy of the descriptor, which commits the data.
    for (name, text) in [("same", "same\n"), ("mark", "1")] {
        fs::write(world.mount.join("app").join(name), text).unwrap();
    }
    assert_eq!(events.until("+mark"), ["+mark"]);
    drop(open);
    assert_eq!(events.until("+new"), ["+new"]);
    assert_eq!(fs::read_to_string(world.copy.join("new")).unwrap(), "half");
    world.write("touch same; chmod 600 mark; rm new");
    assert_eq!(events.until("-new"), ["+mark", "-new"]);
}

#[test]
fn each_change_gives_a_later_mtime() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("echo 0 > f");
    let _mirror = world.mirror("");
    // As after a step of the clock.
    world.sh("touch -d tomorrow copy/f").ok();
    let mtime =
        || fs::metadata(world.copy.join("f")).map(|it| (it.mtime(), it.mtime_nsec())).unwrap();
    for value in 1..10 {
        let before = mtime();
        world.write(&format!("echo {value} > f"));
        wait_for_text(&world.copy.join("f"), &format!("{value}\n"));
        assert!(mtime() > before);
    }
}

#[test]
fn a_command_runs_after_each_burst_and_sees_the_new_files() {
    const EXEC: &str = r#"--debounce 1s --exec sh -c '
        echo $(cat "$ZNODE_MIRROR_DIR"/*) $(echo "$ZNODE_WATCH_EVENTS" | cut -f 1,2) >> runs'"#;
    let server = Znoded::start();
    let world = World::of(&server);
    let runs = world.directory.join("runs");
    world.write("echo 1 > a; chmod 700 .");
    world.sh(&format!("znode mirror --once /app copy {EXEC}")).ok();
    let first = "1 created /app/a\n";
    assert_eq!(fs::read_to_string(&runs).unwrap(), first);
    let mut mirror = world.mirror(EXEC);
    world.sh(r"printf 'set /app/a 2\ncreate /app/b 3\n' | znode txn").ok();
    wait_for_text(&runs, &format!("{first}23 changed /app/a created /app/b\n"));
    mirror.terminate(LIMIT);
}

#[test]
fn a_command_that_was_due_or_has_failed_runs_after_the_next_start() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.sh("znode mirror --once /app copy").ok();
    let mut mirror = world.start("--debounce 1h --exec true");
    world.catch_up();
    mirror.signal(Signal::SIGKILL);
    mirror.wait(LIMIT).unwrap();
    world
        .sh("znode mirror --once /app copy --exec false")
        .fails("'false' failed with exit status 1");
    let run = || world.sh("znode mirror --once /app copy --exec echo ran").ok();
    assert_eq!([run(), run()], ["ran\n", ""]);
}

#[test]
fn a_local_change_is_undone_by_the_next_comparison() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("mkdir d; echo one | tee a b c d/e");
    world.sh("znode mirror --once /app copy").ok();
    let spoil =
        "cd copy; echo two > a; chmod 777 b d; rm c; mkfifo c; mkdir -p x/y; touch x/y/$'\\xff'";
    world.sh(spoil).ok();
    let _mirror = world.start("");
    wait_until("the FIFO is gone", LIMIT, || world.copy.join("c").is_file());
    world.wait_until_equal();
}

#[test]
fn the_example_of_the_guide_works_as_printed() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.mount.sh("rmdir app").ok();
    let page = read_page("docs/mirror.md");
    let (block, _) = page.split_once("```console\n").unwrap().1.split_once("```").unwrap();
    let (commands, printed): (Vec<_>, Vec<_>) = block.lines().partition(|it| it.starts_with("$ "));
    let script = commands.iter().map(|line| &line[2..]).collect::<Vec<_>>().join("\n");
    let output = world.sh(&script.replace("/mnt/zk", world.mount.to_str().unwrap())).ok();
    assert_eq!(output.lines().collect::<Vec<_>>(), printed);
}
