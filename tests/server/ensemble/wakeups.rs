//! Wakeups of threads, which are most of the latency of a single write.

use znodefs_tests::{Ensemble, WireClient};

/// Writes of each batch. The best batch counts, since other processes disturb some.
const WRITES: u32 = 20;
const BATCHES: u32 = 10;

#[test]
fn a_single_write_through_a_follower_causes_few_context_switches() {
    let mut ensemble = Ensemble::start(3, 0);
    let mut client = WireClient::connect(&ensemble.address(ensemble.follower()));
    let mut switches = || -> u64 {
        ensemble.ids().into_iter().map(|id| ensemble.process(id).context_switches()).sum()
    };
    let per_write = (0..BATCHES).map(|batch| {
        let before = switches();
        (0..WRITES).for_each(|number| client.create(&format!("/{batch}-{number}"), None));
        (switches() - before) as f64 / f64::from(WRITES)
    });
    let fewest = per_write.fold(f64::INFINITY, f64::min);
    println!("{fewest} context switches per write");
    // About 20 on a disk, of which the disk causes 6. With a thread between the core and each
    // socket, it was 35.
    assert!(fewest < 28.0, "{fewest} context switches per write");
}
