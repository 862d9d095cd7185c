//! Power failures between any two disk operations: acknowledged data survives, other transactions
//! survive completely or not at all, and the replica starts.
//!
//! Deleting a sync must fail a test here or in `tests/server/crash`, unless its comment names the
//! sync that covers it.

use proptest::prelude::*;

use super::model::{Model, Step, all_steps};

/// Runs `steps` once for every change of the disk, with a power failure or a kill there; then
/// restarts, continues, and crashes again. Nine rounds combine each such end with each use of disks.
fn cut_power_everywhere(steps: &[Step], rounds: u64) {
    for round in 0..rounds {
        for cut in 0.. {
            let mut model = Model::new(cut * 3_000 + round);
            model.reopen();
            model.disk.cut_power_after(cut);
            model.run_until_stop(steps);
            if !model.disk.is_off() {
                break;
            }

            match round / 3 % 3 {
                0 => model.crash(),
                1 => {
                    // The next start is interrupted too.
                    model.crash();
                    model.disk.cut_power_after(cut % 7);
                    let _ = model.start();
                    model.crash();
                }
                _ => {
                    // After a kill, the start sees changes that only the page cache has.
                    model.disk.restore_power();
                    model.reopen();
                    model.run(&[Step::Append(vec![1]), Step::Sync], true);
                    model.crash_when_idle();
                }
            }

            model.reopen();
            model.check_no_gap();
            model.run(&[Step::Append(vec![10, 600]), Step::Sync, Step::Crash], true);
            model.run(&[Step::Append(vec![1]), Step::Sync, Step::Kill], true);
        }
    }
}

#[test]
fn a_crash_undoes_neither_a_finished_step_nor_a_clean_shutdown() {
    let steps = all_steps();
    for count in 0..=steps.len() {
        for round in 0..12 {
            let mut model = Model::new(count as u64 * 12 + round);
            model.reopen();
            model.run(&steps[..count], true);
            assert!(round < 9 || model.shut_down().is_ok());
            model.crash_when_idle();
        }
    }
}

#[test]
fn a_crash_during_a_purge_leaves_no_gap() {
    let snapshot = [Step::Append(vec![600; 7]), Step::Snapshot { back: 0 }];
    let purge = [Step::Purge { keep: 1 }];
    cut_power_everywhere(&[&snapshot[..], &snapshot, &snapshot, &snapshot, &purge].concat(), 18);
}

#[test]
fn a_crash_at_any_change_loses_nothing_acknowledged() {
    cut_power_everywhere(&all_steps(), 9);
}

#[test]
fn a_crash_while_segments_follow_each_other_loses_nothing_acknowledged() {
    let fill = [Step::Append(vec![600; 7]), Step::Sync];
    // Both outdate the prepared header.
    let (truncate, install) = ([Step::Truncate { back: 2 }], [Step::Install { back: 1, new: 0 }]);
    cut_power_everywhere(
        &[&fill[..], &fill, &truncate, &fill, &fill, &install, &fill].concat(),
        24,
    );
}

#[test]
fn clickhouse_112101_item_41_a_crash_during_truncation_leaves_a_log_that_starts() {
    let steps = [
        Step::Append(vec![600; 8]),
        Step::Sync,
        Step::Append(vec![700; 8]),
        Step::Sync,
        Step::Append(vec![800; 8]),
        Step::Snapshot { back: 0 },
        Step::Append(vec![900; 8]),
        Step::Sync,
        Step::Truncate { back: 28 },
        Step::Append(vec![300; 2]),
        Step::Sync,
    ];
    cut_power_everywhere(&steps, 24);
}

#[test]
fn clickhouse_102629_item_41_the_durable_zxid_goes_back_with_a_truncation() {
    use super::*;
    let disk = MemoryDisk::new(1);
    let mut log = log_with(&disk, 1..=50);
    let reader = log.reader();
    log.truncate_to(zxid(20)).unwrap();
    assert_eq!((log.durable_zxid(), reader.last_zxid()), (zxid(20), zxid(20)));
    log.append(zxid(21), b"other").unwrap();
    assert_eq!((log.durable_zxid(), reader.last_zxid()), (zxid(20), zxid(20)));
}

#[test]
fn a_crash_while_a_snapshot_replaces_the_history_leaves_the_old_or_the_new() {
    let steps = [
        Step::Append(vec![600; 8]),
        Step::Snapshot { back: 2 },
        Step::Append(vec![600; 8]),
        Step::Sync,
        Step::Install { back: 9, new: 3 },
        Step::Append(vec![10]),
        Step::Sync,
        Step::Install { back: 1, new: 0 },
    ];
    cut_power_everywhere(&steps, 24);
}

#[test]
fn zookeeper_2307_item_29_a_crash_during_a_change_of_epoch_leaves_the_old_or_the_new() {
    cut_power_everywhere(&[Step::Epoch, Step::Epoch, Step::Epoch], 32);
}

fn step() -> impl Strategy<Value = Step> {
    let lengths = prop::collection::vec(prop_oneof![0..64_usize, 0..1500_usize], 1..8);
    prop_oneof![
        6 => lengths.prop_map(Step::Append),
        6 => Just(Step::Sync),
        1 => (0..4_usize).prop_map(|back| Step::Snapshot { back }),
        1 => (0..12_usize).prop_map(|back| Step::Truncate { back }),
        1 => (1..3_usize).prop_map(|keep| Step::Purge { keep }),
        1 => (0..6_usize, 0..3_usize).prop_map(|(back, new)| Step::Install { back, new }),
        1 => Just(Step::Epoch),
        1 => Just(Step::Restart),
        1 => Just(Step::Kill),
        2 => Just(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn random_steps_with_crashes_keep_exactly_the_synced_history(
        seed: u64,
        steps in prop::collection::vec(step(), 1..60),
        cut in prop::option::of(0..200_u64),
    ) {
        let mut model = Model::new(seed);
        model.reopen();
        if let Some(cut) = cut {
            model.disk.cut_power_after(cut);
        }
        model.run(&steps, true);
        model.crash();
        model.reopen();
    }
}

#[test]
fn regression_a_new_segment_never_reuses_the_name_of_a_renamed_one() {
    // After a crash, the emptied segment had its old name again, and the next segment got the same.
    let steps = [
        Step::Append(vec![0; 10]),
        Step::Crash,
        Step::Append(vec![0, 0]),
        Step::Sync,
        Step::Crash,
        Step::Truncate { back: 2 },
        Step::Crash,
        Step::Append(vec![520, 392, 1368, 48, 8, 480, 64, 24, 16, 8]),
        Step::Sync,
        Step::Crash,
        Step::Append(vec![760]),
        Step::Sync,
        Step::Crash,
    ];
    for seed in 0..500 {
        let mut model = Model::new(seed);
        model.reopen();
        model.run(&steps, true);
    }
}
