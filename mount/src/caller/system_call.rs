//! The system call in which a thread waits for the mount. `/proc` only shows it to those who may
//! trace the thread. Its arguments are only numbers here: the memory that they point to is not read.

use std::time::Duration;

use super::processes::RemovalCall;
use super::{Caller, read_proc};

/// See proc_pid_syscall(5).
#[derive(Debug, PartialEq, Eq)]
struct SystemCall {
    number: libc::c_long,
    arguments: Vec<u64>,
}

impl SystemCall {
    fn of(thread: u32) -> Option<SystemCall> {
        // The thread may not have fallen asleep yet.
        for _ in 0..1000 {
            match read_proc(thread, "syscall")? {
                text if text.starts_with("running") => {
                    std::thread::sleep(Duration::from_micros(100))
                }
                text => return SystemCall::parse(&text),
            }
        }
        None
    }

    fn parse(text: &str) -> Option<SystemCall> {
        let mut words = text.split_whitespace();
        let number = words.next()?.parse().ok()?;
        let argument = |word: &str| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok();
        Some(SystemCall { number, arguments: words.map_while(argument).collect() })
    }

    fn removal(&self) -> Option<RemovalCall> {
        match self.number {
            libc::SYS_unlinkat if *self.arguments.get(2)? as i32 & libc::AT_REMOVEDIR != 0 => {
                Some(RemovalCall::Rmdir)
            }
            libc::SYS_unlinkat => Some(RemovalCall::Unlink),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_unlink => Some(RemovalCall::Unlink),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_rmdir => Some(RemovalCall::Rmdir),
            _ => None,
        }
    }

    fn only_creates(&self) -> bool {
        match self.number {
            libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_symlinkat | libc::SYS_linkat => true,
            libc::SYS_bind => true,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_symlink | libc::SYS_link => true,
            _ => false,
        }
    }

    /// Covers the calls whose requests are the same with a descriptor.
    fn has_path_argument(&self) -> bool {
        let argument = |index: usize| self.arguments.get(index).copied().unwrap_or_default();
        let has_path =
            |flags| argument(1) != 0 && argument(flags) as i32 & libc::AT_EMPTY_PATH == 0;
        match self.number {
            libc::SYS_fchmodat | libc::SYS_truncate => true,
            libc::SYS_setxattr | libc::SYS_lsetxattr => true,
            libc::SYS_removexattr | libc::SYS_lremovexattr => true,
            libc::SYS_fchownat => has_path(4),
            libc::SYS_utimensat => has_path(3),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chmod | libc::SYS_chown | libc::SYS_lchown => true,
            _ => false,
        }
    }
}

pub(super) fn has_path_argument(thread: u32) -> bool {
    SystemCall::of(thread).is_some_and(|call| call.has_path_argument())
}

pub(super) fn only_creates(thread: u32) -> Option<bool> {
    SystemCall::of(thread).map(|call| call.only_creates())
}

pub(super) fn wants_process_lock(thread: u32) -> bool {
    SystemCall::of(thread).is_some_and(|call| {
        let command = call.arguments.get(1).map(|command| *command as i32);
        call.number == libc::SYS_fcntl && matches!(command, Some(libc::F_SETLK | libc::F_SETLKW))
    })
}

pub(super) fn removal_call(thread: u32) -> Option<RemovalCall> {
    SystemCall::of(thread)?.removal()
}

/// Recognizes the commands that do nothing but remove, where their system call does not help: it
/// cannot be seen, or it is an unlink of `NAME/`, which the kernel rejects without a request.
pub(super) fn is_removing(thread: u32, name: &str) -> bool {
    if !matches!(&*Caller::of_thread(thread).command(), "rm" | "rmdir" | "unlink") {
        return false;
    }
    let call = SystemCall::of(thread).map(|call| call.removal());
    let counts = |path: &&str| {
        call.is_none_or(|call| call == Some(RemovalCall::Unlink) && path.ends_with('/'))
    };
    let ends_with_name = |path: &str| path.trim_end_matches('/').rsplit('/').next() == Some(name);
    let arguments = read_proc(thread, "cmdline").unwrap_or_default();
    arguments.split('\0').skip(1).filter(counts).any(ends_with_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_its_number_and_arguments() {
        let call = SystemCall { number: 72, arguments: vec![3, 7, 0x7ffc] };
        assert_eq!(SystemCall::parse("72 0x3 0x7 0x7ffc\n"), Some(call));
        assert_eq!(SystemCall::parse("running\n"), None);
    }
}
