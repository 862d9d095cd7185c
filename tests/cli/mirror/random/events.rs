//! The events of a long life in a seeded order, on a host of a closed ensemble: new groups, releases,
//! renames and removals, while the disk fills, the command breaks and the mirror restarts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::{Feature, Production, Random, SmallDisk, number_in, wait_until};

use crate::order::{RELEASE, SetOnDrop, check_release};
use crate::safety::FS_GROUP;
use crate::world::{LIMIT, spawn, wait_until_equal};

/// Gives the host the groups `g1` to `gN`, and lets only the last one read `/app/db`.
fn change_group(production: &Production, count: u64) {
    let root = production.host("reader").home().parent().unwrap().display();
    let script = format!(
        "znode ensemble add prod reader --group $(seq -s , -f g%g {count})
        znode ensemble join --root {root} prod/reader.bundle
        znode access /app/db --read g{count} --force"
    );
    production.host("admin").sh(&script).ok();
}

#[test]
fn no_event_costs_a_file_or_stops_a_removal() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let (mut random, production) = (Random::announced(), Production::start());
    let (host, mount) = (production.host("reader"), production.host("web1").mount(&[]));
    production.host("admin").sh("znode access /app --read all --write writers").ok();
    let write =
        |script: &str| mount.shell().user(0).sh(&format!("sync -d .; cd app; {script}")).ok();
    let rounds = number_in("ZNODEFS_ROUNDS").unwrap_or(4u64);
    write(&format!("mkdir db; echo s > db/f; echo n > name0; touch hook $(seq -f key%g {rounds})"));
    let (copy, is_over) = (&host.home().join("disk/copy"), &AtomicBool::new(false));
    let disk = SmallDisk::mount(&host.home().join("disk"), 1);
    host.shell().user(0).sh("mkdir disk/copy; ln -s disk/copy; chown --reference . copy/").ok();
    host.delay(Duration::from_millis(20));
    host.sh("znode mirror --once /app copy").ok();
    let start =
        || spawn(&host.shell(), "exec znode mirror /app copy --exec copy/hook", host.home());
    let (mut mirror, mut groups) = (start(), 0);
    std::thread::scope(|scope| {
        let _end = SetOnDrop(is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                check_release(&copy.join("current"));
                assert!(copy.join("db/f").exists());
                pause(Duration::from_millis(1));
            }
        });
        let mut events = Vec::new();
        for round in 1..=rounds {
            disk.fill();
            if random.between(0, 2) == 0 {
                disk.free();
            }
            if events.is_empty() {
                events.extend(0..4);
            }
            match events.swap_remove(random.between(0, events.len() as u64) as usize) {
                0 if groups < 8 => {
                    groups += 1;
                    change_group(&production, groups);
                }
                1 => _ = write(["chmod +x hook", "chmod -x hook"][random.between(0, 2) as usize]),
                2 => {
                    mirror.kill();
                    host.shell().user(0).sh(FS_GROUP).ok();
                    mirror = start();
                }
                _ => _ = write(&format!("for n in {round}{{1,2,3}}; do {RELEASE}; done")),
            }
            write(&format!("mv name* name{round}; rm key{round}"));
            wait_until("the key is gone", LIMIT, || !copy.join(format!("key{round}")).exists());
            host.sh("ls copy/ | grep name").ok();
        }
        disk.fill();
        disk.free();
        host.sh("znode mirror --once /app new").ok();
        wait_until_equal(copy, &host.home().join("new"));
    });
}
