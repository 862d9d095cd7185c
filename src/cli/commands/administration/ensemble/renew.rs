//! `znode ensemble renew`: issues bundles with new certificates.

use std::path::PathBuf;

use znodefs_wire::role::Role;

use super::administrator::{Lifetime, format_time, say, say_join, warn_of_unlisted};
use crate::cli::failure::{Failure, print_message};
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::machine;

/// The seconds by which a renewed certificate's lifetime may exceed the old one's without counting
/// as extended. Renewals can shift the start slightly.
const TOLERANCE: i64 = 60;

/// Create bundles with new certificates, which 'join' applies without a restart
///
/// Works offline, also after certificates have expired. Hosts keep their keys, and their old
/// certificates stay valid: revoke a host whose key was stolen.
///
/// A service whose key is valid for 14 days or less is renewed only if you name it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  znode ensemble renew prod web1
  ssh root@web1 znode ensemble join - < prod/web1.bundle")]
pub struct RenewCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Hosts to renew [default: all that are not revoked]
    #[arg(value_name = "HOST")]
    hosts: Vec<HostName>,
    #[command(flatten)]
    lifetime: Lifetime,
}

impl RenewCommand {
    pub fn run(mut self) -> Result<(), Failure> {
        let mut directory = Directory::open(&self.directory)?;
        warn_of_unlisted(&directory);
        if self.hosts.is_empty() {
            self.hosts = all_but_temporary(&directory);
        }
        let validity = self.lifetime.validity();
        let mut to_install = Vec::new();
        let mut prolonged = Vec::new();
        for name in &self.hosts {
            let host = directory.roster.named(name)?;
            if host.revoked_at.is_some() {
                return Err(Failure::failed(format!(
                    "cannot renew {name}: it is revoked (add it again)"
                )));
            }
            let old = &host.identity.validity;
            if validity.end - validity.start > old.end - old.start + TOLERANCE {
                prolonged.push(name.as_str());
            }
            host.identity = directory.authority.renew(&host.identity, validity.clone())?;
            // An administrator's name need not be that of a machine.
            to_install.extend((host.identity.role != Role::Admin).then_some(name));
        }
        directory.save()?;
        if !prolonged.is_empty() {
            print_message(&format!(
                "warning: a longer lifetime than before for {} (if that is a mistake, renew with \
                 --valid-for before you hand out the bundles)",
                prolonged.join(", ")
            ));
        }
        let next = if to_install.is_empty() { "" } else { ". Install the bundles:" };
        say(format!("renewed until {}{next}", format_time(validity.end)))?;
        to_install.into_iter().try_for_each(|name| say_join(&directory, name))
    }
}

/// Returns the hosts to renew by default. Prints those of the others that may still be in use.
fn all_but_temporary(directory: &Directory) -> Vec<HostName> {
    let identities = directory.roster.admitted().map(|host| &host.identity);
    let (skipped, renewed): (Vec<_>, Vec<_>) = identities.partition(|one| one.is_temporary());
    let valid = skipped.iter().filter(|one| one.validity.end >= machine::now());
    let names: Vec<_> = valid.map(|one| one.name.as_str()).collect();
    if !names.is_empty() {
        print_message(&format!(
            "skipped the short-lived services {} (to renew one, name it)",
            names.join(", ")
        ));
    }
    renewed.into_iter().map(|one| one.name.clone()).collect()
}
