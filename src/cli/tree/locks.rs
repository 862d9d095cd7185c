//! Finds the holders of locks with [`znodefs_common::claims`], adds what the servers know about them, and
//! prints them.

pub mod area;
pub mod breaking;

use std::io::{self, BufWriter, Write};

use znodefs_client::Client;
pub use znodefs_client::recipe::place;
pub use znodefs_common::claims::{
    Claim, ClaimRow, LockKind, find, in_order, is_mixed, may_persist, mixed_queues, read_claims,
};
use znodefs_common::timestamp::format_time;

use crate::cli::connector::Connector;
use crate::cli::ensemble_status::hosts;
use crate::cli::output::{format_json, print_line, print_table};

/// Gives claims their host, which is also the owner of those that name none. The client must be a
/// superuser without a chroot.
pub async fn add_hosts(claims: &mut [Claim], connector: &Connector<'_>, client: &Client) {
    let sessions = claims.iter().map(|claim| claim.session).collect();
    let names = hosts::names(connector, client, sessions).await;
    for claim in claims {
        claim.host = names.get(&claim.session).cloned();
        claim.owner = claim.owner.take().or_else(|| claim.host.clone());
    }
}

/// Gives claims that name no owner the address of their session, if the servers tell it. The client
/// must have no chroot.
pub async fn add_owners(claims: &mut [Claim], connector: &Connector<'_>, client: &Client) {
    if claims.iter().any(|claim| claim.owner.is_none()) {
        let addresses = hosts::addresses(connector, client).await;
        for claim in claims {
            claim.owner = claim.owner.take().or_else(|| addresses.get(&claim.session).cloned());
        }
    }
}

/// Prints a table, or a line of JSON for each row.
pub fn print(rows: Vec<ClaimRow<'_>>, is_json: bool) -> io::Result<()> {
    let has_hosts = rows.iter().any(|row| row.host.is_some());
    let has_limits = rows.iter().any(|row| row.limit.is_some());
    let mut rows = rows.into_iter();
    let mut out = BufWriter::new(io::stdout());
    let headings = ["PATH", "KIND", "MODE", "STATE", "SINCE", "SESSION", "OWNER", "HOST", "LIMIT"];
    if is_json {
        rows.try_for_each(|row| print_line(&mut out, format_json(&row)))?;
    } else if has_limits {
        print_table(&mut out, headings, rows.map(cells))?;
    } else if has_hosts {
        let [headings @ .., _limit] = headings;
        print_table(&mut out, headings, rows.map(cells).map(|[cells @ .., _limit]| cells))?;
    } else {
        let [headings @ .., _host, _limit] = headings;
        print_table(&mut out, headings, rows.map(cells).map(|[cells @ .., _host, _limit]| cells))?;
    }
    out.flush()
}

fn cells(row: ClaimRow<'_>) -> [String; 9] {
    let since = format_time(row.since);
    let limit = row.limit.map_or("-".into(), |limit| limit.to_string());
    let [owner, host] = [row.owner, row.host].map(|name| name.unwrap_or("-"));
    [row.path, row.kind, row.mode, row.state, &since, &row.session, owner, host, &limit]
        .map(String::from)
}
