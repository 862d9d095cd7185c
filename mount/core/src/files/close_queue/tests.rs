//! Tests of the order in which queued closes run.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::Program::{HasReleased, Waits};
use super::*;

/// Adds a close with data, whose task waits for its turn.
fn push(queue: &mut CloseQueue<()>, inode: u64, program: Program) -> Ticket {
    let (handle, file) = (HandleNo(queue.next.0), FileId(queue.next.0 as usize));
    let has_data = true;
    let close = Close { inode: InodeNo(inode), handle, file, program, payload: () };
    let ticket = queue.push(close, has_data);
    queue.begin_waiting(ticket);
    ticket
}

fn kept(count: u64) -> (CloseQueue<()>, Vec<Ticket>) {
    let mut queue = CloseQueue::default();
    let tickets: Vec<_> = (0..count).map(|inode| push(&mut queue, inode, Waits)).collect();
    queue.keep(Ticket(count - 1));
    (queue, tickets)
}

#[test]
fn prompt_closes_run_together_until_an_outage_keeps_one() {
    let mut queue = CloseQueue::default();
    let [first, second, third] = [1, 1, 2].map(|inode| push(&mut queue, inode, Waits));
    assert!(!queue.is_blocked(second) && !queue.blocks_change(queue.ticket()));

    queue.keep(second);
    let stages = [first, second, third].map(|ticket| queue.stage(ticket));
    assert_eq!(stages, [Stage::Kept, Stage::Kept, Stage::Prompt]);
    assert_eq!([first, second, third].map(|it| queue.is_blocked(it)), [false, true, true]);
    assert!(queue.blocks_change(Ticket(0)));
    assert!(!queue.remove(first).contains(&third));
    assert_eq!(queue.remove(second), [third]);
    assert!(!queue.has_kept());
}

#[test]
fn a_commit_is_late_if_it_has_waited_and_its_program_has_not() {
    let mut queue = CloseQueue::default();
    let flush = push(&mut queue, 1, Waits);
    push(&mut queue, 2, HasReleased);
    let late = |queue: &CloseQueue<()>, has_reconnected| {
        [0, 1].map(|file| queue.is_late(FileId(file), has_reconnected))
    };
    assert_eq!((late(&queue, false), late(&queue, true)), ([false, false], [false, true]));
    assert_eq!(queue.before_read(queue.ticket(), InodeNo(1)).count(), 0);
    queue.detach(flush);
    assert_eq!(late(&queue, false), [true, true]);
    assert_eq!(queue.before_read(Ticket(0), InodeNo(1)).count(), 1);
}

#[test]
fn a_release_with_data_joins_the_kept_closes() {
    let (mut queue, _) = kept(1);
    let [release, flush] = [HasReleased, Waits].map(|program| push(&mut queue, 5, program));
    assert_eq!([release, flush].map(|it| queue.stage(it)), [Stage::Kept, Stage::Prompt]);
}

#[test]
fn a_batch_ends_before_a_close_that_uses_its_file() {
    let (mut queue, tickets) = kept(5);
    queue.suspend(tickets[1]);
    queue.begin_attempt(tickets[0]);
    queue.begin_attempt(tickets[3]);
    assert!(queue.next_batch(tickets[1]).is_empty());
    assert_eq!(queue.next_batch(tickets[0]), tickets[..3]);
    assert_eq!(queue.end_batch(&tickets[..3]), tickets[..4]);
    assert!(!queue.is_blocked(tickets[3]) && queue.is_blocked(tickets[4]));
    assert_eq!(queue.resume(HandleNo(1), |()| true), Some(tickets[1]));
    assert_eq!(queue.resume(HandleNo(1), |()| true), None);
}

#[test]
fn a_limit_on_batches_grows_with_each_success() {
    let (mut queue, tickets) = kept(20);
    queue.limit_batch(0);
    let mut head = 0;
    for size in [2, 4, 8] {
        let batch = queue.next_batch(tickets[head]);
        assert_eq!(batch.len(), size);
        queue.end_batch(&batch);
        head += size;
    }
}

#[test]
fn batches_that_commit_nothing_become_rare_and_are_still_tried() {
    let (mut queue, tickets) = kept(300);
    let mut tried = Vec::new();
    for head in tickets {
        if !queue.next_batch(head).is_empty() {
            tried.push(head.0);
            queue.pause_batches(head);
        }
        queue.remove(head);
    }
    assert_eq!(tried, [0, 2, 6, 14, 30, 62, 126, 254]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_close_is_woken_when_nothing_blocks_it_any_more(
        steps in proptest::collection::vec((0..7_u8, 0..60_usize), 0..60),
    ) {
        let mut queue = CloseQueue::default();
        for (step, number) in steps {
            let all: Vec<_> = queue.entries.keys().copied().collect();
            let blocked: Vec<_> = all.iter().copied().filter(|it| queue.is_blocked(*it)).collect();
            let chosen = all.get(number % all.len().max(1)).copied();
            let mut woken = Vec::new();
            match (step, chosen) {
                (0, Some(ticket)) => queue.keep(ticket),
                (1, Some(ticket)) => queue.detach(ticket),
                (2, Some(ticket)) => woken = queue.remove(ticket),
                (3, _) => {
                    let batch = queue.head().map(|head| queue.next_batch(head)).unwrap_or_default();
                    woken = queue.end_batch(&batch[..batch.len().min(number % 4)]);
                }
                (4, _) => _ = push(&mut queue, number as u64 % 3, HasReleased),
                _ => _ = push(&mut queue, number as u64 % 3, Waits),
            }
            for ticket in blocked.into_iter().filter(|it| queue.entries.contains_key(it)) {
                prop_assert!(queue.is_blocked(ticket) || woken.contains(&ticket), "{:?}", ticket);
            }
            prop_assert!(queue.entries.values().rev().map(|entry| entry.stage).is_sorted());
        }
    }
}
