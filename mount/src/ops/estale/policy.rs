//! Decides which requests get `ESTALE`, so that the kernel resolves their paths again. No I/O.
//!
//! A change is refused unless it may have come by a descriptor, since it could hit another file. A
//! read is refused only if Linux is known to repeat it: otherwise its answer may be old. Functions
//! in parentheses are those of Linux. A test compares [`refusal`] with this table.
//!
//! | request | the kernel has an old name | the old name has just expired | the inode is removed |
//! |---|---|---|---|
//! | `Change`: create, remove, rename, open for writing | Always | Always | Always |
//! | `SetAttributes`: `chmod`, `truncate` | UnlessDescriptor | UnlessDescriptor | UnlessDescriptor |
//! | `Open`: for reading | IfVisible | IfVisible | Always |
//! | `Attributes`: `stat`, a check of permissions | IfPath | IfPath | UnlessDescriptor |
//! | `Absent`: a lookup in the inode finds nothing | IfRetryable | IfRetryable | IfRetryable |
//! | `NewName`: a lookup finds the inode | IfRetryableChange | Never | Never |
//! | `Passing`: `readlink`, `getxattr` | Never | Never | Never |

/// What the kernel asks about an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A creation, removal or rename in it, or an open for writing.
    Change,
    /// `SETATTR` or `SETXATTR`.
    SetAttributes,
    /// An open for reading, also of a directory.
    Open,
    /// `GETATTR` or `ACCESS`.
    Attributes,
    /// A lookup in it that finds nothing.
    Absent,
    /// A lookup that finds it under its new name.
    NewName,
    /// `READLINK` or `GETXATTR`, which Linux also sends in the middle of other calls.
    Passing,
}

/// What has happened to the names that lead to the inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Current,
    /// A rename has taken one away, and the kernel may still have it.
    Old,
    /// The kernel has just expired such a name. The thread may have resolved its path before.
    Expired,
    /// Its znode is gone, or has another type.
    Removed,
}

/// For which callers a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refuse {
    Never,
    Always,
    /// Those in the mount's PID namespace. The others share thread 0, and so their repetitions.
    IfVisible,
    /// Those that do not have the inode open, or are seen in a call with a path.
    UnlessDescriptor,
    /// Those that are seen in a call with a path, such as stat(2).
    IfPath,
    /// Those that are seen in a call that is repeated after any of its lookups.
    IfRetryable,
    /// The same, unless that call only reads.
    IfRetryableChange,
}

/// `is_retried` says whether the thread has reached the inode in the repetition of its call. The
/// first arm that matches applies.
pub(super) fn refusal(request: Request, name: Name, is_retried: bool) -> Refuse {
    match (request, name) {
        // Linux repeats a call once (`retry_estale`).
        _ if is_retried => Refuse::Never,
        (_, Name::Current) | (Request::Passing, _) => Refuse::Never,
        // These calls always have a path (`do_filp_open`, `do_mkdirat`, `do_unlinkat`, `do_renameat2`).
        (Request::Change, _) | (Request::Open, Name::Removed) => Refuse::Always,
        (Request::Open, _) => Refuse::IfVisible,
        // fchmod(2) and fstat(2) send the same requests, and are not repeated (`vfs_fchmod`, `vfs_fstat`).
        (Request::SetAttributes, _) | (Request::Attributes, Name::Removed) => {
            Refuse::UnlessDescriptor
        }
        // Nor is the check of permissions in fchdir(2) or inotify_add_watch(2) (`fuse_permission`).
        (Request::Attributes, _) => Refuse::IfPath,
        // Nor is the lookup of the new name in mkdir(2) (`filename_create`). Its `Change` follows.
        (Request::Absent, _) => Refuse::IfRetryable,
        // A rename between two names of one inode succeeds without a request (`vfs_rename`).
        (Request::NewName, Name::Old) => Refuse::IfRetryableChange,
        (Request::NewName, _) => Refuse::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::Request::*;
    use super::*;

    const REQUESTS: [Request; 7] =
        [Change, SetAttributes, Open, Attributes, Absent, NewName, Passing];
    const DOUBTS: [Name; 3] = [Name::Old, Name::Expired, Name::Removed];

    #[test]
    fn the_documented_table_has_every_decision() {
        let page = include_str!("policy.rs");
        for request in REQUESTS {
            let row = page.lines().find(|line| line.starts_with(&format!("//! | `{request:?}`: ")));
            let cells = DOUBTS.map(|name| format!("| {:?} ", refusal(request, name, false)));
            assert!(row.unwrap().ends_with(&format!("{}|", cells.concat())), "{request:?}");
        }
    }

    #[test]
    fn neither_a_current_name_nor_a_repetition_is_refused() {
        for request in REQUESTS {
            assert_eq!(refusal(request, Name::Current, false), Refuse::Never);
            for name in DOUBTS.into_iter().chain([Name::Current]) {
                assert_eq!(refusal(request, name, true), Refuse::Never);
            }
        }
    }
}
