//! IN_CLOSE_WRITE means that a new file is complete.

use std::fs::File;
use std::io::Write;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::server::write_private;
use znodefs_tests::shell::has_uutils;
use znodefs_tests::{Background, Directory, Mount, Shell, WireClient, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts, on_both_servers};

fn a_file_is_closed_when_its_writer_closes_it(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    let [mut job, empty] = ["job", "empty"].map(|it| File::create(mounts.there.join(it)).unwrap());
    job.write_all(b"work").unwrap();
    let mut expected = vec!["CREATE job", "CREATE empty"];
    watching.expect(&expected);
    drop(job);
    expected.extend(["MODIFY job", "CLOSE_WRITE job"]);
    watching.expect(&expected);
    drop(empty);
    expected.push("CLOSE_WRITE empty");
    watching.expect(&expected);
}

fn a_spool_gets_each_job_once_and_whole(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir in").ok();
    let watching = Inotifywait::of(&mounts.here.join("in"));
    let writers = "for n in 1 2 3 4 5; do
        { sleep .1; echo job; } > in/slow$n; echo job > in/fast$n; cp in/../job in/copy$n
        { sleep .1; echo job; } > in/n-@seq
    done";
    std::thread::scope(|scope| {
        scope.spawn(|| mounts.there.sh(&format!("echo job > job; {writers}")).ok());
        for taken in 0..20 {
            let closed = || watching.names_of("CLOSE_WRITE");
            wait_until("the next job", LIMIT, || closed().len() > taken);
            let job = mounts.here.join("in").join(&closed()[taken]);
            assert_eq!(std::fs::read_to_string(&job).unwrap(), "job\n", "{}", job.display());
            std::fs::remove_file(job).unwrap();
        }
    });
    mounts.there.sh("mkdir in/last").ok();
    watching.wait_for("CREATE,ISDIR last");
    assert_eq!(watching.names_of("CLOSE_WRITE").len(), 20);
}

fn files_that_are_complete_without_data_are_closed(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    mounts.there.sh("touch touched; touch -d @1000000000 dated; : > redirected").ok();
    WireClient::connect(&mounts.server.address()).create("/foreign", Some(b""));
    for name in ["touched", "dated", "redirected", "foreign"] {
        watching.wait_for(&format!("CLOSE_WRITE {name}"));
    }
    assert_eq!(mounts.there.sh("stat --format=%Y dated").ok(), "1000000000\n");
}

fn a_copy_has_its_mode_and_times_when_it_is_closed(mounts: &mut TwoMounts) {
    let source = Directory::new();
    let prepare = "mkdir s; for n in 1 2 3 4 5 6; do echo $n > s/f$n; done; : > s/empty
        chmod 444 s/f6; chown $((UID ? UID : 1001)) s/*; touch -d @1000000000 s/*; tar cf s.tar -C s .";
    Shell::new(&source).sh(prepare).ok();
    let credentials = source.join("credentials");
    write_private(&credentials, "digest:ann:a good password\n");
    let option = format!("credentials={}", credentials.display());
    let identified = Mount::of(&mounts.server.address(), &["-o", &option]);
    for (index, writer) in [&mounts.there, &identified].into_iter().enumerate() {
        let directory = format!("in{index}");
        mounts.here.sh(&format!("mkdir -m 777 {directory}")).ok();
        let watcher = format!(
            "cd {directory}; exec inotifywait -m -e close_write --format %f . &> >(while read -r name
            do stat --format='%n %a %u %Y %s' $name 2> /dev/null || echo $name; done)"
        );
        let mut watching = Background::start(&mounts.here, &watcher);
        watching.wait_for("Watches established.");
        let mut expected =
            Shell::new(&source.join("s")).sh("stat --format='%n %a %u %Y %s' *").ok();
        if index == 1 {
            // The watcher's mount lacks the writer's identity.
            expected = expected.replace(" 644 ", " 444 ");
        }
        let once = expected.clone();
        let copies = ["cp -p $S/s/* .", "rm f6; cp -a $S/s/. .", "rm -f ./*; tar xf $S/s.tar"];
        // The cp of uutils sets the times after its close.
        for copy in copies.into_iter().filter(|copy| !(copy.contains("cp ") && has_uutils())) {
            writer.sh(&format!("S={}; sync -d .; cd {directory} && {copy}", source.display())).ok();
            let mut reported = Vec::new();
            wait_until("each file is reported", LIMIT, || {
                reported =
                    watching.process().log_text().lines().skip(2).map(String::from).collect();
                reported.len() >= expected.lines().count()
            });
            let mut lines: Vec<_> = expected.lines().collect();
            lines.sort_unstable();
            reported.sort_unstable();
            assert_eq!(reported, lines, "{directory}: {copy}");
            expected += &once;
        }
    }
}

fn a_parent_of_zero_bytes_stays_a_directory(mounts: &mut TwoMounts) {
    let mut client = WireClient::connect(&mounts.server.address());
    client.create("/group", Some(b""));
    client.create("/group/member", Some(b""));
    client.delete("/group/member").unwrap();
    let later = Mount::of(&mounts.server.address(), &[]);
    let script = "find group -type d; mkdir -p group; mv group moved; stat --format=%F moved";
    assert_eq!(later.sh(script).ok(), "group\ndirectory\n");
    let fresh = Mount::of(&mounts.server.address(), &[]);
    fresh.sh("test -d moved").ok();
}

fn with_an_option_a_new_parent_of_zero_bytes_is_a_directory(mounts: &mut TwoMounts) {
    let mut client = WireClient::connect(&mounts.server.address());
    client.create("/group", Some(b""));
    let files = "touch touched; : > redirected; flock locked true; touch old; mv old renamed";
    mounts.there.sh(&format!("test -f group; {files}")).ok();
    let mount = Mount::of(&mounts.server.address(), &["-o", "empty=dir"]);
    let found = mount.sh("touch own; find . -maxdepth 1 -type f | sort; mkdir -p group").ok();
    assert_eq!(found, "./locked\n./own\n./redirected\n./renamed\n./touched\n");
    let watching = Inotifywait::of(&mount.join("group"));
    client.create("/group/member", Some(b"address"));
    watching.expect(&["CREATE member", "MODIFY member", "CLOSE_WRITE member"]);
}

fn recipes_work_in_new_parents_of_zero_bytes(mounts: &mut TwoMounts) {
    let mut client = WireClient::connect(&mounts.server.address());
    for parent in ["/group", "/locks", "/queue"] {
        client.create(parent, Some(b""));
    }
    let script = "group-membership.sh join group ann ls group; mutex-mkdir.sh locks/l ls locks
        echo item | queue.sh put queue > /dev/null; queue.sh take queue";
    let recipes = source_directory().join("scripts/recipes");
    let ran = mounts.there.sh(&format!("set -e; PATH=$PATH:{}; {script}", recipes.display()));
    assert_eq!(ran.ok(), "ann\nl\nitem\n");
}

on_both_servers![
    recipes_work_in_new_parents_of_zero_bytes,
    a_file_is_closed_when_its_writer_closes_it,
    a_spool_gets_each_job_once_and_whole,
    files_that_are_complete_without_data_are_closed,
    a_copy_has_its_mode_and_times_when_it_is_closed,
    a_parent_of_zero_bytes_stays_a_directory,
    with_an_option_a_new_parent_of_zero_bytes_is_a_directory,
];
