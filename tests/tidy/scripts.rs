//! Shell scripts: those in `scripts`, and the helper that runs those of tests.

use znodefs_tests::{Directory, Shell};

use crate::{assert_none, read, sources};

#[test]
fn no_script_guesses_where_cargo_builds() {
    let guesses = ["target/debug", "target/release", "target/$", "CARGO_TARGET_DIR:-"];
    let mut findings = Vec::new();
    for path in sources("").iter().filter(|path| path.starts_with("scripts")) {
        for (number, line) in read(path).lines().enumerate() {
            // The scripts choose these two directories themselves.
            let line = line.replace("target/releases", "").replace("$target/", "");
            if guesses.iter().any(|guess| line.contains(guess)) {
                findings.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    assert_none("use programs_of, or a moved target directory yields old programs", findings);
}

#[test]
fn a_failed_command_fails_its_script_unless_it_is_a_condition() {
    let directory = Directory::new();
    let shell = Shell::new(&directory);
    assert_eq!(shell.sh("false || true; if false; then :; fi; echo end").ok(), "end\n");
    for script in ["test -f none; true", "f() { test -f none; true; }; f", "(test -f none; true)"] {
        let ran = shell.sh(script);
        assert_eq!((ran.code, &ran.failed[..]), (0, &["test -f none".to_string()][..]));
        assert!(std::panic::catch_unwind(|| ran.ok()).is_err(), "{script}");
    }
}
