//! What one `du` over a large tree costs a mount, and how much of that remains after a while.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use znodefs_tests::deadline::{Deadline, pause};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::{Mount, Proxy, Server, WireClient, Znoded, wait_for};

use super::take_over::longest_call;
use crate::mount::{now, workloads};

const LIMIT: Duration = Duration::from_secs(1800);
const WRITES: usize = 1000;

/// The time without a request after which a mount counts as idle.
const QUIET: Duration = Duration::from_secs(5);

pub struct Options {
    znodes: Vec<usize>,
    /// The mount's `cache_time` in seconds. The default is 240.
    cache_time: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { znodes: vec![100_000, 1_000_000], cache_time: 24 }
    }
}

impl Options {
    /// Returns `None` if the flag is not one of the walk.
    pub fn set(&mut self, flag: &str) -> Option<()> {
        match flag.split_once('=')? {
            ("--znodes", list) => {
                self.znodes = list.split(',').map(|it| it.parse().ok()).collect::<Option<_>>()?
            }
            ("--cache-time", seconds) => self.cache_time = seconds.parse().ok()?,
            _ => return None,
        }
        Some(())
    }
}

pub fn measure(options: &Options) -> Result<()> {
    let cache_time = Duration::from_secs(options.cache_time);
    let later = cache_time * 5 / 2;
    println!("\nOne du, and the mount {later:?} later, with cache_time={cache_time:?}.\n");
    let columns =
        ["znodes", "du, s", "peak MiB", "MiB", "inodes", "packets", "requests", "pause ms"];
    println!("{}", columns.map(|it| format!("{it:>10}")).concat());
    for &znodes in [0].iter().chain(&options.znodes) {
        let row = walk(znodes, cache_time, later)?;
        println!("{znodes:>10}{}", row.map(|it| format!("{it:>10.1}")).concat());
    }
    println!(
        "\npackets: for {WRITES} writes of another client; requests: of a reconnection; pause: the \
         longest call during a take-over"
    );
    Ok(())
}

fn walk(znodes: usize, cache_time: Duration, later: Duration) -> Result<[f64; 7]> {
    let server = Znoded::configured("", "");
    let address = server.address();
    workloads::create_searched(&mut WireClient::connect(&address), "/tree", znodes);
    let proxy = Proxy::of(&address);
    let option = format!("cache_time={}", cache_time.as_secs());
    let mut mount = Mount::of(proxy.address(), &["-o", &option]);
    let session = status(&mount, "session")?;
    let start = now();
    mount.shell().time_limit(LIMIT).sh("du --summarize tree").ok();
    let took = start.elapsed();
    pause(if znodes == 0 { Duration::ZERO } else { later });
    let [peak, memory] = ["VmHWM:", "VmRSS:"].map(|name| mebibytes(&mut mount, name));
    let inodes = number(&status(&mount, "stats")?, "inodes ")?;
    let packets = packets_for_writes(&mount, &address, znodes)?;

    let before = requests(&mount)?;
    proxy.cut();
    let is_cut = || status(&mount, "state").ok().filter(|state| state != "connected\n");
    wait_for(LIMIT, is_cut).context("the mount does not notice the outage")?;
    proxy.mend();
    let reconnection = wait_until_idle(&mount)? - before;
    let file = mount.join("file");
    fs::write(&file, "value")?;
    let longest = longest_call(&file, || mount.take_over(&[proxy.address()]))?;
    ensure!(status(&mount, "session")? == session, "the session was lost");
    let pause_ms = longest.as_secs_f64() * 1e3;
    Ok([took.as_secs_f64(), peak?, memory?, inodes, packets, reconnection, pause_ms])
}

/// Returns the events that a mount gets while another client writes into a directory of the walk.
fn packets_for_writes(mount: &Mount, address: &str, znodes: usize) -> Result<f64> {
    let id = status(mount, "session")?.split_whitespace().nth(1).context("an ID")?.to_string();
    let events = || -> Result<f64> {
        let all = four_letter_word_to(address, "cons").context("the connections")?;
        let own = all.lines().find(|it| it.contains(&format!("sid={id},"))).context("the mount")?;
        Ok(number(own, "sent=")? - number(own, "recved=")?)
    };
    let mut client = WireClient::connect(address);
    let mut file = String::from("/tree");
    while let Some(first) = client.children(&file).first() {
        file = format!("{file}/{first}");
    }
    let before = events()?;
    (0..WRITES).filter(|_| znodes > 0).for_each(|_| client.set(&file, Some(b"x")));
    Ok(events()? - before)
}

/// Returns the number of requests once the mount is connected and sends none.
fn wait_until_idle(mount: &Mount) -> Result<f64> {
    let deadline = Deadline::after(LIMIT);
    let is_connected = || status(mount, "state").ok().filter(|state| state == "connected\n");
    loop {
        wait_for(deadline.remaining(), is_connected).context("the mount does not reconnect")?;
        let before = requests(mount)?;
        pause(QUIET);
        if requests(mount)? == before {
            return Ok(before);
        }
        ensure!(!deadline.has_passed(), "the mount does not become idle");
    }
}

fn status(mount: &Mount, file: &str) -> Result<String> {
    Ok(fs::read_to_string(mount.join("@status").join(file))?)
}

fn requests(mount: &Mount) -> Result<f64> {
    number(&status(mount, "stats")?, "requests_sent ")
}

fn mebibytes(mount: &mut Mount, name: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{}/status", mount.process().pid()))?;
    Ok(number(&text, name)? / 1024.0)
}

/// Returns the number after a name.
fn number(text: &str, name: &str) -> Result<f64> {
    let (_, rest) = text.split_once(name).with_context(|| format!("no {name:?} in {text:?}"))?;
    Ok(rest.trim_start().split(|it: char| !it.is_ascii_digit()).next().unwrap_or("").parse()?)
}
