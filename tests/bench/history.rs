//! Times `znoded history` and `znoded backup --to` on an hour of history at 1,000 writes a second,
//! and on a quarter of it to show that their memory does not grow: `scripts/bench history [WRITES]`.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs::{Acl, CreateMode, Zxid};
use znodefs_tests::{Directory, Server, Spread, Znoded, binary};

const ROUNDS: usize = 3;
const ZNODES: usize = 10_000;
/// The number of writes in flight.
const WINDOW: usize = 500;

#[tokio::main(flavor = "current_thread")]
pub async fn run() -> Result<()> {
    let writes: usize = std::env::args().nth(2).map_or(Ok(3_600_000), |text| text.parse())?;
    let server = Znoded::configured("forceSync=no\n", "");
    let data = server.data_directory().display().to_string();
    let client = Client::connect(&server.address().parse()?, ClientOptions::default()).await?;
    for path in ["/app".to_owned()].into_iter().chain((0..ZNODES).map(path)) {
        client.create(&path, None, Acl::open(), CreateMode::Persistent).await?;
    }
    println!("Values of 100 bytes in {ZNODES} znodes; median and range of {ROUNDS} rounds");
    for range in [0..writes / 4, writes / 4..writes] {
        let total = range.end;
        let last = write(&client, range).await?;
        let earlier = Zxid(last.0 - total as i64 / 2).to_string();
        for (name, arguments) in [
            ("history of one znode", &["history", &data, "/app/7"][..]),
            ("history of one znode, --diff", &["history", "--diff", &data, "/app/7"]),
            ("history of all znodes", &["history", &data, "/"]),
            ("backup --to", &["backup", &data, "backup", "--to", &earlier]),
        ] {
            let runs = (0..ROUNDS).map(|_| measure(arguments)).collect::<Result<Vec<Run>>>()?;
            let seconds = Spread::of(runs.iter().map(|run| run.seconds));
            let peak_mib = runs.iter().map(|run| run.peak_mib).max().unwrap_or_default();
            println!("{total:>9} writes  {name:<30} {seconds:.2} s, at most {peak_mib} MiB");
        }
    }
    Ok(())
}

fn path(number: usize) -> String {
    format!("/app/{}", number % ZNODES)
}

/// Returns the zxid of the last write.
async fn write(client: &Client, numbers: std::ops::Range<usize>) -> Result<Zxid> {
    let mut last = Zxid::ZERO;
    for first in numbers.clone().step_by(WINDOW) {
        let set = |number| {
            client.set_data(&path(number), Some(Bytes::from(format!("{number:0100}"))), None)
        };
        for reply in (first..numbers.end.min(first + WINDOW)).map(set).collect::<Vec<_>>() {
            last = reply.await?.mzxid;
        }
    }
    Ok(last)
}

struct Run {
    seconds: f64,
    peak_mib: i64,
}

/// Runs `znoded` in an empty directory.
#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn measure(arguments: &[&str]) -> Result<Run> {
    let directory = Directory::new();
    let mut command = Command::new(binary("znoded"));
    command.args(arguments).current_dir(&directory).stdout(Stdio::null());
    let start = Instant::now();
    let pid = command.spawn()?.id();
    let mut status = -1;
    // SAFETY: zeros are a valid `rusage`, and the pointers are valid during the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::wait4(pid as i32, &mut status, 0, &mut usage);
        usage
    };
    ensure!(status == 0, "znoded {arguments:?} failed");
    Ok(Run { seconds: start.elapsed().as_secs_f64(), peak_mib: usage.ru_maxrss >> 10 })
}
