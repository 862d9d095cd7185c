//! Chooses steps from a seed and the tree on tmpfs. Most calls succeed, and many concern a file that
//! a program holds.

use std::fs::Metadata;

use fastrand::Rng;

use crate::fleet::SWEEPER;
use crate::program::USER;
use crate::run::Run;
use crate::step::{HOSTS, SLOTS, Start, Step};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Each call with its weight. [`Generator::fill`] replaces the words in capitals.
#[rustfmt::skip]
const CALLS: &[(usize, &str)] = &[
    (8, "mkdir NEW MODE"), (6, "write NEW LINE"), (2, "create NEW LINE"), (3, "symlink NEW TARGET"),
    (4, "write FILE LINE"), (3, "append FILE LINE"), (1, "truncate FILE"), (2, "touch ANY"),
    (3, "chmod ANY MODE"), (2, "chown ANY OWNER"), (2, "unlink FILE"), (2, "rmdir DIRECTORY"),
    (4, "rename FILE NEW"), (7, "rename DIRECTORY NEW"), (7, "rename FILE FILE"),
    (2, "rename DIRECTORY DIRECTORY"), (1, "noreplace ANY NEW"),
    (4, "stat ANY"), (3, "lstat ANY"), (5, "read FILE"), (1, "readlink FILE"), (1, "access ANY"),
    (3, "list DIRECTORY"), (4, "chdir DIRECTORY"), (3, "getcwd ."), (5, "watch ANY"), (2, "watch /"),
    (6, "open FILE SLOT"), (3, "open-log FILE SLOT"), (3, "open DIRECTORY SLOT"),
    (5, "fstat HELD"), (8, "fread HELD"), (7, "fwrite HELD LINE"), (2, "fchmod HELD MODE"),
    (4, "fchdir HELD"), (5, "map HELD"), (7, "mapped HELD"), (1, "close HELD"),
    (2, "exit FILE LINE"), (2, "exit-offline FILE LINE LINE LINE"),
];

const DISTURBANCES: &[(usize, &str)] =
    &[(10, "remount"), (3, "sweep"), (4, "cut"), (2, "take-over"), (1, "restart")];

pub struct Generator {
    random: Rng,
    lines: usize,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator { random: Rng::with_seed(seed), lines: 0 }
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.u32(..count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        self.random.choice(choices).cloned()
    }

    fn weigh(&mut self, choices: &[(usize, &'static str)]) -> &'static str {
        let all = choices.iter().flat_map(|(weight, it)| std::iter::repeat_n(*it, *weight));
        self.pick(&all.collect::<Vec<_>>()).expect("a choice")
    }

    pub fn step(&mut self, run: &Run) -> Step {
        let host = self.random.usize(..HOSTS);
        if self.one_in(20) {
            let how = self.weigh(DISTURBANCES);
            let host = if how == "sweep" { SWEEPER } else { host };
            return Step::parse(&format!("{host} mount {how}"));
        }
        let who = if self.one_in(4) { "user" } else { "root" };
        loop {
            let words = self.weigh(CALLS).split(' ').map(|word| self.fill(run, host, word));
            if let Some(words) = words.collect::<Option<Vec<_>>>() {
                return Step::parse(&format!("{host} {who} {}", words.join(" ")));
            }
        }
    }

    fn fill(&mut self, run: &Run, host: usize, word: &str) -> Option<String> {
        Some(match word {
            "MODE" => self.pick(&["777", "777", "755", "755", "700", "644", "600", "1777"])?.into(),
            "OWNER" => self.pick(&[0, USER])?.to_string(),
            // No link leads up, so no path can leave the directory of the sequence.
            "TARGET" => self.pick(&["a", "b", "c", "a/b", "b/a"])?.into(),
            "SLOT" => self.pick(&SLOTS)?.to_string(),
            "HELD" => {
                let slot = self.pick(&SLOTS)?;
                run.inode_at(host, Start::Descriptor(slot))?;
                format!("{slot}:")
            }
            "LINE" => {
                self.lines += 1;
                format!("<{}{}>", self.lines, "-".repeat(self.random.usize(..4)))
            }
            "NEW" | "FILE" | "DIRECTORY" | "ANY" => self.path(run, host, word)?,
            _ => word.into(),
        })
    }

    fn path(&mut self, run: &Run, host: usize, kind: &str) -> Option<String> {
        let slot = self.pick(&SLOTS)?;
        let (start, prefix) = match self.random.u32(..4) {
            0 if run.inode_at(host, Start::Descriptor(slot)).is_some() => {
                (Start::Descriptor(slot), format!("{slot}:"))
            }
            1 => (Start::WorkingDirectory, String::new()),
            _ => (Start::Top, "/".into()),
        };
        let (name, other) = (self.pick(&NAMES)?, self.pick(&NAMES)?);
        if self.one_in(7) {
            let form = self.pick(&["X", "X/Y", "X/..", "X/../Y", "../X", "..", "."])?;
            return Some(prefix + &form.replace('X', name).replace('Y', other));
        }
        let fits = |path: &str, found: &Metadata| match kind {
            "NEW" => found.is_dir() && path.matches('/').count() < 3,
            "FILE" => !found.is_dir(),
            "DIRECTORY" => found.is_dir() && !path.is_empty(),
            _ => !path.is_empty(),
        };
        let all = run.reference.tree.values().filter(|(path, found)| fits(path, found));
        let mut paths: Vec<_> = all.map(|(path, _)| path.clone()).collect();
        // The order of inode numbers differs between runs.
        paths.sort();
        let mut path = self.pick(&paths)?;
        if kind == "NEW" {
            path = format!("{path}/{name}");
        }
        let above = run.inode_at(host, start).and_then(|inode| run.reference.path(inode));
        let rest = above.and_then(|above| path.strip_prefix(above)?.strip_prefix('/'));
        Some(rest.map_or(path.clone(), |rest| prefix + rest))
    }
}
