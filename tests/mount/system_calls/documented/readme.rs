//! Runs the examples of the README, the tour and the recipes in order on one tree.

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Backend, World, binary};

use crate::documented::{Example, assert_prints, examples};

#[test]
fn examples_in_the_documentation_print_the_documented_output() {
    let world = World::new(Backend::Embedded);
    let programs = binary("znode").parent().expect("a directory").display().to_string();
    let recipes = source_directory().join("scripts/recipes");
    let shell = znodefs_tests::Shell::new(world.mount.parent().expect("a directory"))
        .variable("PATH", format!("{programs}:{}:/usr/bin:/bin", recipes.display()))
        .variable("ZNODE_SERVERS", &world.address);
    let pages = ["README.md", "docs/tour.md", "docs/recipes.md"];
    let examples: Vec<Example> = pages.into_iter().flat_map(examples).collect();
    assert!(examples.len() >= 5, "the pages have lost their examples");
    let joined = |part: fn(&Example) -> &str| -> String {
        examples.iter().map(part).collect::<Vec<_>>().join("")
    };
    let script = examples.iter().map(|example| &*example.script).collect::<Vec<_>>().join("\n");
    assert_prints(&shell, &Example { script, printed: joined(|example| &example.printed) });
}
