//! Determines from a member's files how up to date it is. Its log may end with proposals that no
//! quorum has accepted, and may lack what the others have committed since.

use std::time::Duration;

use znodefs_wire::Zxid;

use super::holder::is_locked;
use super::location::Location;
use crate::persistence::file_header::FileKind;
use crate::persistence::files::contact::Contact;
use crate::persistence::files::{self, CONFIGURATION_NAME};
use crate::persistence::{CommittedPosition, Disk, EnsembleId};

/// How long to wait for a member to record a commit, which it does every second: while it serves,
/// and otherwise.
const WAIT_SERVING: Duration = Duration::from_secs(20);
const WAIT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Freshness {
    pub committed: CommittedPosition,
    /// `None` if the member does not run.
    contact: Option<Contact>,
    /// Whether the log ends with transactions that are not known to be committed.
    pub has_proposals: bool,
}

/// Returns whether a replica has other members. Without any, all of its log is committed.
pub(crate) fn has_peers(data: &dyn Disk) -> bool {
    let Ok(Some((_, text))) = files::read(data, CONFIGURATION_NAME, FileKind::Configuration, None)
    else {
        return false;
    };
    String::from_utf8_lossy(&text).lines().filter(|line| line.starts_with("server.")).count() > 1
}

impl Freshness {
    /// Gives a member time to record the commit of `logged`, the end of its log.
    pub(crate) fn wait(location: &Location, ensemble_id: EnsembleId, logged: Zxid) -> Freshness {
        let data = location.read_only().data;
        let runs = location.holder().is_some()
            || Contact::read(&*data) == Contact::Serving && is_locked(&location.data_path());
        let mut waited = Duration::ZERO;
        loop {
            let contact = runs.then(|| Contact::read(&*data));
            let committed = CommittedPosition::read(&*data, ensemble_id);
            let has_proposals = committed.zxid < logged;
            let limit = if contact == Some(Contact::Serving) { WAIT_SERVING } else { WAIT };
            if !has_proposals || waited >= limit {
                return Freshness { committed, contact, has_proposals };
            }
            std::thread::sleep(PAUSE);
            waited += PAUSE;
        }
    }

    /// Returns whether the member has acknowledged nothing after the recorded commit.
    pub(crate) fn is_exact(&self) -> bool {
        !self.has_proposals || self.contact == Some(Contact::CutOff)
    }

    /// Says why the member may be behind, unless it is up to date.
    pub(crate) fn doubt(&self) -> Option<String> {
        let reason = match self.contact {
            Some(Contact::Serving) if !self.has_proposals => return None,
            Some(Contact::Serving) => "it does not commit",
            Some(Contact::CutOff) => "it has no quorum",
            Some(Contact::Unknown) => "it is not known to have a quorum",
            None => "it is not known to run",
        };
        Some(format!("this member may be behind, since {reason}"))
    }

    /// Returns a warning unless the member is up to date. `fate` says what became of its proposals.
    pub(crate) fn warning(&self, fate: &str) -> Option<String> {
        let mut warning = self.doubt()?;
        if self.has_proposals {
            let last = self.committed.zxid;
            warning +=
                &format!("; its transactions after {last} may not be committed, and are {fate}");
        }
        Some(warning + " (use a member that serves)")
    }
}
