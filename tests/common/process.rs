//! Processes under test. Their output goes to a file, and they are killed when their guard is
//! dropped or the test's thread ends.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::deadline::{pause, wait_for};

/// How many bytes at the end of the output a failed test shows.
const LOG_TAIL_SHOWN: usize = 8192;

const LOG_LIMIT: Duration = Duration::from_secs(30);

/// How long to wait until the threads of a process have stopped.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// Returns whether a thread of a process is neither stopped nor dead.
fn has_running_thread(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let states = threads.flatten().filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        // The state follows the name, which may contain parentheses.
        stat.rsplit_once(") ")?.1.chars().next()
    });
    !states.into_iter().all(|state| "TtZX".contains(state))
}

fn threads_of(pid: u32) -> impl Iterator<Item = PathBuf> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().map(|thread| thread.path())
}

fn status_of(thread: impl AsRef<Path>, key: &str) -> Option<u64> {
    let status = text_of(&thread.as_ref().join("status"));
    status.lines().find_map(|line| line.strip_prefix(key))?.trim().parse().ok()
}

fn context_switches(thread: &Path) -> Option<u64> {
    status_of(thread, "voluntary_ctxt_switches:")
}

fn text_of(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// Returns the finished lines of a file that is still being written. A reader can see a part of a
/// single write(2), because the file grows page by page.
pub fn finished_lines(file: &Path) -> String {
    let mut text = text_of(file);
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    text
}

/// A running process with its output file.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
    log: PathBuf,
    has_ended: bool,
}

impl Process {
    /// Starts a command, and appends its output to `log`.
    ///
    /// The kernel kills the process when the calling thread ends.
    pub fn spawn(command: &mut Command, log: &Path) -> Process {
        let name = command.get_program().to_string_lossy().into_owned();
        let output = File::options().create(true).append(true).open(log).expect("a log file");
        let errors = output.try_clone().expect("a second descriptor of the log file");
        die_with_this_thread(command);
        let started = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        let child = started.unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Process { child, name, log: log.to_path_buf(), has_ended: false }
    }

    /// Returns the PID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the processor time that it has used.
    pub fn cpu_time(&self) -> std::io::Result<Duration> {
        Ok(nix::time::clock_getcpuclockid(Pid::from_raw(self.pid() as i32))?.now()?.into())
    }

    /// Returns how often its threads have waited for something.
    pub fn context_switches(&self) -> u64 {
        threads_of(self.pid()).filter_map(|thread| context_switches(&thread)).sum()
    }

    /// Returns the directories in `/proc` of its threads and those of its children.
    pub fn threads_with_children(&self) -> Vec<PathBuf> {
        let is_child =
            |pid: &u32| status_of(format!("/proc/{pid}"), "PPid:") == Some(self.pid().into());
        let all = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let children = all.filter_map(|it| it.file_name().to_str()?.parse().ok()).filter(is_child);
        children.chain([self.pid()]).flat_map(threads_of).collect()
    }

    /// Returns how often these threads wait for something per second, over at least `period`.
    #[allow(clippy::disallowed_methods, reason = "a rate in real time")]
    pub fn wakeups_per_second(&self, period: Duration) -> f64 {
        let count = || {
            let threads = self.threads_with_children().into_iter();
            threads.filter_map(|thread| context_switches(&thread).map(|count| (thread, count)))
        };
        let start = Instant::now();
        let before: HashMap<_, _> = count().collect();
        pause(period);
        let new =
            count().map(|(thread, count)| count.saturating_sub(*before.get(&thread).unwrap_or(&0)));
        new.sum::<u64>() as f64 / start.elapsed().as_secs_f64()
    }

    /// Returns the finished lines of the output, or all of it once the process is known to have ended.
    pub fn log_text(&self) -> String {
        if self.has_ended { text_of(&self.log) } else { finished_lines(&self.log) }
    }

    /// Waits until the output contains this text, and returns all of it. Programs write their logs
    /// from another thread, so a line can follow the reply that it explains.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) -> String {
        let log = wait_for(LOG_LIMIT, || Some(self.log_text()).filter(|log| log.contains(text)));
        let Some(log) = log else { panic!("'{text}' is not logged: {}", self.log_text()) };
        log
    }

    /// Returns whether the output ends with this text, which may be a part of a line.
    pub fn log_ends_with(&self, text: &str) -> bool {
        text_of(&self.log).ends_with(text)
    }

    /// Returns the exit status, or `None` while the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().expect("the state of a child");
        self.has_ended = status.is_some();
        status
    }

    /// Waits for the process to exit, for at most `limit`.
    pub fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        wait_for(limit, || self.exit_status())
    }

    /// Sends a signal, like [`send_signal`].
    pub fn signal(&self, signal: Signal) {
        // The process may already have exited.
        let _ = send_signal(Pid::from_raw(self.pid() as i32), signal);
    }

    /// Returns whether it is stopped by a signal, or dead.
    pub fn is_suspended(&self) -> bool {
        !has_running_thread(self.pid())
    }

    /// Kills the process with SIGKILL and waits for it.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        self.has_ended = self.child.wait().is_ok();
    }

    /// Stops the process with SIGTERM and waits for it.
    ///
    /// # Panics
    ///
    /// If it is still running after `limit`.
    pub fn terminate(&mut self, limit: Duration) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        match self.wait(limit) {
            Some(status) => status,
            None => panic!("{} did not end within {limit:?} of SIGTERM", self.name),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let ended = self.exit_status();
        self.kill();
        if std::thread::panicking() {
            let log = self.log_text();
            if ended.and_then(|status| status.code()).is_some_and(|code| code != 0) {
                crate::restarts::client_finished(&log);
            }
            let mut start = log.len().saturating_sub(LOG_TAIL_SHOWN);
            while !log.is_char_boundary(start) {
                start += 1;
            }
            let state = ended.map_or("was running".to_string(), describe);
            eprintln!("--- {} ({state}) wrote:\n{}---", self.name, &log[start..]);
        }
    }
}

/// Sends a signal. After SIGSTOP, waits until no thread runs: a thread that is not stopped yet can
/// still answer a request.
pub fn send_signal(process: Pid, signal: Signal) -> nix::Result<()> {
    kill(process, signal)?;
    if signal == Signal::SIGSTOP {
        let pid = process.as_raw().cast_unsigned();
        // A thread in an uninterruptible system call stops later.
        let _ = wait_for(STOP_LIMIT, || (!has_running_thread(pid)).then_some(()));
    }
    Ok(())
}

fn describe(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("ended by signal {signal}"),
        None => format!("exited with {}", status.code().unwrap_or_default()),
    }
}

/// Makes the kernel kill the child when the calling thread ends.
pub fn die_with_this_thread(command: &mut Command) {
    // SAFETY: only prctl, which is async-signal-safe, is called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            Ok(())
        });
    }
}

/// Fills a pipe without a reader, so that the next write blocks.
pub fn fill(mut pipe: impl AsFd + Write) {
    let flags = fcntl(pipe.as_fd(), FcntlArg::F_GETFL).expect("the flags of a pipe");
    let flags = OFlag::from_bits_retain(flags);
    fcntl(pipe.as_fd(), FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK)).expect("a pipe");
    for length in [4096, 1] {
        while pipe.write(&vec![b'\n'; length]).is_ok() {}
    }
    // The child's descriptor shares this flag.
    fcntl(pipe.as_fd(), FcntlArg::F_SETFL(flags)).expect("the same");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Directory, wait_until};

    #[test]
    fn half_a_line_is_shown_only_after_the_end() {
        let directory = Directory::new();
        let log = directory.join("log");
        let script = r"printf 'one\ntw'; exec sleep 60";
        let mut process = Process::spawn(Command::new("sh").args(["-c", script]), &log);
        wait_until("it has written", Duration::from_secs(20), || process.log_ends_with("tw"));
        assert_eq!(process.log_text(), "one\n");
        process.kill();
        assert_eq!(process.log_text(), "one\ntw");
    }
}
