//! Mirrors in a closed ensemble, as an ordinary user, and as a service.

use znodefs_tests::{LastRelease, Production, Znoded, wait_until};

use crate::world::{Events, LIMIT, Service, World, spawn, wait_for_text};

#[test]
fn a_host_copies_what_it_may_read_and_keeps_the_copy_when_it_is_shut_out() {
    let mut production = Production::start();
    production.add_host("db1", "--group db");
    let [admin, db] = ["admin", "db1"].map(|name| production.host(name));
    admin.sh("znode access /db --read db --write writers").ok();
    let mount = production.host("web1").mount(&[]);
    let write =
        |script: &str| mount.shell().user(0).sh(&format!("sync -d .; cd db; {script}")).ok();
    write("mkdir d closed; echo 1 | tee d/plain shared closed/f; chmod 640 shared");
    let mirror = spawn(&db.shell(), "exec znode mirror --timeout 2s /db copy", db.home());
    let copy = db.home().join("copy");
    wait_for_text(&copy.join("closed/f"), "1\n");
    // The host may not write there, and no default mode admits other local users.
    assert_eq!(db.sh("cd copy; stat -c %a . d d/plain shared").ok(), "500\n500\n400\n440\n");
    write("echo 2 > d/plain");
    wait_for_text(&copy.join("d/plain"), "2\n");

    admin.sh("znode access /db/closed --read writers").ok();
    wait_until("it is removed", LIMIT, || !copy.join("closed").exists());
    admin.sh("znode access /db/closed --remove --force").ok();
    wait_for_text(&copy.join("closed/f"), "1\n");

    let list = || admin.sh("znode ensemble mounts prod --ignore web2,web3,reader");
    wait_until("it is listed", LIMIT, || list().code == 0);
    assert!(list().ok().contains("/copy (mirror of /db)"));
    admin.sh("znode access /db --read writers").ok();
    mirror.wait_for_log("this host may not read the znode");
    wait_until("it is listed as behind", LIMIT, || list().stdout.contains("behind: this host"));
    list().fails("mounts with problems: 1");
    admin.sh("znode ensemble revoke prod db1").ok();
    mirror.wait_for_log("as revoked");
    db.sh("znode mirror --once /db other").fails("as revoked");
    assert_eq!(db.sh("cd copy; cat d/plain shared closed/f").ok(), "2\n1\n1\n");
}

#[test]
fn a_running_mirror_takes_up_new_groups_and_a_new_role() {
    let production = Production::start();
    let [admin, host] = ["admin", "reader"].map(|name| production.host(name));
    let join = |options: &str| {
        let root = host.home().parent().unwrap().display();
        admin.sh(&format!("znode ensemble add prod reader {options}")).ok();
        admin.sh(&format!("znode ensemble join --root {root} prod/reader.bundle")).ok();
    };
    admin
        .sh("znode access /fleet --read all --write writers; znode access /fleet/web --read web")
        .ok();
    admin.sh("for d in db web all; do znode create -p /fleet/$d/f 1; done").ok();
    // Its certificate is behind two links, so no event tells the second mirror of a new one.
    host.sh("mkdir a b; ln -s ../b/pem a/pem; ln -s ../a/old b/pem").ok();
    host.sh("cp $ZNODE_TLS_CA a/ca; cp $ZNODE_TLS_CERT a/old").ok();
    let _mirrors = ["copy", "unaware --tls-ca a/ca --tls-cert a/pem"].map(|arguments| {
        spawn(&host.shell(), &format!("exec znode mirror /fleet {arguments}"), host.home())
    });
    let [copy, unaware] = ["copy", "unaware"].map(|name| host.home().join(name));
    for copy in &[&copy, &unaware] {
        wait_for_text(&copy.join("all/f"), "1");
    }
    let events = [&copy, &unaware].map(|copy| Events::of(copy, &["db", "all"]));

    join("--group db");
    host.sh("ln -sf $ZNODE_TLS_CERT b/pem").ok();
    admin
        .sh("znode access /fleet/db --read db; znode create /fleet/all/g 1; znode rm /fleet/all/f")
        .ok();
    for events in events {
        assert!(!events.until("-all/f").contains(&"-db/f".into()));
    }
    assert_eq!(host.sh("stat -c %a {copy,unaware}/db/f").ok(), "400\n400\n");
    // No event in the tree follows.
    join("--group db,web");
    wait_for_text(&copy.join("web/f"), "1");

    admin.sh("znode ensemble revoke prod reader").ok();
    join("--write --group web");
    wait_until("it has left its group", LIMIT, || !copy.join("db").exists());
    assert_eq!(host.sh("stat -c %a copy/all/g copy/web/f").ok(), "644\n400\n");
}

#[test]
fn a_file_that_becomes_private_to_its_writer_is_removed() {
    let production = Production::start();
    let (mount, reader) = (production.host("web1").mount(&[]), production.host("reader"));
    mount.sh("mkdir app; echo 1 | tee app/f app/g").ok();
    let _mirror = spawn(&reader.shell(), "exec znode mirror /app copy", reader.home());
    let copy = reader.home().join("copy");
    wait_for_text(&copy.join("g"), "1\n");
    mount.sh("chmod 600 app/f").ok();
    wait_until("it is removed", LIMIT, || !copy.join("f").exists());
    mount.sh("echo 2 > app/f; chmod 644 app/f").ok();
    wait_for_text(&copy.join("f"), "2\n");
}

#[test]
fn a_service_is_ready_after_its_first_copy_and_then_without_a_server() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("echo one > f");
    let service = Service::of(&world);
    let (start, until) = (|| service.start(""), |part| service.until(part));
    world.proxy.cut();
    let mut mirror = start();
    assert!(!until("STATUS=behind: no server").contains("READY"));
    world.proxy.mend();
    assert!(until("READY=1").contains("STATUS=up to date"));
    assert_eq!(world.sh("cat copy/f").ok(), "one\n");
    mirror.terminate(LIMIT);
    world.proxy.cut();
    let _mirror = start();
    assert!(until("STATUS=behind: no server").starts_with("READY=1"));
}

#[test]
fn what_only_a_superuser_may_read_is_copied_but_closed_to_other_users() {
    let mut production = Production::start();
    production.add_host("ci", "--write --group ci");
    let admin = production.host("admin");
    admin.sh("znode access /t/db --read db --write ci").ok();
    admin.sh("znode access /t/web --read web --write writers").ok();
    let mount = production.host("ci").mount(&[]);
    let script = "set -e; sync -d .; cd t; echo 1 | tee {db,web}/{key,own} private
        chmod 751 db web; chmod 444 */key; chmod 600 */own private; chown 7:7 */own private";
    mount.shell().user(0).sh(script).ok();

    let root = admin.shell().user(0);
    // An upgrade also closes what is already in the copy.
    let before = LastRelease::find().map(|release| release.binary("znode").display().to_string());
    for program in before.into_iter().chain(["znode".into()]) {
        root.sh(&format!("{program} mirror --once /t copy")).ok();
    }
    let shown = root.sh("cd copy; stat -c '%n %a %u' {db,web}{,/key,/own} private; cat db/*").ok();
    let expected = "db 700 0\ndb/key 400 0\ndb/own 600 0\nweb 751 0\nweb/key 444 0\nweb/own 600 7\n\
                    private 600 0\n1\n1\n";
    assert_eq!(shown, expected);

    // The guide's way to open the copy.
    let with_group = "znode ensemble add prod admin --admin --group db >/dev/null
        znode mirror --once /t copy; stat -c %a copy/db copy/db/key";
    assert_eq!(root.sh(with_group).ok(), "751\n444\n");
}
