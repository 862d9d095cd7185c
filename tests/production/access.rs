//! What each host may read and change.

use std::time::Duration;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use znodefs_tests::restarts::settle;
use znodefs_tests::{Background, Production, Server};

#[test]
fn writers_share_files_that_a_reader_cannot_change_and_a_stranger_cannot_read() {
    let production = Production::start();
    production.host("web2").delay(Duration::from_millis(5));
    let [web1, web2, reader] = ["web1", "web2", "reader"].map(|it| production.host(it).mount(&[]));
    assert_eq!(web1.sh("mkdir app && echo one > app/f && stat -c %u app/f").ok(), "65534\n");
    web2.sh("flock app/f sh -c 'echo two >> app/f'").ok();
    assert_eq!(reader.sh("cat app/f").ok(), "one\ntwo\n");
    reader.sh("echo three > app/f").fails("Permission denied");
    reader.sh("znode set /app/f three").fails("/app/f");
    reader.sh("env -u ZNODE_TLS_CERT znode get /app/f").fails("certificate");
    production.client().create("/open", Some(b"x"));
    reader.sh("sync -d .").ok();
    reader.shell().user(0).sh("echo y > open").fails("Permission denied");
    assert_eq!(web1.sh("znode get /app/f").ok(), "one\ntwo\n");
}

/// Returns those of the znodes, separated by spaces, that a host can read with `znode get`.
fn readable(production: &Production, host: &str, paths: &str) -> String {
    settle(&production.address());
    let script =
        format!("for p in {paths}; do znode get /$p &> /dev/null && echo $p; done | xargs");
    production.host(host).sh(&script).ok().trim().into()
}

#[test]
fn private_files_and_the_contents_of_private_directories_stay_on_their_host() {
    let production = Production::start();
    let [web1, web2] = ["web1", "web2"].map(|it| production.host(it).mount(&[]));
    web2.sh("mkdir -p app/tree app/later/d && cd app && echo x | tee a b c tree/f later/d/f").ok();
    let script = "set -e; cd app; mkdir -m 700 own; echo x > own/new
        (umask 077; echo x | tee key secret)
        mv key a tree own; chmod 600 b; mv secret c; chmod 700 later";
    web1.sh(script).ok();
    let paths = "app/own/new app/own/key app/own/a app/own/tree/f app/b app/c app/later/d/f";
    assert_eq!(readable(&production, "web1", paths), paths);
    assert_eq!(readable(&production, "web2", paths), "");
    assert_eq!(readable(&production, "reader", paths), "");
    assert_eq!(web1.sh("cd app; stat -c %a own/a own/key later/d").ok(), "644\n600\n755\n");
    assert_eq!(web2.sh("ls app | xargs").ok(), "b c later own\n");
}

#[test]
fn files_that_were_private_only_while_they_were_written_are_shared() {
    let production = Production::start();
    let [web1, web2] = ["web1", "web2"].map(|it| production.host(it).mount(&[]));
    let script = "set -e; mkdir -p ~/s/d ~/s/own; echo x | tee ~/s/{d/f,key,own/f}
        chmod 700 ~/s/own; chmod 600 ~/s/key
        cp -a ~/s cp; rsync -a ~/s/ rsync; mkdir tar; tar -C ~/s -c . | tar -C tar -xp
        mkdir -m 700 stage; cp -r ~/s stage/mv; mv stage/mv .
        install -m 644 ~/s/key installed; echo x > sed; sed -i s/x/y/ sed
        cp ~/s/key replaced; echo y > new; mv new replaced
        chmod 0 cp; chmod 755 cp";
    web1.sh(script).ok();
    let shared = "cp/d/f rsync/d/f tar/d/f mv/d/f installed sed replaced";
    assert_eq!(readable(&production, "reader", shared), shared);
    web2.sh(&format!("echo more | tee -a {shared}")).ok();
    assert_eq!(readable(&production, "web2", "{cp,rsync,tar,mv}/{key,own/f}"), "");
}

#[test]
fn exchanged_files_take_their_privacy_along() {
    let production = Production::start();
    let web1 = production.host("web1").mount(&[]);
    web1.sh("mkdir -m 700 own; echo x | tee a b c own/d; chmod 600 a").ok();
    for (one, other) in [("a", "b"), ("own/d", "c")] {
        let [one, other] = [one, other].map(|name| web1.join(name));
        renameat2(AT_FDCWD, &one, AT_FDCWD, &other, RenameFlags::RENAME_EXCHANGE).unwrap();
    }
    assert_eq!(readable(&production, "web2", "a b c own/d"), "a c");
}

#[test]
fn an_acl_with_a_comma_in_a_subject_can_be_set_as_it_is_printed() {
    let production = Production::start();
    let script = r#"set -e; acl=role:writer:cdrwa,x509:CN=alice,O=Example:cdrwa
        znode create /a x --acl $acl > /dev/null; echo x | tee b c d > /dev/null; sync -d .
        znode acl set /b "$(znode acl get /a)"
        setfattr -n user.znode.acl -v "$(getfattr --only-values -n user.znode.acl a)" c
        chmod 755 d; setfattr -n user.note -v a,b d; setfattr -n user.znode.acl -v "$(znode acl /a)" d
        znode acl set /d "$(znode acl get /d)""#;
    let mount = production.mount(&[]);
    mount.sh(script).ok();
    let shown = mount.sh("for f in a b c d; do znode acl /$f | grep -v ^digest:znodefs; done").ok();
    assert_eq!(shown, "role:writer:cdrwa\nx509:CN=alice,O=Example:cdrwa\n".repeat(4));
}

#[test]
fn grant_and_revoke_change_one_identity_and_open_no_private_directory() {
    let production = Production::start();
    let web1 = production.host("web1").mount(&[]);
    let script = "set -e; umask 027; mkdir -p app/d; mkdir -m 700 app/own
        echo x | tee app/{d/f,own/f,key}; chmod 600 app/key; ln -s d/f app/link";
    web1.sh(script).ok();
    let admin = production.host("admin");
    let paths = "app app/d/f app/own app/own/f app/key";
    assert_eq!(readable(&production, "reader", paths), "");
    let export = "znode export /app";
    let before = admin.sh(export).ok();

    admin.sh("znode acl grant -R /app x509:CN=reader:r").ends_saying(0, &["left out /app/own"]);
    assert_eq!(readable(&production, "reader", paths), "app app/d/f");
    admin.sh("znode acl grant -R /app/own x509:CN=reader:r").ok();
    assert_eq!(readable(&production, "reader", paths), "app app/d/f app/own app/own/f");
    assert_eq!(readable(&production, "web2", paths), "app app/d/f");
    admin.sh("znode acl revoke -R /app x509:CN=reader").ok();
    assert_eq!(admin.sh(export).ok(), before);

    admin.sh("znode acl revoke /app/key x509:CN=web1").says_only(1, &["last identity"]);
    admin.sh("znode acl revoke -R /app x509:CN=typo").says_only(0, &["nothing to revoke"]);
    admin.sh("znode acl grant /missing role:reader:r").fails("/missing");
    production.host("web2").sh("znode acl grant /app/key x509:CN=web2:r").fails("/app/key");
    assert_eq!(admin.sh(export).ok(), before);
}

#[test]
fn modes_mean_the_same_in_a_directory_that_another_client_has_left_open() {
    let production = Production::start();
    production.client().create("/open", None);
    production.client().create("/open/old", Some(b"x"));
    let [web1, web2] = [(); 2].map(|()| production.mount(&[]));
    web1.sh("cd open; chmod 755 old; for u in 022 027 077; do umask $u; echo x > $u; done").ok();
    let shown = web2.sh("cd open; echo y | tee old 022 027 && stat -c %a old 022 027").ok();
    assert_eq!(shown, "y\n755\n644\n640\n");
    assert_eq!(readable(&production, "reader", "open/0{22,27,77}"), "open/022");
    assert_eq!(readable(&production, "web2", "open/077"), "");
}

#[test]
fn another_host_learns_what_has_happened_to_a_file_while_it_was_private() {
    let production = Production::start();
    let [web1, reader] = ["web1", "reader"].map(|it| production.host(it).mount(&[]));
    web1.sh("mkdir app; cd app; echo x | tee published removed secret; chmod 600 secret").ok();
    let watch = "sync -d .; ls app; exec inotifywait -m -e close_write,delete --format '%e %f' app";
    let watcher = Background::in_shell(&reader.shell(), watch);
    watcher.wait_for("Watches established.");
    for name in ["published", "new", "secret"] {
        let publish = format!("t=$(mktemp -p .); echo y > $t; mv $t {name}; chmod 644 {name}");
        web1.sh(&format!("cd app; {publish}")).ok();
        watcher.wait_for(&format!("CLOSE_WRITE,CLOSE {name}"));
        assert_eq!(reader.shell().sh(&format!("cat app/{name}")).ok(), "y\n");
    }
    web1.sh("cd app; chmod 600 removed; rm removed").ok();
    watcher.wait_for("DELETE removed");
}

#[test]
fn another_host_learns_of_files_that_began_as_private() {
    let production = Production::start();
    let [web1, reader] = ["web1", "reader"].map(|it| production.host(it).mount(&[]));
    web1.sh("mkdir app ~/d; echo x | tee ~/d/f app/old app/sed").ok();
    reader.sh("cd app; ls; cat old sed; ! cat d/f copied installed").ok();
    let watch = "exec inotifywait -m -e create,close_write,moved_to --format '%e %f' app";
    let mut watcher = Background::in_shell(&reader.shell(), watch);
    watcher.wait_for("Watches established.");
    let script = "set -e; cd app; cp -a ~/d .; cp -p ~/d/f copied; install ~/d/f installed
        chmod 644 installed; sed -i s/x/y/ sed; chmod 600 old; echo y > old; chmod 644 old; mkdir end";
    web1.sh(script).ok();
    watcher.wait_for("CREATE,ISDIR end");
    let mut expected = vec!["CREATE,ISDIR d".to_string(), "MOVED_TO sed".into()];
    for name in ["copied", "installed"] {
        expected.extend([format!("CREATE {name}"), format!("CLOSE_WRITE,CLOSE {name}")]);
    }
    let events = watcher.process().log_text();
    for event in expected {
        assert_eq!(events.lines().filter(|line| *line == event).count(), 1, "{event}:\n{events}");
    }
    let read = reader.shell().sh("cd app; cat d/f copied installed old sed").ok();
    assert_eq!(read, "x\nx\nx\ny\ny\n");
}
