//! Runs the lock scripts of the README and the guide as they are printed.

use nix::sys::signal::Signal;
use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Background, Directory, Server, Shell, World, Znoded, on_znoded};

/// Returns the first shell script of a page that takes a lock.
fn script(page: &str) -> String {
    let text = std::fs::read_to_string(source_directory().join(page)).unwrap();
    let mut blocks = text.split("```sh\n").filter_map(|block| block.split("```").next());
    blocks.find(|block| block.starts_with("L=")).expect("a lock").to_string()
}

fn the_guides_lock_keeps_a_counter_exact(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&[]);
    world.sh("echo 0 > counter").ok();
    let shell = world.mount.shell().variable("script", script("docs/locks.md"));
    let both = r#"for shell in bash dash; do for mount in . "$there"; do
        ( cd $mount; sync .; for i in 1 2 3; do $shell -c "$script"; done ) & done; done; wait"#;
    assert_eq!(shell.variable("there", there.display()).sh(both).ok().lines().count(), 12);
    assert_eq!(world.sh("sync .; cat counter; ls").ok(), "12\ncounter\nzookeeper\n");
}

fn the_printed_locks_wait_only_for_another_holder(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let readme = script("README.md");
    let above = Shell::new(world.mount.parent().expect("a directory"));
    above.sh(&readme).fails("No such file or directory");
    world.sh("mkdir app").ok();
    assert_eq!(above.sh(&readme).ok(), world.sh("cat app/journal").ok());
    let read_only = world.mount_again(&["-o", "ro"]);
    read_only.sh(&script("docs/locks.md")).fails("Read-only file system");
    Shell::new(read_only.parent().expect("a directory")).sh(&readme).fails("Read-only file system");
}

fn the_readmes_lock_lasts_while_the_command_of_a_killed_script_runs(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&[]);
    world.sh("mkdir app").ok();
    let readme = script("README.md");
    let (take, _) = readme.trim_end().rsplit_once('\n').expect("a lock and a command");
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        let running = Directory::new();
        let wait = format!("while [ -d {} ]; do sleep 0.05; done", running.display());
        let command = format!("sh -c 'echo in; {wait}; echo first > mnt/app/value'");
        let mut first = Background::start(&world.mount, &format!("cd ..; {take}\n{command}; true"));
        first.wait_for("in");
        first.process().signal(signal);
        first.code();
        let next = format!("sync .; cd ..; {take}\ncat mnt/app/value && rm mnt/app/value");
        let mut second = Background::start(&there, &next);
        assert_eq!(there.sh("sync . && flock -n -E 75 app/lock true").code, 75);
        drop(running);
        second.wait_for("first");
        assert_eq!(second.code(), 0);
    }
}

/// The periods follow each other at once, so no earlier name has expired.
#[test]
fn the_cron_recipe_runs_once_in_each_period() {
    let server = Znoded::configured("extendedTypesEnabled=true\n", "");
    let hosts = [server.mount(&[]), server.mount(&[])];
    hosts[0].sh("mkdir cron").ok();
    let page = std::fs::read_to_string(source_directory().join("docs/production.md")).unwrap();
    let line = page.lines().find(|line| line.contains("/cron/report")).expect("the recipe");
    let (_, line) = line.split_once("$ ").expect("a prompt");
    let [one, other] = hosts.each_ref().map(|it| line.replace("/mnt/zk", &it.to_string_lossy()));
    for day in 1..=8 {
        let clock = format!("date() {{ command date -d 2030-01-0{day} \"$@\"; }}");
        let ran = hosts[0].sh(&format!("{clock}; {one} & {other} & wait; flock cron/lock true"));
        assert_eq!(ran.stdout, "running\n", "day {day}");
    }
}

on_znoded![
    the_guides_lock_keeps_a_counter_exact,
    the_readmes_lock_lasts_while_the_command_of_a_killed_script_runs,
    the_printed_locks_wait_only_for_another_holder
];
