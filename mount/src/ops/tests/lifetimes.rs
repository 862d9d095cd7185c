//! Znodes that end with an open file or a process, with concurrent changes by other clients.

use znodefs_client::recipe::LockMode;
use znodefs_mount_core::znode::OwnZnode;
use znodefs_wire::{CreateMode, OpCode};

use super::*;

const EXCLUSIVE: i32 = libc::O_RDWR | libc::O_EXCL;

#[tokio::test]
async fn a_znode_is_deleted_with_the_last_close_of_its_file() {
    let mount = Mount::new();
    for (path, flags) in [("/f@fd", EXCLUSIVE), ("/f", EXCLUSIVE | libc::O_ASYNC)] {
        let handle = mount.create(path, flags).await.unwrap().1.handle;
        assert_eq!(mount.tree.stat("/f").unwrap().ephemeral_owner, OURS);
        mount.write(handle, 0, "data").await.unwrap();
        mount.close(handle).await.unwrap();
        assert_eq!(mount.tree.stat("/f"), None);
        assert_eq!(mount.walk("/f").await, Err(Errno::ENOENT));
    }
}

#[tokio::test]
async fn a_recreated_file_is_not_deleted_with_the_old_one() {
    let mount = Mount::new();
    let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
    mount.tree.delete("/f");
    mount.tree.create("/f", Some("another's"));
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("another's"));
    mount.tree.delete("/f");
    let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
    mount.tree.before(OpCode::Delete, |tree| {
        tree.delete("/f");
        tree.create("/f", Some("another's"));
        tree.set("/f", "later");
    });
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("later"));
}

#[tokio::test]
async fn an_expired_session_only_removes_its_own_znodes() {
    let mount = Mount::new();
    let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
    mount.tree.renew_session(SessionId(0x33));
    assert_eq!(mount.tree.stat("/f"), None);
    mount.create("/f@eph", EXCLUSIVE).await.unwrap();
    mount.tree.take_log();
    mount.close(handle).await.unwrap();
    assert!(mount.tree.stat("/f").is_some(), "the new session's");
    assert!(!mount.tree.take_log().iter().any(|line| line.starts_with("delete")));
}

#[tokio::test]
async fn a_rename_keeps_the_lifetime_of_a_znode() {
    let mount = Mount::new();
    let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
    mount.rename("/f", "/g").await.unwrap();
    assert_eq!(mount.tree.stat("/g").unwrap().ephemeral_owner, OURS);
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.stat("/g"), None);
    let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
    mount.create("/stays@eph", EXCLUSIVE).await.unwrap();
    mount.rename("/f", "/stays").await.unwrap();
    mount.close(handle).await.unwrap();
    assert!(mount.tree.stat("/stays").is_some());
}

#[tokio::test]
async fn a_znode_with_a_lost_reply_is_found_and_deleted_later() {
    let mount = Mount::new();
    mount.tree.create_with("/n-", Some(""), CreateMode::PersistentSequential, Acl::open());
    for name in ["/f@fd", "/n-@seq,fd"] {
        for lost in [TestTree::lose_reply, TestTree::lose_request] {
            lost(&mount.tree, OpCode::Create2);
            let (entry, opened) = mount.create(name, EXCLUSIVE).await.unwrap();
            let path = mount.filesystem.cache.inode(entry.inode()).unwrap().path;
            assert_eq!(mount.tree.stat(&path).unwrap().ephemeral_owner, OURS, "{path}");
            mount.close(opened.handle).await.unwrap();
            assert_eq!(mount.tree.stat(&path), None, "{path}");
        }
    }
    // A znode created by another client is not mistaken for ours.
    mount.tree.before(OpCode::Create2, |tree| {
        tree.lose_request(OpCode::Create2);
        tree.create("/f", None);
    });
    assert!(mount.create("/f@fd", EXCLUSIVE).await.is_err());
    assert!(mount.tree.stat("/f").is_some());
}

#[tokio::test]
async fn a_znode_is_deleted_with_its_process() {
    let mount = Mount::with(|options| options.default_umask = 0);
    let thread = ThreadId(nix::unistd::gettid().as_raw() as u32);
    let caller = Caller { thread, ..ROOT_USER };
    for made in ["/lock", "/other"] {
        let mut process = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let name = format!("{}@pid={}", &made[1..], process.id());
        mount.filesystem.mkdir(caller, ROOT, OsStr::new(&name), 0o755).await.unwrap();
        assert_eq!(mount.tree.stat(made).unwrap().ephemeral_owner, OURS);
        process.kill().unwrap();
        while mount.tree.stat(made).is_some() {
            tokio::task::yield_now().await;
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        process.wait().unwrap();
        let again = mount.filesystem.mkdir(caller, ROOT, OsStr::new(&name), 0o755).await;
        assert_eq!(again.unwrap_err(), Errno::ESRCH);
    }
    let init = OsStr::new("lock@pid=1");
    let stranger = Caller { thread, ..STRANGER };
    assert_eq!(
        mount.filesystem.mkdir(stranger, ROOT, init, 0o755).await.unwrap_err(),
        Errno::EPERM
    );
    assert_eq!(mount.tree.stat("/lock"), None);
}

#[tokio::test]
async fn only_an_open_makes_an_open_file() {
    let mount = Mount::new();
    assert_eq!(mount.mkdir("/d@fd").await.unwrap_err(), Errno::EINVAL);
    let name = OsStr::new("f@fd");
    let made = mount.filesystem.mknod(ROOT_USER, ROOT, name, libc::S_IFREG | 0o644).await;
    assert_eq!(made.unwrap_err(), Errno::EINVAL);
}

#[tokio::test]
async fn a_znode_is_deleted_if_its_process_ends_during_creation() {
    let mount = Mount::new();
    let thread = ThreadId(nix::unistd::gettid().as_raw() as u32);
    let caller = Caller { thread, ..ROOT_USER };
    let mut process = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
    let name = format!("lock@pid={}", process.id());
    mount.tree.before(OpCode::Create2, move |_| {
        process.kill().unwrap();
        process.wait().unwrap();
    });
    mount.filesystem.mkdir(caller, ROOT, OsStr::new(&name), 0o755).await.unwrap();
    while mount.tree.stat("/lock").is_some() {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_read_leaves_an_abandoned_lock_directory() {
    let mount = Mount::new();
    mount.mkdir("/l@eph,container").await.unwrap();
    mount.tree.renew_session(SessionId(0x33));
    assert_eq!(mount.walk("/l").await, Err(Errno::ENOENT));
    assert_eq!(mount.names("/").await, [""; 0]);
    assert!(mount.tree.stat("/l").is_some());
    mount.mkdir("/l").await.unwrap();
}

fn own_lock(mount: &Mount) -> OwnZnode {
    let czxid = mount.tree.stat("/l").map(|stat| stat.czxid);
    OwnZnode { path: "/l".into(), session: Some(OURS), czxid }
}

#[tokio::test]
async fn a_lock_that_ends_while_a_program_removes_it_is_deleted_once() {
    for moves in [false, true] {
        let mount = Mount::new();
        // The mount then compares before each change, as with a leader without conditions.
        mount.tree.forbid_markers();
        mount.write_file("/l@eph", libc::O_EXCL, "").await.unwrap();
        let lock = own_lock(&mount);
        mount.tree.delay_reply(OpCode::Sync);
        let steal = async {
            let stolen =
                if moves { mount.rename("/l", "/m").await } else { mount.unlink("/l").await };
            mount.tree.create("/l", Some("next holder"));
            stolen
        };
        let (_, stolen) = tokio::join!(biased; mount.filesystem.tree.delete_own(lock), steal);
        assert_eq!(mount.tree.data("/l").as_deref(), Some("next holder"));
        assert!(matches!(stolen, Err(Errno::ENOENT | Errno::ESTALE)), "{stolen:?}");
    }
}

#[tokio::test]
async fn a_write_into_a_lock_that_ends_meanwhile_spares_the_next_holder() {
    for file in ["/l", "/l/pid"] {
        let mount = Mount::new();
        mount.tree.forbid_markers();
        match file {
            "/l" => mount.write_file("/l@eph", libc::O_EXCL, "").await.unwrap(),
            _ => drop(mount.mkdir("/l@eph,container").await.unwrap()),
        }
        mount.write_file(file, 0, "1").await.unwrap();
        let handle = mount.open(file, libc::O_WRONLY | libc::O_TRUNC).await.unwrap();
        mount.write(handle, 0, "2").await.unwrap();
        mount.tree.delay_reply(OpCode::Sync);
        let pass_on = async {
            mount.filesystem.tree.delete_own(own_lock(&mount)).await;
            if file != "/l" {
                mount.tree.create("/l", None);
            }
            mount.tree.create(file, Some("next holder"));
        };
        let (written, ()) = tokio::join!(biased; mount.filesystem.fsync(handle), pass_on);
        assert_eq!((written, mount.tree.data(file).as_deref()), (Ok(()), Some("next holder")));
    }
}

#[tokio::test]
async fn an_unreadable_znode_ends_with_its_file_but_another_clients_does_not() {
    for is_ours in [true, false] {
        let mount = Mount::new();
        let handle = mount.create("/f@fd", EXCLUSIVE).await.unwrap().1.handle;
        if !is_ours {
            mount.tree.delete("/f");
            mount.tree.create("/f", Some("another's"));
        }
        mount.tree.set_acl("/f", "world:anyone:w");
        mount.close(handle).await.unwrap();
        assert_eq!(mount.tree.stat("/f").is_none(), is_ours);
    }
}

#[tokio::test]
async fn the_file_of_a_lost_lock_is_usable_after_the_unlock() {
    let mount = Mount::new();
    let file @ (key, handle) = locks::open(&mount).await;
    locks::lock(&mount, file, LockMode::Exclusive).await.unwrap();
    mount.tree.renew_session(SessionId(0x33));
    assert_eq!(mount.write(handle, 0, "late").await, Err(Errno::ESTALE));
    mount.call(key.inode, Call::Unlock(key, handle, (0, 9))).await.unwrap();
    mount.write(handle, 0, "new").await.unwrap();
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("new"));
}

/// A handle caches its writer's locks by generation. Otherwise a write in the same clock tick as
/// the one before would miss a new lock, and not be fenced.
#[tokio::test]
async fn taking_losing_and_ending_a_lock_each_begin_a_generation() {
    let mount = Mount::new();
    let registry = || mount.filesystem.locks.registry();
    let file = locks::open(&mount).await;
    let mut generations = vec![registry().generation()];
    locks::lock(&mount, file, LockMode::Exclusive).await.unwrap();
    generations.push(registry().generation());
    let id = registry().of_file_lock(file.0).unwrap().id();
    registry().lose(id);
    generations.push(registry().generation());
    mount.close(file.1).await.unwrap();
    generations.push(registry().generation());
    assert!(generations.is_sorted_by(|earlier, later| earlier < later), "{generations:?}");
}

#[tokio::test]
async fn only_with_nofence_a_change_continues_after_the_session_of_its_lock() {
    for fence in [true, false] {
        let (mount, thread) = (Mount::with(|options| options.fence = fence), std::process::id());
        let (fs, holder) =
            (&mount.filesystem, Caller { thread: ThreadId::main_of(thread), ..ROOT_USER });
        fs.mkdir(holder, ROOT, format!("lock@pid={thread}").as_ref(), 0o755).await.unwrap();
        let change = async {
            mount.tree.renew_session(SessionId(0x33));
            fs.tree.check_binding().await
        };
        assert_eq!(
            fs.locks
                .guard(ThreadId::main_of(thread), None, crate::locks::related::Extent::All, change)
                .await
                .is_ok(),
            !fence
        );
    }
}
