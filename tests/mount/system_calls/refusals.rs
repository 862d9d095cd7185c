//! Errors that an errno cannot explain: the mount logs one line with the path, the reason and the
//! fix.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use znodefs_tests::{Backend, Mount, Server, World, on_znoded, wait_until};

/// The rejections logged since the last call.
struct Log<'a> {
    mount: &'a mut Mount,
    seen: usize,
}

impl Log<'_> {
    fn of(mount: &mut Mount) -> Log<'_> {
        Log { mount, seen: 0 }
    }

    /// Runs a script that fails with this message, and expects one new line with these parts.
    #[track_caller]
    fn refuses(&mut self, script: &str, message: &str, parts: &[&str]) {
        self.mount.sh(script).fails(message);
        self.has_one_more(script, parts);
    }

    #[track_caller]
    fn has_one_more(&mut self, what: &str, parts: &[&str]) {
        let is_refusal = |line: &&str| line.contains("request rejected: ");
        // Another thread writes the log.
        wait_until(&format!("{what}: one line more"), Duration::from_secs(10), || {
            self.mount.process().log_text().lines().filter(is_refusal).count() > self.seen
        });
        let text = self.mount.process().log_text();
        let lines: Vec<_> = text.lines().filter(is_refusal).collect();
        assert_eq!(lines.len(), self.seen + 1, "{what}: one line more in {text}");
        let line = lines[self.seen];
        for part in parts {
            assert!(line.contains(part), "{what}: '{part}' is not in: {line}");
        }
        self.seen = lines.len();
    }
}

fn invalid_suffixes_are_logged_with_the_fix(server: &mut dyn Server) {
    let mut world = World::of(server, &[]);
    world.sh("mkdir d; touch plain").ok();
    let mut log = Log::of(&mut world.mount);
    for (name, reason) in [
        ("a@ttl=x", "as in @ttl=30s"),
        ("a@ttl=30", "ms, s, m, h or d"),
        ("a@pid=0", "as in @pid=$$"),
        ("a@pid=x", "as in @pid=$$"),
        ("a@eph,eph", "duplicate"),
        ("a@eph=1", "takes no value"),
        ("a@container,seq", "conflicting"),
        ("a@eph,ttl=30s", "conflicting"),
        ("a@eph@seq", "@seq,eph"),
    ] {
        let place = format!("path=/d/{name}");
        log.refuses(&format!("mkdir 'd/{name}'"), "Invalid argument", &[&place, reason]);
    }
    log.refuses("echo x > d/a@ttl=x", "Invalid argument", &["path=/d/a@ttl=x"]);
    let mknod = "exec /usr/bin/python3 -c 'import os; os.mknod(\"d/a@ttl=x\")'";
    log.refuses(mknod, "Invalid argument", &["path=/d/a@ttl=x"]);
    let rename = "exec /usr/bin/python3 -c 'import os; os.rename(\"plain\", \"d/a@ttl=x\")'";
    log.refuses(rename, "Invalid argument", &["path=/d/a@ttl=x"]);
    log.refuses("mkdir d/a@fd", "Invalid argument", &["path=/d/a@fd", "open file"]);
    assert_eq!(world.client().children("/d"), [""; 0]);
}

fn invalid_processes_are_logged_with_the_reason(server: &mut dyn Server) {
    if !znodefs_tests::Feature::Root.is_available() {
        return;
    }
    let mut world = World::of(server, &["-o", "allow_other,umask=0"]);
    let mut log = Log::of(&mut world.mount);
    log.refuses("mkdir a@pid=4194304", "No such process", &["path=/a", "4194304"]);
    let ended = "sh -c 'exit 0' & pid=$!; wait; mkdir a@pid=$pid";
    log.refuses(ended, "No such process", &["path=/a", "no process"]);
    let as_nobody = "exec setpriv --reuid=65534 --regid=65534 --clear-groups";
    let other = format!("{as_nobody} mkdir a@pid=1");
    log.refuses(&other, "Operation not permitted", &["path=/a", "user 65534", "process 1"]);
    let elsewhere = "unshare --pid --fork mkdir a@pid=$PPID";
    log.refuses(elsewhere, "No such process", &["path=/a", "no process"]);
    assert_eq!(world.client().stat("/a"), None);
}

fn invalid_acls_are_logged_with_the_expected_format(server: &mut dyn Server) {
    let mut world = World::of(server, &[]);
    world.sh("mkdir d; echo x > d/f").ok();
    let mut log = Log::of(&mut world.mount);
    for (text, reason) in [
        ("", "SCHEME:ID:PERMISSIONS"),
        ("nonsense", "SCHEME:ID:PERMISSIONS"),
        ("world:anyone:rx", "cdrwa"),
        ("world:anyone:r,,", "''"),
        ("0sgP8=", "not UTF-8"),
        ("nowhere:me:r", "scheme"),
        ("digest:bob:r", "USER:HASH"),
        ("digest:bob:x:r", "in place of its hash"),
        ("auth::r", "credentials"),
    ] {
        let script = format!("setfattr -n user.znode.acl -v '{text}' d/f");
        log.refuses(&script, "Invalid argument", &["path=/d/f", "user.znode.acl", reason]);
    }
    let acl = "getfattr --only-values -n user.znode.acl d/f";
    assert_eq!(world.sh(acl).ok(), "world:anyone:cdrwa");
    world.sh("setfattr -n user.znode.version -v 7 d/f").fails("Operation not supported");
    world.sh("setfattr -x user.znode.acl d/f").fails("Operation not supported");
}

fn writes_beyond_the_limit_are_logged_once(server: &mut dyn Server) {
    const LIMIT: usize = 1_047_551;
    let mut world = World::of(server, &[]);
    let mut file = File::options().create(true).append(true).open(world.path("f")).unwrap();
    let chunk = [7; 4096];
    let whole = LIMIT / chunk.len();
    for _ in 0..whole {
        file.write_all(&chunk).unwrap();
    }
    for _ in 0..100 {
        let error = file.write(&chunk).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EFBIG));
    }
    file.write_all(&chunk[..LIMIT % chunk.len()]).expect("what is left");
    drop(file);
    assert_eq!(world.client().data("/f").unwrap().len(), LIMIT, "accepted data is kept");
    let limit = LIMIT.to_string();
    let mut log = Log::of(&mut world.mount);
    log.has_one_more("many writes", &["path=/f", &limit, "jute_maxbuffer"]);
    log.refuses("echo x >> f", "File too large", &["path=/f"]);
    log.refuses("truncate --size=2M f", "File too large", &["path=/f"]);
    let seek = "exec /usr/bin/python3 -c 'import os; os.truncate(\"f\", 1 << 50)'";
    log.refuses(seek, "File too large", &["path=/f"]);
    assert_eq!(world.client().data("/f").unwrap().len(), LIMIT);
}

fn what_a_lock_directory_cannot_hold_is_logged(server: &mut dyn Server) {
    let mut world = World::of(server, &[]);
    world.sh("mkdir l@eph,container").ok();
    let mut log = Log::of(&mut world.mount);
    log.refuses("echo x > l/@data", "not permitted", &["path=/l", "has no @data"]);
    log.refuses("mkdir l/d@container", "Invalid argument", &["path=/l", "ends with it"]);
}

#[test]
fn unsupported_ttls_are_logged_with_the_required_setting() {
    // Debian's ZooKeeper does not allow TTLs by default.
    let mut world = World::new(Backend::ZooKeeper);
    let mut log = Log::of(&mut world.mount);
    log.refuses("mkdir a@ttl=30s", "Operation not supported", &["path=/a", "extendedTypesEnabled"]);
}

fn a_rename_leaves_no_whiteout(server: &mut dyn Server) {
    use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
    let world = World::of(server, &[]);
    world.sh("touch a").ok();
    let [from, to] = ["a", "b"].map(|name| world.mount.join(name));
    let renamed = renameat2(AT_FDCWD, &from, AT_FDCWD, &to, RenameFlags::RENAME_WHITEOUT);
    assert_eq!((renamed, from.exists(), to.exists()), (Err(nix::Error::EINVAL), true, false));
}

on_znoded![
    a_rename_leaves_no_whiteout,
    invalid_suffixes_are_logged_with_the_fix,
    invalid_processes_are_logged_with_the_reason,
    invalid_acls_are_logged_with_the_expected_format,
    writes_beyond_the_limit_are_logged_once,
    what_a_lock_directory_cannot_hold_is_logged,
];
