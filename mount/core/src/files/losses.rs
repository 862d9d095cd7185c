//! Counts the buffered data that the mount has dropped, and lists the latest losses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_wire::escape;

/// How long a loss of buffered data stays listed in `@status/problems`.
const LISTED_FOR: Duration = Duration::from_secs(60 * 60);
const LISTED_MAX: usize = 16;

const REFUSAL: &str = "; its rename was refused (write it again, or remove it)";

/// The buffered data that this mount has had to drop. No I/O; time is an input.
#[derive(Default, Clone, Serialize, Deserialize)]
pub struct Losses {
    pub count: usize,
    /// The last loss of each path, oldest first.
    latest: VecDeque<Loss>,
    #[serde(default, skip_serializing_if = "crate::state::is_for_last_release")]
    left_out: LeftOut,
}

/// The losses that newer ones have pushed out of the list.
#[derive(Default, Clone, Serialize, Deserialize)]
struct LeftOut {
    count: usize,
    /// When the last of them would have left the list by itself.
    until: Duration,
}

#[derive(Clone, Serialize, Deserialize)]
struct Loss {
    path: Arc<str>,
    /// `None` if a refused rename has listed the path again after the reason was forgotten: by a
    /// rename, or through many newer losses.
    reason: Option<String>,
    was_rename_refused: bool,
    time: Duration,
}

impl Losses {
    pub fn record(&mut self, path: Arc<str>, reason: String, time: Duration) {
        self.count += 1;
        self.list(Loss { path, reason: Some(reason), was_rename_refused: false, time });
    }

    pub fn record_refusal(&mut self, path: Arc<str>, time: Duration) {
        let reason =
            self.latest.iter().find(|loss| loss.path == path).and_then(|loss| loss.reason.clone());
        self.list(Loss { path, reason, was_rename_refused: true, time });
    }

    fn list(&mut self, loss: Loss) {
        self.latest.retain(|earlier| earlier.path != loss.path);
        if self.latest.len() == LISTED_MAX
            && let Some(oldest) = self.latest.pop_front()
        {
            let count = self.left_out(loss.time) + 1;
            self.left_out = LeftOut { count, until: oldest.time + LISTED_FOR };
        }
        self.latest.push_back(loss);
    }

    fn left_out(&self, now: Duration) -> usize {
        if now < self.left_out.until { self.left_out.count } else { 0 }
    }

    pub fn problems(&self, now: Duration) -> impl Iterator<Item = String> {
        let recent = self.latest.iter().filter(move |loss| now < loss.time + LISTED_FOR);
        let listed = recent.map(|loss| {
            let reason = escape::whole(loss.reason.as_deref().unwrap_or("see the log"));
            let remedy = if loss.was_rename_refused { REFUSAL } else { "" };
            format!("data written to {} was lost: {reason}{remedy}", escape::whole(&loss.path))
        });
        let left_out = Some(self.left_out(now)).filter(|count| *count > 0).map(|count| {
            format!(
                "earlier losses not listed here: {count} (search the log for 'written data lost')"
            )
        });
        listed.chain(left_out)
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
        let all: Vec<_> = losses.problems(Duration::from_secs(100)).collect();
        assert_eq!(all.len(), LISTED_MAX + 1);
        assert!(all[LISTED_MAX].starts_with("earlier losses not listed here: 84 "));
        let last: Vec<_> = losses.problems(LISTED_FOR + Duration::from_secs(98)).collect();
        assert_eq!(last, ["data written to /99 was lost: quota exceeded"]);

        losses.record_refusal("/99".into(), 24 * LISTED_FOR);
        let again: Vec<_> = losses.problems(24 * LISTED_FOR).collect();
        assert_eq!((again, losses.count), (vec![format!("{}{REFUSAL}", last[0])], 101));
    }
}
