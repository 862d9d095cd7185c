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
use crate::caller::output::WrittenFile;
use crate::caller::{Caller, exists};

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
    fn of_unwritten(caller: Caller, file: WrittenFile) -> Remains {
        if file.is_only_output_of(caller) {
            Remains::Output
        } else if caller.has_open(file.opening.inode) {
            Remains::Descriptors
        } else {
            file.find_child().map_or(Remains::Nothing, Remains::Child)
        }
    }

    /// Inspects a close of a shell's `> f`. `writer` is the thread that has written last.
    fn of_redirection(caller: Caller, file: WrittenFile, writer: Option<ThreadId>) -> Remains {
        // `/proc` may hide the descriptors of an exiting process, which has none.
        if file.is_open_in(caller) {
            return Remains::Descriptors;
        }
        // In `a | b > f`, ksh closes `f` while its child still writes, so the commit waits for the
        // child. In `{ date; daemon & } > f` the last writer has exited, and the file is complete.
        let is_complete = writer.is_some_and(|writer| writer == caller.thread || !exists(writer));
        if is_complete {
            return Remains::Nothing;
        }
        file.find_child().map_or(Remains::Nothing, Remains::Child)
    }
}

/// For how long a process is known to be no shell. It may call execve(2), or its PID be reused.
const NO_SHELL_VALIDITY: Duration = Duration::from_secs(1);

impl Committer {
    /// Records who writes a file, which decides what its closes mean.
    pub(crate) async fn written_by(&self, caller: Caller, file: &FileHandle) {
        let (usage, opener) = {
            let state = file.state();
            (state.usage, state.opener())
        };
        let usage = match usage {
            Usage::Unknown if !caller.belongs_to(opener.as_pid()) => return,
            Usage::Unknown if self.is_shell(opener).await => Usage::ShellDescriptor,
            Usage::Unknown => Usage::Direct,
            Usage::Redirection { .. } => Usage::Redirection { writer: Some(caller.thread) },
            Usage::Direct | Usage::ShellDescriptor => return,
        };
        file.state().usage = usage;
    }

    /// Reads `/proc` only once for a program that writes many files.
    async fn is_shell(&self, process: ThreadId) -> bool {
        let now = self.tree.now();
        let (known, since) = *self.no_shell.lock();
        if self.tree.options().no_stream || known == process && now < since + NO_SHELL_VALIDITY {
            return false;
        }
        let is_shell = Caller::of_thread(process).inspect(Caller::is_shell).await;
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
        let is_inherited = file.state().stream.is_interim && last_close.decide(file).is_none();
        if !is_inherited && !file.state().is_changed() {
            // Wait for a commit that another process may have started: if it fails, its changes
            // return to the buffer, and this close must commit them.
            drop(file.committing.lock().await);
        }

        // Copy these facts together, since the state must not stay locked while `/proc` is read.
        let (usage, mode, opener, has_data) = {
            let state = file.state();
            (state.usage, state.mode(), state.opener(), state.has_data())
        };
        let has_siblings = self.files.of(file.inode).len() > 1;
        let written = WrittenFile {
            opening: Opening { thread: opener, ..file.opening },
            appends: has_siblings.then_some(mode.append),
            has_advanced: has_siblings && has_data,
        };

        let matters = last_close.decide(file) != other_close.decide(file);
        let remains = match usage {
            Usage::Unknown if !mode.read && caller.belongs_to(opener.as_pid()) => {
                caller.inspect_closer(move |caller| Remains::of_unwritten(caller, written)).await
            }
            Usage::ShellDescriptor if other_close.decide(file).is_some() => {
                let inode = written.opening.inode;
                let is_open = caller.inspect_closer(move |caller| caller.find_open(inode)).await;
                if is_open == Some(true) {
                    return CommitContext { trigger: Trigger::CloseOfDuplicate, ..other_close };
                }
                Remains::Descriptors
            }
            _ if !matters => Remains::Descriptors,
            Usage::Redirection { writer } => {
                caller
                    .inspect_closer(move |caller| Remains::of_redirection(caller, written, writer))
                    .await
            }
            _ => {
                let inode = written.opening.inode;
                return close(caller.inspect_closer(move |caller| !caller.has_open(inode)).await);
            }
        };

        match remains {
            Remains::Output => file.state().redirect(opener.as_pid()),
            Remains::Child(child) => file.state().redirect(child),
            Remains::Descriptors | Remains::Nothing => {}
        }
        close(matches!(remains, Remains::Nothing))
    }
}
