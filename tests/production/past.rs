//! `znode history`, `--at` and `znode undo`, with the keys of hosts and services.

mod clock;
mod groups;
mod open;
mod queries;
mod random;
mod replicas;
mod undo;

use serde_json::Value;
use znodefs::Zxid;
use znodefs::wire::Request;
use znodefs_tests::{Ran, Shell, WireClient, binary};

const MANY_SNAPSHOTS: &str = "snapCount=20\npreAllocSize=64\n";

/// The setting that makes `super:test` the superuser of a tree without roles.
const SUPERUSER: &str =
    "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";

/// Runs a script whose `znode` logs in with the password `test`, or not at all as `anonymous`.
fn as_user(servers: &str, user: &str, script: &str) -> Ran {
    let login =
        if user == "anonymous" { String::new() } else { format!("--auth digest:{user}:test") };
    let znode =
        format!("znode() {{ '{}' -s {servers} {login} \"$@\"; }}", binary("znode").display());
    Shell::new("/".as_ref()).sh(&format!("set -e; {znode}; {script}"))
}

/// Returns a zxid whose tree has all writes so far.
fn now(admin: &mut WireClient) -> Zxid {
    admin.call(&Request::Sync { path: "/" }).unwrap();
    let _ = admin.delete("/now");
    admin.create("/now", None);
    admin.stat("/now").unwrap().czxid
}

/// Waits until a new certificate, which counts whole seconds, is later than all changes so far.
fn wait_for_next_second() {
    Shell::new("/".as_ref())
        .sh("t=$(date +%s); while [ $(date +%s) = $t ]; do sleep 0.05; done")
        .ok();
}

/// Returns the objects that `znode history --json` has printed.
fn objects(ran: Ran) -> Vec<Value> {
    ran.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
