//! Reports buffered data that the mount drops. Many programs ignore the result of close(2), so each
//! loss goes to the log, `@status/problems` and a counter, even if a program has got the error.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use znodefs::escape;

use super::Committer;
use crate::files::FileHandle;

/// How long a loss of buffered data stays listed in `@status/problems`.
const LISTED_FOR: Duration = Duration::from_secs(60 * 60);
const LISTED_MAX: usize = 16;

const REFUSAL: &str = "; its rename was refused (write it again, or remove it)";

/// The buffered data that this mount has had to drop. No I/O; time is an input.
#[derive(Default)]
pub(super) struct Losses {
    count: usize,
    /// The last loss of each path, oldest first.
    latest: VecDeque<Loss>,
}

struct Loss {
    path: Arc<str>,
    /// `None` after a take-over, a rename or many newer losses.
    reason: Option<String>,
    was_rename_refused: bool,
    time: Duration,
}

impl Losses {
    fn record(&mut self, path: Arc<str>, reason: String, time: Duration) {
        self.count += 1;
        self.list(Loss { path, reason: Some(reason), was_rename_refused: false, time });
    }

    fn record_refusal(&mut self, path: Arc<str>, time: Duration) {
        let reason = self.latest.iter().find(|it| it.path == path).and_then(|it| it.reason.clone());
        self.list(Loss { path, reason, was_rename_refused: true, time });
    }

    fn list(&mut self, loss: Loss) {
        self.latest.retain(|earlier| earlier.path != loss.path);
        if self.latest.len() == LISTED_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(loss);
    }

    pub(super) fn problems(&self, now: Duration) -> impl Iterator<Item = String> {
        let recent = self.latest.iter().filter(move |loss| now < loss.time + LISTED_FOR);
        recent.map(|loss| {
            let reason = escape::whole(loss.reason.as_deref().unwrap_or("see the log"));
            let remedy = if loss.was_rename_refused { REFUSAL } else { "" };
            format!("data written to {} was lost: {reason}{remedy}", escape::whole(&loss.path))
        })
    }
}

impl Committer {
    /// Reports that buffered changes of an open file are dropped. The log gets each reason once in
    /// a row for the open file, so that a loop of writes does not fill it.
    pub(crate) fn report_loss(&self, file: &FileHandle, reason: impl Display) {
        let path = self.cache.inode(file.inode).map_or("an unknown file".into(), |it| it.path);
        let reason = reason.to_string();
        if std::mem::replace(&mut *file.logged_loss.lock(), reason.clone()) != reason {
            tracing::error!(%path, "written data lost: {reason}");
        }
        self.losses.lock().record(path, reason, self.tree.now());
        self.mark_incomplete(file);
    }

    /// Lists an incomplete file again, since its rename may be refused long after the loss.
    pub(crate) fn report_refused_rename(&self, path: Arc<str>) {
        self.losses.lock().record_refusal(path, self.tree.now());
    }

    /// Keeps a file from replacing another, since it lacks changes that its writer has made.
    pub(crate) fn mark_incomplete(&self, file: &FileHandle) {
        if let Ok(inode) = self.cache.live_inode(file.inode) {
            let as_of = self.tree.service().last_zxid().max(inode.znode.stat.mzxid);
            self.incomplete.lock().dropped(&inode.path, file.opening, as_of);
        }
    }

    /// See [`IncompleteFiles::written`](super::IncompleteFiles::written).
    pub(crate) fn note_written(&self, file: &FileHandle, begins: bool) {
        if self.incomplete.lock().is_empty() {
            return;
        }
        if let Ok(inode) = self.cache.live_inode(file.inode) {
            self.incomplete.lock().written(&inode.path, file.opening, begins);
        }
    }

    pub(crate) fn loss_count(&self) -> usize {
        self.losses.lock().count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_losses_are_counted_and_the_latest_paths_are_listed_for_a_while() {
        let mut losses = Losses::default();
        for number in (0..100).chain([99]) {
            let (path, time) = (format!("/{number}").into(), Duration::from_secs(number));
            losses.record(path, "quota exceeded".into(), time);
        }
        assert_eq!(losses.count, 101);
        assert_eq!(losses.problems(Duration::from_secs(100)).count(), LISTED_MAX);
        let last: Vec<_> = losses.problems(LISTED_FOR + Duration::from_secs(98)).collect();
        assert_eq!(last, ["data written to /99 was lost: quota exceeded"]);

        losses.record_refusal("/99".into(), 24 * LISTED_FOR);
        let again: Vec<_> = losses.problems(24 * LISTED_FOR).collect();
        assert_eq!((again, losses.count), (vec![format!("{}{REFUSAL}", last[0])], 101));
    }
}
