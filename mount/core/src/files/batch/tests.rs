//! Compares batches with the same closes one by one, on a model of one znode.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use znodefs_wire::Stat;

use super::*;
use crate::files::open_file::{ClosedAt, Committed, OpenMode};
use crate::kernel::NO_THREAD;

const OLD: &str = "old";
const LIMIT: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Write {
    Whole(&'static str),
    /// Writes to a file that the handle has created.
    First(&'static str),
    Append,
    Part(u64),
    AfterRead(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Stored,
    Lost,
    Failed,
}

#[derive(Clone)]
struct Close {
    file: OpenFile,
    is_late: bool,
    outcome: Option<Outcome>,
}

/// A znode, and the kept closes of its file.
#[derive(Clone)]
struct World {
    data: Bytes,
    stat: Stat,
    closes: Vec<Close>,
}

impl World {
    fn new() -> World {
        let stat = Stat { mzxid: Zxid(1), ..Stat::default() };
        World { data: OLD.into(), stat, closes: Vec::new() }
    }

    fn value(&self) -> Value {
        Value { data: self.data.clone(), version: self.stat.version }
    }

    fn set(&mut self, data: Bytes) {
        let (mzxid, version) = (Zxid(self.stat.mzxid.0 + 1), self.stat.version + 1);
        (self.data, self.stat) = (data, Stat { mzxid, version, ..self.stat });
    }

    fn close(&mut self, write: Write, is_late: bool) {
        let open = |flags, value| OpenFile::new(OpenMode::of(flags), NO_THREAD, value);
        let (mut file, offset, text) = match write {
            Write::Whole(text) => (open(libc::O_WRONLY | libc::O_TRUNC, None), 0, text),
            Write::First(text) => {
                (OpenFile::created(OpenMode::of(libc::O_WRONLY), NO_THREAD), 0, text)
            }
            Write::Append => (open(libc::O_WRONLY | libc::O_APPEND, Some(self.value())), 0, "+"),
            Write::Part(offset) => (open(libc::O_WRONLY, Some(self.value())), offset, "P"),
            Write::AfterRead(offset) => (open(libc::O_RDWR, Some(self.value())), offset, "R"),
        };
        if let Write::AfterRead(_) = write {
            file.read(0, LIMIT);
        }
        file.write(offset, text.as_bytes(), LIMIT).unwrap();
        file.close_queued(ClosedAt { zxid: self.stat.mzxid, event_gaps: 0 });
        self.closes.push(Close { file, is_late, outcome: None });
    }

    /// Records a commit in all handles, as the mount does.
    fn committed(&mut self, index: usize, commit: &Commit, before: &Stat) {
        let (value, supersedes) = (self.value(), self.closes[index].file.supersedes(commit));
        let committed = Committed { commit, supersedes, before, after: &self.stat, value: &value };
        for (other, Close { file, is_late, .. }) in self.closes.iter_mut().enumerate() {
            file.note_own_commit(&committed);
            if other != index {
                let is_older = other < index || !file.is_truncating();
                file.follow_sibling(&committed, *is_late, is_older);
            }
        }
        self.closes[index].file.end_commit(value);
        self.closes[index].outcome = Some(Outcome::Stored);
    }

    fn fail(&mut self, index: usize, outcome: Outcome) {
        self.closes[index].file.fail_commit(None);
        self.closes[index].outcome = Some(outcome);
    }

    fn commit_alone(&mut self, index: usize) {
        let (before, Close { file, is_late, .. }) = (self.stat, &mut self.closes[index]);
        let commit = file.begin_commit().unwrap();
        let conflicts =
            matches!(&commit, Commit::ReadModify { base, .. } if base.version != before.version);
        if *is_late && !file.admit_late(&commit, before.mzxid, Some(&self.data)) {
            self.fail(index, Outcome::Lost);
        } else if !*is_late && conflicts {
            self.fail(index, Outcome::Failed);
        } else {
            self.set(commit.applied_to(&self.data));
            self.committed(index, &commit, &before);
        }
    }

    /// Commits at most `size` closes from `first` on, and returns the index of the next one.
    fn commit_batch(&mut self, first: usize, size: usize) -> usize {
        let before = self.stat;
        let mut draft = Draft::of(Content { data: Some(self.data.clone()), stat: before });
        let (mut stored, mut next) = (Vec::new(), first);
        while next < self.closes.len().min(first + size) {
            let Close { file, is_late, .. } = &mut self.closes[next];
            if next > first && !Draft::admits_another(file) {
                break;
            }
            let commit = file.begin_commit().unwrap();
            match draft.judge(file, &commit, *is_late) {
                Verdict::Store(new) => {
                    draft = new;
                    stored.push((next, commit));
                }
                Verdict::Overtaken => self.fail(next, Outcome::Lost),
                Verdict::Conflicts => {
                    file.fail_commit(Some(commit.into_changes()));
                    self.commit_alone(next);
                    return next + 1;
                }
            }
            next += 1;
        }
        if !stored.is_empty() {
            self.set(draft.value.data);
        }
        for (index, commit) in stored {
            self.committed(index, &commit, &before);
        }
        next
    }

    fn result(&self) -> (Bytes, Vec<Option<Outcome>>) {
        (self.data.clone(), self.closes.iter().map(|close| close.outcome).collect())
    }
}

fn one_by_one(mut world: World) -> (Bytes, Vec<Option<Outcome>>) {
    for index in 0..world.closes.len() {
        world.commit_alone(index);
    }
    world.result()
}

#[test]
fn a_late_value_that_equals_another_hosts_does_not_let_the_next_one_in() {
    for (is_in_doubt, data, last) in [(false, OLD, Outcome::Lost), (true, "new", Outcome::Stored)] {
        let mut world = World::new();
        world.close(Write::Whole(OLD), true);
        world.close(Write::Whole("new"), true);
        if is_in_doubt {
            world.closes[0].file.note_attempt_in_doubt();
        }
        world.set(OLD.into());
        assert_eq!(one_by_one(world), (Bytes::from(data), vec![Some(Outcome::Stored), Some(last)]));
    }
}

#[test]
fn a_value_exceeds_its_limit_only_if_no_earlier_commit_can_have_made_room() {
    let mut growth = Growth::default();
    let fits = [(0, 11), (0, 6), (0, 6), (0, 11), (20, 15), (0, 11)]
        .map(|(old, new)| growth.add(old, new, Some(10)));
    assert_eq!(
        fits,
        [Fit::Exceeds, Fit::Fits, Fit::Unknown, Fit::Exceeds, Fit::Fits, Fit::Unknown]
    );
    assert_eq!(growth.add(0, 1000, None), Fit::Fits);
}

fn write() -> impl Strategy<Value = Write> {
    let text = || proptest::sample::select(vec![OLD, "new", "n"]);
    prop_oneof![
        3 => text().prop_map(Write::Whole),
        1 => text().prop_map(Write::First),
        2 => Just(Write::Append),
        2 => (0..4_u64).prop_map(Write::Part),
        1 => (0..4_u64).prop_map(Write::AfterRead),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_batch_has_the_result_of_the_same_closes_one_by_one(
        closes in proptest::collection::vec((write(), proptest::bool::weighted(0.8)), 1..7),
        other_host in proptest::option::of(proptest::sample::select(vec![OLD, "new", "olX", "x"])),
        closes_before_it in 1..8_usize,
        size in 2..8_usize,
    ) {
        let mut world = World::new();
        let (earlier, later) = closes.split_at(closes_before_it.min(closes.len()));
        for (write, is_late) in earlier {
            world.close(*write, *is_late);
        }
        if let Some(data) = other_host {
            world.set(data.into());
        }
        for (write, is_late) in later {
            world.close(*write, *is_late);
        }

        let expected = one_by_one(world.clone());
        let mut next = 0;
        while next < closes.len() {
            next = world.commit_batch(next, size);
        }
        prop_assert_eq!(world.result(), expected);
    }
}
