//! Checks with the running replicas that a bundle is neither revoked nor outdated, before `join`
//! changes a file. If none answers, the bundle is accepted, unless it would start a second, empty
//! tree.

use std::time::Duration;

use tokio::task::JoinSet;
use znodefs_client::tls::errors;
use znodefs_client::{Client, ConnectString, four_letter_word};

use super::super::administrator::read_members;
use crate::cli::connector::{Given, Settings};
use crate::cli::failure::Failure;
use crate::cli::setup::authority::Identity;
use crate::cli::setup::bundle::Bundle;
use crate::cli::setup::install::{Installation, Installed, old_members, write_for_trial};

const LIMIT: Duration = Duration::from_secs(2);

/// The result of connecting with a certificate. If replicas disagree, the greatest variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Unknown,
    Accepted,
    Revoked,
}

/// The reason to refuse a bundle, if any, and whether the installed key that it replaces is
/// revoked.
#[derive(Default)]
pub(super) struct Admission {
    pub objection: Option<Failure>,
    pub replaces_revoked_key: bool,
}

impl Admission {
    pub(super) async fn ask(
        given: &Given,
        bundle: &Bundle,
        installed: &Installed,
    ) -> Result<Admission, Failure> {
        let offered = bundle.members.servers(bundle.client_port);
        let mut servers = offered.clone();
        let others = installed.servers.iter().flat_map(|known| &known.servers);
        servers.servers.extend(others.filter(|server| !offered.servers.contains(server)).cloned());
        let trial = trial_directory()?;
        let settings = |identity: &Identity, name: &str| {
            let directory = trial.path().join(name);
            given.only(&write_for_trial(&directory, &bundle.authority, identity, &servers)?)
        };
        let new = settings(&bundle.identity, "new")?;
        let mut admission = Admission::default();
        match verdict(&new).await {
            Verdict::Unknown => {}
            Verdict::Revoked => {
                let name = &bundle.identity.name;
                admission.objection = Some(Failure::failed(format!(
                    "cannot join: the ensemble has revoked this bundle (for a new one, run 'znode \
                     ensemble revoke DIR {name}', and add the host again); nothing was changed"
                )));
            }
            Verdict::Accepted => {
                let old = installed.identity.as_ref();
                if let Some(old) = old.filter(|old| old.key_id != bundle.identity.key_id)
                    && let Ok(old) = settings(old, "old")
                {
                    admission.replaces_revoked_key = verdict(&old).await == Verdict::Revoked;
                }
                if let Some(known) =
                    installed.servers.as_ref().filter(|known| known.servers != offered.servers)
                    && is_outdated(&new, bundle, known).await
                {
                    admission.objection = Some(old_members(&installed.etc));
                }
            }
        }
        Ok(admission)
    }
}

/// Fails if the replica of a rebuilt ensemble has no tree, and no other one to copy it from.
pub(super) async fn require_tree(
    given: &Given,
    bundle: &Bundle,
    installation: &Installation<'_>,
) -> Result<(), Failure> {
    if !bundle.is_rebuilt || installation.has_tree()? {
        return Ok(());
    }
    let (trial, servers) = (trial_directory()?, bundle.members.servers(bundle.client_port));
    let file = write_for_trial(trial.path(), &bundle.authority, &bundle.identity, &servers)?;
    if given.only(&file)?.connector().with_root_session(async |_| Ok(())).await.is_ok() {
        return Ok(());
    }
    Err(Failure::failed(
        "cannot join: the ensemble was rebuilt and does not serve, so this replica would start with \
         an empty tree (add --restore BACKUP; or add --empty to go on without a backup, or to copy \
         the tree from the others later); nothing was changed",
    ))
}

pub(super) fn trial_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::tempdir()
        .map_err(|error| Failure::failed(format!("cannot create a temporary directory: {error}")))
}

async fn verdict(settings: &Settings) -> Verdict {
    let connector = settings.connector();
    let mut answers = JoinSet::new();
    for (host, port) in connector.servers.servers.clone() {
        let tls = connector.tls.cloned();
        answers.spawn(async move {
            let answer = four_letter_word((&host, port), "srvr", tls.as_ref());
            match tokio::time::timeout(LIMIT, answer).await {
                Ok(Ok(text)) if !text.is_empty() => Verdict::Accepted,
                Ok(Err(error)) if errors::kind(&error) == znodefs_client::FailureKind::Revoked => {
                    Verdict::Revoked
                }
                _ => Verdict::Unknown,
            }
        });
    }
    answers.join_all().await.into_iter().max().unwrap_or(Verdict::Unknown)
}

/// Returns whether the host's list of servers is the ensemble's, and that of the bundle is not.
async fn is_outdated(settings: &Settings, bundle: &Bundle, known: &ConnectString) -> bool {
    let read = async |client: &Client| read_members(client).await;
    let Ok(present) = settings.connector().with_root_session(read).await else { return false };
    let mut offered = bundle.members.clone();
    // A new replica is in its own bundle before it is a member.
    if present.find(bundle.server_id).is_none() {
        offered.0.retain(|member| Some(member.server_id.byte()) != bundle.server_id);
    }
    let [present, offered] =
        [present, offered].map(|members| members.servers(bundle.client_port).servers);
    present == known.servers && present != offered
}
