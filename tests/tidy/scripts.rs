//! The helper that runs the scripts of tests overlooks no failed command.

use znodefs_tests::{Directory, Shell};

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
