//! Measures the disk without any server: three processes that each append to a file and sync it, as
//! three replicas do. Some virtual disks stall under many syncs, and then decide the 99th
//! percentiles of the writes. Round trips on loopback are the other thing that a request waits for.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};

use crate::compare::now;

/// The first argument with which this program runs [`run_loop`].
pub const ARGUMENT: &str = "sync-loop";

const PROCESSES: usize = 3;

/// The appends of one sync in [`large_appends`]: half of the writes that the clients have in flight.
const LARGE_PER_SYNC: usize = 6;

/// The times of an append with its sync in one round, in milliseconds.
pub struct SyncTimes {
    pub median: f64,
    pub percentile_99: f64,
    pub percentile_99_9: f64,
    pub mean: f64,
    /// The mean time of a round trip between two threads.
    pub round_trip: f64,
}

/// Runs the loops at the same time.
pub fn measure(duration: Duration) -> Result<SyncTimes> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args([ARGUMENT, &duration.as_secs().to_string()]).stdout(Stdio::piped());
    let loops = (0..PROCESSES).map(|_| command.spawn()).collect::<Result<Vec<_>, _>>()?;

    let mut times: Vec<f64> = Vec::new();
    for child in loops {
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "the loop of fdatasync failed: {}", output.status);
        for line in String::from_utf8(output.stdout)?.lines() {
            times.push(line.parse()?);
        }
    }

    times.sort_by(f64::total_cmp);
    let at = |per_mille: usize| times[times.len() * per_mille / 1000];
    Ok(SyncTimes {
        median: at(500),
        percentile_99: at(990),
        percentile_99_9: at(999),
        mean: times.iter().sum::<f64>() / times.len() as f64,
        round_trip: round_trip_ms()?,
    })
}

/// Returns how many times a second three threads can each append `value` and sync it. They allocate
/// their files first and evict what is durable, as the log does.
pub fn large_appends(value: &[u8], duration: Duration) -> Result<f64> {
    let start = now();
    let append = || -> Result<usize> {
        let (mut file, mut count) = (tempfile::tempfile()?, 0);
        fallocate(&file, FallocateFlags::empty(), 0, 1 << 30)?;
        while now() < start + duration {
            for _ in 0..LARGE_PER_SYNC {
                file.write_all(value)?;
            }
            file.sync_data()?;
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            count += LARGE_PER_SYNC;
        }
        Ok(count)
    };
    let count = std::thread::scope(|scope| {
        let threads = [(); PROCESSES].map(|()| scope.spawn(append));
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum::<Result<usize>>()
    })?;
    Ok(count as f64 / PROCESSES as f64 / start.elapsed().as_secs_f64())
}

fn round_trip_ms() -> Result<f64> {
    const ROUND_TRIPS: u32 = 5000;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    // It ends when the client is dropped.
    std::thread::spawn(move || std::io::copy(&mut &server, &mut &server));

    let (start, mut message) = (now(), [0; 100]);
    for _ in 0..ROUND_TRIPS {
        client.write_all(&message)?;
        client.read_exact(&mut message)?;
    }
    Ok(start.elapsed().as_secs_f64() * 1e3 / f64::from(ROUND_TRIPS))
}

/// Appends and syncs for some seconds, and then prints each time in milliseconds.
pub fn run_loop(seconds: &str) -> Result<()> {
    let end = now() + Duration::from_secs(seconds.parse()?);
    let mut file = tempfile::tempfile()?;
    let mut times = Vec::new();
    while times.is_empty() || now() < end {
        let start = now();
        file.write_all(&[b'x'; 100])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }

    let mut output = std::io::stdout().lock();
    for time in times {
        writeln!(output, "{}", time.as_secs_f64() * 1e3)?;
    }
    Ok(())
}
