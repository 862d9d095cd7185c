//! Reports the samples of system calls and commands.

use std::fmt::Write;
use std::path::Path;

use anyhow::Result;
use znodefs_tests::Spread;

use crate::mount::workloads::{Sizes, WORKLOADS};
use crate::mount::{Place, Sample, Subject, chart};

/// Prints the tables, and writes the samples and the chart to `target/bench`.
pub fn write(subjects: &[Subject], sizes: &Sizes) -> Result<()> {
    print!("{}{}", table(subjects, sizes), ratios(subjects));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/bench");
    std::fs::create_dir_all(&directory)?;
    let directory = directory.canonicalize()?;
    std::fs::write(directory.join("mount.csv"), csv(subjects))?;
    chart::draw(&directory.join("mount.svg"), subjects)?;
    println!("\nall samples: {0}/mount.csv, chart: {0}/mount.svg", directory.display());
    Ok(())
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
