//! Reports whether the copy is behind: on standard error, to systemd, and to the fleet.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use znodefs::SessionId;
use znodefs::client::{Client, SessionState};
use znodefs::connection::CONFIG_DEFAULT;
use znodefs::mount_report::MountReport;
use znodefs::program::service_manager;

use super::failures::Problems;
use crate::cli::failure::print_message;

/// The time before a report that the servers have rejected is written again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5 * 60);
/// The time before one is written again after a lost connection.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
/// The greatest number of printed problems to remember.
const PRINTED_MAX: usize = 100;

/// The problems, with the session in which to report them.
type Published = Option<(Client, SessionId, Problems)>;

pub struct Status {
    /// The mirrored znode, as the user has named it.
    path: String,
    is_ready: bool,
    /// The problems since the copy was last up to date. Each is printed once.
    printed: HashSet<String>,
    published: watch::Sender<Published>,
}

impl Status {
    /// A service with a complete copy is ready at once, so that no boot waits for the network.
    pub fn new(path: &str, is_complete: bool) -> Status {
        match is_complete {
            true => service_manager::ready_with("connecting; the copy may be behind"),
            false => service_manager::status("making the first copy"),
        }
        let (printed, published) = (HashSet::new(), watch::Sender::new(None));
        Status { path: path.into(), is_ready: is_complete, printed, published }
    }

    pub(super) fn note_complete(&mut self) {
        if !std::mem::replace(&mut self.is_ready, true) {
            service_manager::ready();
        }
    }

    /// Sets the reasons for which the copy is behind; none if it is up to date.
    pub(super) fn set(&mut self, client: &Client, problems: Problems) {
        let session = client.session_id();
        if self.published.borrow().as_ref().is_some_and(|it| (it.1, &it.2) == (session, &problems))
        {
            return;
        }
        let lines = &problems.lines;
        if lines.is_empty() && !self.printed.is_empty() {
            print_message(&format!("{}: the copy is up to date", self.path));
        }
        if lines.is_empty() || self.printed.len() > PRINTED_MAX {
            self.printed.clear();
        }
        for line in lines.iter().filter(|line| self.printed.insert((*line).clone())) {
            print_message(&format!("{}: the copy is behind: {line}", self.path));
        }
        match &problems.summary {
            None => service_manager::status("up to date"),
            Some(summary) => service_manager::status(&format!("behind: {summary}")),
        }
        self.published.send_replace(Some((client.clone(), session, problems)));
    }

    /// Returns the task that keeps the report for `znode ensemble mounts` in the tree.
    pub fn report(&self, top: &str, directory: &Path) -> impl Future<Output = ()> + use<> {
        let mut report = MountReport::default();
        let machine = nix::sys::utsname::uname().map(|it| it.nodename().to_string_lossy().into());
        report.machine = machine.unwrap_or_default();
        report.mountpoint = directory.to_string_lossy().into();
        report.version = env!("CARGO_PKG_VERSION").into();
        report.mirror_of = Some(top.into());
        report.expects_mount = has_mount_settings();
        let mut published = self.published.subscribe();
        async move {
            loop {
                let current = published.borrow_and_update().clone();
                let mut pause = Duration::MAX;
                if let Some((client, session, problems)) = current
                    && client.state() == SessionState::Connected
                {
                    report.problems =
                        Vec::from_iter(problems.summary.map(|it| format!("behind: {it}")));
                    if let Err(error) = report.clone().store(&client, session).await {
                        tracing::debug!(%error, "cannot report this mirror to the servers");
                        pause = if error.is_outage() { OUTAGE_PAUSE } else { REFUSAL_PAUSE };
                    }
                }
                if let Ok(Err(_)) = tokio::time::timeout(pause, published.changed()).await {
                    return;
                }
            }
        }
    }
}

/// Returns whether this host has the settings of a `znode-mount@.service`.
fn has_mount_settings() -> bool {
    let listing = Path::new(CONFIG_DEFAULT).parent().and_then(|it| it.read_dir().ok());
    listing.into_iter().flatten().flatten().any(|entry| {
        entry
            .file_name()
            .to_str()
            .is_some_and(|it| it.starts_with("mount-") && it.ends_with(".conf"))
    })
}
