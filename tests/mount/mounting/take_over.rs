//! `--take-over`: what programs keep when the process of their mount is replaced.

mod failures;
mod large_states;
mod load;
mod releases;
mod timeouts;

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::MetadataExt;

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{Background, Ensemble, Mount, Proxy, Server, WireClient, Znoded, wait_until};

use crate::{LIMIT, Place, process, processes, wait_until_ended};

/// Creates directories in one transaction. Through a mount, each would wait for its own sync.
fn create_directories(server: &dyn Server, paths: impl Iterator<Item = String>) {
    let paths: Vec<_> = paths.collect();
    let create = |path| {
        Request::Create(CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0))
    };
    let operations = paths.iter().map(String::as_str).map(create).collect();
    WireClient::connect(&server.address()).multi(operations);
}

fn read(mount: &Mount, name: &str) -> String {
    fs::read_to_string(mount.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the number of contenders for the lock of a file in the root.
fn contenders(client: &mut WireClient, name: &str) -> usize {
    let queue = client.stat(&format!("/znodefs/locks/%2F{name}"));
    queue.map_or(0, |stat| stat.num_children as usize)
}

#[test]
fn without_a_live_mount_it_mounts_as_usual() {
    let server = Znoded::start();
    let place = Place::new();
    let pid_file = place.directory.join("pid");
    let arguments = ["--take-over", "--pid-file", pid_file.to_str().unwrap(), &server.address()];
    assert!(place.mount(&arguments).ok().starts_with("mounted "));
    let first = process("znode-mount", &place.mountpoint);
    assert!(place.mount(&arguments).ok().starts_with("took over "));
    wait_until("the first has exited", LIMIT, || {
        !processes("znode-mount", &place.mountpoint).contains(&first)
    });
    let second = process("znode-mount", &place.mountpoint);
    assert_eq!(fs::read_to_string(&pid_file).unwrap(), format!("{second}\n"));
    crate::send(second, Signal::SIGKILL);
    wait_until_ended("znode-guard", &place.mountpoint);
    assert!(place.is_dead());
    assert!(place.mount(&arguments).ok().starts_with("mounted "));
    place.sh("umount $MNT").ok();
    wait_until_ended("znode-mount", &place.mountpoint);
}

#[test]
fn open_files_and_directories_continue() {
    let server = Znoded::start();
    let client = || WireClient::connect(&server.address());
    client().create("/d", None);
    // More than one reply to the kernel holds.
    create_directories(&server, (0..=2000).map(|number| format!("/d/{number}")));
    let mut mount = Mount::of(&server.address(), &[]);
    mount.sh("mkdir member@eph; echo first | tee half removed log; mv log moved").ok();
    let session = read(&mount, "@status/session");
    let mut buffered = File::create(mount.join("buffered")).unwrap();
    buffered.write_all(b"one ").unwrap();
    let mut half = File::open(mount.join("half")).unwrap();
    half.read_exact(&mut [0; 2]).unwrap();
    let mut removed = File::options().read(true).append(true).open(mount.join("removed")).unwrap();
    fs::remove_file(mount.join("removed")).unwrap();
    let mut status = File::open(mount.join("@status/state")).unwrap();
    let mut listing = fs::read_dir(mount.join("d")).unwrap();
    listing.next().unwrap().unwrap();
    let identity = |mount: &Mount, name| {
        let found = fs::metadata(mount.join(name)).unwrap();
        (found.ino(), found.modified().unwrap())
    };
    // A renamed file keeps its number only while the kernel holds it.
    let _moved = File::open(mount.join("moved")).unwrap();
    let before = ["d", "moved"].map(|name| identity(&mount, name));
    client().set("/half", Some(b"second\n"));

    mount.take_over(&[&server.address()]);

    assert_eq!(read(&mount, "@status/session"), session);
    assert!(client().stat("/member").is_some());
    assert_eq!(["d", "moved"].map(|name| identity(&mount, name)), before);
    assert_eq!(client().data("/buffered").unwrap(), "");
    buffered.write_all(b"two").unwrap();
    drop(buffered);
    assert_eq!(client().data("/buffered").unwrap(), "one two");
    assert_eq!(std::io::read_to_string(&mut half).unwrap(), "rst\n");
    removed.write_all(b"more\n").unwrap();
    removed.rewind().unwrap();
    assert_eq!(std::io::read_to_string(&mut removed).unwrap(), "first\nmore\n");
    assert_eq!(std::io::read_to_string(&mut status).unwrap(), "connected\n");
    assert_eq!(listing.map(Result::unwrap).count(), 2000);
}

#[test]
fn waiting_locks_keep_their_places() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let other = Mount::of(&server.address(), &[]);
    let mut client = WireClient::connect(&server.address());
    mount.sh("touch f order").ok();
    let holder = File::open(mount.join("f")).unwrap();
    holder.lock().unwrap();
    let mut waiters = Vec::new();
    for (number, place) in [&mount, &other, &mount, &mount].into_iter().enumerate() {
        waiters.push(Background::start(
            place,
            &format!("exec flock f sh -c 'echo {number} >> order'"),
        ));
        wait_until("it waits", LIMIT, || contenders(&mut client, "f") == number + 2);
    }
    for _ in 0..2 {
        mount.take_over(&[&server.address()]);
    }
    let mut interrupted = waiters.remove(2);
    interrupted.process().signal(Signal::SIGTERM);
    assert_eq!(interrupted.code(), 128 + Signal::SIGTERM as i32);
    assert_eq!(read(&mount, "order"), "");
    drop(holder);
    for waiter in &mut waiters {
        assert_eq!(waiter.code(), 0);
    }
    assert_eq!(client.data("/order").unwrap(), "0\n1\n3\n");
    wait_until("no contender is left", LIMIT, || contenders(&mut client, "f") == 0);
}

#[test]
fn locks_end_with_their_holders_and_fence_them_when_lost() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let mut client = WireClient::connect(&server.address());
    mount.sh("echo old | tee f value").ok();
    let hold = |mount: &Mount, lock: &str| {
        let script = format!(
            "{lock}; trap 'echo new > value || echo refused' USR1; echo held; while :; do sleep 0.05 9<&-; done"
        );
        let holder = Background::start(mount, &script);
        holder.wait_for("held");
        holder
    };
    let ending = [hold(&mount, "mkdir a@pid=$$"), hold(&mount, "set -C; exec 9> b@fd")];
    let mut losing = ["mkdir before@pid=$$", "mkdir after@pid=$$", "exec 9< f; flock 9"]
        .map(|lock| hold(&mount, lock));
    client.delete("/before").unwrap();
    wait_until("the loss is known", LIMIT, || !mount.join("before").exists());

    mount.take_over(&[&server.address()]);

    assert!(client.stat("/a").is_some() && client.stat("/b").is_some());
    drop(ending);
    wait_until("both have ended", LIMIT, || client.stat("/a").or(client.stat("/b")).is_none());
    client.delete("/after").unwrap();
    let contender = client.children("/znodefs/locks/%2Ff").remove(0);
    client.delete(&format!("/znodefs/locks/%2Ff/{contender}")).unwrap();
    wait_until("the losses are known", LIMIT, || mount.process().log_text().contains("lock lost"));
    for holder in &mut losing {
        holder.process().signal(Signal::SIGUSR1);
        holder.wait_for("refused");
    }
    assert_eq!(mount.sh("cat value; echo bystander > value").ok(), "old\n");
}

#[test]
fn a_shared_posix_lock_ends_when_its_holder_closes_the_file_afterwards() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let mut client = WireClient::connect(&server.address());
    mount.sh("touch f").ok();
    let script = "exec python3 -u -c '
import fcntl, os, signal, time
first, second = os.open(\"f\", os.O_RDONLY), os.open(\"f\", os.O_RDONLY)
for file in first, second:
    fcntl.lockf(file, fcntl.LOCK_SH)
signal.signal(signal.SIGUSR1, lambda *_: (os.close(first), os.close(second)))
print(\"held\")
while True:
    time.sleep(0.1)'";
    let mut holder = Background::start(&mount, script);
    holder.wait_for("held");
    mount.take_over(&[&server.address()]);
    assert_eq!(contenders(&mut client, "f"), 1);
    holder.process().signal(Signal::SIGUSR1);
    wait_until("it is released", LIMIT, || contenders(&mut client, "f") == 0);
}

#[test]
fn servers_credentials_and_options_can_change() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let mut mount = Mount::of(proxy.address(), &[]);
    assert_eq!(mount.sh("echo x > f; stat --format %u f").ok(), "0\n");
    let session = read(&mount, "@status/session");
    let place = Place::new();
    place.sh("umask 077; echo digest:alice:secret > credentials").ok();
    let options = format!("uid=7,credentials={}", place.directory.join("credentials").display());
    proxy.cut();
    mount.take_over(&["-o", &options, &server.address()]);
    assert_eq!(read(&mount, "@status/server"), format!("{}\n", server.address()));
    assert_eq!(read(&mount, "@status/session"), session);
    let said =
        mount.sh("stat --format %u f; touch g; getfattr --only-values -n user.znode.acl g").ok();
    assert!(said.starts_with("7\n") && said.contains("digest:alice:"), "{said}");
}

#[test]
fn it_works_during_an_outage() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let arguments = ["-o", "stale=1h,timeout=40"];
    let mut mount = Mount::of(proxy.address(), &arguments);
    let mut client = WireClient::connect(&server.address());
    mount.sh("echo known | tee f g; cat f").ok();
    let session = read(&mount, "@status/session");
    let watcher =
        Background::start(&mount, "exec inotifywait --monitor -e create --format '%e %f' .");
    watcher.wait_for("Watches established.");
    let other = Mount::of(&server.address(), &[]);
    let holder = File::open(other.join("g")).unwrap();
    holder.lock().unwrap();
    let mut waiter = Background::start(&mount, "exec flock g true");
    wait_until("it waits", LIMIT, || contenders(&mut client, "g") == 2);
    wait_until("the memory is complete", LIMIT, || {
        read(&mount, "@status/stats").contains("stale_refreshes 0")
    });
    proxy.cut();
    wait_until("the outage is noticed", LIMIT, || read(&mount, "@status/state") == "suspended\n");
    client.create("/missed", Some(b"x"));

    mount.take_over(&[&arguments[..], &[proxy.address()]].concat());

    assert_eq!(read(&mount, "f"), "known\n");
    drop(holder);
    proxy.mend();
    assert_eq!(waiter.code(), 0);
    watcher.wait_for("CREATE missed");
    assert_eq!(read(&mount, "@status/session"), session);
}

#[test]
fn locks_that_have_ended_during_an_outage_are_released_by_the_successor() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let arguments = ["-o", "timeout=40"];
    let mut mount = Mount::of(proxy.address(), &arguments);
    let mut client = WireClient::connect(&server.address());
    mount.sh("touch f").ok();
    let holder = File::open(mount.join("f")).unwrap();
    holder.lock().unwrap();
    let waiter = Background::start(&mount, "exec flock f true");
    wait_until("it waits", LIMIT, || contenders(&mut client, "f") == 2);
    let script = Background::start(&mount, "mkdir lock@pid=$$; echo held; exec sleep 1000");
    script.wait_for("held");
    proxy.cut();
    wait_until("the outage is noticed", LIMIT, || read(&mount, "@status/state") == "suspended\n");
    drop(waiter);
    drop(script);
    mount.take_over(&[&arguments[..], &[proxy.address()]].concat());
    proxy.mend();
    wait_until("only the holder is left", LIMIT, || contenders(&mut client, "f") == 1);
    wait_until("the script's lock has ended", LIMIT, || client.stat("/lock").is_none());
}

#[test]
fn it_works_while_a_follower_hangs() {
    let mut ensemble = Ensemble::start(3, 0);
    let source = ensemble.connect_string();
    let mut mount = Mount::of(&source, &[]);
    mount.sh("mkdir member@eph").ok();
    let follower = ensemble.follower();
    ensemble.process(follower).signal(Signal::SIGSTOP);
    for _ in 0..10 {
        mount.take_over(&[&source]);
    }
    ensemble.process(follower).signal(Signal::SIGCONT);
    mount.sh("rmdir member@eph").ok();
}

#[test]
fn a_watch_outlasts_the_pruning_of_thousands_of_names() {
    let server = Znoded::start();
    create_directories(&server, (1..=4200).map(|number| format!("/{number}")));
    let mut mount = server.mount(&[]);
    mount.sh("mkdir w; stat {1..4200}").ok();
    let stats = read(&mount, "@status/stats");
    let inodes = stats.lines().find_map(|line| line.strip_prefix("inodes ")?.parse::<u32>().ok());
    assert!(inodes > Some(4200), "{stats}");
    let watcher = Background::start(&mount, "exec inotifywait -m -e create --format %f w");
    watcher.wait_for("Watches established.");
    mount.take_over(&[&server.address()]);
    WireClient::connect(&server.address()).create("/w/new", None);
    watcher.wait_for("new");
    mount.sh("rmdir 4200").ok();
}
