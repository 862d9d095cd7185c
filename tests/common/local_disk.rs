//! An oracle for shell commands on several hosts: each result, and the tree after it, must be one
//! that a single local disk could have. It shares no code with the mount.
//!
//! Commands run in rounds. A round ends before the next begins, and has one command or a race of
//! two. The few names are used again all the time, and each value is unique. Start with [`Oracle`].

mod accepted;
mod disk;
mod explanation;

use std::collections::BTreeMap;

use znodefs::Acl;

use crate::Random;
pub use accepted::Accepted;
use disk::{Disk, Progress};
use explanation::{Explanation, Running, explain, is_of_lookup};

/// The number of mounts.
pub const HOSTS: usize = 3;

/// Each of them can be a file or a directory.
pub const NAMES: [&str; 4] = ["a", "b", "a/c", "b/c"];

/// The name of the lock, which the shell of each host takes as `lock@pid=$$`.
pub const LOCK: &str = "lock";

type Name = &'static str;

/// A command of a host's shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `echo VALUE > NAME`
    Write(Name, String),
    /// `echo VALUE >> NAME`
    Append(Name, String),
    /// `touch`
    Touch(Name),
    /// `chmod`
    Chmod(Name, u32),
    /// `mv -T`
    Move(Name, Name),
    /// `unlink`
    Remove(Name),
    /// `mkdir`
    MakeDirectory(Name),
    /// `rmdir`
    RemoveDirectory(Name),
    /// `exec 3>&- 3>> NAME`
    Hold(Name),
    /// `echo VALUE >&3` with an fsync. After an error, the shell closes the descriptor.
    WriteHeld(String),
    /// fchmod(2) of descriptor 3, which is closed after an error.
    ChmodHeld(u32),
    /// `mkdir lock@pid=$$`
    Lock,
    /// `rmdir lock@pid=$$`
    Unlock,
    /// `cat`
    Read(Name),
    /// `stat`, whose output is that of [`describe`].
    Stat(Name),
    /// `ls`, whose output is the sorted names with spaces.
    List(Name),
}

impl Command {
    fn is_read(&self) -> bool {
        matches!(self, Command::Read(_) | Command::Stat(_) | Command::List(_))
    }
}

/// An operation in the transaction of a client without a mount.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Creates a file or, without a value, a directory.
    Create(Name, Option<String>),
    /// Sets the value of a file.
    Set(Name, String),
    /// Deletes a file or a directory, or breaks the lock.
    Delete(Name),
}

impl Operation {
    /// Returns the request. `paths` has the path of each name.
    pub fn request<'a>(&self, paths: &'a BTreeMap<Name, String>) -> znodefs::wire::Request<'a> {
        use znodefs::wire::{Request, request::CreateRequest};
        match self.clone() {
            Operation::Create(name, value) => {
                let (data, mode) = (value.map(Into::into), znodefs::CreateMode::Persistent);
                Request::Create(CreateRequest::new(&paths[name], data, Acl::open(), mode, 0))
            }
            Operation::Set(name, value) => {
                Request::SetData { path: &paths[name], data: Some(value.into()), version: -1 }
            }
            Operation::Delete(name) => Request::Delete { path: &paths[name], version: -1 },
        }
    }
}

/// Returns the path of each name below the root.
pub fn paths() -> BTreeMap<Name, String> {
    NAMES.into_iter().chain([LOCK]).map(|name| (name, format!("/{name}"))).collect()
}

/// The output of a command, or its errno.
pub type Reply = Result<String, i32>;

/// Returns the output of [`Command::Stat`]. Directories have no length.
pub fn describe(length: Option<u64>) -> String {
    length.map_or("directory".into(), |length| format!("{length} bytes"))
}

/// A file or a directory.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// `None` for a directory.
    pub value: Option<String>,
    /// The permission bits.
    pub mode: u32,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} {:o}", self.value.as_deref().unwrap_or("directory"), self.mode)
    }
}

impl Entry {
    /// Returns a new file or directory under the umask 022.
    fn new(value: Option<String>) -> Entry {
        Entry { mode: if value.is_some() { 0o644 } else { 0o755 }, value }
    }

    /// Interprets a znode.
    pub fn of(data: Option<&[u8]>, acl: &[Acl]) -> Entry {
        let new = Entry::new(data.map(|data| String::from_utf8_lossy(data).into_owned()));
        Entry {
            mode: znodefs_file_view::metadata::mode(acl).map_or(new.mode, |mode| mode & 0o777),
            ..new
        }
    }
}

/// What the servers have, by name.
pub type Tree = BTreeMap<Name, Entry>;

/// What the guide promises for a set-up.
#[derive(Clone, Copy, Debug)]
pub struct Promises {
    /// Reads see every earlier change. Otherwise they may see any state since the host's last change.
    pub is_fresh: bool,
    /// Descriptors follow remote renames. Otherwise their writes may fail with ESTALE.
    pub follows_renames: bool,
    /// The servers check the identity of znodes, so that two changes may race.
    pub decides_races: bool,
    /// No connection breaks.
    pub keeps_replies: bool,
}

/// What happens next.
#[derive(Clone, Debug)]
pub enum Round {
    /// Each with its host. They run at the same time.
    Commands(Vec<(usize, Command)>),
    /// A client without a mount sends it.
    Transaction(Vec<Operation>),
}

/// Chooses rounds, and judges their results.
pub struct Oracle {
    promises: Promises,
    random: Random,
    /// The states that explain everything so far. They have the same tree.
    present: Vec<Disk>,
    /// For each round, the states that it has passed through, and then those after it.
    past: Vec<Vec<Disk>>,
    /// For each host, the oldest of them that it may still read.
    oldest: [usize; HOSTS],
    values: usize,
    /// The name of the last command, about which the next is most likely to be wrong.
    last_name: Name,
    /// The host whose lock the last round has broken. It acts next, before it has heard of that.
    loser: Option<usize>,
}

impl Oracle {
    /// Starts with an empty tree.
    pub fn new(seed: u64, promises: Promises) -> Oracle {
        let present = vec![Disk::default()];
        let random = Random::from_seed(seed);
        let past = vec![present.clone()];
        Oracle {
            promises,
            random,
            present,
            past,
            oldest: [0; HOSTS],
            values: 0,
            last_name: NAMES[0],
            loser: None,
        }
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.between(0, choices.len() as u64) as usize].clone()
    }

    /// Returns a value that occurs in no other.
    fn value(&mut self) -> String {
        self.values += 1;
        format!("<{}>", self.values)
    }

    /// Chooses a round. Report its end before the next.
    pub fn next_round(&mut self) -> Round {
        let any = self.random.between(0, HOSTS as u64) as usize;
        let host = self.loser.take().unwrap_or(any);
        let first = (host, self.command(host));
        match self.random.between(0, 10) {
            0 => Round::Transaction(self.transaction()),
            1..4 => {
                let other = (host + self.pick(&[1, 2])) % HOSTS;
                let second = (other, self.command(other));
                let may_race = self.promises.decides_races || second.1.is_read();
                Round::Commands([first].into_iter().chain(may_race.then_some(second)).collect())
            }
            _ => Round::Commands(vec![first]),
        }
    }

    /// Prefers commands that succeed, now or in a recent state.
    fn command(&mut self, host: usize) -> Command {
        loop {
            let (any, other) = (self.pick(&NAMES), self.pick(&NAMES));
            let name = self.pick(&[any, self.last_name]);
            let command = match self.random.between(0, 28) {
                0..3 => Command::Write(name, self.value()),
                3..5 => Command::Append(name, self.value()),
                5 => Command::Touch(name),
                6..8 => Command::Chmod(name, self.pick(&[0o700, 0o755, 0o750])),
                8..12 if self.present[0].may_move(name, other) => Command::Move(name, other),
                12..14 => Command::Remove(name),
                14 => Command::MakeDirectory(name),
                15 => Command::RemoveDirectory(name),
                16 => Command::Hold(name),
                17..19 if self.present[0].has_descriptor(host) => Command::WriteHeld(self.value()),
                19 => Command::Lock,
                20 => Command::Unlock,
                21..24 => Command::Read(name),
                24 => Command::Stat(name),
                25 => Command::List(self.pick(&["a", "b"])),
                26.. if self.present[0].has_descriptor(host) => {
                    Command::ChmodHeld(self.pick(&[0o700, 0o755, 0o750]))
                }
                _ => continue,
            };
            let age = self.pick(&[0, 0, 0, 2, 4, 6]);
            let then = self.past[self.past.len().saturating_sub(age + 1)].last();
            if then.is_some_and(|disk| disk.reply(host, &command).is_ok())
                || self.pick(&[0, 1, 2]) == 0
            {
                self.last_name = name;
                return command;
            }
        }
    }

    /// Returns a valid transaction. Most have the operations of a rename, but other values.
    fn transaction(&mut self) -> Vec<Operation> {
        use Operation::{Create, Delete, Set};
        loop {
            let (name, other, value) = (self.pick(&NAMES), self.pick(&NAMES), self.value());
            let [from, child, to, new] =
                self.pick(&[["a", "a/c", "b", "b/c"], ["b", "b/c", "a", "a/c"]]);
            let operations = match self.random.between(0, 8) {
                0 => vec![Set(name, value), Delete(other)],
                1 => vec![Create(name, Some(value)), Delete(other)],
                2 => vec![Delete(name), Create(name, Some(value))],
                3 => vec![Delete(name), Create(name, None)],
                4 => vec![Create(to, None), Create(new, Some(value)), Delete(child), Delete(from)],
                5 => vec![Set(name, value)],
                6 => vec![Create(name, Some(value))],
                _ => vec![Delete(LOCK)],
            };
            if self.present[0].after(&operations).is_some() {
                return operations;
            }
        }
    }

    /// Records a transaction of [`Oracle::next_round`].
    pub fn note_transaction(&mut self, operations: &[Operation]) {
        let breaks_lock = matches!(operations, [Operation::Delete(LOCK)]);
        self.loser = self.present[0].holder.filter(|_| breaks_lock);
        self.present = self.present.iter().filter_map(|disk| disk.after(operations)).collect();
        self.past.extend([Vec::new(), self.present.clone()]);
    }

    /// Explains the commands of a round by their replies and the tree after them.
    ///
    /// # Errors
    ///
    /// What a local disk would have done instead.
    pub fn judge(
        &mut self,
        commands: &[(usize, Command)],
        replies: &[Reply],
        tree: &Tree,
    ) -> Result<(), String> {
        let start = |((host, command), reply)| Running {
            host,
            command,
            reply,
            progress: Progress::NotBegun,
        };
        let all = commands.iter().map(|(host, command)| (*host, command)).zip(replies).map(start);
        // A read changes nothing, and so does an error that a lookup decides.
        let (reads, changes): (Vec<_>, Vec<_>) = all.partition(|it| {
            it.command.is_read()
                || it.reply.as_ref().is_err_and(|errno| is_of_lookup(it.command, *errno))
        });
        let Some(Explanation { passed, mut ends }) = explain(self, &reads, &changes, tree) else {
            let disk = &self.present[0];
            let expected = commands.iter().map(|(host, command)| disk.reply(*host, command));
            return Err(format!(
                "{commands:?} returned {replies:?} and left {tree:?}; from {:?} each alone \
                 returns {:?}",
                disk.tree(),
                expected.collect::<Vec<_>>()
            ));
        };
        for read in &reads {
            for disk in &mut ends {
                disk.note_failure(read.host, read.command);
            }
        }
        let has_changed = self.present[0].tree() != *tree;
        self.present.clear();
        for disk in ends {
            if !self.present.contains(&disk) {
                self.present.push(disk);
            }
        }
        // A call about a removed file reaches no server, and neither may a rename.
        let is_sent = |change: &&Running| match change.command {
            Command::WriteHeld(_) | Command::ChmodHeld(_) => false,
            Command::Move(..) => change.reply.is_ok() && has_changed,
            _ => change.reply.is_ok(),
        };
        for change in changes.iter().filter(is_sent) {
            // After a race it has seen its own change, but perhaps not the other.
            self.oldest[change.host] = self.past.len() + usize::from(changes.len() == 1);
        }
        self.past.extend([passed, self.present.clone()]);
        Ok(())
    }
}
