//! What `znode ensemble revoke` does to the sessions of a key, and how it waits for them.

use nix::sys::signal::Signal;
use znodefs::ErrorCode;
use znodefs::path::key_sessions;
use znodefs_tests::{Background, Host, Production};

fn register(host: &Host, path: &str) -> Background {
    let script = format!("exec znode register {path} sh -c 'echo up; exec sleep 600'");
    let holder = Background::in_shell(&host.shell(), &script);
    holder.wait_for("up");
    holder
}

const WAITING: &str = "waiting for these sessions to expire";

#[test]
fn revoke_waits_for_the_sessions_of_the_key_also_for_one_without_a_connection() {
    let mut production = Production::start();
    let asked = production.client_of("web2").get(&key_sessions::path("CN=web1;1"));
    assert_eq!(asked, Err(ErrorCode::NoAuth));
    let [admin, web1, web2] = ["admin", "web1", "web2"].map(|name| production.host(name));
    let _holders = [register(web1, "/up/connected"), register(web2, "/up/bystander")];
    register(web1, "/up/dead").process().kill();

    let ran = admin.sh("znode ensemble revoke prod web1");
    assert_eq!(ran.stderr, "");
    let output = ran.ok();
    assert_eq!(output.matches("\n  web1 at 127.0.0.").count(), 2, "{output}");
    assert!(!output.contains("web2") && output.ends_with("no session of the key is left\n"));
    assert_eq!(admin.sh("znode ls /up").ok(), "bystander\n");
}

#[test]
fn a_valid_key_resumes_the_session_of_a_revoked_one() {
    let production = Production::start();
    let [admin, web1] = ["admin", "web1"].map(|name| production.host(name));
    let mount = web1.mount(&["-o", "session_timeout=40"]);
    let session = mount.sh("mkdir lock@eph; cat @status/session").ok();
    let mut revoke = Background::in_shell(&admin.shell(), "exec znode ensemble revoke prod web1");
    revoke.wait_for(WAITING);
    let root = web1.home().parent().unwrap().display();
    let join = format!("znode ensemble join --root {root} prod/web1.bundle");
    admin.sh(&format!("znode ensemble add prod web1 --write && {join}")).ok();
    revoke.wait_for("no session of the key is left");
    assert_eq!(revoke.code(), 0);
    assert_eq!(mount.shell().sh("rmdir lock && cat @status/session").ok(), session);
}

#[test]
fn revoke_stops_waiting_after_the_longest_timeout_and_names_what_is_left() {
    let mut production = Production::start_with("tickTime=500\nmaxSessionTimeout=5000\n");
    let _holder = register(production.host("web1"), "/up");
    let script = "exec znode --timeout 2s ensemble revoke prod web1";
    let mut revoke = Background::in_shell(&production.host("admin").shell(), script);
    revoke.wait_for(WAITING);
    (1..=3).for_each(|id| production.ensemble.process(id).signal(Signal::SIGSTOP));
    revoke.process().wait_for_log("this session may still hold locks: web1 at 127.0.0.");
    (1..=3).for_each(|id| production.ensemble.process(id).signal(Signal::SIGCONT));
    assert_eq!(revoke.code(), 0);
}

#[test]
fn revoke_does_not_wait_for_a_stopped_replica_that_had_none_of_the_sessions() {
    let mut production = Production::start();
    let (leader, follower) = (production.ensemble.leader(), production.ensemble.follower());
    let on_leader = format!("--servers {} /up", production.secure_address(leader));
    let _holder = register(production.host("web1"), &on_leader);
    let script = "exec znode ensemble revoke prod web1";
    let mut revoke = Background::in_shell(&production.host("admin").shell(), script);
    revoke.wait_for(WAITING);
    production.ensemble.kill(follower);
    revoke.wait_for("no session of the key is left");
    assert_eq!(revoke.code(), 0);
}
