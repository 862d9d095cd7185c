//! `znode ensemble hosts`: lists the hosts in the administrator's directory.

use std::path::PathBuf;

use serde::Serialize;
use znodefs_wire::role::rule::Group;

use super::administrator::{format_time, say, warn_of_unlisted};
use crate::cli::failure::Failure;
use crate::cli::output::{format_json, print_table};
use crate::cli::setup::directory::Directory;
use crate::cli::setup::machine;
use crate::cli::setup::roster::{Host, Roster};

/// List the hosts with their role, groups, expiry and revocation
///
/// Works offline. The expiry is that of a host's newest bundle, whether or not it is installed.
/// After 'add --new-key', a host has a second row with the state 'older key', until 'revoke --older'.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  znode ensemble hosts prod")]
pub struct HostsCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Print a line of JSON for each host, with host, role, groups, expires, state, revoked and key
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Row<'a> {
    host: &'a str,
    role: &'a str,
    groups: Vec<&'a str>,
    expires: String,
    state: &'a str,
    revoked: Option<String>,
    key: &'a str,
}

impl HostsCommand {
    pub fn run(self) -> Result<(), Failure> {
        let directory = Directory::open(&self.directory)?;
        warn_of_unlisted(&directory);
        let Directory { roster, .. } = { directory };
        let mut rows = roster.hosts.iter().map(|host| row(&roster, host, machine::now()));
        if self.json {
            return rows.try_for_each(|row| say(format_json(&row)));
        }
        let cells = rows.map(|row| {
            let state = format!("{} {}", row.state, row.revoked.unwrap_or_default());
            [row.host.into(), row.role.into(), row.expires, state, row.groups.join(",")]
        });
        let headings = ["HOST", "ROLE", "EXPIRES", "STATE", "GROUPS"];
        Ok(print_table(&mut std::io::stdout(), headings, cells)?)
    }
}

fn row<'a>(roster: &Roster, host: &'a Host, now: i64) -> Row<'a> {
    let identity = &host.identity;
    let state = match host.revoked_at {
        Some(_) => "revoked",
        None if identity.validity.end < now => "expired",
        None if roster.has_newer_key(host) => "older key",
        None if host.server_id.is_some() && !roster.votes(host) => "no vote",
        None => "valid",
    };
    Row {
        host: identity.name.as_str(),
        role: identity.role.name(),
        groups: identity.groups.iter().map(Group::as_str).collect(),
        expires: format_time(identity.validity.end),
        state,
        revoked: host.revoked_at.map(format_time),
        key: &identity.key_id,
    }
}
