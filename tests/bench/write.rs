//! Latency of one write at a time and pipelined throughput, with three replicas on this machine.
//! Several programs are measured in alternating rounds, since the speed of a shared machine
//! changes.
//!
//! `scripts/bench write [ZNODED...]`; `TMPDIR=/dev/shm` measures without a disk.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use znodefs::CreateMode;
use znodefs::wire::Request;
use znodefs_tests::{Ensemble, WireClient, binary};

const ROUNDS: usize = 10;
/// Writes of a round through each member.
const WRITES: usize = 100;
/// Clients that send requests without waiting for each reply, and how many of them are in flight.
const CLIENTS: usize = 4;
const IN_FLIGHT: usize = 64;
const THROUGHPUT_TIME: Duration = Duration::from_millis(200);
const DATA: &[u8] = &[7; 100];
const PATH: &str = "/bench";

/// Single writes through one member.
#[derive(Default)]
struct Writes {
    micros: Vec<f64>,
    /// Voluntary context switches of the member asked, the leader and another follower.
    switches: [u64; 3],
}

struct Subject {
    name: String,
    ensemble: Ensemble,
    /// The member asked, the leader and another follower.
    asked: [[u8; 3]; 2],
    through: [Writes; 2],
    sets: Vec<f64>,
    gets: Vec<f64>,
}

pub fn run() -> anyhow::Result<()> {
    let programs: Vec<PathBuf> = std::env::args_os().skip(2).map(PathBuf::from).collect();
    let programs = if programs.is_empty() { vec![binary("znoded")] } else { programs };
    let mut subjects: Vec<Subject> = programs.iter().map(|path| Subject::start(path)).collect();
    for _ in 0..ROUNDS {
        for subject in &mut subjects {
            subject.measure_latency()?;
            subject.measure_throughput()?;
        }
    }
    println!(
        "median of {ROUNDS} rounds; context switches per write in the member asked, the leader"
    );
    println!("and another follower\n");
    println!("{:>8} {:>8}  {:<18} {:>8} {:>8}", "median", "p99", "switches", "sets/s", "gets/s");
    for subject in &mut subjects {
        println!("{}", subject.name);
        for (writes, member) in subject.through.iter_mut().zip(["follower", "leader"]) {
            let count = writes.micros.len();
            let switches = writes.switches.map(|sum| format!("{:.1}", sum as f64 / count as f64));
            print!(
                "{:>5.0} µs {:>5.0} µs",
                at(&mut writes.micros, 0.5),
                at(&mut writes.micros, 0.99)
            );
            print!("  {:<18}", switches.join(" "));
            if member == "follower" {
                let (sets, gets) = (at(&mut subject.sets, 0.5), at(&mut subject.gets, 0.5));
                print!(" {sets:>8.0} {gets:>8.0}");
            }
            println!("  through a {member}");
        }
    }
    Ok(())
}

/// Returns a quantile.
fn at(values: &mut [f64], quantile: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let index = (values.len() as f64 * quantile) as usize;
    values.get(index).copied().unwrap_or_default()
}

impl Subject {
    fn start(program: &Path) -> Subject {
        let mut ensemble = Ensemble::configure(3, 0, "");
        ensemble.set_program(program.to_owned(), Vec::new());
        ensemble.start_all();
        let leader = ensemble.leader();
        let followers: Vec<u8> = ensemble.ids().into_iter().filter(|id| *id != leader).collect();
        WireClient::connect(&ensemble.address(leader)).create(PATH, Some(DATA));
        Subject {
            name: program.display().to_string(),
            ensemble,
            asked: [[followers[0], leader, followers[1]], [leader, followers[0], followers[1]]],
            through: Default::default(),
            sets: Vec::new(),
            gets: Vec::new(),
        }
    }

    fn measure_latency(&mut self) -> anyhow::Result<()> {
        for (members, writes) in self.asked.iter().zip(&mut self.through) {
            let mut client = WireClient::connect(&self.ensemble.address(members[0]));
            let mut switches = || members.map(|id| self.ensemble.process(id).context_switches());
            let mut write = || {
                client.create_with("/bench/write-", Some(DATA), CreateMode::PersistentSequential)
            };
            write()?;
            let before = switches();
            for _ in 0..WRITES {
                let start = now();
                write()?;
                writes.micros.push(start.elapsed().as_secs_f64() * 1e6);
            }
            for (place, after) in switches().into_iter().enumerate() {
                writes.switches[place] += after - before[place];
            }
        }
        Ok(())
    }

    fn measure_throughput(&mut self) -> anyhow::Result<()> {
        let address = self.ensemble.address(self.asked[0][0]);
        let set = Request::SetData { path: PATH, data: Some(DATA.into()), version: -1 };
        self.sets.push(throughput(&address, &set)?);
        self.gets.push(throughput(&address, &Request::GetData { path: PATH, watch: false })?);
        Ok(())
    }
}

/// Returns the number of replies per second to several clients.
fn throughput(address: &str, request: &Request<'static>) -> anyhow::Result<f64> {
    let start = now();
    let replies: anyhow::Result<Vec<usize>> = std::thread::scope(|scope| {
        let clients = (0..CLIENTS).map(|_| scope.spawn(|| send_many(address, request)));
        let clients: Vec<_> = clients.collect();
        let join = |client: std::thread::ScopedJoinHandle<'_, _>| client.join().expect("no panic");
        clients.into_iter().map(join).collect()
    });
    Ok(replies?.into_iter().sum::<usize>() as f64 / start.elapsed().as_secs_f64())
}

fn send_many(address: &str, request: &Request<'_>) -> anyhow::Result<usize> {
    let mut client = WireClient::connect(address);
    let (start, mut replies) = (now(), 0);
    while start.elapsed() < THROUGHPUT_TIME {
        client.send(&[request; IN_FLIGHT])?;
        for _ in 0..IN_FLIGHT {
            client.receive(request)??;
        }
        replies += IN_FLIGHT;
    }
    Ok(replies)
}

#[allow(clippy::disallowed_methods, reason = "measures in real time")]
fn now() -> Instant {
    Instant::now()
}
