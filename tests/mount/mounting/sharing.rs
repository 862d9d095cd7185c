//! Mounts with `allow_other`: permission bits work as on other file systems.

use std::collections::BTreeMap;
use std::path::Path;

use znodefs_tests::reaper::Reaper;
use znodefs_tests::{Directory, Feature, Mount, Server, Shell, Znoded, binary};

/// `USER:PASSWORD` of the mount's identity.
const CREDENTIAL: &str = "keeper:a good password";

/// Mounts with an identity, so that chmod changes the ACL.
fn shared_mount(server: &Znoded, directory: &Directory, options: &str) -> Mount {
    let file = directory.join("credentials");
    std::fs::write(&file, format!("digest:{CREDENTIAL}\n")).unwrap();
    set_mode(&file, 0o600);
    let options = format!("allow_other,credentials={}{options}", file.display());
    let mount = Mount::of(&server.address(), &["-o", &options]);
    set_mode(mount.parent().unwrap(), 0o755);
    mount
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
}

/// Returns the output of each command for each user in `root`. Root accesses everything first, so
/// that the kernel has cached all names.
fn answers(root: &Path) -> BTreeMap<String, String> {
    const PREPARE: &str = "umask 022
        mkdir -p closed/deep open drop; echo secret > closed/f; echo secret > closed/deep/f
        echo shown > open/f; echo own > open/private; echo all > open/all
        chmod 700 closed; chmod 755 closed/deep open; chmod 777 drop
        chmod 644 closed/f closed/deep/f open/f; chmod 600 open/private; chmod 666 open/all
        sleep 1.1 # modes are cached for a second
        find . -exec stat {} + > /dev/null; cat closed/f closed/deep/f open/* > /dev/null";
    const COMMANDS: [&str; 24] = [
        "cat closed/f",
        "cat closed/deep/f",
        "echo x >> closed/f",
        "stat -c %s closed/f",
        "ls closed",
        "ls closed/deep",
        "cd closed",
        "touch closed/new",
        "rm -f closed/f",
        "mv closed/f drop/f",
        "cat open/f",
        "echo x >> open/f",
        "truncate -s 0 open/f",
        "rm -f open/f",
        "touch open/new",
        "mkdir open/d",
        "mv open/f open/g",
        "chmod 777 open/f",
        "cat open/private",
        "echo x >> open/private",
        "cat open/all; echo x >> open/all; tail -n 1 open/all",
        "echo x > drop/new; cat drop/new; rm drop/new",
        "mkdir drop/d; rmdir drop/d",
        "cat closed/../open/f",
    ];
    let shell = Shell::new(root);
    shell.sh(PREPARE).ok();
    let mut answers = BTreeMap::new();
    for user in [65534, 1001, 0] {
        for command in COMMANDS {
            let script = format!(
                "exec setpriv --reuid={user} --regid={user} --clear-groups bash -c '{command}'"
            );
            // Root creates the files that the other users access.
            if user != 0 || command.starts_with("cat") || command.starts_with("ls") {
                let ran = shell.sh(&script);
                answers
                    .insert(format!("{user}: {command}"), format!("{} {}", ran.code, ran.output()));
            }
        }
    }
    answers
}

#[test]
fn other_users_have_the_same_access_as_on_tmpfs() {
    let directory = Directory::new();
    let server = Znoded::start();
    let mount = shared_mount(&server, &directory, "");
    let reference = tempfile::tempdir_in("/dev/shm").unwrap();
    set_mode(reference.path(), 0o777);
    let (here, there) = (answers(&mount), answers(reference.path()));
    for (command, expected) in &there {
        assert_eq!(&here[command], expected, "{command}");
    }
    // The comparison would also succeed if all access was denied.
    assert!(there["65534: cat closed/f"].contains("Permission denied"));
    assert!(there["65534: cat open/f"].contains("shown"));
}

#[test]
fn supplementary_groups_grant_access() {
    let directory = Directory::new();
    let server = Znoded::start();
    let mount = shared_mount(&server, &directory, ",gid=4711,umask=007");
    mount.sh("umask 0; mkdir d; echo x > d/f").ok();
    let cat =
        |groups: &str| mount.sh(&format!("setpriv --reuid=1001 --regid=1001 {groups} cat d/f"));
    assert_eq!(cat("--groups=4711").ok(), "x\n");
    cat("--clear-groups").fails("Permission denied");
}

#[test]
fn password_hashes_in_acls_are_only_shown_to_the_owner() {
    let directory = Directory::new();
    let server = Znoded::start();
    let mount = shared_mount(&server, &directory, "");
    mount.sh("echo x > f; chmod 644 f").ok();
    let id = znodefs::acl::digest_id(CREDENTIAL);
    let acl = "getfattr --only-values -n user.znode.acl f";
    let shown = mount.sh(acl).ok();
    assert!(shown.contains(&id), "{shown}");
    let shown = mount.sh(&format!("setpriv --reuid=65534 --clear-groups {acl}")).ok();
    assert_eq!(shown, "digest:keeper:x:cdrwa,world:anyone:r");
}

#[test]
fn allow_root_protects_cached_files_from_other_users() {
    let server = Znoded::start();
    let mount = Mount::of(&server.address(), &["-o", "allow_root"]);
    set_mode(mount.parent().unwrap(), 0o755);
    mount.sh("mkdir d; echo x > d/f; stat d d/f; cat d/f").ok();
    let shell = Shell::new(Path::new("/"));
    for (command, name) in [("cat", "d/f"), ("stat", "d/f"), ("ls", "d"), ("stat", "d")] {
        let path = mount.join(name);
        let line = format!("setpriv --reuid=65534 --clear-groups {command} {}", path.display());
        shell.sh(&line).fails("Permission denied");
    }
}

#[test]
fn another_user_can_use_an_inherited_descriptor_and_nothing_else() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    for options in ["rw", "allow_root"] {
        let mount = server.mount(&["-o", options]);
        // The working directory is inherited too, and no mode protects it.
        mount.sh("umask 0; mkdir -p d; echo x > d/open; : > d/f; chmod 600 d/f").ok();
        let other = |command: &str| {
            mount.sh(&format!("cd d; setpriv --reuid=65534 --regid=65534 --clear-groups {command}"))
        };
        assert_eq!(other("date +one > f && cat f").ok(), "one\n");
        assert_eq!(other("date +two >> f && cat f").ok(), "one\ntwo\n");
        assert_eq!(other("tr -d o <> f").ok(), "ne\ntw\n");
        other("flock 9 9< f").ok();
        if options == "allow_root" {
            assert_eq!(other("cat < open > f && cat f").ok(), "x\n");
            mount.sh("python3 -c 'import os; os.setuid(65534); os.ftruncate(1, 1)' 1<> d/f").ok();
        }
        for command in [
            "cat open",
            "cat /dev/fd/3",
            "ls",
            "touch open",
            "mkdir new",
            "rm -f open",
            "mv open new",
            "getfattr -n user.znode.acl open",
        ] {
            other(&format!("{command} 3<> open")).fails("Permission denied");
        }
    }
}

/// The replay helper has only the permissions of the mount's owner, but events must still be
/// generated.
#[test]
fn changes_made_elsewhere_are_announced_in_directories_that_are_closed_to_the_owner() {
    let server = Znoded::start();
    let directory = Directory::new();
    let mountpoint = directory.subdirectory("mnt");
    let _reaper = Reaper::of(&mountpoint);
    let znode = format!(
        "{} -s {} --auth digest:other:password",
        binary("znode").display(),
        server.address()
    );
    let script = format!(
        r#"set -e
        {znode} create /d
        {znode} acl set /d auth::cdrwa,world:anyone:r
        setpriv --no-new-privs --bounding-set=-all,+sys_admin {mount} -o allow_other {address} mnt
        stat -c %a mnt/d
        inotifywait -q -m --format '%e %f' -o events mnt/d > /dev/null 2>&1 & watcher=$!
        for _ in $(seq 100); do
            {znode} create /d/new-$((number += 1)) x
            sleep 0.1
            grep -q CREATE events 2> /dev/null && break
        done
        kill $watcher; grep -m 1 CREATE events; umount mnt"#,
        mount = binary("znode-mount").display(),
        address = server.address(),
    );
    let said = Shell::new(&directory).sh(&script).ok();
    assert!(said.contains("555\n") && said.contains("CREATE new-"), "{said}");
}

#[test]
fn modes_that_are_acls_neither_block_nor_expose_replacements() {
    let (server, directory) = (Znoded::start(), Directory::new());
    let mount = shared_mount(&server, &directory, "");
    let script = "umask 022; echo old > f; { /bin/echo written; chmod 444 f; } > f; cat f
        echo replaced > new; mv -f new f; cat f; stat -c %a f
        umask 077; echo secret > new; mv new f; stat -c %a f";
    let expected = Shell::new(&directory).sh(script).ok();
    assert_eq!(mount.sh(script).ok(), expected);
    assert!(!mount.sh("getfattr -n user.znode.acl f").ok().contains("world"));
}

#[test]
fn listings_follow_local_changes_of_unreadable_files() {
    let (server, directory) = (Znoded::start(), Directory::new());
    let mount = shared_mount(&server, &directory, "");
    let script = "mkdir d; cd d; touch a; ls; umask 777; : > b; ls; rm -f b; ls";
    assert_eq!(mount.sh(script).ok(), "a\na\nb\na\n");
}

#[test]
fn a_chmod_that_cannot_be_stored_fails_if_it_takes_rights_away() {
    let server = Znoded::start();
    let create = format!("{} -s {} create", binary("znode").display(), server.address());
    Shell::new(Path::new("/")).sh(&format!("{create} --acl world:anyone:cdrw /f x")).ok();
    let mount = Mount::of(&server.address(), &["-o", "umask=022"]);
    mount.sh("chmod 600 f").fails("Permission denied");
    assert_eq!(mount.sh("chmod 644 f && chmod +x f && stat -c %a f").ok(), "644\n");
    Mount::of(&server.address(), &["-o", "nometadata"]).sh("chmod 600 f").ok();
}
