//! Runs the lock scripts of the README and the guide as they are printed.

use nix::sys::signal::Signal;
use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Background, Directory, Server, Shell, World, Znoded, on_znoded};

/// Returns the shell scripts of a page that take a lock.
fn scripts(page: &str) -> Vec<String> {
    let text = std::fs::read_to_string(source_directory().join(page)).unwrap();
    let blocks = text.split("```sh\n").filter_map(|block| block.split("```").next());
    let found: Vec<_> = blocks.filter(|block| block.starts_with("L=")).map(String::from).collect();
    assert!(!found.is_empty(), "{page} has lost its locks");
    found
}

fn the_guides_lock_keeps_a_counter_exact(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&[]);
    for script in scripts("docs/locks.md") {
        world.sh("echo 0 > counter").ok();
        let shell = world.mount.shell().variable("script", script);
        let both = r#"for shell in bash dash; do for mount in . "$there"; do
            ( cd $mount; sync -d .; for i in 1 2 3; do $shell -c "$script"; done ) & done; done; wait"#;
        assert_eq!(shell.variable("there", there.display()).sh(both).ok().lines().count(), 12);
        world.sh("sync -d .; while [ -e lock ]; do sleep 0.05; done").ok();
        assert_eq!(world.sh("cat counter; ls").ok(), "12\ncounter\nzookeeper\n");
    }
}

fn the_printed_locks_wait_only_for_another_holder(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let readme = scripts("README.md").remove(0);
    let above = Shell::new(world.mount.parent().expect("a directory"));
    above.sh(&readme).fails("No such file or directory");
    world.sh("mkdir app").ok();
    assert_eq!(above.sh(&readme).ok(), world.sh("cat app/journal").ok());
    let read_only = world.mount_again(&["-o", "ro"]);
    for script in scripts("docs/locks.md") {
        read_only.sh(&script).fails("Read-only file system");
    }
    Shell::new(read_only.parent().expect("a directory")).sh(&readme).fails("Read-only file system");
}

/// The command either keeps the lock of its script, and so writes first, or is fenced.
fn the_command_of_a_killed_script_overwrites_no_later_value(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&[]);
    world.sh("mkdir -p mnt/app").ok();
    let kills = [("bash", Signal::SIGKILL), ("bash", Signal::SIGTERM), ("dash", Signal::SIGTERM)];
    for script in ["README.md", "docs/locks.md"].into_iter().flat_map(scripts) {
        let (take, _) = script.trim_end().rsplit_once('\n').expect("a lock and a command");
        for (shell, signal) in kills {
            let running = Directory::new();
            let wait = format!("while [ -d {} ]; do sleep 0.05; done", running.display());
            let job = format!("{take}\nsh -c 'echo in; {wait}; echo late > value; echo out'; true");
            let here = world.mount.shell().variable("job", job);
            let mut first = Background::in_shell(&here, &format!("exec {shell} -c \"$job\""));
            first.wait_for("in");
            first.process().signal(signal);
            first.code();
            let next = format!("sync -d .; {take}\necho next | tee value");
            let mut second = Background::start(&there, &next);
            match take.contains("flock") {
                true => assert_eq!(there.sh("sync -d . && flock -n -E 75 counter true").code, 75),
                false => second.wait_for("next"),
            }
            drop(running);
            first.wait_for("out");
            assert_eq!(second.code(), 0);
            assert_eq!(
                there.sh("sync -d . && cat value").ok(),
                "next\n",
                "{shell}, {signal}: {take}"
            );
        }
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
    the_command_of_a_killed_script_overwrites_no_later_value,
    the_printed_locks_wait_only_for_another_holder
];
