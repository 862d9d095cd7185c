//! A limit names itself, and raising it helps.

use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Background, Shell, Znoded, wait_until};

use super::{shell_for, start};

fn server_with(settings: &str) -> (Znoded, Shell) {
    let server = Znoded::configured(settings, "");
    let shell = shell_for(&format!("127.0.0.1:{}", server.port()));
    (server, shell)
}

#[test]
fn the_limit_of_watches_is_not_called_a_quota() {
    let (_server, shell) = server_with("maxWatchesPerAddress=1\n");
    shell.sh("znode create /a; znode create /b").ok();
    let mut watcher = Background::in_shell(&shell, "znode watch /a");
    wait_until("the watch is set", SERVICE_LIMIT, || {
        shell.sh("znode set /a x").ok();
        watcher.process().log_text().contains("/a")
    });
    for command in ["watch /b", "watch -r /b", "wait --exists /absent", "wait --childless /"] {
        let said = shell.sh(&format!("znode {command}")).fails("maxWatchesPerAddress");
        assert!(!said.contains("znode quota"), "{said}");
    }
}

#[test]
fn the_limit_of_an_acl_is_not_called_a_syntax_error() {
    let (_server, shell) = server_with("");
    let create = |count: u32| {
        let entries = (0..count).map(|n| format!("ip:10.0.{}.{}:r", n / 256, n % 256));
        shell.sh(&format!("znode create /f --acl {}", Vec::from_iter(entries).join(",")))
    };
    create(1001).fails("at most 1000 entries");
    create(1000).ok();
}

/// Checks the messages while another client uses up a limit of one.
fn a_second_client_is_told(shell: &Shell, limit: &str) {
    // The server may still count the connection that has waited for its start.
    let first = Background::in_shell(
        shell,
        "znode --connect-timeout 30s lock /l sh -c 'echo up; sleep 600'",
    );
    first.wait_for("up");
    let said = shell.sh("znode --connect-timeout 1s ls /").fails(limit);
    assert!(!said.contains("is a server running"), "{said}");
    // A quorum port closes such a connection too.
    assert!(said.contains("TLS") || said.contains("--servers"), "{said}");
    if limit != "maxSessionsPerAddress" {
        let said = shell.sh("znode ensemble status").output();
        assert!(said.contains(limit), "{said}");
    }
}

#[test]
fn a_server_that_closes_connections_is_not_said_to_be_down() {
    for limit in ["maxClientCnxns", "maxCnxns", "maxSessionsPerAddress"] {
        let (_server, shell) = server_with(&format!("{limit}=1\n"));
        a_second_client_is_told(&shell, limit);
    }
}

#[test]
fn the_limit_of_connections_is_named_with_tls_too() {
    let production = start("maxClientCnxns=1\n");
    let shell = production.host("admin").shell();
    let shell = shell.variable("ZNODE_SERVERS", production.secure_address(1));
    a_second_client_is_told(&shell, "maxClientCnxns");
}
