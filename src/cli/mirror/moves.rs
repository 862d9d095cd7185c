//! The files that the copy has just moved or held, since their new names had no room. No I/O.
//!
//! `sed -i.bak f` and `mv d d.old; mkdir d` rename files only to write their names again. Readers
//! need those names more than the backups. So for a moment, the room of a renamed file still belongs
//! to its old name.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::stat::FileStat;

/// How long the room belongs to the old name.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

pub struct Move {
    /// The new name, or the old one of a held file.
    pub path: Arc<Path>,
    /// Tells the file from a later one at that path.
    pub stat: FileStat,
    pub at: Instant,
}

/// The moves, by their old names.
#[derive(Default)]
pub struct Moves(HashMap<Arc<Path>, Move>);

impl Moves {
    /// In a chain such as `mv f f.old; mv t f`, the backup is the file that was renamed first.
    pub fn add(&mut self, old_name: Arc<Path>, moved: Move) {
        let moved = self.0.remove(&moved.path).unwrap_or(moved);
        self.0.insert(old_name, moved);
    }

    pub fn has(&self, old_name: &Path) -> bool {
        self.0.contains_key(old_name)
    }

    pub fn expire(&mut self, now: Instant) {
        self.0.retain(|_, moved| now < moved.at + GRACE_PERIOD);
    }

    /// Leaves their room to the files in the target of a new link, which must stay complete.
    pub fn keep_within(&mut self, target: &Path) {
        self.0.retain(|_, moved| !moved.path.starts_with(target));
    }

    /// Removes and returns the moves whose old names need room.
    pub fn take(&mut self, needs_room: impl Fn(&Path) -> bool) -> Vec<(Arc<Path>, Move)> {
        self.0.extract_if(|old_name, _| needs_room(old_name)).collect()
    }
}
