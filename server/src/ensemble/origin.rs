//! Prevents a member from rolling back the others if its data was written by `restore`, `recover`
//! or `import`. Until it has followed a leader, it cannot know whether it replaces a member that
//! has acknowledged writes. No I/O.

use znodefs_core::zab::{PeerState, Vote};
use znodefs_wire::{Epoch, Zxid};

/// What a replica has on its disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnData {
    pub current_epoch: Epoch,
    pub last_logged: Zxid,
    /// Whether it has the key of session passwords, which the first leader of an origin creates.
    pub has_key: bool,
    pub has_log: bool,
}

/// What to do with a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Count,
    /// The ensemble has run without this data: wait for a leader, as with an empty disk.
    Ignore,
    /// The leader does not have this origin. It would step down, or mistake the zxid for its own.
    Stop,
}

impl OwnData {
    pub(super) fn judge(&self, state: PeerState, vote: Vote) -> Verdict {
        // Only `restore` and `recover` write a zxid with the counter 0.
        let is_unused = !self.has_key || self.last_logged == Zxid::new(self.current_epoch, 0);
        if self.current_epoch == Epoch(0) || self.has_log || !is_unused {
            return Verdict::Count;
        }
        let has_later_txns = vote.zxid > self.last_logged && vote.zxid.counter() > 0;
        // The leaders of an origin have its zxid at first, and a later epoch afterwards.
        let has_other_origin =
            vote.zxid != self.last_logged && (Epoch(1)..=self.current_epoch).contains(&vote.epoch);
        match state {
            PeerState::Looking if has_later_txns => Verdict::Ignore,
            PeerState::Looking => Verdict::Count,
            _ if has_other_origin => Verdict::Stop,
            _ => Verdict::Count,
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_core::zab::ServerId;

    use super::*;

    fn zxid(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(Epoch(epoch), counter)
    }

    #[test]
    fn only_unused_data_keeps_out_of_a_running_ensemble() {
        use PeerState::{Leading, Looking};
        let restored = OwnData {
            current_epoch: Epoch(5),
            last_logged: zxid(5, 0),
            has_key: false,
            has_log: false,
        };
        let introduced = OwnData { has_key: true, ..restored };
        let adopted = OwnData { current_epoch: Epoch(9), ..introduced };
        let imported = OwnData { last_logged: zxid(3, 7), ..restored };
        let empty = OwnData { current_epoch: Epoch(0), last_logged: Zxid::ZERO, ..restored };
        for (own, state, epoch, last, verdict) in [
            (restored, Looking, 5, zxid(5, 0), Verdict::Count),
            (restored, Looking, 9, zxid(5, 0), Verdict::Count),
            (restored, Looking, 9, zxid(9, 1), Verdict::Ignore),
            (introduced, Looking, 9, zxid(9, 1), Verdict::Ignore),
            (adopted, Looking, 9, zxid(9, 1), Verdict::Count),
            (restored, Leading, 9, zxid(9, 1), Verdict::Count),
            (restored, Leading, 4, zxid(4, 8), Verdict::Stop),
            (restored, Leading, 5, zxid(4, 8), Verdict::Stop),
            (restored, Leading, 4, Zxid::ZERO, Verdict::Stop),
            (restored, Leading, 5, zxid(5, 0), Verdict::Count),
            (imported, Leading, 4, zxid(3, 7), Verdict::Count),
            (empty, Looking, 9, zxid(9, 1), Verdict::Count),
        ] {
            let vote = Vote { epoch: Epoch(epoch), zxid: last, leader: ServerId(1) };
            assert_eq!(own.judge(state, vote), verdict, "{own:?} {state:?} {vote:?}");
        }
    }
}
