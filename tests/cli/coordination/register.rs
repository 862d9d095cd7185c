//! `znode register`: a znode that exists while a command is running.

use znodefs_tests::{Proxy, on_znoded, wait_until};

use crate::world::{SOON, Service};

fn the_znode_exists_while_the_command_runs(service: &mut Service) {
    let script = "znode register /s/web/one --data host:80 sh -c \
                  'echo $ZNODE_REGISTERED_PATH; znode get /s/web/one; exit 6'";
    let ran = service.sh(script);
    assert_eq!((ran.code, ran.stdout.as_str()), (6, "/s/web/one\nhost:80"));
    assert_eq!(service.sh("znode ls /s/web").ok(), "");
    let ran = service.sh("znode register -s /s/web/n- sh -c 'znode get $ZNODE_REGISTERED_PATH; \
                          echo $ZNODE_REGISTERED_PATH'");
    assert_eq!(ran.ok(), "/s/web/n-0000000001\n");
    service.sh("znode register /s/web/one no-such-program").says_only(69, &["no-such-program"]);
    assert_eq!(service.sh("znode ls /s/web").ok(), "");
}

fn an_existing_name_is_waited_for_until_the_timeout(service: &mut Service) {
    let mut first = service.start("exec znode register /s sleep 1000");
    service.sh("znode wait /s --exists -w 20").ok();
    service.sh("znode register -w 0.3 /s touch ran").ends_saying(1, &["/s", "session"]);
    assert!(!service.path("ran").exists());
    let mut second = service.start("exec znode register /s touch ran");
    wait_until("it waits", SOON, || second.log_text().contains("waiting until it is deleted"));
    first.terminate(SOON);
    assert!(second.wait(SOON).is_some_and(|status| status.success()));
    assert!(&service.path("ran").exists());
    service.sh("znode create /p x; znode register /p true").says_only(1, &["/p", "not ephemeral"]);
}

fn the_znode_is_created_again_after_the_session_was_lost(service: &mut Service) {
    let proxy = Proxy::of(&service.server.address());
    let script =
        "exec znode --timeout 4s register /s --data d sh -c 'echo run >> runs; exec sleep 1000'";
    let mut registered = service.start_to(proxy.address(), script);
    service.wait_for_line("runs", "run");
    let first = service.client().stat("/s").expect("it is there");
    proxy.fall_silent();
    service.sh("znode wait /s --gone -w 20").ok();
    proxy.speak();
    service.sh("znode wait /s --value d -w 20").ok();
    let second = service.client().stat("/s").expect("it is there");
    assert_ne!(first.ephemeral_owner, second.ephemeral_owner);
    wait_until("it is logged", SOON, || registered.log_text().contains("registered again"));
    assert_eq!(service.read("runs"), "run\n");
    registered.terminate(SOON);
    assert_eq!(service.client().stat("/s"), None);
}

fn a_znode_deleted_by_another_client_is_not_created_again(service: &mut Service) {
    let mut registered = service.start("exec znode register /s sleep 1000");
    service.sh("znode wait /s --exists -w 20; znode rm /s").ok();
    wait_until("it logs it", SOON, || registered.log_text().contains("another client deleted it"));
    service.server.start_again();
    assert_eq!(registered.exit_status(), None);
    assert_eq!(service.client().stat("/s"), None);
    registered.terminate(SOON);
}

on_znoded![|server| &mut super::Service::of(server);
    the_znode_exists_while_the_command_runs,
    an_existing_name_is_waited_for_until_the_timeout,
    the_znode_is_created_again_after_the_session_was_lost,
    a_znode_deleted_by_another_client_is_not_created_again,
];
