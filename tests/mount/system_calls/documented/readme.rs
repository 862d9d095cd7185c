//! Runs the examples of the README and of the pages on commands.

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Backend, Production, Shell, World, binary};

use crate::documented::{Example, difference, examples};

const ALL_RECIPES: &str = "tests/mount/system_calls/documented/recipes.md";
const PAGES: [&str; 2] = ["README.md", "docs/subtrees.md"];

#[test]
fn examples_in_the_documentation_print_the_documented_output() {
    assert_pages_print_their_output(&PAGES);
}

#[test]
fn no_page_needs_the_examples_of_another() {
    for page in PAGES {
        assert_pages_print_their_output(&[page]);
    }
}

#[test]
fn each_recipe_prints_its_transcript() {
    assert_pages_print_their_output(&[ALL_RECIPES]);
}

#[test]
fn the_recipes_print_the_same_for_a_service_user_in_production() {
    let production = Production::start();
    let host = production.host("web1");
    let mount = host.mount(&[]);
    let recipes = source_directory().join("scripts/recipes");
    let install = format!(
        "ln -s '{}' mnt && install '{}'/* $(dirname $(command -v znode))",
        mount.display(),
        recipes.display()
    );
    host.shell().user(0).sh(&install).ok();
    assert_shell_prints(&host.shell(), &[ALL_RECIPES]);
}

/// Runs the examples of these pages in order on one new tree.
fn assert_pages_print_their_output(pages: &[&str]) {
    let world = World::new(Backend::Embedded);
    let programs = binary("znode").parent().expect("a directory").display().to_string();
    let recipes = source_directory().join("scripts/recipes");
    let shell = Shell::new(world.mount.parent().expect("a directory"))
        .variable("PATH", format!("{programs}:{}:/usr/bin:/bin", recipes.display()))
        .variable("ZNODE_SERVERS", &world.address);
    assert_shell_prints(&shell, pages);
}

fn assert_shell_prints(shell: &Shell, pages: &[&str]) {
    let mut examples: Vec<Example> = pages.iter().copied().flat_map(examples).collect();
    assert!(examples.len() >= pages.len(), "the pages have lost their examples");
    examples.retain(Example::is_supported);
    let joined = |part: fn(&Example) -> &str| -> String {
        examples.iter().map(part).collect::<Vec<_>>().join("")
    };
    let script = examples.iter().map(|example| &*example.script).collect::<Vec<_>>().join("\n");
    let all = Example { script, printed: joined(|example| &example.printed) };
    if let Some(difference) = difference(shell, &all) {
        panic!("{difference}");
    }
}
