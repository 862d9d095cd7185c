//! Code shared by the commands that work on the administrator's directory: arguments, output, and
//! reading the members.

use std::ops::Range;
use std::time::Duration;

use znodefs_client::Client;
use znodefs_wire::role::Role;

use super::super::config;
use crate::cli::arguments::parse_duration;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::{print_line, shell_word};
use crate::cli::setup::bundle::Members;
use crate::cli::setup::directory::Directory;
use crate::cli::setup::host_name::HostName;
use crate::cli::setup::roster::{Host, name_of};
use crate::cli::setup::{authority, machine};

/// Ten years of 365.25 days.
const LIFETIME_DEFAULT: Duration = Duration::from_hours(87_660);

#[derive(Debug, clap::Args)]
pub struct Lifetime {
    /// How long new certificates are valid, such as 90d [default: 10y]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    valid_for: Option<Duration>,
}

impl Lifetime {
    pub fn validity(&self) -> Range<i64> {
        authority::validity(machine::now(), self.valid_for.unwrap_or(LIFETIME_DEFAULT))
    }

    /// Prints when a host's certificate expires, if the user has asked for a lifetime. `12m` are minutes.
    pub fn say_expiry(&self, directory: &Directory, name: &HostName) -> Result<(), Failure> {
        let host = directory.roster.find_admitted(name).filter(|_| self.valid_for.is_some());
        let Some(Host { identity, .. }) = host else { return Ok(()) };
        say(format!("The certificate of {name} expires at {}.", format_time(identity.validity.end)))
    }

    /// Returns the validity only if the user has asked for one.
    pub fn given(&self) -> Option<Range<i64>> {
        self.valid_for.map(|_| self.validity())
    }
}

/// Requires a unit: other tools take `365` for days, and other options for seconds.
fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let has_unit = text.contains(char::is_alphabetic);
    let lifetime = if has_unit { parse_duration(text).ok() } else { None };
    lifetime.ok_or("expected a duration with a unit, such as 90d, up to 30y")
}

/// Formats seconds since 1970.
pub fn format_time(seconds: i64) -> String {
    znodefs_common::timestamp::format_time(seconds.saturating_mul(1000)).replace(".000Z", "Z")
}

pub fn say(text: impl std::fmt::Display) -> Result<(), Failure> {
    Ok(print_line(&mut std::io::stdout(), text)?)
}

/// Prints the command that installs a host's bundle.
pub fn say_join(directory: &Directory, name: &HostName) -> Result<(), Failure> {
    let host = directory.roster.find_admitted(name);
    if host.is_some_and(|host| host.identity.role == Role::Service) {
        return say_join_of_service(directory, name, "");
    }
    let bundle = shell_word(&directory.bundle_path(name).to_string_lossy());
    say(format!("  ssh root@{name} znode ensemble join - < {bundle}"))
}

/// Prints the command that installs a service's bundle, with further `arguments`.
pub fn say_join_of_service(
    directory: &Directory,
    name: &HostName,
    arguments: &str,
) -> Result<(), Failure> {
    let bundle = shell_word(&directory.bundle_path(name).to_string_lossy());
    say(format!("  ssh root@HOST znode ensemble join --user USER{arguments} - < {bundle}"))
}

/// Warns of the stored members for which the directory makes no bundle.
pub fn warn_of_unlisted(directory: &Directory) {
    let path = shell_word(&directory.path().to_string_lossy());
    for member in directory.roster.unlisted() {
        let id = member.server_id;
        let name = shell_word(name_of(member));
        // Without hostname verification, a host may vote under another address.
        let same_id = directory.roster.admitted().find(|host| host.server_id == Some(id.byte()));
        let unless =
            same_id.map(|host| format!("unless it is the machine {}, ", host.identity.name));
        let unless = unless.unwrap_or_default();
        print_message(&format!(
            "warning: {name} is server.{id} of the ensemble, but missing in {path}, so it gets no \
             new bundle ({unless}run 'znode ensemble add {path} {name} --replica', and install that bundle)"
        ));
    }
}

pub async fn read_members(client: &Client) -> Result<Members, Failure> {
    Members::try_from(config::read(client).await?)
        .map_err(|reason| Failure::failed(format!("invalid members of the ensemble: {reason}")))
}
