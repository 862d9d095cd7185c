//! Removes mounts, their processes and network namespaces after a test that was killed. A shell in
//! its own session waits for the end of the test. It gets the mountpoint from its environment, so
//! that it does not match itself.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Standard input is closed when the test ends.
const SCRIPT: &str = r#"
read -r _
for process in /proc/[0-9]*; do
    if { tr '\0' '\n' < "$process/cmdline"; readlink "$process/cwd"; } |
        grep --quiet --fixed-strings -- "$REAPER_MOUNTPOINT"
    then kill -9 "${process#/proc/}"
    fi
done
while umount --lazy "$REAPER_MOUNTPOINT" || fusermount3 -u -z "$REAPER_MOUNTPOINT"; do :; done
"#;

/// Removes network namespaces. Their processes end with the test's threads.
const NETWORK_SCRIPT: &str = r#"
read -r _
for namespace in /run/netns/"$REAPER_PREFIX"-*; do ip netns del "${namespace##*/}"; done
"#;

/// Removes a mount, or the namespaces of a network, when the test process has ended.
#[derive(Debug)]
pub struct Reaper {
    shell: Child,
}

impl Reaper {
    /// Starts a reaper for the mount at `mountpoint`, which may not exist yet.
    pub fn of(mountpoint: &Path) -> Reaper {
        let mut command = Command::new("sh");
        command.arg("-c").arg(SCRIPT).env("REAPER_MOUNTPOINT", mountpoint);
        Reaper::start(&mut command)
    }

    /// Starts a reaper for network namespaces whose names start with `prefix`.
    pub fn of_network(prefix: &str) -> Reaper {
        let mut command = Command::new("sh");
        command.arg("-c").arg(NETWORK_SCRIPT).env("REAPER_PREFIX", prefix);
        Reaper::start(&mut command)
    }

    fn start(command: &mut Command) -> Reaper {
        command.process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Reaper { shell: command.spawn().expect("a shell") }
    }

    /// Removes everything now, if a clean shutdown failed.
    pub fn reap(&mut self) {
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
