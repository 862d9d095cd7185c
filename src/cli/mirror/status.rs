//! Reports whether the copy is behind or its command fails: on standard error, to systemd, and in
//! the report for `znode ensemble mounts`.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use znodefs_client::config_file::USERS_DIRECTORY;
use znodefs_client::tls::role_of;
use znodefs_client::{Client, SessionState};
use znodefs_common::connection::CONFIG_DEFAULT;
use znodefs_common::mount_report::MountReport;
use znodefs_common::program::service_manager;
use znodefs_wire::SessionId;
use znodefs_wire::role::Role;

use super::failures::Problems;
use crate::cli::failure::print_message;
use crate::cli::setup::machine::now;

/// The time before a report that the servers have rejected is written again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5 * 60);
/// The time before one is written again after a lost connection.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
/// The greatest number of printed problems to remember.
const PRINTED_MAX: usize = 100;
/// How long the command may run before that is a problem.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the command of `--exec`.
#[derive(Clone, Copy, Default)]
pub struct CommandHealth {
    /// It stays until a run succeeds.
    pub trouble: Option<Trouble>,
    pub running_since: Option<Instant>,
}

impl CommandHealth {
    /// Returns when the present run becomes [`Trouble::Slow`].
    pub fn slow_at(&self) -> Option<Instant> {
        if matches!(self.trouble, Some(Trouble::Slow)) {
            return None;
        }
        Some(self.running_since? + COMMAND_TIMEOUT)
    }
}

#[derive(Clone, Copy)]
pub enum Trouble {
    /// It had failed or was due when the mirror last ended.
    Inherited,
    NotStarted,
    Failed(u8),
    Slow,
}

impl Trouble {
    /// Leaves out the command line, since all hosts can read the report.
    pub fn describe(self) -> String {
        match self {
            Trouble::Inherited => "the command has not succeeded since the last change".into(),
            Trouble::NotStarted => "the command cannot start".into(),
            Trouble::Failed(code) => format!("the command failed with exit status {code}"),
            Trouble::Slow => "the command has run for more than a minute".into(),
        }
    }
}

#[derive(Default)]
pub(super) struct Health {
    /// Why the copy is behind, with the session that has found it; `None` until that is known.
    copy: Option<(SessionId, Problems)>,
    /// In seconds since 1970. A mirror is behind from its start until it has compared.
    pub behind_since: Option<u64>,
    pub command: CommandHealth,
    /// Why the port of the metrics is not open.
    pub port: Option<String>,
    pub client: Option<Client>,
    is_ready: bool,
    /// The problems since the copy was last up to date. Each is printed once.
    printed: HashSet<String>,
}

impl Health {
    fn problems(&self) -> Vec<String> {
        let summary = self.copy.as_ref().and_then(|(_, problems)| problems.summary.as_ref());
        let behind = summary.map(|summary| format!("behind: {summary}"));
        [behind, self.command.trouble.map(Trouble::describe), self.port.clone()]
            .into_iter()
            .flatten()
            .collect()
    }

    fn is_up_to_date(&self) -> bool {
        self.copy.as_ref().is_some_and(|(_, problems)| problems.summary.is_none())
            && self.command.trouble.is_none()
    }

    /// Returns the line for `systemctl status`.
    fn line(&self) -> String {
        let state = match self.copy {
            None if self.is_ready => Some("connecting; the copy may be behind"),
            None => Some("making the first copy"),
            Some(_) => self.is_up_to_date().then_some("up to date"),
        };
        Vec::from_iter(state.map(String::from).into_iter().chain(self.problems())).join("; ")
    }
}

/// Clones share their state.
#[derive(Clone)]
pub struct Status {
    /// The mirrored znode, as the user has named it.
    path: String,
    /// Notifies only if the report may have changed.
    pub(super) health: watch::Sender<Health>,
}

impl Status {
    /// A service with a complete copy is ready at once, so that no boot waits for the network.
    pub fn new(path: &str, is_complete: bool) -> Status {
        let health = Health {
            is_ready: is_complete,
            behind_since: Some(now().cast_unsigned()),
            ..Health::default()
        };
        if is_complete {
            service_manager::ready_with(&health.line());
        } else {
            service_manager::status(&health.line());
        }
        Status { path: path.into(), health: watch::Sender::new(health) }
    }

    /// Applies `change`. If the status then differs, notifies systemd and the task of the report.
    pub(super) fn update(&self, change: impl FnOnce(&mut Health)) {
        self.health.send_if_modified(|health| {
            let shown = |health: &Health| {
                let session = health.copy.as_ref().map(|(session, _)| *session);
                (health.line(), session)
            };
            let before = shown(health);
            change(health);
            if health.is_up_to_date() && !std::mem::take(&mut health.printed).is_empty() {
                print_message(&format!("{}: the copy is up to date", self.path));
            }
            let after = shown(health);
            if after != before {
                let (line, _) = &after;
                service_manager::status(line);
            }
            after != before
        });
    }

    pub(super) fn note_connected(&self, client: &Client) {
        self.update(|health| health.client = Some(client.clone()));
    }

    pub(super) fn note_complete(&self) {
        if !self.health.borrow().is_ready {
            self.update(|health| health.is_ready = true);
            service_manager::ready();
        }
    }

    pub fn set_command(&self, command: CommandHealth) {
        self.update(|health| health.command = command);
    }

    /// Sets the reasons for which the copy is behind; none if it has caught up.
    pub(super) fn set(&self, client: &Client, problems: Problems) {
        let copy = (client.session_id(), problems);
        if self.health.borrow().copy.as_ref() == Some(&copy) {
            return;
        }
        self.update(|health| {
            let (_, Problems { lines, summary, .. }) = &copy;
            let printed = &mut health.printed;
            let has_caught_up = lines.is_empty() && !printed.is_empty();
            if has_caught_up && let Some(trouble) = health.command.trouble {
                print_message(&format!(
                    "{}: the copy has caught up, but {}",
                    self.path,
                    trouble.describe()
                ));
                // Forget the old reasons, so that they are printed if they recur. Keeping this one
                // makes `update` print "up to date" once the command succeeds.
                *printed = [trouble.describe()].into();
            } else if printed.len() > PRINTED_MAX && !lines.is_empty() {
                printed.clear();
            }
            for line in lines.iter().filter(|line| printed.insert((*line).clone())) {
                print_message(&format!("{}: the copy is behind: {line}", self.path));
            }
            let since = health.behind_since.unwrap_or_else(|| now().cast_unsigned());
            health.behind_since = summary.is_some().then_some(since);
            health.client = Some(client.clone());
            health.copy = Some(copy);
        });
    }

    /// Returns the task that keeps the report for `znode ensemble mounts` in the tree.
    pub fn report(&self, top: &str, directory: &Path) -> impl Future<Output = ()> + use<> {
        let mut report = MountReport::default();
        let machine =
            nix::sys::utsname::uname().map(|system| system.nodename().to_string_lossy().into());
        report.machine = machine.unwrap_or_default();
        report.mountpoint = directory.to_string_lossy().into();
        report.version = env!("CARGO_PKG_VERSION").into();
        report.mirror_of = Some(top.into());
        let has_mount_settings = has_mount_settings();
        let mut published = self.health.subscribe();
        async move {
            loop {
                let (client, problems) = {
                    let health = published.borrow_and_update();
                    (health.copy.as_ref().and(health.client.clone()), health.problems())
                };
                // A short outage changes no problem, so nothing announces its end.
                let mut pause = OUTAGE_PAUSE;
                if let Some(client) = client
                    && client.state() == SessionState::Connected
                {
                    (report.problems, pause) = (problems, Duration::MAX);
                    report.expects_mount = has_mount_settings && !is_service(&client);
                    if let Err(error) = report.clone().store(&client, client.session_id()).await {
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

fn is_service(client: &Client) -> bool {
    client.tls().and_then(|tls| role_of(tls.certificates().first()?)) == Some(Role::Service)
}

/// Returns whether this host has the settings of a `znode-mount@.service` for its own key.
fn has_mount_settings() -> bool {
    let listing =
        Path::new(CONFIG_DEFAULT).parent().and_then(|directory| directory.read_dir().ok());
    listing.into_iter().flatten().flatten().any(|entry| {
        entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with("mount-") && name.ends_with(".conf"))
            && !std::fs::read_to_string(entry.path())
                .is_ok_and(|text| text.contains(USERS_DIRECTORY))
    })
}
