//! The fuzz targets, which the replay test runs too. Each one passes external data to the code that
//! processes it in production, and panics if a guarantee is violated.
//!
//! `fuzz_targets` connects them with libFuzzer.

mod budget;
mod client;
mod client_request;
mod files;
mod mounted;
mod peers;
mod replies;
mod requests;
mod steps;
mod text;
mod zookeeper;

use znodefs_core::codec::RECORD_LENGTH_MAX;

/// A fuzz target.
pub struct Target {
    /// The name of its program and corpus directory.
    pub name: &'static str,
    run: fn(&[u8]),
    /// The maximum heap memory for an input in bytes.
    heap_max: usize,
}

/// A record of `codec` reserves the announced length of a string, up to its limit.
const CODEC_MAX: usize = RECORD_LENGTH_MAX;

/// All targets.
pub const TARGETS: &[&Target] = &[&REQUESTS, &PEERS, &FILES, &TEXT, &REPLIES, &MOUNTED, &ZOOKEEPER];

/// Requests to a standalone replica.
pub const REQUESTS: Target = Target { name: "requests", run: requests::run, heap_max: 32 << 20 };

/// Messages between members of an ensemble.
pub const PEERS: Target =
    Target { name: "peers", run: peers::run, heap_max: CODEC_MAX + (64 << 20) };

/// The files of a replica.
pub const FILES: Target =
    Target { name: "files", run: files::run, heap_max: CODEC_MAX + (32 << 20) };

/// Text written by users: `zoo.cfg`, member lines, connect strings, ACLs and credentials.
pub const TEXT: Target = Target { name: "text", run: text::run, heap_max: 4 << 20 };

/// Replies and events of a malicious server to a client.
pub const REPLIES: Target = Target { name: "replies", run: replies::run, heap_max: 16 << 20 };

/// Replies of a malicious server to the mount.
pub const MOUNTED: Target = Target { name: "mounted", run: mounted::run, heap_max: 32 << 20 };

/// The files of an Apache ZooKeeper server, as read by `znoded import`.
pub const ZOOKEEPER: Target = Target { name: "zookeeper", run: zookeeper::run, heap_max: 32 << 20 };

impl Target {
    /// Runs an input.
    pub fn run(&self, input: &[u8]) {
        let peak = budget::peak_of(|| (self.run)(input));
        assert!(
            peak <= self.heap_max,
            "an input of {} bytes needed {peak} bytes of heap memory, allowed are {}",
            input.len(),
            self.heap_max
        );
    }
}

/// Runs signal handlers on a separate stack, so that libFuzzer can save an input that exhausts the
/// stack.
#[cfg(feature = "libfuzzer")]
pub fn catch_stack_overflow() {
    const LENGTH: usize = 1 << 16;
    let memory: &'static mut [u8] = Vec::leak(vec![0; LENGTH]);
    let stack = libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: LENGTH };
    // SAFETY: the memory is never freed, and nothing else uses it.
    let result = unsafe { libc::sigaltstack(&stack, std::ptr::null_mut()) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}
