//! `--take-over`: passes a live mount from its process to a successor.
//!
//! | predecessor | successor |
//! |---|---|
//! | checks the user, and sends [`VERSION`] and an [`Offer`] | checks both, and tries its servers in a session of its own |
//! | | sends how long the mount may take to quiesce |
//! | quiesces, and sends the FUSE device and a [`Handover`] | loads it, and resumes the session |
//! | | sends that it is ready |
//! | agrees, and never acts again | serves |
//! | exits when the connection is closed | |
//!
//! Until the predecessor has agreed, the successor answers no request and changes no znode. So the
//! predecessor goes on after any failure or delay.

mod gap;
mod place;
pub(super) mod predecessor;
mod probe;
mod rights;
pub(super) mod successor;
#[cfg(test)]
mod tests;

use znodefs::client::ConnectString;

use super::plan::MountPlan;
use crate::caller::namespaces::pid_namespace;
use crate::formats::v1::{Access, Fixed, Handover, Offer};
use crate::formats::v2::Identities;
use crate::formats::{Convert, VERSION};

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
            access: options.access.to_saved(),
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
