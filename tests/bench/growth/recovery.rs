//! Programs exit during an outage, each with output in a file of its own. Measures how long the
//! next change waits once the mount has reconnected.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use znodefs_tests::{Background, Directory, Mount, Proxy, Server, WireClient, Znoded, wait_until};

use super::{Costs, LIMIT};

pub const TITLE: &str =
    "recovery of writers, 25 ms from the server (totals; times in milliseconds)";
pub const FEW: usize = 100;

const WRITERS: &str = include_str!("../../mount/mounting/waiting/writers.py");
const ROUND_TRIP: Duration = Duration::from_millis(50);

#[allow(clippy::disallowed_methods, reason = "measures in real time")]
pub fn measure(build: &Path, count: usize) -> Result<Costs> {
    let (server, local) = (Znoded::start(), Directory::new());
    let link = Proxy::of(&server.address());
    let mut mount = Mount::of_build(build, link.address(), &["-o", "timeout=40"]);
    let state = mount.join("@status/state");
    let wait_for_state = |wanted: &str| {
        let is_so = || std::fs::read_to_string(&state).is_ok_and(|text| text.trim() == wanted);
        wait_until(&format!("the mount is {wanted}"), LIMIT, is_so);
    };

    let (program, go) = (local.join("writers.py"), local.join("go"));
    std::fs::write(&program, WRITERS)?;
    let arguments = format!("{} {} 1 \"$(seq {count})\"", program.display(), go.display());
    let writers =
        Background::start(&mount, &format!("ulimit -n 4096; exec python3 -I {arguments}"));
    wait_until("the files are open", LIMIT, || writers.has_said("ready"));
    link.cut();
    wait_for_state("suspended");
    std::fs::write(go, "")?;
    wait_until("the writers have exited", LIMIT, || writers.has_said("ended"));

    link.delay(ROUND_TRIP);
    let (round_trips, processor) = (link.round_trips(), mount.process().cpu_time()?);
    link.mend();
    wait_for_state("connected");
    let connected = Instant::now();
    std::fs::create_dir(mount.join("unrelated"))?;
    let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
    let costs = vec![
        ("mkdir".into(), milliseconds(connected.elapsed())),
        ("trips".into(), (link.round_trips() - round_trips) as f64),
        ("cpu".into(), milliseconds(mount.process().cpu_time()? - processor)),
    ];

    let mut client = WireClient::connect(&server.address());
    for number in 1..=count {
        let data = client.data(&format!("/{number}")).unwrap_or_default();
        ensure!(data == format!("{number}\n"), "the output of writer {number} is missing");
    }
    Ok(costs)
}
