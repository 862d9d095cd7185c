//! Speed of a mount compared with tmpfs, with a FUSE file system that does nothing else than answer
//! (`memory_fs`), and with a client that sends the same changes itself: `scripts/bench mount`.
//!
//! Several programs are measured in alternating rounds, since the speed of a shared machine
//! changes. Prints medians, and writes `target/bench/mount.csv` and `target/bench/mount.svg`.

mod chart;
mod idle;
pub mod memory_fs;
mod round_trips;
mod take_over;
mod walk;
mod workloads;

use std::fmt::Write;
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
            // A subject inherits the aftermath of the one before it.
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
    print!("{}{}", table(&subjects, &sizes), ratios(&subjects));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/bench");
    std::fs::create_dir_all(&directory)?;
    let directory = directory.canonicalize()?;
    std::fs::write(directory.join("mount.csv"), csv(&subjects))?;
    chart::draw(&directory.join("mount.svg"), &subjects)?;
    println!("\nall samples: {0}/mount.csv, chart: {0}/mount.svg", directory.display());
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

    /// Returns the median time of a work, and its requests.
    fn median(&self, work: usize) -> Option<Sample> {
        let mut samples = self.samples[work].clone();
        samples.sort_by(|one, other| one.micros.total_cmp(&other.micros));
        samples.get(samples.len() / 2).copied()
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

/// Returns the medians, and their ratios to those of `fuser` and `client`.
fn table(subjects: &[Subject], sizes: &Sizes) -> String {
    let mut text = format!(
        "Median of {} rounds in µs per operation. In parentheses: the time as a multiple of a FUSE\n\
         file system's that only answers, and of a client's that sends the same changes; then the\n\
         requests to servers.\n\n{:<32}",
        sizes.rounds, ""
    );
    let width = |subject: &Subject| if subject.is_measured() { 30 } else { 9 };
    for subject in subjects {
        let _ = write!(text, " {:>1$}", subject.name, width(subject) - 1);
    }
    for (index, work) in WORKLOADS.iter().enumerate() {
        if subjects.iter().all(|subject| subject.samples[index].is_empty()) {
            continue;
        }
        let _ = write!(text, "\n{:<32}", format!("{} {}", (work.count)(sizes), work.name));
        let floors = [1, 2].map(|floor: usize| subjects[floor].median(index));
        for subject in subjects {
            let Some(median) = subject.median(index) else {
                let _ = write!(text, "{:>1$}", "–", width(subject));
                continue;
            };
            let mut cell = format!("{:.1}", median.micros);
            if subject.is_measured() {
                let ratio = |floor: Option<Sample>| {
                    floor.map_or("–".into(), |floor| {
                        format!("{:.2}", median.micros / floor.micros)
                    })
                };
                let requests = median.requests.unwrap_or_default();
                let [fuser, client] = floors.map(ratio);
                let _ = write!(cell, " ({fuser:>5} {client:>5} {requests:>5.2})");
            }
            let _ = write!(text, "{cell:>0$}", width(subject));
        }
    }
    text.push('\n');
    text
}

/// Compares this build with each other one round by round, which cancels the machine's drift.
fn ratios(subjects: &[Subject]) -> String {
    let mut text = String::new();
    let mut builds = subjects.iter().filter(|subject| subject.is_measured());
    let this = builds.next().expect("this build");
    for other in builds {
        let _ = writeln!(
            text,
            "\nThis build's time as a multiple of that of {} in the same round:\n\
             the median and its 95 % confidence interval, which needs six rounds.\n",
            other.name
        );
        for (index, work) in WORKLOADS.iter().enumerate() {
            let rounds = this.samples[index].iter().zip(&other.samples[index]);
            let ratios = rounds.map(|(this, other)| this.micros / other.micros);
            if let Some(ratio) = Spread::of_median(ratios) {
                let _ = writeln!(text, "{:<32}{ratio:.2}", work.name);
            }
        }
    }
    text
}

impl Subject {
    fn is_measured(&self) -> bool {
        matches!(self.place, Place::Znodes(_))
    }
}

fn csv(subjects: &[Subject]) -> String {
    let mut text = String::from("work,subject,round,microseconds,requests\n");
    for (index, work) in WORKLOADS.iter().enumerate() {
        for subject in subjects {
            for (round, sample) in (1..).zip(&subject.samples[index]) {
                let requests = sample.requests.map(|requests| format!("{requests:.2}"));
                let requests = requests.unwrap_or_default();
                let Sample { micros, .. } = sample;
                let _ = writeln!(
                    text,
                    "\"{}\",{},{round},{micros:.1},{requests}",
                    work.name, subject.name
                );
            }
        }
    }
    text
}
