//! The past of a key that gets another group.

use znodefs_tests::{Directory, Production, Shell, binary};

use super::{now, wait_for_next_second};

#[test]
fn a_key_does_not_see_the_earlier_past_of_a_new_group() {
    let mut production = Production::start();
    production.add_host("team", "--service --group own");
    let script = "znode access /db --write db && znode create /db/pw hunter2";
    production.host("admin").sh(script).ok();
    let then = now(&mut production.client());
    production.host("admin").sh("znode rm /db/pw").ok();
    wait_for_next_second();
    production.add_host("team", "--service --group own,db");

    let team = production.host("team");
    let listed = team.sh("znode create /db/f later && znode history --diff /db").ok();
    assert!(listed.contains("+later") && !listed.contains("hunter2"), "{listed}");
    team.sh(&format!("znode get --at {then} /db/pw")).says_only(1, &["before this key"]);
}

#[test]
fn a_new_group_keeps_the_expiry_and_makes_no_key_short_lived() {
    let directory = Directory::new();
    let shell = Shell::new(&directory).variable("ZNODE", binary("znode").display());
    shell.sh("$ZNODE ensemble init prod zk1").ok();
    for (name, options, later, is_refused) in [
        ("early", "--service --valid-for 90d", "+70d", false),
        ("late", "--service --valid-for 90d", "+80d", true),
        ("job", "--service --valid-for 1h", "+30m", false),
        ("host", "--write --valid-for 90d", "+88d", false),
        ("last", "--write --valid-for 48h", "+25h", true),
    ] {
        let (role, _) = options.split_once(' ').unwrap();
        shell.sh(&format!("$ZNODE ensemble add prod {name} --group a {options}")).ok();
        let expiry =
            format!("$ZNODE ensemble hosts prod | grep '^{name} ' | grep -oE '[0-9]{{4}}-[^ ]+'");
        let before = shell.sh(&expiry).ok();
        let add = format!("faketime -f {later} $ZNODE ensemble add prod {name} --group a,b {role}");
        if is_refused {
            shell.sh(&add).ends_saying(1, &["short-lived", "--valid-for"]);
            shell.sh(&format!("{add} --valid-for 90d")).ok();
        } else {
            assert!(shell.sh(&add).ok().contains("only the history from now on"));
            assert_eq!(shell.sh(&expiry).ok(), before);
        }
    }
}
