//! Real programs, which were written for local disks. Each script in `programs` works on two mounts
//! of one tree, `$M` and `$N`, and on a tmpfs directory that is both, and must print the same. The
//! long form (`$SIZE` above 1) handles more files.

use std::path::Path;

use znodefs_tests::{Backend, Directory, Shell, World};

use crate::{LIMIT, rounds};

/// How much more the long form does.
const SIZE_MAX: u64 = 10;

#[track_caller]
fn prints_the_same_as_on_tmpfs(script: &str) {
    let world = World::new(Backend::Znoded);
    let other = world.mount_again(&[]);
    let local = tempfile::tempdir_in("/dev/shm").expect("a directory of tmpfs");
    let expected = run(script, local.path(), local.path());
    assert!(!expected.is_empty(), "the script checks nothing");
    // The root has a directory of its own, `zookeeper`.
    if std::env::var_os("ZNODEFS_TEST_RENAMED").is_some() {
        let renamer = world.mount_again(&[]);
        let shell = renamer.shell().variable("M", world.mount.display());
        let script =
            "set -e; mkdir old; sync -d $M $N; ls $M/old $N/old; mv old work; sync -d $M $N";
        shell.variable("N", other.display()).sh(script).ok();
    } else {
        std::fs::create_dir(world.mount.join("work")).expect("a directory");
    }
    assert_eq!(run(script, &world.mount.join("work"), &other.join("work")), expected);
}

fn run(script: &str, one: &Path, two: &Path) -> String {
    let outside = Directory::new();
    let shell = Shell::new(&outside).time_limit(LIMIT);
    let shell = shell.variable("M", one.display()).variable("N", two.display());
    let shell = shell.variable("OUTSIDE", outside.display()).variable("HOME", outside.display());
    let shell = shell.variable("SIZE", rounds().min(SIZE_MAX));
    shell.sh(&format!("set -o errexit -o nounset -o pipefail\numask 022\n{script}")).ok()
}

macro_rules! programs {
    ($($name:ident: $script:literal),* $(,)?) => {
        $(#[test]
        fn $name() {
            prints_the_same_as_on_tmpfs(include_str!(concat!("programs/", $script)));
        })*
    };
}

programs! {
    git_merges_collects_garbage_and_is_pushed_to_from_another_machine: "git.sh",
    rsync_copies_only_what_has_changed: "rsync.sh",
    tar_finds_no_difference_to_what_it_has_restored: "tar.sh",
    vim_makes_backups_and_recovers_after_a_crash: "vim.sh",
    sqlite_keeps_every_row_of_two_writers_in_every_journal_mode: "sqlite3.sh",
    logrotate_keeps_as_many_logs_as_configured: "logrotate.sh",
    a_mapped_file_can_be_read_and_changed: "mmap.sh",
    make_rebuilds_only_what_has_changed: "build.sh",
    pip_installs_into_a_virtual_environment: "python.sh",
    nginx_reloads_a_replaced_configuration: "nginx.sh",
    nginx_serves_whole_files_from_its_cache_of_descriptors: "nginx-cache.sh",
    sqlite_and_running_programs_keep_files_that_are_replaced: "replaced.sh",
    npm_installs_commands: "npm.sh",
}
