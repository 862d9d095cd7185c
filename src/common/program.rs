//! Process-level code shared by `znoded`, `znode-mount` and `znode`: logging ([`log`]), standard
//! output ([`output`]), file descriptors ([`descriptors`]), unused memory
//! ([`memory`]), the table of mounts ([`mount_table`]), shell completion and manual pages
//! ([`packaging`]), systemd ([`service_manager`]), and ports for monitoring ([`socket`],
//! [`newcomers`], [`http`], [`metrics`]).
//!
//! Programs must keep working if their log or output cannot be written, so nothing here panics.

pub mod descriptors;
#[doc(hidden)]
pub mod dry_run;
#[doc(hidden)]
pub mod handover;
#[doc(hidden)]
pub mod help;
#[doc(hidden)]
pub mod helper;
pub mod http;
pub mod log;
pub mod memory;
pub mod metrics;
#[doc(hidden)]
pub mod mount_table;
#[doc(hidden)]
pub mod mounted;
pub mod newcomers;
pub mod output;
pub mod packaging;
pub mod service_manager;
pub mod socket;
#[doc(hidden)]
pub mod terminal;

/// Returns whether this process ignores a signal, for example because nohup(1) started it.
pub fn is_ignored(signal: nix::sys::signal::Signal) -> bool {
    let mut action = std::mem::MaybeUninit::<libc::sigaction>::uninit();
    // SAFETY: with no new action, sigaction only fills in the old one.
    unsafe {
        libc::sigaction(signal as i32, std::ptr::null(), action.as_mut_ptr()) == 0
            && action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}
