//! The keys of services: each has what rules grant to its groups, and learns nothing else.

mod kazoo;
mod limits;
mod listings;
mod mounts;
mod random;
mod requests;

use bytes::Bytes;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::restarts::settle;
use znodefs_tests::{Production, Server, WireClient};

/// Returns an ensemble with the services billing and search, each with its directory in `/teams`.
/// Writers may use both directories, and all hosts read that of billing.
fn with_teams(settings: &str) -> Production {
    let mut production = Production::start_with(settings);
    for team in ["billing", "search"] {
        production.add_host(team, &format!("--service --group {team}"));
    }
    let script = "set -e; znode access /teams/billing --read all --write billing,writers
        znode access /teams/search --write search,writers";
    production.host("admin").sh(script).ok();
    settle(&production.address());
    production
}

fn create(path: &str, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest::new(path, Some(Bytes::new()), Acl::open(), mode, 0))
}

/// Waits until the client's replica has all writes, and the client all their events.
fn sync(client: &mut WireClient) {
    client.call(&Request::Sync { path: "/" }).expect("a sync");
}
