//! An operator's questions get true answers.

mod clients;
mod limits;
mod locks;
mod messages;
mod warnings;

use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Directory, Production, Shell, binary, wait_for};

/// Starts an ensemble with the whitelist that `znode ensemble join` writes.
fn start(settings: &str) -> Production {
    Production::start_with(&format!("4lw.commands.whitelist=mntr,ruok,isro\n{settings}"))
}

fn shell_for(servers: &str) -> Shell {
    let path = format!(
        "{}:{}",
        binary("znode").parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    Shell::new("/".as_ref()).variable("PATH", path).variable("ZNODE_SERVERS", servers)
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

/// Runs `znode $OPTIONS top` until it shows `word`, and returns what it has drawn.
#[track_caller]
fn top_until(shell: &Shell, word: &str) -> String {
    let directory = Directory::new();
    let directory = directory.display();
    let script = format!(
        "cd {directory}; {{ until grep -qs {word} screen; do sleep 0.1; done; echo q; }} |
        SHELL=/bin/sh script -qfec 'stty rows 30 cols 100; znode $OPTIONS top' screen"
    );
    shell.sh(&script).ok()
}
