//! Names whose TTL has ended: a heartbeat gets it again, other files are refused, and a slow job's
//! output is still stored.

use znodefs_tests::{
    Feature, LastRelease, Mount, Proxy, Server, WireClient, Znoded, binary, wait_until,
};

use super::SOON;

const GONE: &str = "gone() { while [ -e $1 ]; do sleep 0.05; done; }";

fn start() -> (Znoded, Mount, Mount) {
    let server = Znoded::configured("extendedTypesEnabled=true", "");
    let (here, there) = (server.mount(&[]), server.mount(&[]));
    (server, here, there)
}

/// Commands that give the name `$f` to a regular file without a suffix.
const WRITES: [&str; 5] =
    ["touch $f", "date > $f", "date > t; cp t $f", "date > t; mv t $f", "$ZNODE fs write $f date"];

fn with_znode(mount: Mount) -> Mount {
    mount.with_shell(|shell| shell.variable("ZNODE", binary("znode").display()))
}

#[test]
fn a_file_without_a_suffix_is_refused_until_the_expired_name_is_removed() {
    let (_server, here, _) = start();
    let mut here = with_znode(here);
    // A write with the suffix makes no heartbeat, and nothing makes one of a lock.
    let create = "touch ban@ttl=2s; touch ban@ttl=2s; date >> ban@ttl=2s; date > t; cp t ban@ttl=2s
        date | tee /dev/stderr 2>> ban@ttl=2s
        python3 -c 'import os, sys; os.utime(sys.argv[1])' ban@ttl=2s
        (set -C; date > lock@ttl=2s); touch lock; mkdir held@ttl=2s; touch held";
    here.sh(&format!("{GONE}; set -e; {create}; gone ban; gone lock; gone held")).ok();
    for name in ["ban", "lock", "held"] {
        for write in WRITES {
            here.sh(&format!("f={name}; {write}")).fails("Timer expired");
        }
    }
    here.process().wait_for_log("or run 'rm -f' on the name first");
    let free = "rm -f ban lock held t; date | tee ban lock held";
    let later = "date > later@ttl=3s; gone later; ls -A";
    let left = here.sh(&format!("{GONE}; {{ {free}; }} > /dev/null; {later}"));
    assert_eq!(left.ok(), "ban\nheld\nlock\nzookeeper\n");
}

#[test]
fn the_holder_that_looks_for_its_expired_lock_does_not_make_it_permanent() {
    let (_server, here, _) = start();
    here.sh(&format!("{GONE}; mkdir lock@ttl=100ms; gone lock; touch lock")).fails("Timer expired");
}

#[test]
fn a_heartbeat_gets_its_ttl_again_until_it_is_removed() {
    let (_server, here, there) = start();
    let (here, there) = (with_znode(here), with_znode(there));
    let each = WRITES.iter().enumerate().map(|(n, write)| format!("f={n}; {write}\n"));
    let each = each.collect::<String>();
    let expire = "for f in 0 1 2 3 4; do gone $f; done";
    there.sh("for f in 0 1 2 3 4; do date > $f@ttl=3s; done").ok();
    here.sh(&format!("{GONE}; set -e; sync -d .; {each}{expire}; {each}{expire}; {each}")).ok();
    here.sh(&format!("{GONE}; rm -f 0; date > 0; gone 1; gone 4; test -e 0")).ok();
}

#[test]
fn other_kinds_of_znodes_take_an_expired_name() {
    let (server, here, _) = start();
    let expire = "mkdir run; setfattr -n user.znode.locks -v 1 run
        for f in dir link eph ttl moved run/lock run/copy; do : > $f@ttl=100ms; gone $f; done";
    let take = "mkdir dir; ln -s dir link; date > eph@eph; date > ttl@ttl=1h
        date > t@ttl=1h; mv t moved; (set -C; date > run/lock)";
    here.sh(&format!("{GONE}; set -e; {expire}; {take}")).ok();
    let lock = WireClient::connect(&server.address()).stat("/run/lock").unwrap();
    assert_ne!(lock.ephemeral_owner.0, 0);
    here.sh("cp ttl run/copy").fails("Timer expired");
}

#[test]
fn a_name_is_free_once_another_host_has_created_it_even_during_an_outage() {
    let server = Znoded::configured("extendedTypesEnabled=true", "");
    let link = Proxy::of(&server.address());
    let (here, there) = (Mount::of(link.address(), &[]), server.mount(&[]));
    let mut client = WireClient::connect(&server.address());
    here.sh(&format!("{GONE}; : > seen@ttl=100ms; gone seen; date > broken@ttl=1h")).ok();
    there.sh("sync -d .; date > seen; rm seen broken").ok();
    here.sh("sync -d .; date > missed@ttl=1s").ok();
    link.cut();
    wait_until("the file expires", SOON, || client.stat("/missed").is_none());
    there.sh("sync -d .; date > missed").ok();
    link.mend();
    here.sh("sync -d .; cat missed").ok();
    there.sh("rm missed").ok();
    let later = "date > later@ttl=2s; gone later; ls";
    let left = here.sh(&format!("{GONE}; sync -d .; touch seen broken missed; {later}"));
    assert_eq!(left.ok(), "broken\nmissed\nseen\nzookeeper\n");
}

#[test]
fn a_caller_that_the_mount_cannot_see_frees_a_name_by_creating_and_removing_it() {
    if !Feature::PidNamespaces.is_available() {
        return;
    }
    let server = Znoded::configured("extendedTypesEnabled=true", "");
    let mount = Mount::in_pid_namespace(&server.address(), &[]);
    mount.sh(&format!("{GONE}; for f in a b; do : > $f@ttl=100ms; gone $f; done")).ok();
    mount.sh("rm -f a; touch a").fails("Timer expired");
    mount.sh("touch a@ttl=1h b@ttl=1h && rm a b@ttl=1h && touch a b").ok();
}

#[test]
fn neither_a_new_directory_nor_a_link_gets_an_old_ttl() {
    let (_server, here, _) = start();
    let expire =
        "mkdir d; for f in d/a d/b link; do date > $f@ttl=1s; done; gone d/a; gone d/b; gone link";
    let again = "rmdir d; mkdir d; date > d/a; date > t; mv t d/b; ln -s d link";
    let later = "date > later@ttl=3s; gone later; ls link/";
    assert_eq!(here.sh(&format!("{GONE}; {expire}; {again}; {later}")).ok(), "a\nb\n");
}

const EXPIRE_BOTH: &str = "date > ban@ttl=1s; date > beat@ttl=2s; touch beat; gone ban; gone beat";

#[test]
fn a_take_over_keeps_the_expired_names() {
    let (server, mut here, _) = start();
    here.sh(&format!("{GONE}; {EXPIRE_BOTH}")).ok();
    here.take_over(&[&server.address()]);
    here.sh("touch ban").fails("Timer expired");
    here.sh(&format!("{GONE}; touch beat && gone beat")).ok();
}

#[test]
fn the_last_release_hands_over_no_heartbeats() {
    let Some(release) = LastRelease::find() else { return };
    let (server, mut here, _) = start();
    here.sh(&format!("{GONE}; {EXPIRE_BOTH}")).ok();
    here.take_over_by(&release.binary("znode-mount"), &[&server.address()]);
    here.take_over(&[&server.address()]);
    here.sh("touch ban").fails("Timer expired");
    here.sh("touch beat").fails("Timer expired");
}

#[test]
fn the_output_of_a_job_that_outlasts_its_ttl_is_stored() {
    let (server, here, there) = start();
    let mut client = WireClient::connect(&server.address());
    let job = "{ echo early; (gone cache) > /dev/null; echo late; }";
    for prepare in ["", "echo old > cache@ttl=3s"] {
        there.sh(&format!("sync -d .; {prepare}")).ok();
        here.sh(&format!("{GONE}; sync -d .; {job} > cache@ttl=3s")).ok();
        assert_eq!(client.data("/cache").as_deref(), Some(&b"early\nlate\n"[..]), "{prepare}");
        assert_eq!(here.sh("cat cache @status/problems").ok(), "early\nlate\n");
        here.sh(&format!("{GONE}; gone cache")).ok();
    }
}

#[test]
fn late_output_through_a_descriptor_is_stored_in_one_piece() {
    let (_server, here, _) = start();
    for echo in ["echo", "/bin/echo"] {
        let job = format!("exec 3> c@ttl=3s; gone c; {echo} one >&3; {echo} two >&3; exec 3>&-");
        let read = "until cat c 2> /dev/null; do sleep 0.05; done; rm -f c";
        assert_eq!(here.sh(&format!("sh -c '{GONE}; {job}'; {read}")).ok(), "one\ntwo\n", "{echo}");
    }
}

#[test]
fn no_output_brings_back_a_removed_file_or_a_lock_or_replaces_a_newer_file() {
    let (_server, here, there) = start();
    let there = there.join("");
    let there = there.display();
    for (target, meanwhile, left) in [
        ("> f@ttl=1h", format!("sync -d {there}; rm {there}f; gone f"), ""),
        ("> f@ttl=1s", format!("gone f; gone {there}f; echo new > {there}f; sync -d ."), "new\n"),
        ("> l@ttl=1s", "gone l".into(), ""),
    ] {
        let exclusive = if target.contains("l@") { "set -C" } else { ":" };
        let job = format!("{exclusive}; {{ echo early; ({meanwhile}) > /dev/null; }} {target}");
        here.sh(&format!("{GONE}; {job}")).ok();
        assert_eq!(here.sh("sync -d .; cat ? 2> /dev/null || :; rm -f ?").ok(), left, "{target}");
    }
    assert!(here.sh("cat @status/problems").ok().contains("data written to /l was lost"));
}
