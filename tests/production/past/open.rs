//! The past of a tree without roles, in which `world:anyone` is the default.

use znodefs_tests::{Server, WireClient, Znoded};

use super::{SUPERUSER, as_user, now};

/// Stores a password and deletes it. Returns the commands that would show it.
fn delete_a_password(server: &Znoded) -> [String; 4] {
    let mut client = WireClient::connect(&server.address());
    client.create("/pw", Some(b"hunter2"));
    let then = now(&mut client);
    client.delete("/pw").unwrap();
    [
        "znode history --diff /pw".into(),
        format!("znode get --at {then} /pw"),
        format!("znode export --at {then} /pw"),
        format!("znode undo /pw --to {then} --yes; znode get /pw"),
    ]
}

#[test]
fn a_deleted_value_that_everyone_could_write_is_closed() {
    for (server, remedy) in [
        (Znoded::start(), "'znoded history' or 'znoded backup --to'"),
        (Znoded::configured("", ""), "history.superusersOnly=false"),
        (Znoded::configured("skipACL=yes\n", ""), "history.superusersOnly=false"),
    ] {
        for command in delete_a_password(&server) {
            for user in ["anonymous", "ann"] {
                let ran = as_user(&server.address(), user, &command);
                ran.says_only(1, &[remedy]);
                assert_eq!(ran.stdout, "");
            }
        }
    }
}

#[test]
fn a_superuser_the_owner_and_a_setting_open_it() {
    for (server, user) in [
        (Znoded::configured(SUPERUSER, ""), "super"),
        (Znoded::owner_only(), "anonymous"),
        (Znoded::configured("history.superusersOnly=false\n", ""), "anonymous"),
    ] {
        for command in delete_a_password(&server) {
            assert!(
                as_user(&server.address(), user, &command).ok().contains("hunter2"),
                "{command}"
            );
        }
    }
}

#[test]
fn a_user_with_a_password_undoes_the_removal_of_a_private_directory() {
    let server = Znoded::start();
    let ann = |script: &str| as_user(&server.address(), "ann", script);
    ann("znode create /empty; znode create /full hunter2
        for d in empty full; do znode create --acl auth::cdrwa /$d/ann; znode create /$d/ann/f own; done")
    .ok();
    let then = now(&mut WireClient::connect(&server.address()));
    ann("znode rm -r /empty; znode rm -r /full").ok();

    let listed = ann("znode history --diff /");
    listed.says_only(0, &["is incomplete", "every client could write"]);
    assert!(listed.stdout.contains("-own") && !listed.stdout.contains("hunter2"), "{listed:?}");
    ann("znode history /empty/ann").says_only(0, &["may be incomplete"]);
    ann(&format!("znode undo /empty/ann --to {then} --yes")).ok();
    assert_eq!(ann("znode get /empty/ann/f").ok(), "own");
    // This undo would bring the value of the open parent back.
    ann(&format!("znode undo /full/ann --to {then} --yes")).says_only(1, &["every client"]);
}
