//! Speed of a mount compared with tmpfs, with a FUSE file system that does nothing else than answer
//! (`memory_fs`), and with a client that sends the same changes itself: `scripts/bench mount`.
//!
//! Several programs are measured in alternating rounds, since the speed of a shared machine
//! changes. Prints medians, and writes `target/bench/mount.csv` and `target/bench/mount.svg`.

mod chart;
mod idle;
pub mod memory_fs;
mod report;
mod round_trips;
mod take_over;
mod walk;
mod workloads;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use znodefs_tests::{Mount, Server, Spread, WireClient, Znoded, binary};

use workloads::{Sizes, Tree, WORKLOADS, WRITES, Workload};

const USAGE: &str = "usage: scripts/bench mount [OPTION...] [ZNODE-MOUNT...]
  --full        50,000 files, 100,000 to search and 3,000 levels of directories, where costs that
                grow show
  --rounds=N    of each comparison: by default 7, and 3 for --full and for round trips
  --calls       only the table of system calls and commands
  --reads       only grep -r and listings
  --writes      only rewrites of a file, in place and by rename
  --take-over   only the pause of a take-over
  --walk        only a walk over a large tree, and what it leaves behind. With
                --znodes=100000,1000000 --cache-time=24 (seconds; a mount's default is 240)
  --round-trips only the round trips of commands, and their times with distant servers. With
                --servers=plain,production (or zookeeper) --delays=1,20 (ms) --rows=TEXT
  --idle        only the threads and wake-ups of idle mounts
  ZNODE-MOUNT   other builds of znode-mount to compare";

/// The root of the files to search.
const UNREAD: &str = "/unread";

/// One measurement of a work.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// Per operation.
    micros: f64,
    /// Requests to servers per operation.
    requests: Option<f64>,
}

enum Place {
    Tmpfs(tempfile::TempDir),
    MemoryFs(Box<Mount>),
    /// The address. An idle session would expire between two works.
    Client(String),
    Znodes(Box<Mounts>),
}

/// The mounts of a program.
struct Mounts {
    own: Mount,
    searching: Option<Mount>,
    program: PathBuf,
    address: String,
}

impl Mounts {
    fn root(&mut self, tree: Tree) -> &Path {
        match tree {
            Tree::Own => return &self.own,
            Tree::Unread => self.searching = None,
            Tree::Read => {}
        }
        let source = format!("{}{UNREAD}", self.address);
        self.searching.get_or_insert_with(|| Mount::by_program(&self.program, &[&source]))
    }
}

struct Subject {
    name: String,
    place: Place,
    /// By work and round. Clients only do some works.
    samples: Vec<Vec<Sample>>,
}

pub fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    if arguments == ["--idle"] {
        return idle::measure();
    }
    let (flags, others): (Vec<_>, Vec<_>) =
        arguments.iter().map(String::as_str).partition(|argument| argument.starts_with('-'));
    let mut trips = round_trips::Options::default();
    let mut walk = walk::Options::default();
    let modes =
        ["--full", "--calls", "--reads", "--writes", "--take-over", "--round-trips", "--walk"];
    let mut rounds = None;
    let mut set = |flag: &str| match flag.strip_prefix("--rounds=") {
        Some(count) => count.parse().ok().map(|count| rounds = Some(NonZeroUsize::get(count))),
        None => trips.set(flag).or(walk.set(flag)),
    };
    if flags.iter().any(|it| !modes.contains(it) && set(it).is_none()) {
        eprintln!("{USAGE}");
        std::process::exit(2);
    }
    if flags.contains(&"--walk") {
        return walk::measure(&walk);
    }
    let sizes = if flags.contains(&"--full") {
        Sizes { rounds: rounds.unwrap_or(3), files: 50_000, searched: 100_000, levels: 3000 }
    } else {
        Sizes { rounds: rounds.unwrap_or(7), files: 2000, searched: 2000, levels: 300 }
    };
    trips.rounds = rounds.unwrap_or(trips.rounds);
    let others = others.into_iter().map(PathBuf::from);
    let programs: Vec<_> = std::iter::once(binary("znode-mount")).chain(others).collect();
    if flags.contains(&"--take-over") {
        return take_over::measure(&programs, sizes.rounds);
    }
    if flags.contains(&"--round-trips") {
        return round_trips::measure(&programs, &trips);
    }
    let server = Znoded::start();
    workloads::create_searched(&mut WireClient::connect(&server.address()), UNREAD, sizes.searched);
    let [only_reads, only_writes] = ["--reads", "--writes"].map(|mode| flags.contains(&mode));
    let is_wanted = |work: &Workload| match work.tree {
        Tree::Own if only_writes => WRITES.contains(&work.name),
        Tree::Own => !only_reads,
        Tree::Unread | Tree::Read => only_reads || !only_writes,
    };
    let mut subjects = subjects(&server.address(), programs.iter().cloned())?;
    let source = workloads::source_files()?;
    let mut random = fastrand::Rng::with_seed(0);
    for round in 1..=sizes.rounds {
        for (index, work) in WORKLOADS.iter().enumerate().filter(|(_, work)| is_wanted(work)) {
            // Background work of one subject slows the next, so a fixed order would bias them.
            let mut order: Vec<_> = subjects.iter_mut().collect();
            random.shuffle(&mut order);
            for subject in order {
                if let Some(sample) = subject.measure(work, &sizes, source.path())? {
                    subject.samples[index].push(sample);
                }
            }
        }
        eprintln!("round {round} of {}", sizes.rounds);
    }
    report::write(&subjects, &sizes)?;
    drop(subjects);
    if only_reads || only_writes || flags.contains(&"--calls") {
        return Ok(());
    }
    take_over::measure(&programs, sizes.rounds)?;
    walk::measure(&walk)?;
    round_trips::measure(&programs, &trips)
}

fn subjects(address: &str, programs: impl Iterator<Item = PathBuf>) -> Result<Vec<Subject>> {
    let tmpfs = tempfile::Builder::new().prefix("znodefs-bench-").tempdir_in("/dev/shm");
    let this = std::env::current_exe()?;
    let mut client = WireClient::connect(address);
    client.create("/client", None);
    let mut subjects = vec![
        Subject::new("tmpfs", Place::Tmpfs(tmpfs.context("a directory in /dev/shm")?)),
        Subject::new("fuser", Place::MemoryFs(Mount::by_program(&this, &[]).into())),
    ];
    for (index, program) in programs.enumerate() {
        let name = if index == 0 { "znode-mount".into() } else { program.display().to_string() };
        // Each has its own tree, so that it gets no events of the others.
        let chroot = format!("/mount{index}");
        client.create(&chroot, None);
        let own = Mount::by_program(&program, &[&format!("{address}{chroot}")]);
        let mounts = Mounts { own, searching: None, program, address: address.into() };
        subjects.push(Subject::new(&name, Place::Znodes(Box::new(mounts))));
    }
    subjects.insert(2, Subject::new("client", Place::Client(address.into())));
    Ok(subjects)
}

impl Subject {
    fn new(name: &str, place: Place) -> Subject {
        Subject { name: name.into(), place, samples: vec![Vec::new(); WORKLOADS.len()] }
    }

    /// Returns `None` for a work that is not done here.
    fn measure(&mut self, work: &Workload, sizes: &Sizes, source: &Path) -> Result<Option<Sample>> {
        let count = (work.count)(sizes);
        let root = match &mut self.place {
            Place::Client(address) => {
                let Some(act) = work.by_client else { return Ok(None) };
                let client = &mut WireClient::connect(address);
                let start = now();
                act(client, count);
                let micros = start.elapsed().as_secs_f64() * 1e6 / count as f64;
                return Ok(Some(Sample { micros, requests: None }));
            }
            Place::Tmpfs(_) | Place::MemoryFs(_) if work.needs_tree => return Ok(None),
            Place::Tmpfs(directory) => directory.path(),
            Place::MemoryFs(mount) => mount,
            Place::Znodes(mounts) => mounts.root(work.tree),
        };
        (work.prepare)(root, count)?;
        let before = requests_sent(root);
        let start = now();
        (work.act)(root, count, source)?;
        let micros = start.elapsed().as_secs_f64() * 1e6 / count as f64;
        let requests = before.zip(requests_sent(root));
        let requests = requests.map(|(before, after)| (after - before) / count as f64);
        Ok(Some(Sample { micros, requests }))
    }

    /// Returns the median time and requests of a work.
    fn median(&self, work: usize) -> Option<Sample> {
        let median = |values: Vec<f64>| (!values.is_empty()).then(|| Spread::of(values).median);
        let samples = &self.samples[work];
        Some(Sample {
            micros: median(samples.iter().map(|it| it.micros).collect())?,
            requests: median(samples.iter().filter_map(|it| it.requests).collect()),
        })
    }
}

#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn now() -> Instant {
    Instant::now()
}

/// Returns how many requests a mount has sent to servers.
fn requests_sent(root: &Path) -> Option<f64> {
    let text = std::fs::read_to_string(root.join("@status/stats")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("requests_sent "))?.parse().ok()
}
