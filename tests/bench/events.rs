//! Measures the latency of remote changes and the effect of caching: `scripts/bench events`.
//!
//! Prints medians and 99th percentiles and draws `target/bench/events.svg`. There are no
//! assertions, since the results depend on the machine.

mod bystanders;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use plotters::prelude::*;
use znodefs_tests::{Directory, Mount, Server, WireClient, Znoded, binary};

/// The programs take turns in so many rounds.
const ROUNDS: usize = 5;

/// The number of changes for each latency in a round.
const CHANGES: usize = 400;

/// How long each kind of access is repeated.
const LOOKING: Duration = Duration::from_secs(2);

/// The timeout for a change.
const LIMIT: Duration = Duration::from_secs(10);

const USAGE: &str = "usage: scripts/bench events [ZNODE-MOUNT...]
  ZNODE-MOUNT   other builds of znode-mount to compare";

pub fn run() -> Result<()> {
    let others: Vec<String> = std::env::args().skip(2).collect();
    if others.iter().any(|argument| argument.starts_with('-')) {
        eprintln!("{USAGE}");
        std::process::exit(2);
    }
    let programs = std::iter::once(binary("znode-mount")).chain(others.iter().map(PathBuf::from));
    let programs: Vec<PathBuf> = programs.collect();
    let mut subjects: Vec<Subject> = programs.iter().map(|it| Subject::start(it)).collect();
    for round in 0..ROUNDS {
        for Subject { here, server, times, .. } in &mut subjects {
            let mut client = WireClient::connect(&server.address());
            for ((_, measure), times) in LATENCIES.iter().zip(times) {
                times.push(measure(here, &mut client, round)?);
            }
        }
    }
    for (program, subject) in programs.iter().zip(&subjects) {
        println!("{}", program.display());
        print_latencies(subject);
        measure_looks(program, subject)?;
    }
    let curves = LATENCIES.iter().zip(&subjects[0].times);
    let curves: Vec<_> = curves.map(|((name, _), times)| (*name, times.concat())).collect();
    println!("The distribution of the first program is drawn in {}", draw(&curves)?.display());
    drop(subjects);
    bystanders::measure(&programs)
}

/// Makes the changes of a round, and returns how long each took to arrive on a mount.
type Latency = fn(&Path, &mut WireClient, usize) -> Result<Vec<Duration>>;

const LATENCIES: [(&str, Latency); 3] = [
    ("set: commit to inotifywait's line", sets),
    ("create: commit to inotifywait's line", creations),
    ("set: commit to the reader on another mount", versions),
];

/// The mount of a program, with a server of its own.
struct Subject {
    here: Mount,
    server: Znoded,
    /// By latency and round.
    times: [Vec<Vec<Duration>>; LATENCIES.len()],
}

impl Subject {
    fn start(program: &Path) -> Subject {
        let server = Znoded::start();
        let here = Mount::by_program(program, &[&server.address()]);
        Subject { here, server, times: Default::default() }
    }
}

fn print_latencies(subject: &Subject) {
    println!("Latencies on loopback in ms, {ROUNDS} rounds of {CHANGES} changes, one at a time:");
    for ((name, _), rounds) in LATENCIES.iter().zip(&subject.times) {
        let [median, high, worst] = [0.5, 0.99, 1.0].map(|it| milliseconds(&rounds.concat(), it));
        let mut medians: Vec<f64> = rounds.iter().map(|times| milliseconds(times, 0.5)).collect();
        medians.sort_by(f64::total_cmp);
        let range = format!("{:.3}–{:.3}", medians[0], medians[ROUNDS - 1]);
        println!("  {name:<45} median {median:.3} ({range}), 99 % {high:.3}, worst {worst:.3}");
    }
}

fn measure_looks(program: &Path, Subject { here, server, .. }: &Subject) -> Result<()> {
    let there = Mount::by_program(program, &[&server.address()]);
    let without = Mount::by_program(program, &["-o", "nocache", &server.address()]);
    there.sh("mkdir d; for n in $(seq 1 100); do head -c 1024 /dev/zero > d/f$n; done").ok();
    println!("Looks per second at what does not change, one thread:");
    let tmpfs = tempfile::Builder::new().prefix("znodefs-bench-").tempdir_in("/dev/shm");
    let tmpfs = tmpfs.context("a directory in /dev/shm")?;
    let copy = format!("cp -r {}/d {}", there.display(), tmpfs.path().display());
    there.sh(&copy).ok();
    println!("  {:<24} {:>12} {:>12} {:>12}", "", "cached", "nocache", "tmpfs");
    for (name, look) in LOOKS {
        let rates = [&**here, &*without, tmpfs.path()].map(|root| rate(root, *look));
        println!("  {name:<24} {:>12.0} {:>12.0} {:>12.0}", rates[0], rates[1], rates[2]);
    }
    Ok(())
}

/// The output of `inotifywait -m` with timestamps.
struct Events {
    process: Child,
    lines: Receiver<(Instant, String)>,
    _log: Directory,
}

#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn now() -> Instant {
    Instant::now()
}

impl Events {
    fn of(path: &Path, kind: &str) -> Result<Events> {
        let log = Directory::new();
        let errors = fs::File::create(log.join("errors"))?;
        let mut command = Command::new("inotifywait");
        command.args(["-m", "--format", "%e %f", "-e", kind]).arg(path);
        let mut process = command.stdout(Stdio::piped()).stderr(errors).spawn()?;
        let output = process.stdout.take().context("its output")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send((now(), line)).is_err() {
                    return;
                }
            }
        });
        let errors = log.join("errors");
        let watches = || fs::read_to_string(&errors).is_ok_and(|text| text.contains("established"));
        znodefs_tests::wait_until("inotifywait watches", LIMIT, watches);
        Ok(Events { process, lines, _log: log })
    }

    fn next(&self) -> Result<Instant> {
        Ok(self.lines.recv_timeout(LIMIT).context("an event did not come")?.0)
    }

    /// Discards remaining events of the previous change.
    fn drain(&self) {
        while self.lines.try_recv().is_ok() {}
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits until a mount shows a new znode, and returns its path.
fn arrived(here: &Path, znode: &str) -> PathBuf {
    let path = here.join(&znode[1..]);
    znodefs_tests::wait_until("the mount shows the znode", LIMIT, || path.exists());
    path
}

fn sets(here: &Path, client: &mut WireClient, round: usize) -> Result<Vec<Duration>> {
    let znode = format!("/set{round}");
    client.create(&znode, Some(b"0"));
    let events = Events::of(&arrived(here, &znode), "modify")?;
    (1..=CHANGES)
        .map(|number| {
            events.drain();
            client.set(&znode, Some(number.to_string().as_bytes()));
            let committed = now();
            Ok(events.next()?.saturating_duration_since(committed))
        })
        .collect()
}

fn creations(here: &Path, client: &mut WireClient, round: usize) -> Result<Vec<Duration>> {
    let znode = format!("/new{round}");
    client.create(&znode, None);
    let events = Events::of(&arrived(here, &znode), "create")?;
    (1..=CHANGES)
        .map(|number| {
            client.create(&format!("{znode}/n{number}"), Some(b"x"));
            let committed = now();
            Ok(events.next()?.saturating_duration_since(committed))
        })
        .collect()
}

/// A reader that reads continuously.
fn versions(here: &Path, client: &mut WireClient, round: usize) -> Result<Vec<Duration>> {
    let znode = format!("/version{round}");
    client.create(&znode, Some(b"0"));
    let path = arrived(here, &znode);
    let (sender, seen) = channel();
    let reader = std::thread::spawn(move || -> Result<()> {
        let mut newest = 0;
        while newest < CHANGES {
            let number = fs::read_to_string(&path)?.parse()?;
            ensure!(number >= newest, "{number} after {newest}");
            if number > newest {
                newest = number;
                sender.send((now(), number))?;
            }
        }
        Ok(())
    });
    let mut times = Vec::with_capacity(CHANGES);
    for number in 1..=CHANGES {
        client.set(&znode, Some(number.to_string().as_bytes()));
        let committed = now();
        let (when, version) = seen.recv_timeout(LIMIT).context("a version was not seen")?;
        ensure!(version == number, "{version} instead of {number}");
        times.push(when.saturating_duration_since(committed));
    }
    reader.join().expect("the reader")?;
    Ok(times)
}

fn milliseconds(times: &[Duration], part: f64) -> f64 {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let index = ((sorted.len() - 1) as f64 * part).round() as usize;
    sorted[index].as_secs_f64() * 1000.0
}

/// An access to a directory that contains the directory `d` with a hundred files.
type Look = fn(&Path, usize);

const LOOKS: &[(&str, Look)] = &[
    ("stat", |root, turn| {
        fs::metadata(root.join(format!("d/f{}", turn % 100 + 1))).expect("a file");
    }),
    ("an absent name", |root, _| {
        assert!(!root.join("d/absent").exists());
    }),
    ("a listing of 100", |root, _| {
        assert_eq!(fs::read_dir(root.join("d")).expect("the directory").count(), 100);
    }),
    ("cat of 1 KiB", |root, turn| {
        let path = root.join(format!("d/f{}", turn % 100 + 1));
        assert_eq!(fs::read(path).expect("a file").len(), 1024);
    }),
];

fn rate(root: &Path, look: Look) -> f64 {
    (0..200).for_each(|turn| look(root, turn));
    let start = now();
    let mut turns = 0;
    while start.elapsed() < LOOKING {
        look(root, turns);
        turns += 1;
    }
    turns as f64 / start.elapsed().as_secs_f64()
}

/// Draws the cumulative distribution of latencies.
fn draw(curves: &[(&str, Vec<Duration>)]) -> Result<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/bench");
    fs::create_dir_all(&directory)?;
    let path = directory.canonicalize()?.join("events.svg");
    let longest = curves.iter().map(|(_, times)| milliseconds(times, 0.995)).fold(0.1, f64::max);
    let drawing = path.clone();
    let root = SVGBackend::new(&drawing, (800, 480)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&root)
        .margin(12)
        .caption("Changes that had arrived after so long", ("sans-serif", 20))
        .x_label_area_size(40)
        .y_label_area_size(50)
        .build_cartesian_2d(0.0..longest, 0.0..100.0)?;
    chart.configure_mesh().x_desc("milliseconds").y_desc("%").draw()?;
    for (index, (name, times)) in curves.iter().enumerate() {
        let color = Palette99::pick(index).to_rgba();
        let points = (0..=200).map(|step| {
            let part = f64::from(step) / 200.0;
            (milliseconds(times, part).min(longest), part * 100.0)
        });
        let line = LineSeries::new(points, color.stroke_width(2));
        chart
            .draw_series(line)?
            .label(*name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], color.stroke_width(2)));
    }
    chart.configure_series_labels().background_style(WHITE.mix(0.8)).border_style(BLACK).draw()?;
    root.present()?;
    Ok(path)
}
