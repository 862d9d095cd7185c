//! What a TLS connection costs on the ensemble that `znode ensemble init` generates, beside other
//! builds: `scripts/bench handshakes [DIRECTORY OF PROGRAMS]...`.

#![allow(clippy::disallowed_methods, reason = "measures real time")]

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use znodefs_tests::{Production, Spread, binary};

const ROUNDS: usize = 9;

/// The connections of each kind in a round.
const CONNECTIONS: u32 = 50;

const ROWS: [&str; 3] = [
    "a replica's CPU for one `znode get`",
    "the time of that command",
    "a replica's CPU for a handshake of Python, on P-384",
];

const PYTHON: &str = r#"
import os, socket, ssl, sys
context = ssl.create_default_context(cafile=os.environ["ZNODE_TLS_CA"])
context.load_cert_chain(os.environ["ZNODE_TLS_CERT"])
context.set_ecdh_curve("secp384r1")
host, port = os.environ["ZNODE_SERVERS"].split(":")
for _ in range(int(sys.argv[1])):
    with context.wrap_socket(socket.create_connection((host, int(port))), server_hostname=host) as stream:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.sendall(b"ruok")
        assert stream.recv(4) == b"imok"
"#;

struct Build {
    programs: PathBuf,
    production: Production,
    /// The milliseconds of the [`ROWS`].
    rounds: Vec<[f64; 3]>,
}

pub fn run() -> Result<()> {
    let own = binary("znoded").parent().context("a directory")?.to_owned();
    let directories = std::env::args_os().skip(2).map(PathBuf::from).chain([own]);
    let mut builds = directories.map(|it| Build::start(&it)).collect::<Result<Vec<_>>>()?;
    let mut random = fastrand::Rng::with_seed(0);
    for _ in 0..ROUNDS {
        let mut order: Vec<_> = builds.iter_mut().collect();
        random.shuffle(&mut order);
        order.into_iter().try_for_each(Build::measure)?;
    }
    println!("median (range) of {ROUNDS} rounds in ms, and the median ratio to the first build\n");
    let names: Vec<_> = builds.iter().map(|build| build.programs.display().to_string()).collect();
    println!("| | {} |\n|---|{}", names.join(" | "), "---:|".repeat(names.len()));
    for (row, label) in ROWS.into_iter().enumerate() {
        print!("| {label} |");
        for build in &builds {
            let pairs = build.rounds.iter().zip(&builds[0].rounds);
            let ratio = Spread::of(pairs.map(|(own, first)| own[row] / first[row])).median;
            print!(" {:.1}, {ratio:.2}× |", Spread::of(build.rounds.iter().map(|own| own[row])));
        }
        println!();
    }
    Ok(())
}

impl Build {
    fn start(programs: &Path) -> Result<Build> {
        let programs = std::path::absolute(programs)?;
        for program in ["znode", "znoded"].map(|name| programs.join(name)) {
            ensure!(program.exists(), "{} not found", program.display());
        }
        let mut production = Production::start();
        let ensemble = &mut production.ensemble;
        ensemble.kill_at_once(&ensemble.ids());
        ensemble.set_program(programs.join("znoded"), Vec::new());
        ensemble.start_all();
        Ok(Build { programs, production, rounds: Vec::new() })
    }

    fn measure(&mut self) -> Result<()> {
        let mut znode = Command::new(self.programs.join("znode"));
        let [cpu, time] = self.cost(znode.args(["get", "/"]), CONNECTIONS)?;
        let mut python = Command::new("python3");
        let [python_cpu, _] =
            self.cost(python.args(["-c", PYTHON, &CONNECTIONS.to_string()]), 1)?;
        self.rounds.push([cpu, time, python_cpu]);
        Ok(())
    }

    /// Runs a client of a follower. Returns that replica's CPU time and the elapsed time, in
    /// milliseconds for each connection.
    fn cost(&mut self, command: &mut Command, runs: u32) -> Result<[f64; 2]> {
        let follower = self.production.ensemble.follower();
        self.production.host("admin").shell().prepare(command);
        command.env("ZNODE_SERVERS", self.production.secure_address(follower));
        let replica = self.production.ensemble.process(follower);
        let (cpu, start) = (replica.cpu_time()?, Instant::now());
        for _ in 0..runs {
            let status = command.stdout(Stdio::null()).status()?;
            ensure!(status.success(), "{} failed: {status}", command.get_program().display());
        }
        let totals = [replica.cpu_time()? - cpu, start.elapsed()];
        Ok(totals.map(|total| (total / CONNECTIONS).as_secs_f64() * 1000.0))
    }
}
