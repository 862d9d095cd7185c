//! Every dependency is used, and a program has the same features however it is built.
//!
//! The lint `unused_crate_dependencies` cannot check the former: it judges each target alone, but a
//! library, its program and its tests share one list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use znodefs_tests::Shell;
use znodefs_tests::binaries::source_directory;

use crate::{assert_none, read, sources};

/// Returns the keys in a table of a manifest.
fn keys(manifest: &Path, table: &str) -> Vec<String> {
    let text = read(manifest);
    let lines = text.lines().skip_while(|line| *line != table).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let entries = lines.filter(|line| line.starts_with(char::is_alphabetic));
    entries.filter_map(|line| line.split(['.', ' ']).next()).map(String::from).collect()
}

/// Returns the first segments of all paths in the code of a package.
fn named_crates(package: &Path) -> BTreeSet<String> {
    let is_package = |folder: &&Path| source_directory().join(folder).join("Cargo.toml").exists();
    let mut names = BTreeSet::new();
    for file in sources(".rs") {
        if file.ancestors().find(is_package) != Some(package) {
            continue;
        }
        for line in read(file).lines().filter(|line| !line.trim_start().starts_with("//")) {
            let line = line.replace(" as ", "::");
            let words = line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            names.extend(words.filter_map(|word| Some(word.split_once("::")?.0.to_string())));
        }
    }
    names
}

#[test]
fn every_dependency_is_used() {
    let mut unused = Vec::new();
    let mut of_workspace = keys(Path::new("Cargo.toml"), "[workspace.dependencies]");
    assert!(!of_workspace.is_empty());
    for manifest in sources("Cargo.toml") {
        let named = named_crates(manifest.parent().unwrap());
        for name in
            ["[dependencies]", "[dev-dependencies]"].map(|table| keys(&manifest, table)).concat()
        {
            of_workspace.retain(|other| *other != name);
            // The library of `md-5` is `md5`.
            if !named.contains(&name.replace('-', "_")) && !named.contains(&name.replace('-', "")) {
                unused.push(format!("{}: {name}", manifest.display()));
            }
        }
    }
    assert_none("unused dependencies", [unused, of_workspace].concat());
}

/// Returns the crates that cargo builds for a selection of packages, with their features.
fn crates(selection: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args("tree --quiet --frozen --edges normal --prefix none --format {p}|{f}|".split(' '));
    tree.args(selection.split(' '))
        .arg("--manifest-path")
        .arg(source_directory().join("Cargo.toml"));
    // `cargo install --git` does not see the cargo settings around this clone either.
    let tree = Shell::new(Path::new("/")).run(&mut tree).ok();
    let parse = |line: &str| {
        let features = line.split('|').nth(1)?.split_terminator(',');
        // These two change no behavior.
        let features = features.filter(|name| !["default", "harness"].contains(name));
        Some((line.split(' ').next()?.to_string(), features.map(String::from).collect()))
    };
    tree.lines().filter_map(parse).collect()
}

#[test]
fn a_program_has_the_same_features_however_it_is_built() {
    let workspace = crates("--workspace");
    assert!(workspace["znodefs-client"].contains("keystores"));
    for selection in [
        "-p znodefs",
        "-p znodefs-server",
        "-p znodefs-mount",
        "-p znodefs -p znodefs-server -p znodefs-mount",
    ] {
        let builds_znode = selection.split(' ').any(|word| word == "znodefs");
        let built = crates(selection);
        for of_the_command in ["znodefs", "ratatui"] {
            assert_eq!(built.contains_key(of_the_command), builds_znode, "{selection}");
        }
        for (name, features) in built {
            if name.starts_with("znodefs") || name == "rustls" {
                assert_eq!(features, workspace[&name], "{name} in {selection}");
            }
        }
    }
}

/// With two libraries, rustls would choose no provider for a program's own connections.
#[test]
fn the_library_adds_only_the_default_provider_to_rustls() {
    for selection in ["-p znodefs-client", "-p znodefs --no-default-features", "--workspace"] {
        let built = crates(selection);
        assert!(built["rustls"].contains("aws_lc_rs"), "{selection}");
        assert!(!built.contains_key("ring"), "{selection}");
    }
}

#[test]
fn the_cores_have_no_dependency_for_io() {
    for core in ["-p znodefs-core", "-p znodefs-mount-core"] {
        let built = crates(core);
        assert!(built.contains_key("znodefs-wire"), "{core}");
        for name in ["fuser", "tokio", "nix", "rustix", "procfs-core"] {
            assert!(!built.contains_key(name), "{name} in {core}");
        }
    }
}
