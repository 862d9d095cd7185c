//! What the mount has seen programs do with an open file: its writer, and its readers.

use serde::{Deserialize, Serialize};

use crate::kernel::ThreadId;

/// How the process that has opened a file for writing uses it, which decides when a close commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Usage {
    #[default]
    Unknown,
    /// The opener writes the file itself. Each of its closes commits, without reading `/proc`.
    Direct,
    /// A shell writes through a descriptor, as in `exec 3> f; echo a >&3`. Each of its closes commits,
    /// but only the last one completes the file.
    ShellDescriptor,
    /// A shell's `> f`: before the first write, the opener had the file only as standard output or
    /// error. Only the opener's last close commits.
    Redirection {
        /// The thread that has written last.
        writer: Option<ThreadId>,
    },
}

/// Whether a program has read a file or its attributes between a write and its commit, and so which
/// inotify events the commit must raise again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EarlyRead {
    /// No read since the last write, whose `IN_MODIFY` makes watchers read again.
    #[default]
    None,
    /// The read came after `IN_MODIFY` but before a close, so before the kernel's `IN_CLOSE_WRITE`.
    AfterModify,
    /// The read may have come after `IN_CLOSE_WRITE`, which the kernel raises before `RELEASE`.
    MaybeAfterClose,
}
