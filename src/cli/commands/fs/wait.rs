//! `znode fs wait`: waits until a file or directory meets a condition.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;
use znodefs_file_view::{names, suffix};

use super::write::copy_to_memory;
use super::{ANSWER_GRACE, End, absolute, failed};
use crate::cli::failure::{Failure, print_message};
use crate::cli::fs::link::{Connection, Wait, WaitReply};
use crate::cli::supervise::signals::Signals;
use crate::cli::supervise::sleep_until;
use crate::cli::watch::condition::WaitOptions;

/// How long the single check of `-w 0` may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Wait until a file exists, is removed or has a value
///
/// First waits until the mount has caught up with the servers, and returns at once if the condition
/// is then met. Continues to wait through outages and restarts of the mount. A missing mount, an
/// outage or a denied permission never meets a condition, not even --gone.
///
/// The children of a directory are its entries, except @data and the temporary files of 'znode fs'.
/// Its value is that of @data. Symbolic links are followed, and a dangling one on the mount meets no
/// condition.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode fs wait /mnt/zk/shared/db/primary --exists
  znode fs wait -w 30 app/paused --gone || exit     give up after 30 s
  znode fs wait app/state --value done
  znode fs wait web --children 3                    wait for at least three servers
  znode fs wait workers --childless                 wait until all workers have left

Exit status: 0 if the condition is met; 1 if it is not met within SECS, or on failure; 2 on usage
errors.")]
pub struct WaitCommand {
    #[command(flatten)]
    options: WaitOptions,
    /// File or directory on a mount
    #[arg(value_name = "PATH")]
    awaited: PathBuf,
}

impl WaitCommand {
    pub(super) async fn run(
        self,
        helper: &Connection,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        if has_sequential_name(&self.awaited) {
            let reason = "@seq names no file (give the name with its number, or wait for the \
                          directory with --children or --childless)";
            return Err(failed(&self.awaited, reason));
        }
        let (path, name) = (absolute(&self.awaited)?, self.awaited.display());
        let condition = self.encode_condition();
        let condition = condition.map_err(|error| failed(&self.awaited, error))?;
        let replies = helper.ask(Wait(path), Some(condition.as_fd()));
        let deadline = self.options.wait.map(|limit| Instant::now() + limit);
        let is_once = self.options.wait == Some(Duration::ZERO);
        let grace = if is_once { CHECK_TIMEOUT } else { ANSWER_GRACE };
        let mut has_answer = false;
        loop {
            let give_up_at = deadline.map(|at| if has_answer { at } else { at + grace });
            tokio::select! {
                biased;
                signal = signals.next_terminating() => return Ok(End::Signal(signal)),
                reply = replies.next() => match reply.map_err(|why| failed(&self.awaited, why))? {
                    WaitReply::Met => return Ok(End::Code(0)),
                    WaitReply::Unmet => has_answer = true,
                    WaitReply::Notice(message) => print_message(&format!("{name}: {message}")),
                },
                () = sleep_until(give_up_at) => break,
            }
        }
        if has_answer {
            Err(self.options.unmet(name))
        } else {
            Err(failed(&self.awaited, "no answer from the mount or the servers"))
        }
    }

    fn encode_condition(&self) -> io::Result<File> {
        copy_to_memory(&serde_json::to_vec(&self.options.condition)?[..], u64::MAX)
    }
}

fn has_sequential_name(path: &Path) -> bool {
    let mut split = path.iter().filter_map(|name| names::split_suffix(name.to_str()?));
    split.any(|(_, suffixes)| suffix::keys(suffixes).any(|key| key == "seq"))
}
