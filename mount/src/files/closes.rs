//! Finds out whether a close(2) by the process that has opened a file completes the file. The
//! kernel sends the same `FLUSH` in all of these cases:
//!
//! | script | the close | commits |
//! |---|---|---|
//! | `exec 3> f; echo a >&3` | ends `>&3` | yes, as an interim commit |
//! | `{ echo a; echo b >&2; echo c; } > f` | moves standard output aside for `>&2` | no |
//! | the same | ends the block | yes |
//! | `command > f` in fish | comes after the start of the command | no |

use std::time::Duration;

use znodefs_mount_core::files::open_file::usage::Usage;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{RawPid, ThreadId};
use znodefs_mount_core::process::Opening;

use super::FileHandle;
use super::commit::{CommitContext, Committer};
use crate::caller::Caller;
use crate::caller::output::WrittenFile;
use crate::caller::processes::{Processes, inspect_closer, inspect_thread};
use crate::caller::program::is_shell;

/// What remains of an open file in the process that closes a descriptor of it.
#[derive(Default)]
enum Remains {
    /// The process has other descriptors of the file, or `/proc` does not tell.
    #[default]
    Descriptors,
    /// The process has the file only as its standard output or error.
    Output,
    /// The process has no descriptor left, but the file is the output of the child with this PID.
    Child(RawPid),
    Nothing,
}

impl Remains {
    /// Inspects the opener's close of a write-only file that the opener has not written.
    fn of_unwritten(processes: &dyn Processes, closer: ThreadId, file: WrittenFile) -> Remains {
        if processes.is_only_output(closer, file) {
            Remains::Output
        } else if processes.find_open(closer, file.opening.inode) != Some(false) {
            Remains::Descriptors
        } else {
            processes.find_writing_child(file).map_or(Remains::Nothing, Remains::Child)
        }
    }

    /// Inspects a close of a shell's `> f`. `writer` is the thread that has written last.
    fn of_redirection(
        processes: &dyn Processes,
        closer: ThreadId,
        file: WrittenFile,
        writer: Option<ThreadId>,
    ) -> Remains {
        // `/proc` may hide the descriptors of an exiting process, which has none.
        if processes.has_written_file(closer, file) {
            return Remains::Descriptors;
        }
        // In `a | b > f`, ksh closes `f` while its child still writes, so the commit waits for the
        // child. In `{ date; daemon & } > f` the last writer has exited, and the file is complete.
        let is_complete =
            writer.is_some_and(|writer| writer == closer || !processes.exists(writer));
        if is_complete {
            return Remains::Nothing;
        }
        processes.find_writing_child(file).map_or(Remains::Nothing, Remains::Child)
    }
}

/// For how long a process is known to be no shell. It may call execve(2), or its PID be reused.
const NO_SHELL_VALIDITY: Duration = Duration::from_secs(1);

impl Committer {
    /// Records who writes a file, which decides what its closes mean.
    pub(crate) async fn written_by(&self, caller: Caller, file: &FileHandle) {
        let processes = &self.locks.processes;
        let (usage, opener) = {
            let state = file.state();
            (state.usage(), state.opener())
        };
        let usage = match usage {
            Usage::Unknown if !processes.is_thread_of(opener.as_pid(), caller.thread) => return,
            Usage::Unknown if self.is_shell(opener).await => Usage::ShellDescriptor,
            Usage::Unknown => Usage::Direct,
            Usage::Redirection { .. } => Usage::Redirection { writer: Some(caller.thread) },
            Usage::Direct | Usage::ShellDescriptor => return,
        };
        file.state().written_as(usage);
    }

    /// Reads `/proc` only once for a program that writes many files.
    async fn is_shell(&self, process: ThreadId) -> bool {
        let now = self.tree.now();
        let (known, since) = *self.no_shell.lock();
        if self.tree.options().no_stream || known == process && now < since + NO_SHELL_VALIDITY {
            return false;
        }
        let is_shell = inspect_thread(&self.locks.processes, process, is_shell).await;
        if !is_shell {
            *self.no_shell.lock() = (process, now);
        }
        is_shell
    }

    /// Returns the commit trigger for a `FLUSH`, which says whether this is the caller's last
    /// descriptor of the file. Reads `/proc` only if that matters.
    pub(crate) async fn classify_close<'a>(
        &self,
        caller: Caller,
        file: &'a FileHandle,
    ) -> CommitContext<'a> {
        let close = |is_last| CommitContext {
            trigger: Trigger::Close { is_last },
            thread: caller.thread,
            named: Some(file),
        };
        let last_close = close(true);
        let other_close = close(false);

        // After `exec >> log`, each command closes the inherited descriptor. Such a close does not
        // wait for an interim commit in flight.
        let is_inherited = file.state().is_interim() && self.decide(last_close, file).is_none();
        if !is_inherited && !file.state().is_changed() {
            // Wait for a commit that another process may have started: if it fails, its changes
            // return to the buffer, and this close must commit them.
            drop(file.committing.lock().await);
        }

        // Copy these facts together, since the state must not stay locked while `/proc` is read.
        let (usage, mode, opener, has_data) = {
            let state = file.state();
            (state.usage(), state.mode(), state.opener(), state.has_data())
        };
        let has_siblings = self.files.of(file.inode).len() > 1;
        let written = WrittenFile {
            opening: Opening { thread: opener, ..file.opening },
            appends: has_siblings.then_some(mode.append),
            has_advanced: has_siblings && has_data,
        };

        let (processes, closer, inode) =
            (&self.locks.processes, caller.thread, written.opening.inode);
        let find_open = || {
            inspect_closer(processes, closer, move |processes, closer| {
                processes.find_open(closer, inode)
            })
        };
        let matters = self.decide(last_close, file) != self.decide(other_close, file);
        let remains = match usage {
            Usage::Unknown if !mode.read && processes.is_thread_of(opener.as_pid(), closer) => {
                inspect_closer(processes, closer, move |processes, closer| {
                    Remains::of_unwritten(processes, closer, written)
                })
                .await
            }
            Usage::ShellDescriptor if self.decide(other_close, file).is_some() => {
                if find_open().await == Some(true) {
                    return CommitContext { trigger: Trigger::CloseOfDuplicate, ..other_close };
                }
                Remains::Descriptors
            }
            _ if !matters => Remains::Descriptors,
            Usage::Redirection { writer } => {
                inspect_closer(processes, closer, move |processes, closer| {
                    Remains::of_redirection(processes, closer, written, writer)
                })
                .await
            }
            _ => return close(find_open().await == Some(false)),
        };

        match remains {
            Remains::Output => file.state().redirect(opener.as_pid()),
            Remains::Child(child) => file.state().redirect(child),
            Remains::Descriptors | Remains::Nothing => {}
        }
        close(matches!(remains, Remains::Nothing))
    }
}
