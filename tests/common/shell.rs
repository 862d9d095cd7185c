//! Runs shell commands and keeps their output and exit code.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::deadline::wait_for;
use crate::process::die_with_this_thread;

/// The default timeout of commands.
const TIME_LIMIT_DEFAULT: Duration = Duration::from_secs(60);

/// The user and group of programs that do not run as root: `nobody`.
pub const SERVICE_USER: u32 = 65534;

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Ran {
    /// The command line for messages.
    pub command: String,
    /// The exit code, or 128 + N for signal N.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The commands of a script that have failed outside of a condition.
    pub failed: Vec<String>,
    /// The length of standard error at the first of them. A later error cannot excuse it.
    first_failure: usize,
}

impl Ran {
    /// Returns standard output of a successful command, or of a script in which none has failed. A
    /// script marks an expected failure with `||`, `&&` or `if`.
    #[track_caller]
    pub fn ok(self) -> String {
        crate::restarts::require_known_outcome(&self.stderr[..self.first_failure]);
        assert!(self.code == 0 && self.failed.is_empty(), "{self:#?}");
        self.stdout
    }

    /// Returns standard error of a failed command, which must contain `message`.
    #[track_caller]
    pub fn fails(self, message: &str) -> String {
        assert_ne!(self.code, 0, "{self:#?}");
        let has_message = self.stderr.contains(message)
            || has_uutils() && reworded(&self.stderr).contains(&reworded(message));
        assert!(has_message, "expected '{message}' in {self:#?}");
        self.stderr
    }

    /// Checks that the command failed with `code`, and that its last line contains all `parts`.
    #[track_caller]
    pub fn ends_saying(&self, code: i32, parts: &[&str]) -> String {
        assert_eq!(self.code, code, "{self:#?}");
        let last = self.stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
        for part in parts {
            assert!(last.contains(part), "'{part}' is not in the last line of {self:#?}");
        }
        assert!(!self.stderr.contains("panicked"), "{self:#?}");
        last.to_string()
    }

    /// Like [`Ran::ends_saying`], and checks that there is no other output.
    #[track_caller]
    pub fn says_only(&self, code: i32, parts: &[&str]) {
        let last = self.ends_saying(code, parts);
        assert_eq!(self.stderr.trim(), last.trim(), "one clear line");
    }

    /// Tells a round with restarts what may excuse a failure of the test.
    fn reported(self) -> Ran {
        crate::restarts::client_finished(&format!(
            "{}{}",
            self.stdout,
            &self.stderr[..self.first_failure]
        ));
        self
    }

    /// Returns standard output and standard error.
    pub fn output(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Runs commands with a working directory, environment and timeout.
#[derive(Clone, Debug)]
pub struct Shell {
    directory: PathBuf,
    variables: BTreeMap<String, String>,
    time_limit: Duration,
    user: Option<u32>,
}

impl Shell {
    /// Creates a shell with the working directory `directory`.
    pub fn new(directory: &Path) -> Shell {
        let variables = [("LC_ALL", "C.UTF-8"), ("TERM", "xterm")];
        Shell {
            directory: directory.to_path_buf(),
            variables: variables.map(|(name, value)| (name.into(), value.into())).into(),
            time_limit: TIME_LIMIT_DEFAULT,
            user: None,
        }
    }

    /// Sets an environment variable.
    pub fn variable(mut self, name: &str, value: impl ToString) -> Shell {
        self.variables.insert(name.to_string(), value.to_string());
        self
    }

    /// Sets the timeout of commands.
    pub fn time_limit(mut self, limit: Duration) -> Shell {
        self.time_limit = limit;
        self
    }

    /// Sets the ID of the user and the group.
    pub fn user(mut self, id: u32) -> Shell {
        self.user = Some(id);
        self
    }

    /// Gives a command the working directory, environment and user.
    pub fn prepare<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        if let Some(id) = self.user {
            command.uid(id).gid(id);
        }
        command.current_dir(&self.directory).envs(&self.variables)
    }

    /// Runs a bash script.
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        // bash replaces itself with a single command, unless it has a trap. A script that reads `$?`
        // judges its commands itself.
        if !script.contains([';', '\n']) || script.contains("$?") {
            return self.run(Command::new("bash").arg("-c").arg(script));
        }
        let mut failures = tempfile::NamedTempFile::new().expect("a temporary file");
        let for_all_users = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        failures.as_file().set_permissions(for_all_users).expect("an own file");
        let trap = format!(
            "set -E; trap 'read -r _ _errors < /proc/self/fdinfo/2; \
             echo \"$_errors ${{BASH_COMMAND%%[[:cntrl:]]*}}\" >> {}' ERR; ",
            failures.path().display()
        );
        let mut ran = self.execute(Command::new("bash").arg("-c").arg(trap + script));
        ran.command = format!("bash -c {script}");
        for line in contents(failures.as_file_mut()).lines() {
            let (length, command) = line.split_once(' ').unwrap_or_default();
            if let (true, Ok(length)) = (ran.failed.is_empty(), length.parse()) {
                ran.first_failure = ran.stderr.floor_char_boundary(length);
            }
            ran.failed.push(command.into());
        }
        ran.reported()
    }

    /// Runs a command.
    ///
    /// # Panics
    ///
    /// If it cannot be started, or exceeds the timeout. It is then killed with all its descendants.
    #[track_caller]
    pub fn run(&self, command: &mut Command) -> Ran {
        self.execute(command).reported()
    }

    #[track_caller]
    fn execute(&self, command: &mut Command) -> Ran {
        let line = command_line(command);
        let mut stdout = tempfile::tempfile().expect("a temporary file");
        let mut stderr = tempfile::tempfile().expect("a temporary file");
        let cloned = |file: &File| file.try_clone().expect("a second descriptor");
        self.prepare(command).process_group(0);
        command.stdin(Stdio::null()).stdout(cloned(&stdout)).stderr(cloned(&stderr));
        die_with_this_thread(command);
        let mut child =
            command.spawn().unwrap_or_else(|error| panic!("cannot start {line}: {error}"));
        let ended = wait_for(self.time_limit, || child.try_wait().expect("the state of a child"));
        if ended.is_none() {
            let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
        }
        let (stdout, stderr) = (contents(&mut stdout), contents(&mut stderr));
        let Some(status) = ended else {
            // Do not wait for it: a process that hangs in a mount ends only with the mount.
            panic!("{line} did not end within {:?}\n{stdout}{stderr}", self.time_limit);
        };
        let (code, first_failure) = (exit_code(status), stderr.len());
        Ran { command: line, code, stdout, stderr, failed: Vec::new(), first_failure }
    }
}

/// Returns whether the commands are those of uutils.
pub fn has_uutils() -> bool {
    let printed = Command::new("rm").arg("--version").output();
    printed
        .is_ok_and(|it| it.status.success() && !String::from_utf8_lossy(&it.stdout).contains("GNU"))
}

/// Makes the words of uutils and of strerror(3) comparable. uutils often has the same for EPERM and
/// EACCES.
pub fn reworded(messages: &str) -> String {
    messages
        .replace("Operation not permitted", "Permission denied")
        .replace(": Already exists", ": File exists")
        .replace(": Invalid input", ": Invalid argument")
        .replace(": Timed out", ": Connection timed out")
}

fn exit_code(status: std::process::ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

fn contents(file: &mut File) -> String {
    use std::io::{Read, Seek};
    let mut bytes = Vec::new();
    file.rewind().expect("a seekable file");
    file.read_to_end(&mut bytes).expect("the captured output");
    String::from_utf8_lossy(&bytes).into_owned()
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}
