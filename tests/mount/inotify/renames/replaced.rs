//! Another machine runs `mv t f`. Descriptors keep the old file, watches hear of the new one, and its
//! data never has the old permissions.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use znodefs_tests::{
    Background, DebianZooKeeper, Feature, LastRelease, Mount, Proxy, Server, WireClient, Znoded,
    wait_until,
};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts, with_renames};
use crate::forgetting::count;

/// Creates `f` on one mount, and opens and reads it on the other.
fn open_old(here: &Mount, there: &Mount) -> File {
    there.sh("sync -d .; rm -f f; echo old > f").ok();
    here.sh("sync -d .").ok();
    let file = File::open(here.join("f")).unwrap();
    assert_eq!(content(&file), "old\n");
    file
}

/// Reads from the start, and checks the length.
#[track_caller]
fn content(file: &File) -> String {
    let mut buffer = [0; 100];
    let length = file.read_at(&mut buffer, 0).unwrap();
    assert_eq!(file.metadata().unwrap().len(), length as u64);
    String::from_utf8_lossy(&buffer[..length]).into()
}

fn publish(mount: &Mount, value: &str, mode: u32) {
    mount.sh(&format!("echo {value} > t; chmod {mode:o} t; mv t f")).ok();
}

#[track_caller]
fn expect_two_files(here: &Mount, old: &File, new: &str) {
    assert_eq!(here.sh("sync -d .; cat f").ok(), format!("{new}\n"));
    assert_eq!(content(old), "old\n");
    assert_ne!(old.metadata().unwrap().ino(), fs::metadata(here.join("f")).unwrap().ino());
}

/// Makes a change, and waits until it is reported.
#[track_caller]
fn expect_event(watching: &Inotifywait, kind: &str, mount: &Mount, script: &str) {
    let before = watching.names_of(kind).len();
    mount.sh(&format!("sync -d .; {script}")).ok();
    wait_until(&format!("{kind} after {script}"), LIMIT, || watching.names_of(kind).len() > before);
}

fn descriptors_keep_the_old_file(mounts: &mut TwoMounts) {
    let TwoMounts { here, there, .. } = &*mounts;
    for mode in [0o644, 0o755] {
        let reader = open_old(here, there);
        let mut log = File::options().append(true).open(here.join("f")).unwrap();
        for value in ["x", "a longer value"] {
            publish(there, value, mode);
            expect_two_files(here, &reader, value);
        }
        reader.lock().unwrap();
        assert_eq!(content(&reader), "old\n");
        assert_eq!(reader.metadata().unwrap().mode() & 0o777, 0o644);
        log.write_all(b"line\n").unwrap();
        assert_eq!(log.sync_all().unwrap_err().raw_os_error(), Some(libc::ESTALE));
        assert_eq!(content(&reader), "old\nline\n");
        log.write_all(b"at the close\n").unwrap();
        drop((reader, log));
        assert_eq!(here.sh("sync -d .; cat f").ok(), "a longer value\n");
    }
}

fn fstat_shows_the_replacement(mounts: &mut TwoMounts) {
    let TwoMounts { here, there, .. } = &*mounts;
    for mode in [0o644, 0o755] {
        let table = open_old(here, there);
        let before = table.metadata().unwrap();
        publish(there, "new", mode);
        here.sh("sync -d .").ok();
        let after = table.metadata().unwrap();
        assert_eq!((before.nlink(), after.nlink()), (1, 0));
        assert!(after.mtime() > before.mtime() && after.ctime() > before.ctime());
    }
}

fn the_watch_of_an_open_file_hears_of_each_later_change(mounts: &mut TwoMounts) {
    let TwoMounts { here, there, server } = &*mounts;
    for (mode, remover) in [(644, there), (755, there), (644, here), (755, here)] {
        let mut reader = Some(open_old(here, there));
        let watching = Inotifywait::of(&here.join("f"));
        for _ in 0..2 {
            let script = format!("echo new > t; chmod {mode} t; mv t f");
            expect_event(&watching, "CLOSE_WRITE", there, &script);
            for (mount, has_attrib) in [(there, server.reports_acl_changes()), (here, true)] {
                expect_event(&watching, "CLOSE_WRITE", mount, "echo more >> f");
                if has_attrib {
                    expect_event(&watching, "ATTRIB", mount, "setfattr -n user.a -v $$ f");
                }
            }
            reader.take().inspect(|reader| assert_eq!(content(reader), "old\n"));
        }
        expect_event(&watching, "DELETE_SELF", remover, "rm f");
    }
}

fn a_reloader_that_watches_each_new_file_keeps_few_watches(mounts: &mut TwoMounts) {
    let TwoMounts { here, there, .. } = &*mounts;
    drop(open_old(here, there));
    let mut watches = Vec::new();
    for round in 0..8 {
        let _loaded = File::open(here.join("f")).unwrap();
        watches.push(Inotifywait::of(&here.join("f")));
        expect_event(&watches[round], "CLOSE_WRITE", there, "echo new > t; mv t f");
    }
    watches[2..6].iter().for_each(|ended| drop(ended.wait_for("DELETE_SELF .")));
    expect_event(&watches[0], "CLOSE_WRITE", there, "echo newest > f");
}

fn a_file_with_another_mode_is_only_moved(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d; echo x | tee d/t d/f; chmod 755 d/t").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    mounts.there.sh("mv d/t d/f; mkdir d/end").ok();
    watching.expect(&["MOVED_FROM t", "MOVED_TO f", "CREATE,ISDIR end"]);
}

fn descriptors_keep_the_old_data_of_a_directory(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p d/child; echo old > d/@data").ok();
    mounts.here.sh("sync -d .").ok();
    let readers =
        [&mounts.here, &mounts.there].map(|it| (it, File::open(it.join("d/@data")).unwrap()));
    mounts.there.sh("sed -i s/old/longer/ d/@data").ok();
    for (mount, reader) in readers {
        assert_eq!(mount.sh("sync -d .; cat d/@data").ok(), "longer\n");
        assert_eq!(content(&reader), "old\n");
    }
}

with_renames![
    descriptors_keep_the_old_data_of_a_directory,
    descriptors_keep_the_old_file,
    fstat_shows_the_replacement,
    a_reloader_that_watches_each_new_file_keeps_few_watches,
    the_watch_of_an_open_file_hears_of_each_later_change,
    a_file_with_another_mode_is_only_moved,
];

#[test]
fn a_mount_that_lags_appends_nothing_to_the_new_file() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let (here, there) = (Mount::of(proxy.address(), &[]), server.mount(&[]));
    there.sh("echo old > f; echo new > t").ok();
    let mut log = File::options().append(true).open(here.join("f")).unwrap();
    proxy.delay(Duration::from_millis(400));
    fs::rename(there.join("t"), there.join("f")).unwrap();
    log.write_all(b"line\n").unwrap();
    assert_eq!(log.sync_all().unwrap_err().raw_os_error(), Some(libc::ESTALE));
    assert_eq!(there.sh("sync -d .; cat f").ok(), "new\n");
}

fn keeps_a_secret(server: &dyn Server, replace: impl Fn(&Mount)) {
    let TwoMounts { here, there, .. } = &TwoMounts::on(server);
    let reader = open_old(here, there);
    let mut log = File::options().append(true).open(here.join("f")).unwrap();
    there.sh("umask 077; echo the secret > t").ok();
    replace(there);
    expect_two_files(here, &reader, "the secret");
    log.write_all(b"line\n").and_then(|()| log.sync_all()).unwrap_err();
    assert_eq!(there.sh("sync -d .; stat -c %a f; cat f").ok(), "600\nthe secret\n");
}

#[test]
fn no_descriptor_reaches_a_private_successor_on_zookeeper() {
    keeps_a_secret(&DebianZooKeeper::start(), |there| drop(there.sh("mv t f").ok()));
}

#[test]
fn no_descriptor_reaches_a_private_successor_after_an_exchange() {
    keeps_a_secret(&Znoded::start(), |there| {
        let [one, other] = ["t", "f"].map(|name| there.join(name));
        let mut own = File::options().append(true).open(&other).unwrap();
        renameat2(AT_FDCWD, &one, AT_FDCWD, &other, RenameFlags::RENAME_EXCHANGE).unwrap();
        own.write_all(b"own\n").and_then(|()| own.sync_all()).unwrap();
        assert_eq!(there.sh("stat -c %a t; cat t").ok(), "644\nold\nown\n");
    });
}

#[test]
fn a_watcher_finds_the_new_owner_at_the_event() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let (here, there) = (server.mount(&["-o", "allow_other"]), Mount::of(proxy.address(), &[]));
    there.sh("chmod 755 .; umask 077; echo old > f; echo new > t; chown 1 f; chown 2 t").ok();
    let script = "sync -d .; inotifywait -e moved_to .
        for user in 1 2; do echo $user:$(setpriv --reuid $user cat f 2> /dev/null); done";
    let watcher = Background::start(&here, script);
    watcher.wait_for("Watches established.");
    proxy.delay(Duration::from_millis(400));
    there.sh("mv t f").ok();
    for line in &["1:", "2:new"] {
        watcher.wait_for(line);
    }
}

#[test]
fn a_target_with_another_mode_keeps_what_others_have_added_to_its_acl() {
    let server = Znoded::start();
    let mount = server.mount(&[]);
    let acl = "world:anyone:cdrwa,ip:127.0.0.1:r";
    mount.sh(&format!("echo old > f; setfattr -n user.znode.acl -v {acl} f")).ok();
    publish(&mount, "new", 0o755);
    let shown = mount.sh("stat -c %a f; getfattr --only-values -n user.znode.acl f").ok();
    assert!(shown.starts_with(&format!("755\n{acl}")), "{shown}");
    let stat = WireClient::connect(&server.address()).stat("/f").unwrap();
    assert_eq!((stat.version, stat.aversion), (0, 0), "data and mode have come together");
}

#[test]
fn no_reader_fails_while_files_are_published() {
    let server = Znoded::start();
    let (here, there) = (server.mount(&["-o", "allow_other"]), server.mount(&[]));
    there.sh("echo 644 > f").ok();
    here.sh("sync -d .").ok();
    let script = "for n in $(seq 40); do
        mode=$((n % 4 ? 644 : 640)); yes $mode | head -n $n > t; chmod $mode t; mv t f; done";
    let path = here.join("f");
    let read = || loop {
        let (mut file, mut value) = (File::open(&path).unwrap(), String::new());
        let found = file.metadata().unwrap();
        file.read_to_string(&mut value).unwrap();
        assert_eq!(value, format!("{:o}\n", found.mode() & 0o777).repeat(found.len() as usize / 4));
        if fs::metadata(&path).unwrap().len() == 160 {
            break;
        }
    };
    let mut publisher = Background::start(&there, script);
    std::thread::scope(|scope| drop([scope.spawn(read), scope.spawn(read)]));
    assert_eq!(publisher.code(), 0);
}

#[test]
fn a_bind_mount_shows_the_new_file_after_the_last_close_of_the_old_one() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    here.sh("echo old > f").ok();
    let bound = tempfile::NamedTempFile::new().unwrap();
    let script = "mount --bind f $0; exec 3< $0; echo longer > $1/t; mv $1/t $1/f; sync -d .
        cat f /dev/fd/3; exec 3<&-; until grep longer $0; do sleep 0.1; done; stat -c %s $0";
    let script =
        format!("unshare -m sh -ec '{script}' {} {}", bound.path().display(), there.display());
    assert_eq!(here.sh(&script).ok(), "longer\nold\nlonger\n7\n");
}

#[test]
fn a_bind_mount_that_stays_with_the_old_file_is_logged() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let TwoMounts { mut here, there, .. } = TwoMounts::on(&server);
    here.sh("echo old > f").ok();
    let bound = tempfile::NamedTempFile::new().unwrap();
    let script =
        "mount --bind f $0; echo new > $1/t; chmod 600 $1/t; mv $1/t $1/f; sync -d .; cat f $0";
    let script =
        format!("unshare -m sh -ec '{script}' {} {}", bound.path().display(), there.display());
    assert_eq!(here.sh(&script).ok(), "new\nold\n");
    here.process().wait_for_log("bind its directory instead");
}

#[test]
fn a_reader_keeps_its_file_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    let reader = open_old(here, there);
    let watching = Inotifywait::of(&here.join("f"));
    expect_event(&watching, "CLOSE_WRITE", there, "echo longer > t; mv t f");
    expect_two_files(here, &reader, "longer");
}

#[test]
fn a_reader_keeps_its_file_after_an_outage() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let (here, there) = (Mount::of(proxy.address(), &[]), server.mount(&[]));
    let reader = open_old(&here, &there);
    let watching = Inotifywait::of(&here.join("f"));
    proxy.cut();
    publish(&there, "longer", 0o644);
    proxy.mend();
    watching.wait_for("CLOSE_WRITE .");
    expect_two_files(&here, &reader, "longer");
}

#[test]
fn a_reader_keeps_its_file_beside_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let [mut here, there] = [(); 2].map(|()| release.mount(&server.address(), &[]));
    let reader = open_old(&here, &there);
    here.take_over(&[&server.address()]);
    publish(&there, "the secret", 0o600);
    expect_two_files(&here, &reader, "the secret");
}

#[test]
fn a_replaced_file_and_its_watch_outlast_a_take_over_and_their_forgotten_directory() {
    let server = Znoded::start();
    let TwoMounts { mut here, there, .. } = TwoMounts::on(&server);
    here.sh("mkdir d; echo old > d/f").ok();
    let mut file = File::options().read(true).append(true).open(here.join("d/f")).unwrap();
    let watching = Inotifywait::of(&here.join("d/f"));
    expect_event(&watching, "CLOSE_WRITE", &there, "echo longer > t; mv t d/f");
    here.take_over(&[&server.address()]);
    assert_eq!(content(&file), "old\n");
    expect_event(&watching, "CLOSE_WRITE", &there, "echo newer > d/f");
    file.write_all(b"line\n").unwrap();
    drop(file);
    here.free_names();
    expect_event(&watching, "ATTRIB", &there, "chmod 755 d/f");
    assert_eq!(here.sh("cat d/f").ok(), "newer\n");
    expect_event(&watching, "DELETE_SELF", &there, "rm -r d");
    wait_until("only the root is left", LIMIT, || {
        here.free_names();
        count(&here, "inodes") == 1
    });
}
