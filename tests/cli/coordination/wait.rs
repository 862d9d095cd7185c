//! `znode wait`: conditions, limits, outages.

use znodefs_tests::deadline::pause;
use znodefs_tests::{Proxy, on_znoded, wait_until};

use crate::world::{SOON, Service};

use std::time::Duration;

fn a_condition_that_is_already_true_does_not_block(service: &mut Service) {
    service.sh("znode create /a one && znode create /a/b x && znode create /a/c x").ok();
    for condition in
        ["/a --exists", "/x --gone", "/a --value one", "/a --children 2", "/x --childless"]
    {
        service.sh(&format!("znode wait {condition} -w 0")).ok();
        service.sh(&format!("znode wait -w 10 {condition}")).ok();
    }
    for (condition, said) in [
        ("/x --exists", "does not exist"),
        ("/a --gone", "still exists"),
        ("/a --value two", "does not have the value"),
        ("/a --children 3", "does not have 3 children"),
        ("/a --childless", "still has children"),
        ("/x --value ''", "does not have the value"),
    ] {
        service.sh(&format!("znode wait {condition} -w 0")).says_only(1, &[said]);
        service.sh(&format!("znode wait {condition} -w 0.1")).says_only(1, &[said, "after 0.1 s"]);
    }
    assert_eq!(service.sh("znode wait /a").code, 2);
    assert_eq!(service.sh("znode wait /a --exists --gone").code, 2);
}

fn waiting_ends_when_the_condition_becomes_true(service: &mut Service) {
    service.sh("znode create /w x").ok();
    for (condition, cause) in [
        ("/a --exists", "znode create /a one"),
        ("/a --value two", "znode set /a two"),
        ("/a --children 1", "znode create /a/b x"),
        ("/a --childless", "znode rm /a/b"),
        ("/a --gone", "znode rm /a"),
        ("/line --value done", "znode create /line $'done\\n\\n'; znode set /line $'done\\n'"),
        ("/b --value x", "znode create /b y; znode set /b x"),
        ("/c --children 2", "znode create /c x; znode create /c/1 x; znode create /c/2 x"),
    ] {
        let mut waiting = service.start(&format!("exec znode wait {condition}"));
        pause(Duration::from_millis(100));
        assert_eq!(waiting.exit_status(), None, "{condition}");
        service.sh(cause).ok();
        let status = waiting.wait(SOON).unwrap_or_else(|| panic!("{condition} after {cause}"));
        assert!(status.success(), "{condition}: {}", waiting.log_text());
    }
}

fn waiting_continues_after_the_session_has_expired(service: &mut Service) {
    let start_and_isolate = |condition: &str| {
        let proxy = Proxy::of(&service.server.address());
        let script = format!("exec znode --timeout 2s wait {condition}");
        let command = service.start_to(proxy.address(), &script);
        wait_until("it has a session", SOON, || proxy.has_answered());
        proxy.fall_silent();
        (command, proxy)
    };
    let (mut waiting, proxy) = start_and_isolate("/a --exists");
    let (mut unlucky, _proxy) = start_and_isolate("/b --exists -w 4");
    pause(Duration::from_secs(7));
    service.sh("znode create /a x").ok();
    assert_eq!(unlucky.wait(SOON).and_then(|status| status.code()), Some(1));
    assert_eq!(waiting.exit_status(), None);
    proxy.speak();
    let status = waiting.wait(SOON).expect("it sees what was created meanwhile");
    assert!(status.success(), "{}", waiting.log_text());
}

on_znoded![|server| &mut super::Service::of(server);
    a_condition_that_is_already_true_does_not_block,
    waiting_ends_when_the_condition_becomes_true,
    waiting_continues_after_the_session_has_expired,
];
