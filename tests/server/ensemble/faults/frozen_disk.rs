//! A member whose file system is frozen leaves the ensemble, and returns when it is thawed.

use std::time::Duration;

use tokio::runtime::Runtime;
use znodefs_tests::{Ensemble, Feature, SmallDisk, wait_until};

use crate::load::{Load, assert_nothing_is_lost};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_leader_with_a_frozen_disk_hands_over_and_serves_no_old_values() {
    if !Feature::FrozenDisks.is_available() {
        return;
    }
    let mut ensemble = Ensemble::configure(3, 0, "");
    let disk = |id: u8| SmallDisk::freezable(&ensemble.data_directory(id), 192);
    let disks: Vec<SmallDisk> = ensemble.ids().into_iter().map(disk).collect();
    ensemble.start_all();
    let runtime = Runtime::new().expect("a runtime");
    let load = Load::start(&runtime, &ensemble, 8);
    load.wait_for(100);

    let leader = ensemble.leader();
    let is_stalled =
        || ensemble.word(leader, "mntr").is_some_and(|it| it.contains("does not respond"));
    let frozen = disks[usize::from(leader) - 1].freeze();
    wait_until("monitoring shows the frozen disk", SOON, is_stalled);
    load.wait_for(100);
    assert!(!ensemble.is_serving(leader));

    drop(frozen);
    ensemble.wait_until_serving(leader);
    assert_eq!(ensemble.monitored(leader, "zk_disk_stalled").as_deref(), Some("0"));
    let report = load.stop(&runtime);
    assert_nothing_is_lost(&runtime, &ensemble, &report);
}
