//! Runs each example on the pages about the mount and its system calls on an empty tree.

use znodefs_tests::{Backend, World, binary};

use crate::documented::{Example, difference, examples};

const PAGES: [&str; 8] = [
    "docs/access.md",
    "docs/creating.md",
    "docs/files.md",
    "docs/lagging.md",
    "docs/locks.md",
    "docs/metadata.md",
    "docs/mount.md",
    "docs/writing.md",
];

const OVERVIEWS: [&str; 2] = ["docs/guarantees.md", "docs/how-to.md"];

fn every_example_prints_the_documented_output(backend: Backend, pages: &[&str]) {
    for page in pages {
        assert!(!examples(page).is_empty(), "{page} has lost its examples");
    }
    let mut differences = String::new();
    for example in pages.iter().copied().flat_map(examples).filter(Example::is_supported) {
        let world = World::new(backend);
        let programs = binary("znode").parent().expect("a directory").display().to_string();
        let shell = world.mount.shell().variable("PATH", format!("{programs}:/usr/bin:/bin"));
        differences.extend(difference(&shell.variable("ZNODE_SERVERS", &world.address), &example));
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn the_documented_semantics_are_correct_on_znoded() {
    every_example_prints_the_documented_output(Backend::Znoded, &[&PAGES[..], &OVERVIEWS].concat());
}

#[test]
fn the_documented_semantics_are_correct_on_zookeeper() {
    every_example_prints_the_documented_output(Backend::ZooKeeper, &PAGES);
}

#[test]
fn the_guarantees_and_common_tasks_are_correct_on_zookeeper() {
    every_example_prints_the_documented_output(Backend::ZooKeeper, &OVERVIEWS);
}
