//! A shared secret instead of certificates: it can be introduced without an outage, and excludes
//! replicas without it.

use std::path::Path;
use std::time::Duration;

use tokio::runtime::Runtime;
use znodefs_tests::{Directory, Ensemble, wait_until};

use crate::load::{Load, assert_nothing_is_lost};

const LIMIT: Duration = Duration::from_secs(40);

fn settings(directory: &Path, secret: &str, more: &str) -> String {
    let file = directory.join(format!("secret-{secret}"));
    std::fs::write(&file, format!("{secret} and enough characters to be one\n")).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&file, mode).unwrap();
    format!("quorum.secretFile={}\n{more}", file.display())
}

#[test]
fn a_secret_can_be_introduced_without_an_outage() {
    let directory = Directory::new();
    let mut ensemble = Ensemble::start(3, 0);
    let runtime = Runtime::new().expect("a runtime");
    let load = Load::start(&runtime, &ensemble, 4);
    for more in ["quorum.secretRequired=false\n", ""] {
        for id in 1..=3 {
            ensemble.stop(id);
            ensemble.set_settings(id, &settings(&directory, "ours", more));
            ensemble.start_member(id);
            ensemble.wait_until_serving(id);
            let enough = load.count() + 100;
            wait_until("writes flow", LIMIT, || load.count() >= enough);
        }
    }
    let report = load.stop(&runtime);
    assert_nothing_is_lost(&runtime, &ensemble, &report);
    for (foreign, members_say) in [
        (String::new(), "the peer does not use TLS"),
        (settings(&directory, "theirs", ""), "the peer's secret is not in quorum.secretFile"),
    ] {
        let follower = ensemble.follower();
        ensemble.stop(follower);
        ensemble.set_settings(follower, &foreign);
        ensemble.start_member(follower);
        let others: Vec<u8> = (1..=3).filter(|id| *id != follower).collect();
        wait_until("a member says why it rejects the replica", LIMIT, || {
            others.iter().any(|id| ensemble.log_text(*id).contains(members_say))
        });
        assert!(!ensemble.is_serving(follower));
        ensemble.stop(follower);
        ensemble.set_settings(follower, &settings(&directory, "ours", ""));
        ensemble.start_member(follower);
        ensemble.wait_until_serving(follower);
    }
}
