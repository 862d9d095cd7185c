//! `znodefs-client` as `docs/library.md` describes it: its examples and its dependencies. The
//! folder tests its recipes.

mod locks;
mod queue;
mod random;
mod support;
mod trees;

use znodefs::wire::Request;
use znodefs_tests::binaries::{example, source_directory};
use znodefs_tests::{Production, Shell, on_znoded};

use crate::world::{SOON, Service};

const EXAMPLES: [&str; 5] = ["barrier", "lock", "queue", "service", "watch"];

fn command(name: &str, arguments: &str) -> String {
    format!("exec {} {arguments}", example(name).display())
}

fn the_watch_prints_each_value(service: &mut Service) {
    service.sh("znode create /config one").ok();
    let _watching = service.start(&command("watch", "/config >values"));
    service.wait_for_line("values", "0: one");
    for (version, value) in [(1, "two"), (2, "three")] {
        service.sh(&format!("znode set /config {value}")).ok();
        service.wait_for_line("values", &format!("{version}: {value}"));
    }
    assert_eq!(service.read("values"), "0: one\n1: two\n2: three\n");
}

fn the_lock_waits_for_znode_lock_and_loses_no_update(service: &mut Service) {
    service.sh("znode create /count 0").ok();
    let _holder =
        service.start("exec znode lock /lock sh -c 'until [ -e done ]; do sleep 0.05; done'");
    service.wait_for_children("/lock", 1);
    let counters = [(); 4].map(|()| service.start(&command("lock", "/lock /count")));
    service.wait_for_children("/lock", 5);
    assert_eq!(service.client().data("/count").unwrap(), "0");
    service.sh("touch done").ok();
    for mut counter in counters {
        let status = counter.wait(SOON).expect("each gets the lock");
        assert!(status.success(), "{}", counter.log_text());
    }
    assert_eq!(service.client().data("/count").unwrap(), "4");
    service.wait_for_children("/lock", 0);
}

fn a_standby_goes_on_after_the_election_was_deleted(service: &mut Service) {
    let _leader = service.start("exec znode lock /leader sleep 1000");
    service.wait_for_children("/leader", 1);
    let standby = service.start(&command("service", "ann"));
    let names = service.wait_for_children("/leader", 2);

    let paths: Vec<_> = names.iter().map(|name| format!("/leader/{name}")).collect();
    let paths = paths.iter().map(String::as_str).chain(["/leader"]);
    service.client().multi(paths.map(|path| Request::Delete { path, version: -1 }).collect());
    standby.wait_for_log("leading with token");
}

#[test]
fn the_examples_need_only_the_client_conf_of_a_closed_ensemble() {
    let production = Production::start();
    let host = production.host("web1");
    // The host's user may not be able to reach the build directory.
    for name in EXAMPLES {
        std::fs::copy(example(name), host.home().join(name)).unwrap();
    }

    let script = "set -e; unset ZNODE_{SERVERS,TLS_CA,TLS_CERT}; trap 'kill $(jobs -p)' EXIT
        znode create /count 0; ./lock /lock /count
        ./barrier /start 2 & ./barrier /start 2; wait $!
        ./queue /jobs & ./queue /jobs first; wait $!
        ./watch /count > values & until grep -s '1: ' values; do sleep 0.05; done
        ./service ann > led & until [ -s led ]; do sleep 0.05; done
        znode elect --observe --once /leader; znode ls --sync /members
        ZNODE_CONFIG=/missing.conf ./watch /count 2>&1 | grep -o 'cannot read /missing.conf'";
    let config = host.certificate().with_file_name("client.conf");
    let output = host.shell().variable("ZNODE_CONFIG", config.display()).sh(script).ok();
    assert_eq!(output, "/count\n1\nfirst\n1: 1\nann\nann\ncannot read /missing.conf\n");
}

#[test]
fn the_guide_shows_lines_of_the_examples() {
    let read = |path: &str| std::fs::read_to_string(source_directory().join(path)).unwrap();
    let code = |text: &str| -> String {
        text.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect()
    };
    let examples =
        EXAMPLES.map(|name| code(&read(&format!("src/client/examples/{name}.rs")))).concat();
    let page = read("docs/library.md");
    let blocks = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks: Vec<&str> = blocks.collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(examples.contains(&code(block)), "not in an example:\n{block}");
    }
}

#[test]
fn the_client_builds_without_the_dependencies_of_the_command_line() {
    let tree = "tree --package znodefs-client --all-features --edges normal --prefix none --frozen";
    let tree = Shell::new(&source_directory()).sh(&format!("'{}' {tree}", env!("CARGO"))).ok();
    let has = |name: &str| tree.lines().any(|line| line.starts_with(name));
    assert!(has("tokio") && !has("clap") && !has("ratatui"), "{tree}");
}

on_znoded![steady; |server| &mut super::Service::of(server);
    the_watch_prints_each_value,
    the_lock_waits_for_znode_lock_and_loses_no_update,
    a_standby_goes_on_after_the_election_was_deleted,
];
