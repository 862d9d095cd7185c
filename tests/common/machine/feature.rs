//! Features that only some machines have. They are detected by trying them. If one is missing, the
//! test reports itself as skipped, which `scripts/test` repeats at the end. In continuous
//! integration it fails instead, unless `tests/skips.txt` lists it.

use std::io::Write;
use std::net::TcpListener;
use std::path::Path;

use crate::{Directory, Shell};

/// The environment variable with the file for notes.
const NOTES: &str = "ZNODEFS_TEST_NOTES";

/// The environment variable that makes unlisted skips fail.
const STRICT: &str = "ZNODEFS_TEST_STRICT";

/// A feature of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The file system `autofs`, which systemd's automount units use.
    Autofs,
    /// `FUSE_EXPIRE_ONLY`: the kernel checks a name again without detaching what is mounted on it.
    ExpiringNames,
    /// `fsfreeze` of ext4 on a loop device.
    FrozenDisks,
    /// `chattr +i` in temporary directories.
    ImmutableFiles,
    /// IPv6 on the loopback device.
    Ipv6,
    /// TUN devices, for links with a rate and a delay.
    NarrowLinks,
    /// Network namespaces joined by virtual devices.
    NetworkNamespaces,
    /// Private, writable layers over system directories.
    Overlays,
    /// `unshare --pid`.
    PidNamespaces,
    /// `FUSE_NOTIFY_RESEND`, with which a take-over passes on the calls that wait for a server.
    ResentCalls,
    /// The rights of root, such as becoming another user.
    Root,
    /// Small file systems in memory.
    Tmpfs,
    /// `strace`.
    Tracing,
    /// User namespaces that an ordinary user creates.
    UserNamespaces,
    /// The kernel function in which a process sleeps (`/proc/PID/wchan`).
    WaitChannel,
}

impl Feature {
    /// Returns whether this machine has the feature. If it does not, reports the running test as
    /// skipped: the test must then return.
    #[must_use = "a test without its feature must return"]
    pub fn is_available(self) -> bool {
        match self.probe() {
            Ok(()) => true,
            Err(reason) => {
                skip(&format!("this machine has no {}: {reason}", self.name()));
                false
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Feature::Autofs => "autofs",
            Feature::ExpiringNames => "kernel that can expire names",
            Feature::FrozenDisks => "file systems that tests can freeze",
            Feature::ImmutableFiles => "immutable files for tests",
            Feature::Ipv6 => "IPv6 on loopback",
            Feature::NarrowLinks => "TUN devices for tests",
            Feature::NetworkNamespaces => "network namespaces for tests",
            Feature::Overlays => "overlay file systems for tests",
            Feature::PidNamespaces => "PID namespaces for tests",
            Feature::ResentCalls => "kernel that can resend calls",
            Feature::Root => "root user for tests",
            Feature::Tmpfs => "tmpfs for tests",
            Feature::Tracing => "tracing of system calls",
            Feature::UserNamespaces => "user namespaces for ordinary users",
            Feature::WaitChannel => "/proc/PID/wchan",
        }
    }

    /// Tries the feature. The error is the message of the system.
    fn probe(self) -> Result<(), String> {
        match self {
            // The file system requires a pipe as its first descriptor.
            Feature::Autofs => run("set -o pipefail
                unshare --mount --propagation private \
                    mount -i -t autofs -o fd=1,minproto=5,maxproto=5,direct probe . | cat"),
            Feature::ExpiringNames => has_linux("6.2"),
            Feature::FrozenDisks => run("mkdir disk && mkfs.ext4 -q image 8m >/dev/null &&
                exec unshare --mount --propagation private \
                    sh -c 'mount -o loop image disk && fsfreeze -f disk && fsfreeze -u disk'"),
            Feature::ImmutableFiles => run("chattr +i . && chattr -i ."),
            Feature::Ipv6 => {
                TcpListener::bind(("::1", 0)).map(drop).map_err(|error| error.to_string())
            }
            Feature::NarrowLinks => Feature::NetworkNamespaces
                .probe()
                .and_then(|()| run("exec unshare --net ip tuntap add mode tun")),
            Feature::NetworkNamespaces => run("name=znodefs-probe-$$
                ip netns add $name && trap 'ip netns del $name' EXIT &&
                ip -n $name link add name a type veth peer name b &&
                ip -n $name rule add priority 1 from 10.77.1.2 to 10.77.2.2 blackhole"),
            Feature::Overlays => run("exec unshare --mount sh -ec 'mount -t tmpfs probe /run
                cd /run; mkdir upper work
                mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work probe /etc'"),
            Feature::PidNamespaces => run("exec unshare --pid --fork true"),
            Feature::ResentCalls => has_linux("6.9"),
            Feature::Root => {
                run("[ $EUID = 0 ] || { echo 'they run as another user' >&2; exit 1; }")
            }
            Feature::Tmpfs => {
                run("exec unshare --mount --propagation private mount -t tmpfs -o size=1m probe .")
            }
            Feature::Tracing => run("exec strace -o /dev/null true"),
            Feature::UserNamespaces => Feature::Root
                .probe()
                .and_then(|()| run("exec setpriv --reuid 1001 unshare --map-user 65534 true")),
            Feature::WaitChannel => run("sleep 10 & trap 'kill %1' EXIT
                for _ in $(seq 100); do
                    grep --quiet '[a-z]' /proc/$!/wchan && exit
                    sleep 0.01
                done
                echo 'it does not name the function' >&2; exit 1"),
        }
    }
}

fn has_linux(version: &str) -> Result<(), String> {
    run(&format!(
        "{{ echo {version}; uname -r; }} | sort --version-sort --check=quiet ||
        {{ echo 'that needs Linux {version}' >&2; exit 1; }}"
    ))
}

/// Runs a script in an empty directory. The first line on standard error is the error.
fn run(script: &str) -> Result<(), String> {
    let directory = Directory::new();
    let ran = Shell::new(&directory).sh(script);
    match ran.code {
        0 => Ok(()),
        code => Err(ran.stderr.lines().next().map_or(format!("exit code {code}"), str::to_string)),
    }
}

/// Returns whether `tests/skips.txt` lists a test, with a reason.
fn may_skip(test: &str) -> bool {
    let mut listed = include_str!("../../skips.txt").lines().filter_map(|it| it.split_once(" | "));
    listed.any(|(name, reason)| name == test && !reason.is_empty())
}

/// Reports the running test as skipped.
pub(crate) fn skip(reason: &str) {
    let test = std::env::var("NEXTEST_TEST_NAME").ok();
    let test = test.or_else(|| std::thread::current().name().map(str::to_string));
    let test = test.unwrap_or_default();
    let line = format!("{test}: skipped, {reason}\n");
    let is_allowed = std::env::var_os(STRICT).is_none() || may_skip(&test);
    assert!(is_allowed, "{line}but tests/skips.txt does not list it");
    eprint!("{line}");
    if let Some(path) = std::env::var_os(NOTES) {
        let file = std::fs::File::options().create(true).append(true).open(Path::new(&path));
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("the file for notes is writable");
    }
}
