//! Suffixes, reserved names, and names that FUSE cannot show.

use znodefs_tests::{World, on_every_backend};

fn names_with_blanks_and_other_scripts_are_supported(world: &World) {
    for name in ["with blank", "naïve", "日本語", "a+b=c", "-dash", "a@b", "x@", "@"] {
        std::fs::write(world.path(name), name).unwrap();
        assert_eq!(world.client().data(&format!("/{name}")).as_deref(), Some(name.as_bytes()));
        assert_eq!(std::fs::read_to_string(world.path(name)).unwrap(), name);
    }
    let listed = world.sh("ls -N").ok();
    assert!(listed.contains("with blank\n") && listed.contains("日本語\n"), "{listed}");
}

fn a_suffix_never_becomes_part_of_a_name(world: &World) {
    for suffix in ["eph", "seq", "fd", "pid=1", "ttl=30s", "container", "seq,eph", "fd,seq"] {
        world.sh(&format!("touch 'file@{suffix}'; mkdir 'directory@{suffix}'"));
        for name in world.client().children("/") {
            assert!(!name.contains('@'), "{suffix} made the znode {name}");
        }
    }
}

fn an_invalid_suffix_is_an_invalid_argument(world: &World) {
    for name in ["a@ttl=x", "a@eph,eph", "a@pid=x", "a@fd,container", "a@pid=0"] {
        world.sh(&format!("mkdir '{name}'")).fails("Invalid argument");
    }
    assert_eq!(world.client().children("/"), ["zookeeper"]);
}

fn a_reserved_name_is_shown_with_a_double_at_sign(world: &World) {
    let mut client = world.client();
    client.create("/d", None);
    let names = [
        ("lock@eph", "lock@@eph"),
        ("n@seq", "n@@seq"),
        ("n@seq,fd", "n@@seq,fd"),
        ("t@ttl=30s", "t@@ttl=30s"),
        ("leaf@dir", "leaf@@dir"),
        ("@data", "@@data"),
        ("lock@@eph", "lock@@@eph"),
    ];
    for (name, _) in names {
        client.create(&format!("/d/{name}"), Some(name.as_bytes()));
    }
    client.create("/@status", Some(b"a znode"));
    let listed = world.sh("ls -N d").ok();
    for (name, shown) in names {
        assert!(listed.lines().any(|line| line == shown), "no {shown} in {listed}");
        assert_eq!(world.sh(&format!("cat 'd/{shown}'")).ok(), name);
        world
            .sh(&format!("echo changed > 'd/{shown}'; rm 'd/{shown}'; echo new > 'd/{shown}'"))
            .ok();
        assert_eq!(client.data(&format!("/d/{name}")).as_deref(), Some(&b"new\n"[..]));
    }
    assert_eq!(world.sh("cat @@status").ok(), "a znode");
}

fn znodes_with_long_names_are_not_listed(world: &World) {
    let mut client = world.client();
    client.create("/d", None);
    client.create("/d/short", Some(b""));
    client.create(&format!("/d/{}", "n".repeat(5000)), Some(b""));
    client.create(&format!("/d/{}", "n".repeat(255)), Some(b""));
    let listed = world.sh("ls d").ok();
    assert!(listed.lines().any(|line| line == "short"), "{listed}");
    assert!(listed.lines().any(|line| line.len() == 255), "{listed}");
    assert!(listed.lines().all(|line| line.len() < 5000), "{listed}");
}

fn invalid_znode_names_are_rejected_by_system_calls(world: &World) {
    world.sh("touch $'control\\x01'").fails("Invalid argument");
    world.sh("touch $'not-utf8\\xff'").fails("I");
    world.sh("mkdir $'delete\\x7f'").fails("Invalid argument");
    world.sh(&format!("touch {}", "n".repeat(5000))).fails("File name too long");
    assert_eq!(world.client().children("/"), ["zookeeper"]);
    world.sh("cat $'control\\x01'").fails("No such file or directory");
}

on_every_backend![
    names_with_blanks_and_other_scripts_are_supported,
    a_suffix_never_becomes_part_of_a_name,
    an_invalid_suffix_is_an_invalid_argument,
    a_reserved_name_is_shown_with_a_double_at_sign,
    znodes_with_long_names_are_not_listed,
    invalid_znode_names_are_rejected_by_system_calls,
];
