//! Appoints the leader for tests that need a certain one. The highest ID wins most elections, but
//! not all: one that fails is repeated without its winner.

use std::process::Command;
use std::time::Duration;

use znodefs::wire::acl::digest_id;

use crate::server::probe;
use crate::{Shell, binary, wait_until};

const SUPER: &str = "super:secret";

/// Returns the line that [`appoint`] needs in each member's configuration file.
pub fn setting() -> String {
    format!("DigestAuthenticationProvider.superDigest={}\n", digest_id(SUPER))
}

/// Makes a member the leader unless it is, and waits until all of a connect string serve.
#[track_caller]
pub fn appoint(servers: &str, id: u8, limit: Duration) {
    let serves = |address| probe(address, "srvr").is_some_and(|answer| answer.contains("Mode: "));
    let all_serve = || servers.split(',').all(serves);
    wait_until("all serve", limit, all_serve);
    let mut command = Command::new(binary("znode"));
    command.args(["--servers", servers, "--auth", &format!("digest:{SUPER}")]);
    command.args(["ensemble", "transfer-leader", &id.to_string()]);
    Shell::new(&std::env::temp_dir()).run(&mut command).ok();
    wait_until("all serve again", limit, all_serve);
}
