//! The steps of a sequence, one a line: `HOST WHO VERB ARGUMENT…`, such as `1 user rename /a 3:b`.
//!
//! `root` and `user` make a system call, and `mount` disturbs the host's mount. The path `/a` starts
//! at the directory of the sequence, `a` at the working directory, and `3:a` at descriptor 3.
//! `offline` is `root` during an outage, which any other step of its host ends.
//!
//! In `exit FILE LINE…`, one program for each line appends it and ends without a close. With
//! `exit-offline`, they do that in an outage.

use std::fmt;

pub const HOSTS: usize = 3;

/// The descriptors of each host.
pub const SLOTS: [usize; 2] = [3, 4];

#[derive(Clone, PartialEq, Eq)]
pub struct Step {
    pub host: usize,
    pub who: String,
    pub verb: String,
    pub arguments: Vec<String>,
}

/// Where a path starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Start {
    Top,
    WorkingDirectory,
    Descriptor(usize),
}

/// Splits a path into its start and the rest.
pub fn split(path: &str) -> (Start, &str) {
    match (path.strip_prefix('/'), path.split_once(':')) {
        (Some(rest), _) => (Start::Top, rest),
        (_, Some((slot, rest))) => (Start::Descriptor(slot.parse().expect("a descriptor")), rest),
        _ => (Start::WorkingDirectory, path),
    }
}

impl Step {
    pub fn parse(line: &str) -> Step {
        let mut words = line.split_whitespace().map(String::from);
        let mut next = || words.next().unwrap_or_else(|| panic!("incomplete step {line:?}"));
        let (host, who, verb) = (next().parse().expect("a host"), next(), next());
        Step { host, who, verb, arguments: words.collect() }
    }

    /// Returns the descriptor that this call closes or replaces if it succeeds.
    pub fn closed_descriptor(&self) -> Option<usize> {
        let slot = self.arguments.last().filter(|_| self.is("open open-log close"))?;
        slot.trim_end_matches(':').parse().ok()
    }

    /// Returns whether the verb is one of these words.
    pub fn is(&self, verbs: &str) -> bool {
        verbs.split(' ').any(|verb| verb == self.verb)
    }

    pub fn is_read(&self) -> bool {
        self.is("stat lstat fstat read fread readlink list access getcwd mapped")
    }

    pub fn paths(&self) -> impl Iterator<Item = (Start, &str)> {
        let count = if self.is("rename noreplace") { 2 } else { 1 };
        self.arguments.iter().take(count).map(|path| split(path))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {} {}", self.host, self.who, self.verb, self.arguments.join(" "))
    }
}
