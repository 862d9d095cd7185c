//! The longest pause that a program sees while its mount is taken over.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use znodefs_tests::deadline::pause;
use znodefs_tests::{Mount, Server, Spread, WireClient, Znoded};

use crate::mount::{now, workloads};

/// How long a successor gets for the work that follows its start.
const AFTERMATH: Duration = Duration::from_secs(1);

pub fn measure(programs: &[PathBuf], rounds: usize) -> Result<()> {
    println!(
        "\nThe longest call during a take-over in ms: median and maximum of {rounds} rounds.\n"
    );
    for files in [1000, 100_000] {
        let server = Znoded::start();
        let source = server.address();
        workloads::create_searched(&mut WireClient::connect(&source), "/held", files);
        let start = |program| (Mount::by_program(program, &[&source]), Vec::new());
        let mut mounts: Vec<_> = programs.iter().map(PathBuf::as_path).map(start).collect();
        for _ in 0..rounds {
            for (program, (mount, pauses)) in programs.iter().zip(&mut mounts) {
                let file = mount.join("file");
                std::fs::write(&file, "value")?;
                // A successor makes the kernel look names up again.
                mount.shell().time_limit(Duration::from_secs(600)).sh("du --summarize held").ok();
                pauses.push(longest_call(&file, || {
                    mount.take_over_by(program, &[&source]);
                    pause(AFTERMATH);
                })?);
            }
        }
        for (program, (_, pauses)) in programs.iter().zip(&mounts) {
            let Spread { median, most, .. } =
                Spread::of(pauses.iter().map(|pause| pause.as_secs_f64() * 1e3));
            let row = format!("{files} inodes");
            println!("{row:<32}{median:>9.1}{most:>9.1}  {}", program.display());
        }
    }
    Ok(())
}

/// Reads a file again and again during `work`.
pub fn longest_call(file: &Path, work: impl FnOnce()) -> Result<Duration> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            while !is_over.load(Ordering::Relaxed) {
                let start = now();
                std::fs::read(file)?;
                longest = longest.max(start.elapsed());
                pause(Duration::from_millis(1));
            }
            Ok(longest)
        });
        let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        worked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        reader.join().expect("the reader does not panic")
    })
}
