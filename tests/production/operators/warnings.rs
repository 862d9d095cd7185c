//! The warnings of `znode ensemble status` and `znode top`.

use znodefs::wire::membership::parse_line;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Feature, Network, Shell, WireClient, wait_until};

use super::{start, top_until, wait_for_output};

/// Waits for a warning, which only `--strict` takes for a failure.
#[track_caller]
fn warns(shell: &Shell, warning: &str) {
    wait_for_output(shell, "znode ensemble status --all > table && cat table", warning);
    shell.sh("znode ensemble status --strict").ends_saying(1, &[]);
}

#[track_caller]
fn recovers(shell: &Shell) {
    wait_for_output(shell, "znode ensemble status --strict && echo healthy", "healthy");
}

#[test]
fn a_tree_near_its_limit_is_a_warning() {
    let production = start("maxTreeBytes=1048576\n");
    let admin = production.host("admin").shell();
    admin.sh("head -c 780000 /dev/zero | znode create /a -").ok();
    recovers(&admin);
    admin.sh("head -c 100000 /dev/zero | znode create /b -").ok();
    warns(&admin, "84% of maxTreeBytes");
    top_until(&admin, "maxTreeBytes");
    admin.sh("znode rm /b").ok();
    recovers(&admin);
}

#[test]
fn a_history_that_is_cut_short_is_a_note() {
    let production = start("history.sizeLimitInMb=1\nsnapCount=10\npreAllocSize=64\n");
    let admin = production.host("admin").shell();
    let is_cut = || production.ensemble.monitored(1, "zk_history_cut");
    recovers(&admin);
    assert_eq!(admin.sh("znode ensemble status").stderr, "", "a new ensemble has no note");
    assert_eq!(is_cut().as_deref(), Some("0"));

    let mut client = production.client();
    client.create("/large", None);
    wait_until("the history is cut", SERVICE_LIMIT, || {
        (0..10).for_each(|_| client.set("/large", Some(&[0; 30_000])));
        is_cut().as_deref() == Some("1")
    });
    let note = "min instead of 24 h (history.sizeLimitInMb is reached)";
    wait_for_output(&admin, "znode ensemble status --strict 2> said && cat said", note);
}

#[test]
fn deleted_data_files_are_a_warning_and_its_advice_saves_the_tree() {
    let mut production = start("");
    let admin = production.host("admin").shell();
    let mistakes =
        ["rm znodefs-1/*", "rm znodefs-1/log.*", "mv znodefs-1 old; cp -a old znodefs-1"];
    for (id, mistake) in (1..).zip(mistakes) {
        Shell::new(&production.ensemble.data_directory(id)).sh(mistake).ok();
    }
    wait_for_output(&admin, "znode ensemble status | grep -c 'files were deleted'", "3\n");
    warns(&admin, "znode export /");
    admin.sh("znode create /late precious && znode export / | grep precious").ok();

    let ensemble = &mut production.ensemble;
    for id in 1..=3 {
        assert_eq!(ensemble.monitored(id, "zk_data_files_missing").unwrap(), "1");
        ensemble.process(id).wait_for_log("znode export /");
    }
    let leader = ensemble.leader();
    for id in (1..=3).filter(|id| *id != leader).chain([leader]) {
        ensemble.stop(id);
        ensemble.wipe(id);
        ensemble.start_member(id);
        ensemble.wait_until_serving(id);
    }
    recovers(&admin);
    assert_eq!(admin.sh("znode get /late").ok(), "precious");
}

#[test]
fn a_firewall_before_a_follower_is_a_warning() {
    if !Feature::NetworkNamespaces.is_available() {
        return;
    }
    let network = Network::new(&[1]);
    network.become_client();
    let production = start("");
    let (admin, ensemble) = (production.host("admin").shell(), &production.ensemble);
    let (host, port, _) = &parse_line(ensemble.line(ensemble.follower())).unwrap().addresses[0];
    let firewall = format!(
        "set -e; ip rule add pref 2 table local; ip rule del pref 0
        ip rule add pref 1 to {host} ipproto tcp dport {port} prohibit"
    );
    admin.sh(&firewall).ok();
    warns(&admin, "check the firewall");
    top_until(&admin, "firewall");
    admin.sh("ip rule del pref 1").ok();
    recovers(&admin);
}

#[test]
fn rejected_clients_are_a_warning() {
    let production = start("maxClientCnxns=8\n");
    let address = production.ensemble.address(1);
    let clients: Vec<_> = (0..9).flat_map(|_| WireClient::try_connect(&address)).collect();
    assert!(clients.len() < 9);
    drop(clients);
    warns(&production.host("admin").shell(), "rejected clients");
}
