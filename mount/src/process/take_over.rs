//! `--take-over`: passes a live mount from its process to a successor.
//!
//! | predecessor | successor |
//! |---|---|
//! | checks the user, and sends [`VERSION`] and an [`Offer`] | checks both, and tries its servers in a session of its own |
//! | | sends how long the predecessor may take to quiesce |
//! | quiesces, and sends the FUSE device and a [`Handover`] | loads it, and resumes the session |
//! | | sends that it is ready |
//! | agrees, and stops serving for good | serves the mount |
//! | exits when the connection is closed | |
//!
//! Until the predecessor has agreed, the successor answers no FUSE request and changes no znode.
//! The predecessor can therefore continue to serve after any failure or delay.

mod gap;
mod place;
pub(super) mod predecessor;
mod probe;
mod rights;
pub(super) mod successor;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use znodefs_client::{ConnectString, SessionTicket};
use znodefs_wire::Zxid;

use super::cli::Access;
use super::plan::MountPlan;
use crate::caller::namespaces::pid_namespace;
use crate::fuse::session::EventPosition;
use crate::fuse::take_over::SavedMount;

/// The version of the messages. Raising it makes users restart their mounts, so change the state as
/// [`znodefs_mount_core::state`] says instead.
const VERSION: u32 = 2;

/// What a successor checks before it pauses the mount.
#[derive(Serialize, Deserialize)]
struct Offer {
    fixed: Fixed,
    identities: Identities,
    servers: Vec<(String, u16)>,
    /// Whether the mount is connected to a server with a quorum.
    is_connected: bool,
    last_zxid: Zxid,
    /// Whether the servers support persistent watches.
    has_watches: bool,
}

/// The settings that cannot change during the life of a mount.
#[derive(Serialize, Deserialize)]
struct Fixed {
    chroot: Option<String>,
    access: Access,
    no_exec: bool,
    subtype: String,
    pid_namespace: Option<u64>,
}

/// The mount's identities as scheme and ID.
#[derive(Serialize, Deserialize)]
struct Identities(BTreeSet<(String, String)>);

/// The state of a quiesced mount.
#[derive(Serialize, Deserialize)]
struct Handover {
    ticket: SessionTicket,
    /// The end of the events that the predecessor has received.
    position: EventPosition,
    mount: SavedMount,
}

impl Identities {
    fn of(plan: &MountPlan) -> Identities {
        let options = plan.mount_options();
        let certificate = options.certificate_subject.map(|subject| ("x509".into(), subject));
        Identities(options.identities.into_iter().chain(certificate).collect())
    }

    fn are_kept_by(&self, plan: &MountPlan) -> bool {
        self.0.is_subset(&Identities::of(plan).0)
    }
}

impl Offer {
    /// Returns whether the predecessor is disconnected, and shares a server with `servers`, which
    /// are therefore of the same ensemble.
    fn is_outage_of(&self, servers: &ConnectString) -> bool {
        !self.is_connected && servers.servers.iter().any(|server| self.servers.contains(server))
    }
}

impl Fixed {
    fn of(plan: &MountPlan, servers: &ConnectString) -> Fixed {
        let options = &plan.invocation.options;
        Fixed {
            chroot: servers.chroot.clone(),
            access: options.access,
            no_exec: options.no_exec,
            subtype: options.subtype().into(),
            pid_namespace: pid_namespace(),
        }
    }

    /// Describes each setting that a take-over cannot change, for error messages.
    fn words(&self) -> [String; 5] {
        let access = match self.access {
            Access::Owner => "neither allow_other nor allow_root",
            Access::OwnerAndRoot => "allow_root",
            Access::Everyone => "allow_other",
        };
        [
            format!("the chroot {:?}", self.chroot.as_deref().unwrap_or("/")),
            access.into(),
            if self.no_exec { "noexec" } else { "exec" }.into(),
            format!("the subtype {:?}", self.subtype),
            format!("the PID namespace {}", self.pid_namespace.unwrap_or(0)),
        ]
    }

    /// Fails unless a successor with the settings `wanted` can continue the mount.
    fn check(&self, wanted: &Fixed) -> anyhow::Result<()> {
        for (own, wanted) in self.words().into_iter().zip(wanted.words()) {
            anyhow::ensure!(
                own == wanted,
                "the mount has {own}, not {wanted} (unmount it to change that)"
            );
        }
        Ok(())
    }
}
