//! The times of directories whose last change a mount has not seen.

use znodefs_tests::binaries::read_page;
use znodefs_tests::{Ensemble, Mount, Server, Znoded};

#[test]
fn releases_sort_by_their_creation_on_a_later_mount_also_across_an_election() {
    let mut ensemble = Ensemble::start(3, 0);
    let publisher = Mount::of(&ensemble.connect_string(), &[]);
    // Neither their names nor their numbers of entries are in the order of their creation.
    let publish = |releases: &[(&str, u32)]| {
        for (name, entries) in releases {
            publisher.sh(&format!("mkdir -p r/{name}; cd r/{name}; touch $(seq {entries})")).ok();
        }
    };
    publish(&[("c", 3), ("a", 20), ("e", 1)]);
    let leader = ensemble.leader();
    ensemble.kill(leader);
    publish(&[("b", 9), ("d", 2)]);

    let mut later = Mount::of(&ensemble.connect_string(), &[]);
    later.sh("stat r/b").ok();
    later.take_over(&[&ensemble.connect_string()]);
    assert_eq!(later.sh("ls -t r | xargs").ok(), "d b e a c\n");
    let show = "for name in c a e b d; do date -r r/$name +%s%N; done";
    let times = later.sh(&format!("{show}; date +%s%N")).ok();
    let numbers: Vec<u64> = times.lines().map(|line| line.parse().unwrap()).collect();
    assert!(numbers.is_sorted() && numbers[4] - numbers[0] <= 5_000_000, "{times}");
    assert!(times.starts_with(&later.sh(show).ok()));

    later.sh("touch r/a/new").ok();
    assert_eq!(later.sh("ls -t r | xargs").ok(), "a d b e c\n");
}

#[test]
fn the_guide_removes_old_releases_but_never_the_live_one() {
    let page = read_page("docs/mount.md");
    let prune = page.lines().find(|line| line.starts_with("live=")).unwrap();
    let server = Znoded::start();
    let mount = server.mount(&[]);
    mount.sh("mkdir v{7..12}; touch v{7..12}/f; touch -d @5 v12").ok();
    mount.sh(prune).fails("current");
    mount.sh(&format!("ln -s v8/ current; {prune}; {prune}")).ok();
    assert_eq!(mount.sh("ls -dv v* | xargs").ok(), "v8 v10 v11 v12\n");
}
