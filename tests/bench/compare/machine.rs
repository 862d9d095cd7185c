//! Describes the machine and the versions, without which the numbers mean little.

use std::fs;
use std::process::Command;

/// Returns a sentence each for the machine and the versions.
pub fn description() -> Vec<String> {
    let processor = field("/proc/cpuinfo", "model name");
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse::<u64>();
    let memory_gib = memory.unwrap_or_default() >> 20;
    vec![
        format!(
            "{processor}, {cores} cores, {memory_gib} GiB of memory, Linux {}; servers and clients share it",
            output("uname", &["-r"])
        ),
        format!("{}; {}", output("java", &["--version"]), output("rustc", &["--version"])),
    ]
}

/// Returns today's date.
pub fn date() -> String {
    output("date", &["+%Y-%m-%d"])
}

/// Returns the first line of a program's output.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    text.unwrap_or_default().lines().next().unwrap_or_default().to_string()
}

fn field(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    line.split_once(':').map_or("unknown", |(_, value)| value.trim()).to_string()
}
