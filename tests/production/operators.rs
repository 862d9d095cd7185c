//! An operator's questions get true answers.

mod clients;
mod locks;
mod messages;
mod warnings;

use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Production, Shell, wait_for};

/// Starts an ensemble with the whitelist that `znode ensemble join` writes.
fn start(settings: &str) -> Production {
    Production::start_with(&format!("4lw.commands.whitelist=mntr,ruok,isro\n{settings}"))
}

/// Repeats a script until its output contains `part`.
#[track_caller]
fn wait_for_output(shell: &Shell, script: &str, part: &str) {
    let mut output = String::new();
    let found = wait_for(SERVICE_LIMIT, || {
        output = shell.sh(script).output();
        output.contains(part).then_some(())
    });
    assert!(found.is_some(), "{script}: no '{part}' in:\n{output}");
}

/// Runs `znode top` until it shows `word`, and returns what it has drawn.
#[track_caller]
fn top_until(shell: &Shell, word: &str) -> String {
    let script = format!(
        "{{ until grep -qs {word} screen; do sleep 0.1; done; echo q; }} |
        SHELL=/bin/sh script -qfec 'stty rows 30 cols 100; znode top' screen"
    );
    shell.sh(&script).ok()
}
