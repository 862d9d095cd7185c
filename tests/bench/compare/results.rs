//! The measured values, and the reports made of them: a table, a CSV file, plots and the page of
//! the guide.

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use znodefs_tests::Spread;
use znodefs_tests::binaries::source_directory;

use crate::compare::bare_syncs::SyncTimes;
use crate::compare::failures::Timeline;
use crate::compare::system::System;
use crate::compare::{Settings, machine, plots};

/// The page of the guide, and the lines around each table in it.
const PAGE: &str = "docs/performance.md";
const MAIN_TABLE: [&str; 2] =
    ["<!-- results: scripts/bench compare --update-docs -->", "<!-- end of results -->"];
const SHAPES_TABLE: [&str; 2] = [
    "<!-- shapes: scripts/bench compare --only shapes --update-docs -->",
    "<!-- end of shapes -->",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    PerSecond,
    Microseconds,
    Milliseconds,
    Seconds,
    Mebibytes,
    Count,
}

struct Sample {
    system: usize,
    round: usize,
    measurement: String,
    unit: Unit,
    value: f64,
}

/// The values of all rounds.
#[derive(Default)]
pub struct Results {
    pub systems: Vec<String>,
    samples: Vec<Sample>,
    round: usize,
    /// The requests per second of the load generator, by the percentage of reads.
    generator: Vec<(u64, f64)>,
    bare_syncs: Vec<SyncTimes>,
    /// The appends of 900 kB per second that the disk alone allows, by round.
    large_appends: Vec<f64>,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Unit::PerSecond => "per second",
            Unit::Microseconds => "µs",
            Unit::Milliseconds => "ms",
            Unit::Seconds => "s",
            Unit::Mebibytes => "MiB",
            Unit::Count => "count",
        }
    }
}

/// Formats a number with three significant digits.
fn number(value: f64) -> String {
    if !value.is_finite() {
        return "–".into();
    }
    let digits = value.abs().max(1e-9).log10().floor() as i32 + 1;
    if digits < 3 {
        return format!("{value:.*}", (3 - digits).min(3) as usize);
    }
    let unit = 10_f64.powi(digits - 3);
    let plain = format!("{:.0}", (value / unit).round() * unit);
    let mut text = String::new();
    for (index, digit) in plain.chars().enumerate() {
        if index > 0 && (plain.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn throughput_name(reads: u64) -> String {
    format!("requests with {reads} % reads")
}

fn cpu_time_name(shape: &str) -> String {
    format!("CPU time of the servers for each: {shape}")
}

impl Results {
    pub fn add_system(&mut self, system: &System) {
        self.systems.push(system.name.clone());
    }

    /// Begins the samples that are compared with each other.
    pub fn begin_round(&mut self) {
        self.round += 1;
    }

    pub fn set_generator_limit(&mut self, reads: u64, rate: f64) {
        self.generator.push((reads, rate));
    }

    pub fn add_bare_syncs(&mut self, times: SyncTimes) {
        self.bare_syncs.push(times);
    }

    pub fn add_large_appends(&mut self, rate: f64) {
        self.large_appends.push(rate);
    }

    pub fn add(&mut self, system: &System, measurement: &str, unit: Unit, value: f64) {
        let measurement = measurement.to_string();
        self.samples.push(Sample {
            system: system.index,
            round: self.round,
            measurement,
            unit,
            value,
        });
    }

    pub fn add_throughput(&mut self, system: &System, reads: u64, rate: f64) {
        self.add(system, &throughput_name(reads), Unit::PerSecond, rate);
    }

    pub fn add_shape(&mut self, system: &System, shape: &str, rate: f64, cpu_us: f64) {
        self.add(system, shape, Unit::PerSecond, rate);
        self.add(system, &cpu_time_name(shape), Unit::Microseconds, cpu_us);
    }

    fn spread(&self, system: usize, measurement: &str) -> Option<Spread> {
        self.spread_of(|sample| sample.system == system && sample.measurement == measurement)
    }

    fn spread_of(&self, is_wanted: impl Fn(&&Sample) -> bool) -> Option<Spread> {
        let mut values = self.samples.iter().filter(is_wanted).map(|it| it.value).peekable();
        values.peek().is_some().then(|| Spread::of(values))
    }

    /// Formats by how much the first system is better than another one: the median of the ratios
    /// within each round, which cancel the machine's drift, and its confidence interval.
    fn factor(&self, other: usize, measurement: &str, unit: Unit) -> String {
        let ratio = |round| {
            let [own, other] = [0, other].map(|system| {
                self.spread_of(|it| {
                    (it.system, it.round, &*it.measurement) == (system, round, measurement)
                })
            });
            let ratio = own?.median / other?.median;
            let ratio = if unit == Unit::PerSecond { ratio } else { ratio.recip() };
            ratio.is_finite().then_some(ratio)
        };
        let ratios: Vec<f64> = (1..=self.round).filter_map(ratio).collect();
        match Spread::of_median(ratios.iter().copied()) {
            _ if unit == Unit::Count || ratios.is_empty() => "–".into(),
            Some(Spread { least, median, most }) => format!("{median:.2}× ({least:.2}–{most:.2})"),
            None => format!("{:.2}×", Spread::of(ratios).median),
        }
    }

    fn median(&self, system: usize, measurement: &str) -> f64 {
        self.spread(system, measurement).map_or(f64::NAN, |spread| spread.median)
    }

    /// Formats the median, with the range if the values differ.
    fn cell(&self, system: usize, measurement: &str) -> String {
        match self.spread(system, measurement) {
            Some(Spread { least, median, most }) if least < most => {
                format!("{} ({}–{})", number(median), number(least), number(most))
            }
            _ => number(self.median(system, measurement)),
        }
    }

    /// Returns the median throughput of a system by the percentage of reads.
    pub fn throughputs(&self, system: usize, reads: &[u64]) -> Vec<(u64, f64)> {
        reads.iter().map(|&reads| (reads, self.median(system, &throughput_name(reads)))).collect()
    }

    /// Returns the medians and ranges as a table in Markdown.
    pub fn table(&self) -> String {
        let mut text = format!("| median (range) | unit | {} |", self.systems.join(" | "));
        let _ = writeln!(text, " `znoded` is better by (95 % interval) |");
        let _ = writeln!(text, "|---|---|{}---:|", "---:|".repeat(self.systems.len()));
        let mut seen: Vec<&str> = Vec::new();
        for Sample { measurement, unit, .. } in &self.samples {
            if seen.contains(&measurement.as_str()) {
                continue;
            }
            seen.push(measurement);
            let factors: Vec<String> = (1..self.systems.len())
                .map(|other| self.factor(other, measurement, *unit))
                .collect();
            let values: Vec<String> = (0..self.systems.len())
                .map(|system| match unit {
                    Unit::Count => self.median(system, measurement).to_string(),
                    _ => self.cell(system, measurement),
                })
                .collect();
            let _ = writeln!(
                text,
                "| {measurement} | {} | {} | {} |",
                unit.name(),
                values.join(" | "),
                factors.join(", ")
            );
        }
        text
    }

    /// Returns a table in Markdown with a row for each shape. Its cells list the systems in order.
    fn shapes_table(&self) -> String {
        let (all, others) = (self.systems.join("; "), self.systems[1..].join("; "));
        let mut text = format!(
            "| shape | times {others} (95 % interval) | per second: {all} | \
             the servers' CPU time for each, µs |\n|---|---:|---:|---:|\n"
        );
        let medians = |measurement: &str| {
            let median = |system| number(self.median(system, measurement));
            Vec::from_iter((0..self.systems.len()).map(median)).join("; ")
        };
        let is_row = |sample: &&Sample| {
            (sample.system, sample.round, sample.unit) == (0, self.round, Unit::PerSecond)
        };
        for Sample { measurement: shape, unit, .. } in self.samples.iter().filter(is_row) {
            let factors = (1..self.systems.len()).map(|other| self.factor(other, shape, *unit));
            let factors = Vec::from_iter(factors).join("; ");
            let (rates, times) = (medians(shape), medians(&cpu_time_name(shape)));
            let _ = writeln!(text, "| {shape} | {factors} | {rates} | {times} |");
        }
        text
    }

    /// Returns the sentence that puts the disk's own times beside those of the writes.
    fn bare_syncs(&self) -> String {
        let spread = |time: fn(&SyncTimes) -> f64| Spread::of(self.bare_syncs.iter().map(time));
        format!(
            "Beside the times of `setData`: after each round, three processes appended 100 bytes \
             in a bare loop with `fdatasync`.\nThat took {:.2} ms at the median, {:.2} ms at the \
             99th percentile, and {:.2} ms at the 99.9th.\n",
            spread(|it| it.median),
            spread(|it| it.percentile_99),
            spread(|it| it.percentile_99_9),
        )
    }

    /// Returns the sentence with the rates that the disk and loopback allow.
    fn limits(&self) -> String {
        let median =
            |time: fn(&SyncTimes) -> f64| Spread::of(self.bare_syncs.iter().map(time)).median;
        let (sync, round_trip) = (median(|it| it.mean), median(|it| it.round_trip));
        // A write through a follower takes three round trips. A handover adds a listing, and its
        // release finds the disk busy with the last holder's next request.
        let handovers = 1e3 / (2.0 * sync + 4.0 * round_trip);
        // Three clients, each with a TCP handshake, two such writes and a read.
        let sessions = 3e3 / (2.0 * sync + 8.0 * round_trip);
        format!(
            "In a bare loop after each round, a sync of three processes took {sync:.3} ms, and a \
             round trip {round_trip:.3} ms.\nA handover needs 2 syncs and 4 round trips, and a \
             session 2 and 8. That allows {} handovers and {} sessions per second.\nThree bare \
             logs each took {} appends of 900 kB per second.\n",
            number(handovers),
            number(sessions),
            number(Spread::of(self.large_appends.iter().copied()).median),
        )
    }

    fn csv(&self) -> String {
        let mut text = String::from("system,measurement,unit,value,round\n");
        for Sample { system, round, measurement, unit, value } in &self.samples {
            let (system, unit) = (&self.systems[*system], unit.name());
            let _ = writeln!(text, "{system},\"{measurement}\",{unit},{value},{round}");
        }
        text
    }

    fn conditions(&self, settings: &Settings) -> String {
        let mut text = String::new();
        for line in machine::description() {
            let _ = writeln!(text, "- {line}");
        }
        if settings.sync_delay_ms > 0 {
            let _ = writeln!(
                text,
                "- each sync of a server takes {} ms longer",
                settings.sync_delay_ms
            );
        }
        let transport = if settings.has_tls { "TLS with certificates" } else { "no TLS" };
        let _ = writeln!(text, "- clients and servers use {transport}");
        let limits: Vec<String> = self
            .generator
            .iter()
            .map(|(reads, rate)| {
                format!("{} requests per second with {reads} % reads", number(*rate))
            })
            .collect();
        if !limits.is_empty() {
            let _ = writeln!(
                text,
                "- the load generator alone, with a server that does nothing: {}",
                limits.join(", ")
            );
        }
        let _ = writeln!(
            text,
            "- {} rounds of {:.0} s for each throughput, the systems in random order; `snapCount` is {}",
            settings.rounds,
            settings.duration.as_secs_f64(),
            settings.snap_count
        );
        text
    }

    /// Prints the results, writes them to `target/bench` and, if wanted, to the guide.
    pub fn report(
        &self,
        settings: &Settings,
        timelines: &[Timeline],
        update_docs: bool,
    ) -> Result<()> {
        let directory = output_directory(settings)?;
        let text = format!(
            "Measured on {}:\n\n{}\n{}\n{}",
            machine::date(),
            self.conditions(settings),
            self.table(),
            self.bare_syncs()
        );
        println!("{text}");
        fs::write(directory.join("compare.csv"), self.csv())?;
        fs::write(directory.join("compare.md"), &text)?;
        let draw = |directory: PathBuf| -> Result<()> {
            plots::throughput(&directory.join("throughput.svg"), self, &settings.reads)?;
            plots::failures(&directory.join("failures.svg"), timelines)
        };
        draw(directory.clone())?;
        println!(
            "written: compare.md, compare.csv, throughput.svg and failures.svg in {}",
            directory.display()
        );
        if update_docs {
            draw(source_directory().join("docs/images"))?;
            update_page(MAIN_TABLE, &text)?;
        }
        Ok(())
    }

    /// Like [`report`](Self::report), for the results of the shapes.
    pub fn report_shapes(&self, settings: &Settings, update_docs: bool) -> Result<()> {
        let text = format!(
            "Measured on {}, in a tree of {} znodes:\n\n{}\n{}\n{}",
            machine::date(),
            number(settings.znodes as f64),
            self.conditions(settings),
            self.shapes_table(),
            self.limits()
        );
        println!("{text}");
        let directory = output_directory(settings)?;
        fs::write(directory.join("shapes.csv"), self.csv())?;
        fs::write(directory.join("shapes.md"), &text)?;
        println!("written: shapes.md and shapes.csv in {}", directory.display());
        if update_docs {
            update_page(SHAPES_TABLE, &text)?;
        }
        Ok(())
    }
}

fn output_directory(settings: &Settings) -> Result<PathBuf> {
    let mut directory =
        source_directory().join(if settings.has_tls { "target/bench/tls" } else { "target/bench" });
    if settings.sync_delay_ms > 0 {
        directory.push(format!("delay-{}ms", settings.sync_delay_ms));
    }
    fs::create_dir_all(&directory)?;
    Ok(directory)
}

fn update_page([start, end]: [&str; 2], results: &str) -> Result<()> {
    let path = source_directory().join(PAGE);
    let page = fs::read_to_string(&path)?;
    let (before, rest) =
        page.split_once(start).with_context(|| format!("no '{start}' in {PAGE}"))?;
    let (_, after) = rest.split_once(end).with_context(|| format!("no '{end}' in {PAGE}"))?;
    fs::write(&path, format!("{before}{start}\n\n{results}\n{end}{after}"))?;
    println!("updated: {PAGE}");
    Ok(())
}
