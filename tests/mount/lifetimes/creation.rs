//! All suffixes and open flags with all system calls that create files: the type of the znode, and
//! the name read from a sequential file.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use znodefs::{SessionId, Stat};
use znodefs_tests::{
    Directory, Ensemble, Mount, Server, WireClient, World, Znoded, on_every_backend, wait_until,
};

use crate::SOON;

/// The observable type of a znode. Containers and TTL znodes look like persistent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Persistent,
    Ephemeral,
}

fn kind(stat: &Stat) -> Kind {
    if stat.ephemeral_owner == SessionId(0) { Kind::Persistent } else { Kind::Ephemeral }
}

fn open(path: &Path, flags: i32) -> io::Result<File> {
    let path = CString::new(path.as_os_str().as_bytes()).unwrap();
    // SAFETY: the path is a C string, and nothing else owns the new descriptor.
    let descriptor = unsafe { libc::open(path.as_ptr(), flags, 0o666) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: as above.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

fn mknod(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes()).unwrap();
    // SAFETY: the path is a C string.
    match unsafe { libc::mknod(path.as_ptr(), libc::S_IFREG | 0o644, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

const CREATE: i32 = libc::O_RDWR | libc::O_CREAT | libc::O_EXCL;

/// Returns the name of the only znode in `/d`, whether it has data, and its type; then deletes it.
#[track_caller]
fn take(world: &World, what: &str) -> (String, bool, Kind) {
    let mut client = world.client();
    let names = client.children("/d");
    assert_eq!(names.len(), 1, "{what}: {names:?}");
    let path = format!("/d/{}", names[0]);
    let (data, stat) = client.get(&path).unwrap();
    client.delete(&path).unwrap();
    wait_until("the mount has seen the deletion", SOON, || !world.mount.join(&path[1..]).exists());
    (names[0].clone(), data.is_some(), kind(&stat))
}

/// Checks the result of each system call with this suffix. `counted` means that a counter is
/// appended.
#[track_caller]
fn each_call(world: &World, suffix: &str, counted: bool, expected: Kind) {
    let path = world.path(&format!("d/n@{suffix}"));
    let check = |call: &str, has_data: bool| {
        let (name, data, made) = take(world, &format!("{call} {suffix}"));
        let digits = name.strip_prefix('n').unwrap_or("?");
        let is_counter = digits.len() == 10 && digits.bytes().all(|byte| byte.is_ascii_digit());
        assert!(if counted { is_counter } else { digits.is_empty() }, "{call}: {name}");
        assert_eq!((data, made), (has_data, expected), "{call} {suffix}");
    };
    std::fs::create_dir(&path).unwrap();
    check("mkdir", false);
    mknod(&path).unwrap();
    check("mknod", true);
    for flags in [CREATE, CREATE & !libc::O_EXCL, libc::O_WRONLY | libc::O_CREAT] {
        let file = open(&path, flags).unwrap();
        check("open", true);
        drop(file);
    }
}

fn every_suffix_works_with_every_system_call(world: &World) {
    world.sh("mkdir d").ok();
    let own = std::process::id();
    for (suffix, counted, expected) in [
        ("eph", false, Kind::Ephemeral),
        ("seq", true, Kind::Persistent),
        ("seq,eph", true, Kind::Ephemeral),
        ("eph,seq", true, Kind::Ephemeral),
        ("container", false, Kind::Persistent),
        (&format!("pid={own}"), false, Kind::Ephemeral),
        (&format!("pid={own},seq"), true, Kind::Ephemeral),
        (&format!("seq,eph,pid={own}"), true, Kind::Ephemeral),
    ] {
        each_call(world, suffix, counted, expected);
    }
    for (suffix, counted) in [("fd", false), ("fd,seq", true), ("seq,eph,fd", true)] {
        let path = world.path(&format!("d/n@{suffix}"));
        assert_eq!(std::fs::create_dir(&path).unwrap_err().raw_os_error(), Some(libc::EINVAL));
        assert_eq!(mknod(&path).unwrap_err().raw_os_error(), Some(libc::EINVAL));
        let file = open(&path, CREATE).unwrap();
        let (name, data, made) = take(world, suffix);
        assert_eq!((name.len() > 1, data, made), (counted, true, Kind::Ephemeral), "{suffix}");
        drop(file);
    }
}

fn open_flags_equal_suffixes_for_exclusive_creations(world: &World) {
    world.sh("mkdir d").ok();
    let path = world.path("d/n");
    let flags = [("eph", libc::O_NOATIME), ("seq", libc::O_NONBLOCK), ("async", libc::O_ASYNC)];
    for chosen in 0..8 {
        let chosen: Vec<_> =
            (0..3).filter(|bit| chosen >> bit & 1 != 0).map(|at| flags[at]).collect();
        let has = |word: &str| chosen.iter().any(|(name, _)| *name == word);
        let asked = chosen.iter().fold(0, |all, (_, flag)| all | flag);
        let what = format!("{chosen:?}");
        let is_ephemeral = has("async") && (has("eph") || !has("seq"));
        let expected = if is_ephemeral { Kind::Ephemeral } else { Kind::Persistent };
        let length = if has("async") && has("seq") { 11 } else { 1 };
        for access in [libc::O_RDWR, libc::O_WRONLY, libc::O_RDONLY] {
            let file = open(&path, access | libc::O_CREAT | libc::O_EXCL | asked).unwrap();
            let (name, data, made) = take(world, &what);
            assert_eq!((name.len(), data, made), (length, true, expected), "{what}");
            drop(file);
        }
        // touch(1) and others use such flags for other reasons.
        let file = open(&path, libc::O_WRONLY | libc::O_CREAT | asked).unwrap();
        assert_eq!(take(world, &what), ("n".into(), true, Kind::Persistent), "{what}");
        drop(file);
    }
    let file = open(&world.path("d/n@seq"), CREATE | libc::O_ASYNC | libc::O_NOATIME).unwrap();
    let (name, _, made) = take(world, "a suffix and a flag");
    assert_eq!((name.len(), made), (11, Kind::Ephemeral));
    drop(file);
    let both =
        open(&world.path("d/n@container"), CREATE | libc::O_ASYNC | libc::O_NOATIME).unwrap_err();
    assert_eq!(both.raw_os_error(), Some(libc::EINVAL));
    assert_eq!(world.client().children("/d"), [""; 0]);
}

fn the_sequential_name_can_be_read_in_parts_and_from_duplicates(world: &World) {
    world.sh("mkdir d").ok();
    for (name, flags) in [("d/n-@seq", CREATE), ("d/n-", CREATE | libc::O_ASYNC | libc::O_NONBLOCK)]
    {
        let mut file = open(&world.path(name), flags).unwrap();
        let mut duplicate = file.try_clone().unwrap();
        let mut part = [0; 5];
        file.read_exact(&mut part).unwrap();
        let mut rest = String::new();
        duplicate.read_to_string(&mut rest).unwrap();
        let made = format!("{}{}", std::str::from_utf8(&part).unwrap(), rest);
        let znode = format!("/d/{}", made.strip_suffix('\n').expect("a line"));
        assert_eq!(world.client().data(&znode).as_deref(), Some(&b""[..]), "{znode}");
        assert_eq!(file.read(&mut part).unwrap(), 0, "both descriptors are at EOF");
        // Writing through either descriptor starts the value.
        duplicate.write_all(b"one ").unwrap();
        file.write_all(b"two").unwrap();
        drop((file, duplicate));
        assert_eq!(world.client().data(&znode).as_deref(), Some(&b"one two"[..]));
    }
    let mut unread = open(&world.path("d/n-@seq"), CREATE).unwrap();
    unread.write_all(b"value").unwrap();
    drop(unread);
    let mut client = world.client();
    let values = client.children("/d").into_iter().map(|name| client.data(&format!("/d/{name}")));
    assert!(values.flatten().any(|value| &*value == b"value"));
}

fn an_inherited_descriptor_continues_to_read_the_name(world: &World) {
    let script = "
import os, subprocess
os.mkdir('d'); os.chdir('d')
f = os.open('n-@seq', os.O_RDWR | os.O_CREAT | os.O_EXCL)
child = os.fork()
if child == 0:
    print('child', os.read(f, 4), flush=True); os._exit(0)
os.waitpid(child, 0)
print('parent', os.read(f, 100), flush=True)
subprocess.run(['sh', '-c', f'echo value >&{f}'], pass_fds=[f], check=True)
os.fsync(f)
for call in (lambda: os.lseek(f, 0, 0), lambda: os.pread(f, 1, 0)):
    try: print('no error', call())
    except OSError as error: print(error.errno == 29)
os.close(f)
print(open(os.listdir('.')[0]).read(), end='')";
    let ran = world
        .mount
        .shell()
        .run(std::process::Command::new("/usr/bin/python3").args(["-c", script]));
    let said = ran.ok();
    assert_eq!(said, "child b'n-00'\nparent b'00000000\\n'\nTrue\nTrue\nvalue\n", "{said}");
}

on_every_backend!(
    every_suffix_works_with_every_system_call,
    open_flags_equal_suffixes_for_exclusive_creations,
    the_sequential_name_can_be_read_in_parts_and_from_duplicates,
    an_inherited_descriptor_continues_to_read_the_name,
);

#[test]
fn containers_and_ttl_znodes_are_deleted_by_the_servers() {
    let settings = "znode.container.checkIntervalMs=50\nextendedTypesEnabled=true\n";
    let ensemble = Ensemble::start_with(1, 0, settings);
    let mount = Mount::of(&ensemble.address(1), &[]);
    mount.sh("mkdir c@container t@ttl=200ms long@ttl=1h; touch f@ttl=200ms s-@ttl=200ms,seq").ok();
    let mut client = WireClient::connect(&ensemble.address(1));
    for ended in ["/t", "/f", "/s-0000000003"] {
        wait_until(ended, SOON, || client.stat(ended).is_none());
    }
    mount.sh("[ -d c ] && touch c/child && rm c/child").ok();
    wait_until("the container is gone", SOON, || client.stat("/c").is_none());
    assert_eq!(mount.sh("ls").ok(), "long\nzookeeper\n");
}

#[test]
fn tar_keeps_every_name_with_any_mode_and_umask() {
    let server = Znoded::start();
    let local = Directory::new();
    let mount = server.mount(&[]);
    let shell = mount.shell().variable("L", local.display());
    // The link gives it another name.
    let pack = "cd $L; mkdir in; for mode in 444 600 644 664 666 775 777; do
        echo x > in/$mode; chmod $mode in/$mode; done; tar cf all.tar in; ln -s $(type -p tar) unpack";
    shell.sh(pack).ok();
    for (program, umask) in [("tar", 0), ("tar", 2), ("tar", 22), ("tar", 77), ("$L/unpack", 22)] {
        let unpack = format!("{program} xf $L/all.tar --no-same-permissions --no-same-owner");
        let names = shell.sh(&format!("umask {umask}; {unpack}; ls in | xargs; rm -rf in")).ok();
        assert_eq!(names, "444 600 644 664 666 775 777\n", "{program} with umask {umask}");
    }
}
