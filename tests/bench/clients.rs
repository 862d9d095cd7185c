//! The time that `znode ensemble clients` takes on a closed ensemble, and what it costs a writer:
//! `scripts/bench clients [COUNT]`. Rounds with and without a listing alternate.

#![allow(clippy::disallowed_methods, reason = "measures real time")]

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::runtime::Runtime;
use znodefs::tls::{ClientFiles, ClientTls};
use znodefs_tests::{Production, Spread, WireClient};

use crate::sessions::{AT_ONCE, SETTINGS, open};
use crate::tls::IDENTITIES;

const ROUNDS: usize = 15;

struct Round {
    duration: Duration,
    writes: u32,
    slowest: Duration,
}

pub fn run() -> Result<()> {
    let count = std::env::args().nth(2).map_or(Ok(10_000), |count| count.parse())?;
    znodefs_common::program::descriptors::raise_limit();
    let production = Production::start_with(&format!("{SETTINGS}4lw.commands.whitelist=mntr\n"));
    let (host, admin) = (production.host("web1"), production.host("admin").shell());
    let identity = ClientTls::load(ClientFiles {
        authorities: host.certificate().with_file_name("ca.pem"),
        certificate: Some(host.certificate().into()),
        key: None,
    })?;
    let runtime = Runtime::new()?;
    let _clients =
        runtime.block_on(open(&host.servers(), &vec![identity; IDENTITIES], count, AT_ONCE))?;

    let mut writer = production.client();
    writer.create("/written", None);
    let list =
        || assert_eq!(admin.sh("znode ensemble clients").ok().matches("web1").count(), count);
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let round = write_during(&mut writer, list);
        without.push(write_during(&mut writer, || std::thread::sleep(round.duration)));
        with.push(round);
    }

    println!("{count} sessions; median and range of {ROUNDS} rounds");
    println!("listed in {:.2} s", Spread::of(with.iter().map(|it| it.duration.as_secs_f64())));
    for (name, rounds) in [("with", with), ("without", without)] {
        println!(
            "{name} a listing: {} writes per second, the slowest in {:.1} ms",
            Spread::of(rounds.iter().map(|it| f64::from(it.writes) / it.duration.as_secs_f64())),
            Spread::of(rounds.iter().map(|it| it.slowest.as_secs_f64() * 1e3)),
        );
    }
    Ok(())
}

/// Writes one value after the other until `work` is done.
fn write_during(writer: &mut WireClient, work: impl FnOnce() + Send) -> Round {
    std::thread::scope(|scope| {
        let (started, work) = (Instant::now(), scope.spawn(work));
        let (mut writes, mut slowest) = (0, Duration::ZERO);
        while !work.is_finished() {
            let sent = Instant::now();
            writer.set("/written", Some(b"value"));
            writes += 1;
            slowest = slowest.max(sent.elapsed());
        }
        Round { duration: started.elapsed(), writes, slowest }
    })
}
