//! One run of a script, with all the processes that it starts.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use znodefs_tests::process::die_with_this_thread;
use znodefs_tests::{Shell, wait_for};

pub const LIMIT: Duration = Duration::from_secs(90);

/// A script in a process group of its own.
pub struct Run {
    script: String,
    /// Stays unreaped until the run is over, so that its PID is safe to signal.
    shell: Child,
    output: Arc<Mutex<String>>,
    /// Ends when the last process has closed its output.
    reader: JoinHandle<()>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// `None` after a signal.
    pub code: Option<i32>,
    pub output: String,
}

impl Run {
    pub fn start(shell: &Shell, script: &str) -> Run {
        let (reading, writing) = std::io::pipe().unwrap();
        let mut command = Command::new("bash");
        shell.prepare(&mut command).arg("-c").arg(script).process_group(0);
        command.stdin(Stdio::null()).stdout(writing.try_clone().unwrap()).stderr(writing);
        die_with_this_thread(&mut command);

        let output = Arc::new(Mutex::new(String::new()));
        let collected = output.clone();
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(reading).lines().map_while(Result::ok) {
                collected.lock().unwrap().push_str(&(line + "\n"));
            }
        });
        Run { script: script.into(), shell: command.spawn().unwrap(), output, reader }
    }

    pub fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    pub fn is_over(&self) -> bool {
        self.reader.is_finished()
    }

    #[track_caller]
    pub fn wait_for(&self, text: &str) {
        self.wait_until(text, || self.output().contains(text));
    }

    #[track_caller]
    pub fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let held = wait_for(LIMIT, || {
            let was_over = self.is_over();
            let holds = condition();
            (holds || was_over).then_some(holds)
        });
        assert_eq!(held, Some(true), "{what:?}:\n{}\nprinted:\n{}", self.script, self.output());
    }

    /// Kills only the shell. Its commands keep running.
    pub fn kill_shell(&self) {
        let _ = kill(self.pid(), Signal::SIGKILL);
    }

    pub fn kill_all(&self) {
        let _ = killpg(self.pid(), Signal::SIGKILL);
    }

    /// Waits for all its processes.
    #[track_caller]
    pub fn finish(mut self) -> Outcome {
        self.wait_until("the end", || self.is_over());
        Outcome { code: self.shell.wait().unwrap().code(), output: self.output() }
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.shell.id().cast_signed())
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if !self.is_over() {
            self.kill_all();
        }
        let _ = self.shell.wait();
    }
}
