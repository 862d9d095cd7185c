//! A mount that has one address for all members, and whose member freezes. That member's kernel takes
//! the beginning of a long write, as a slow link would.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::{Ensemble, Mount, Proxy};

/// Checks that a mount keeps its lock, and a write of `length` bytes that comes after `delay`.
pub(super) fn write_after_freeze(balancer: &Proxy, delay: Duration, length: usize) {
    let mut mount = Mount::of(balancer.address(), &["-o", "timeout=10"]);
    let name = format!("after-{}", delay.as_millis());
    let mut file = File::create(mount.join(&name)).expect("a file");
    mount.sh(&format!("mkdir {name}.lock@eph")).ok();
    balancer.freeze();
    pause(delay);
    let written = file.write_all(&vec![1; length]).and_then(|()| file.sync_all());
    let log = mount.process().log_text();
    assert!(written.is_ok() && !log.contains("expired"), "{delay:?}: {written:?}\n{log}");
    let size = mount.sh(&format!("sync -d . && rmdir {name}.lock && stat -c %s {name}")).ok();
    assert_eq!(size.trim(), length.to_string());
}

#[test]
fn a_mount_moves_in_time_whenever_a_long_write_comes() {
    let ensemble = Ensemble::start_with(1, 0, "tickTime=500");
    std::thread::scope(|scope| {
        for (delay_ms, length) in [(3_000, 1_000_000), (5_000, 300_000), (6_400, 1_000_000)] {
            let balancer = Proxy::of(&ensemble.address(1));
            let delay = Duration::from_millis(delay_ms);
            scope.spawn(move || write_after_freeze(&balancer, delay, length));
        }
    });
}
