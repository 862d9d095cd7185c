//! Metadata stored in the ACL.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;

const BOB: Caller = Caller { uid: 1000, gid: 1000, thread: ThreadId(0) };

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

async fn set_time(mount: &Mount, path: &str, time: SystemTime) {
    let time = Some(TimeOrNow::SpecificTime(time));
    let change = AttributeChange { atime: time, mtime: time, ..AttributeChange::default() };
    let inode = mount.inode(path).await;
    mount.filesystem.setattr(ROOT_USER, inode, None, change).await.unwrap();
}

#[tokio::test]
async fn a_time_is_valid_until_the_next_write_by_any_client() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    set_time(&mount, "/f", at(5)).await;
    assert_eq!(mount.walk("/f").await.unwrap().mtime, at(5));
    mount.tree.set("/f", "y");
    assert_ne!(mount.walk("/f").await.unwrap().mtime, at(5));
}

#[tokio::test]
async fn a_time_is_kept_when_another_client_writes_meanwhile() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    mount.inode("/f").await;
    mount.tree.before(OpCode::SetAcl, |tree| tree.set("/f", "y"));
    set_time(&mount, "/f", at(5)).await;
    assert_eq!(mount.walk("/f").await.unwrap().mtime, at(5));
}

#[tokio::test]
async fn a_rename_keeps_times_and_mode() {
    let mount = Mount::new();
    for path in ["/f", "/old"] {
        mount.tree.create(path, Some("x"));
    }
    let old = mount.walk("/old").await.unwrap().mtime;
    set_time(&mount, "/f", at(5)).await;
    mount.rename("/f", "/g").await.unwrap();
    assert_eq!(mount.walk("/g").await.unwrap().mtime, at(5));
    mount.rename("/g", "/old").await.unwrap();
    assert_eq!(mount.walk("/old").await.unwrap().mtime, at(5));
    mount.tree.create("/natural", Some("x"));
    let natural = mount.walk("/natural").await.unwrap().mtime;
    assert_ne!(natural, old);
    mount.rename("/natural", "/moved").await.unwrap();
    assert_eq!(mount.walk("/moved").await.unwrap().mtime, natural);
}

#[tokio::test]
async fn replacing_a_file_with_a_new_one_takes_one_request() {
    let mount = Mount::new();
    mount.tree.create("/new", Some("x"));
    mount.tree.create("/f", Some("x"));
    mount.tree.take_log();
    mount.rename("/new", "/f").await.unwrap();
    let log = mount.tree.take_log();
    assert!(!log.iter().any(|request| request.starts_with("setACL")), "{log:?}");
}

#[tokio::test]
async fn files_belong_to_their_creator() {
    let mount = Mount::with(|options| options.default_umask = 0);
    let name = OsStr::new("d");
    let made = mount.filesystem.mkdir(BOB, ROOT, name, 0o700).await.unwrap();
    assert_eq!((made.attributes.uid, made.attributes.gid), (1000, 1000));
    let inode = made.inode();
    let mode = AttributeChange { mode: Some(0o750), ..AttributeChange::default() };
    let changed = mount.filesystem.setattr(BOB, inode, None, mode).await.unwrap();
    assert_eq!((changed.uid, changed.perm), (1000, 0o750));
    let gift = AttributeChange { uid: Some(0), ..AttributeChange::default() };
    assert_eq!(mount.filesystem.setattr(BOB, inode, None, gift).await, Err(Errno::EPERM));
    assert_eq!(mount.filesystem.setattr(STRANGER, inode, None, mode).await, Err(Errno::EPERM));
    let in_it = mount.filesystem.mkdir(STRANGER, inode, name, 0o700).await;
    assert_eq!(in_it, Err(Errno::EACCES));
}

#[tokio::test]
async fn extended_attributes_are_kept_and_listed() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    let inode = mount.inode("/f").await;
    let (fs, name) = (&mount.filesystem, OsStr::new("user.note"));
    let set = |value, flags| fs.setxattr(ROOT_USER, inode, name, value, flags);
    assert_eq!(set(b"a", libc::XATTR_REPLACE).await, Err(Errno::ENODATA));
    set(b"\0;=:", 0).await.unwrap();
    assert_eq!(set(b"b", libc::XATTR_CREATE).await, Err(Errno::EEXIST));
    assert_eq!(fs.getxattr(ROOT_USER, inode, name).await.as_deref(), Ok(&b"\0;=:"[..]));
    assert_eq!(fs.listxattr(inode), b"user.note\0");
    assert_eq!(set(&[0; 5000], 0).await, Err(Errno::ENOSPC));
    fs.removexattr(ROOT_USER, inode, name).await.unwrap();
    assert_eq!(fs.getxattr(ROOT_USER, inode, name).await, Err(Errno::ENODATA));
    assert_eq!(mount.tree.acl("/f"), "world:anyone:cdrwa");
}

#[tokio::test]
async fn a_symbolic_link_is_a_znode_with_its_target_as_data() {
    let mount = Mount::new();
    let name = OsStr::new("current");
    let made = mount.filesystem.symlink(ROOT_USER, ROOT, name, "releases/1".into()).await.unwrap();
    assert_eq!(made.attributes.kind, FileType::Symlink);
    assert_eq!(mount.tree.data("/current").as_deref(), Some("releases/1"));
    mount.tree.set("/current", "releases/2");
    let target = mount.filesystem.readlink(made.inode()).await.unwrap();
    assert_eq!(target, "releases/2");
    // Like ln -sfn.
    mount.filesystem.symlink(ROOT_USER, ROOT, OsStr::new("t"), "3".into()).await.unwrap();
    mount.rename("/t", "/current").await.unwrap();
    assert_eq!(mount.tree.data("/current").as_deref(), Some("3"));
    mount.tree.create("/file", Some("x"));
    mount.rename("/file", "/current").await.unwrap();
    assert_eq!(mount.walk("/current").await.unwrap().kind, FileType::RegularFile);
    // With a child it becomes a directory.
    mount.filesystem.symlink(ROOT_USER, ROOT, OsStr::new("l"), "3".into()).await.unwrap();
    mount.tree.create("/l/child", Some("x"));
    assert_eq!(mount.walk("/l").await.unwrap().kind, FileType::Directory);
}

#[tokio::test]
async fn a_file_is_read_written_and_committed_while_its_directory_is_renamed() {
    let mount = Mount::new();
    mount.mkdir("/d").await.unwrap();
    mount.tree.create("/d/f", Some("1"));
    mount.tree.set("/d/f", "2");
    let handle = mount.open("/d/f", libc::O_RDWR).await.unwrap();
    assert_eq!(mount.read(handle, 0).await, "2");
    mount.rename("/d", "/e").await.unwrap();
    mount.write(handle, 1, "3").await.unwrap();
    mount.close(handle).await.unwrap();
    assert_eq!(mount.tree.data("/e/f").as_deref(), Some("23"));
}

#[tokio::test]
async fn posix_acls_and_selinux_labels_are_reported_as_unsupported() {
    let mount = Mount::new();
    let get = |name: &str| mount.filesystem.getxattr(ROOT_USER, ROOT, name.as_ref()).now_or_never();
    assert_eq!(get("system.posix_acl_access"), Some(Err(Errno::ENOTSUP)));
    assert_eq!(get("security.selinux"), Some(Err(Errno::ENOTSUP)));
    assert_eq!(get("security.capability"), Some(Err(Errno::ENODATA)));
}

/// The kernel caches one `st_size` for all processes, and must not do so while they differ.
#[tokio::test]
async fn a_reader_has_its_own_length_only_if_the_znode_has_another() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    mount.open("/f", libc::O_RDONLY).await.unwrap();
    let inode = mount.inode("/f").await;
    let has_own = [2, 3, 4].map(|length| mount.filesystem.files.has_own_length(inode, length));
    assert_eq!(has_own, [true, false, true]);
}
