//! What a running mount says about its certificate.

use znodefs_tests::certificates::replace;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Authority, Mount, Production, Server, wait_until};

fn problems(mount: &Mount) -> String {
    mount.shell().sh("cat @status/problems").ok()
}

#[track_caller]
fn wait_for_report(mount: &mut Mount, reason: &str) {
    wait_until("the log has the reason", SERVICE_LIMIT, || {
        mount.process().log_text().contains(reason)
    });
    wait_until("@status has the reason", SERVICE_LIMIT, || problems(mount).contains(reason));
}

#[test]
fn a_mount_names_the_reason_why_servers_reject_its_certificate() {
    let mut production = Production::start();
    let mut mount = production.host("web1").mount(&[]);
    assert_eq!(problems(&mount), "");
    let file = production.host("web1").certificate().to_owned();
    let valid = std::fs::read_to_string(&file).unwrap();
    replace(&file, &Authority::new("another").key_store("web1", "web1"));
    production.start_again();
    wait_for_report(&mut mount, "does not trust the authority");

    replace(&file, &valid);
    wait_until("it is connected", SERVICE_LIMIT, || problems(&mount).is_empty());
    mount.sh("mkdir again").ok();
    production.host("admin").sh("znode ensemble revoke prod web1").ok();
    wait_for_report(&mut mount, "revoked");
}

#[test]
fn a_mount_warns_until_its_certificate_is_renewed() {
    let production = Production::start();
    let web1 = production.host("web1");
    let renew = |time: &str| {
        let root = web1.home().parent().unwrap().display();
        let script = format!(
            "znode ensemble renew prod web1 --valid-for {time} &&
            znode ensemble join --root {root} prod/web1.bundle"
        );
        production.host("admin").sh(&script).ok();
    };
    renew("13d");
    let mut mount = web1.mount(&[]);
    wait_for_report(&mut mount, "the mount's certificate expires at 20");
    renew("15d");
    assert_eq!(problems(&mount), "");
}
