//! Changes whose watch events were lost are found by a comparison.

use std::time::Duration;

use znodefs_mount_core::events::announced::{AnnouncedKind, Child};
use znodefs_mount_core::events::remote_changes::ReplayBatch;
use znodefs_mount_core::view::ViewInput;
use znodefs_mount_core::view::tasks::{Task, TaskCapacity};
use znodefs_wire::filter::{Description, EventDetail};
use znodefs_wire::{EventType, KeeperState, WatchedEvent, Zxid};

use super::*;
use crate::tree::Service;

/// A kernel that only records replays.
#[derive(Default)]
pub(super) struct Recorder {
    /// A program that acts during the first replay.
    pub program: parking_lot::Mutex<Option<Waiting<()>>>,
    pub replayed: parking_lot::Mutex<Vec<ReplayCommand>>,
}

impl Kernel for Recorder {
    fn forget(&self, _: Forget) -> std::io::Result<()> {
        Ok(())
    }

    fn expire_names(&self, _: InodeNo, _: Vec<String>) -> Waiting<()> {
        Box::pin(async {})
    }

    fn drop_name(&self, _: InodeNo, _: &str) -> Waiting<()> {
        Box::pin(async {})
    }

    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        self.replayed.lock().push(command);
        let program = self.program.lock().take();
        Box::pin(async {
            if let Some(program) = program {
                program.await;
            }
            Ok(())
        })
    }
}

/// Returns a mount on which programs have listed `/d`.
pub(super) async fn announcing() -> (Mount, Arc<Filesystem>) {
    announcing_on(Mount::new()).await
}

pub(super) async fn announcing_on(mount: Mount) -> (Mount, Arc<Filesystem>) {
    let (tree, filesystem) = (&mount.tree, mount.filesystem.clone());
    for (path, data) in [("/d", None), ("/d/file", Some("1")), ("/d/other", Some("1"))] {
        tree.create(path, data);
    }
    tree.create("/d/directory", None);
    tree.create("/unseen", None);
    filesystem.cache.lock().start_announcing();
    let directory = filesystem.lookup(ROOT_USER, ROOT, OsStr::new("d")).await.unwrap();
    assert_eq!(directory.attributes.kind, FileType::Directory);
    let capacity = TaskCapacity { replays: false, surveys: true };
    let next_task = || filesystem.cache.lock().next_task(32, capacity);
    while let Some(Task::Survey(directory)) = next_task() {
        filesystem.replayer.survey(&directory).await;
    }
    (mount, filesystem)
}

/// Returns the znodes that a comparison passes to replay.
async fn found(filesystem: &Arc<Filesystem>) -> Vec<String> {
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let mut found = Vec::new();
    while let Some(batch) = next_batch(filesystem) {
        assert!(batch.changes.iter().all(|(_, remote)| remote.compared.is_some()));
        found.extend(batch.changes.iter().map(|(znode, _)| znode.to_string()));
        replay(filesystem, &batch).await;
    }
    found.sort();
    found
}

pub(super) fn miss(mount: &Mount, filesystem: &Filesystem) {
    filesystem.cache.announcer().announced.miss(mount.tree.last_zxid());
}

/// A clock that moves only by its sleeps, which end at once.
#[derive(Default)]
struct Sleeps(parking_lot::Mutex<Duration>);

impl Timer for Sleeps {
    fn now(&self) -> Duration {
        *self.0.lock()
    }

    fn wall(&self) -> std::time::SystemTime {
        std::time::UNIX_EPOCH + self.now()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        *self.0.lock() += duration;
        Box::pin(async {})
    }
}

#[tokio::test]
async fn a_comparison_yields_to_a_slow_server_but_not_to_another_outage() {
    for (is_outage, total_ms) in [(false, 900), (true, 100)] {
        let (tree, clock) = (TestTree::new(), Arc::new(Sleeps::default()));
        let options = MountOptions::default();
        let filesystem = Filesystem::new(
            Arc::new(tree.clone()),
            options,
            clock.clone(),
            Arc::new(Proc::default()),
        );
        let (cache, waiting) = (filesystem.cache.clone(), clock.clone());
        cache.announcer().announced.miss(tree.last_zxid());
        tree.before(OpCode::Exists, move |tree| {
            *waiting.0.lock() += Duration::from_millis(100);
            if is_outage {
                cache.announcer().announced.miss(tree.last_zxid());
            }
        });
        assert_eq!(filesystem.replayer.compare().await, Ok(!is_outage));
        assert_eq!(clock.now().as_millis(), total_ms);
    }
}

#[tokio::test]
async fn every_difference_is_found_once() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    assert_eq!(found(&filesystem).await, [""; 0], "nothing has changed");
    miss(&mount, &filesystem);
    mount.tree.set("/d/file", "2");
    mount.tree.delete("/d/directory");
    mount.tree.create("/d/directory", Some("now a file"));
    mount.tree.create("/d/new", None);
    mount.tree.delete("/unseen");
    mount.tree.create("/top", None);
    let expected = ["/d/directory", "/d/file", "/d/new", "/top", "/unseen"];
    assert_eq!(found(&filesystem).await, expected);
    miss(&mount, &filesystem);
    assert_eq!(found(&filesystem).await, [""; 0], "every change is reported");
}

#[tokio::test]
async fn differences_seen_by_programs_are_still_found() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    mount.tree.set("/d/file", "2");
    mount.tree.create("/d/new", Some("1"));
    let directory = filesystem.lookup(ROOT_USER, ROOT, OsStr::new("d")).await.unwrap();
    for name in ["file", "new"] {
        let parent = directory.inode();
        filesystem.lookup(ROOT_USER, parent, OsStr::new(name)).await.unwrap();
    }
    assert_eq!(found(&filesystem).await, ["/d/file", "/d/new"]);
}

#[tokio::test]
async fn changes_during_a_comparison_are_compared_again() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    let again = filesystem.clone();
    mount.tree.before(OpCode::Exists, move |tree| {
        again.cache.announcer().announced.miss(tree.last_zxid());
        tree.set("/d/other", "2");
    });
    assert_eq!(filesystem.replayer.compare().await, Ok(false));
    assert_eq!(found(&filesystem).await, ["/d/other"]);
}

#[tokio::test]
async fn a_comparison_lists_only_changed_directories() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    mount.tree.create("/d/new", None);
    mount.tree.take_log();
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let log = mount.tree.take_log();
    let listed: Vec<_> = log.iter().filter(|line| line.contains("Children")).collect();
    assert!(listed.len() == 1 && listed[0].contains("/d"), "{log:?}");
    assert!(!log.iter().any(|line| line.contains("GetData")), "{log:?}");
}

pub(super) fn change_elsewhere(
    mount: &Mount,
    filesystem: &Filesystem,
    znode: &str,
    event_type: EventType,
) {
    let zxid = mount.tree.last_zxid();
    let (path, state) = (znode.into(), KeeperState::SYNC_CONNECTED);
    let event = WatchedEvent { event_type, state, path, zxid: Some(zxid) };
    filesystem.cache.lock().step(ViewInput::Reported { event: &event, answered: zxid });
}

pub(super) fn next_batch(filesystem: &Filesystem) -> Option<ReplayBatch> {
    let task =
        filesystem.cache.lock().next_task(32, TaskCapacity { replays: true, surveys: false });
    match task? {
        Task::Replay(batch) => Some(batch),
        _ => next_batch(filesystem),
    }
}

/// Replays a batch without the kernel, and returns what the kernel would get.
async fn replay(filesystem: &Filesystem, batch: &ReplayBatch) -> Vec<(String, ReplayAction)> {
    let kernel = Recorder::default();
    assert!(filesystem.replayer.replay(&kernel, batch).await);
    filesystem.cache.announcer().changes.done(&batch.directory);
    kernel.replayed.into_inner().into_iter().map(|it| (it.name, it.action)).collect()
}

async fn replay_all(filesystem: &Filesystem) -> Vec<(String, ReplayAction)> {
    let mut reported = Vec::new();
    while let Some(batch) = next_batch(filesystem) {
        reported.extend(replay(filesystem, &batch).await);
    }
    reported
}

#[tokio::test]
async fn a_directory_that_was_replaced_during_an_outage_hides_no_later_entry() {
    let (mount, filesystem) = announcing().await;
    let old = mount.inode("/d/directory").await;
    // A lookup also answers the next request for attributes.
    filesystem.getattr(old).await.unwrap();
    filesystem.replayer.survey("/d/directory").await;
    miss(&mount, &filesystem);
    mount.tree.delete("/d/directory");
    mount.tree.create("/d/directory", None);
    assert_eq!(filesystem.getattr(old).await.unwrap().nlink, 0);
    assert_eq!(found(&filesystem).await, ["/d/directory"]);
    mount.tree.create("/d/directory/theirs", None);
    change_elsewhere(&mount, &filesystem, "/d/directory/theirs", EventType::NodeCreated);
    filesystem.cache.attach(Arc::new(Recorder::default()));
    filesystem.cache.start_caching();
    mount.mkdir("/d/directory/ours").await.unwrap();
    assert!(mount.walk("/d/directory/theirs").await.is_ok());
}

#[tokio::test]
async fn a_directory_is_not_opened_between_its_removal_and_the_end_of_rmdir() {
    let (mount, filesystem) = announcing().await;
    let (path, request_id) = ("/d/directory", 1);
    let inode = mount.inode(path).await;
    let request = &znodefs_wire::Request::Delete { path, version: -1 };
    filesystem.cache.lock().step(ViewInput::Submitted { request_id, request });
    mount.tree.delete(path);
    change_elsewhere(&mount, &filesystem, path, EventType::NodeDeleted);
    filesystem
        .cache
        .lock()
        .step(ViewInput::Answered { request_id, zxid: Some(mount.tree.last_zxid()) });
    assert_eq!(filesystem.opendir(ROOT_USER, inode).await.map(drop), Err(Errno::ESTALE));
}

#[tokio::test]
async fn a_missed_creation_is_reported_with_a_later_change() {
    for compares_first in [false, true] {
        let (mount, filesystem) = announcing().await;
        miss(&mount, &filesystem);
        mount.tree.create("/d/new", None);
        mount.tree.delete("/d/other");
        mount.tree.create("/d/other", Some("1"));
        for znode in ["/d/new", "/d/other"] {
            mount.tree.set(znode, "new");
            change_elsewhere(&mount, &filesystem, znode, EventType::NodeDataChanged);
        }
        let first = next_batch(&filesystem).unwrap();
        if compares_first {
            assert_eq!(filesystem.replayer.compare().await, Ok(true));
        }
        let expected = [
            ("new", ReplayAction::CreateFile { is_empty: false }),
            ("other", ReplayAction::CreateFile { is_empty: false }),
        ];
        let expected = expected.map(|(name, action)| (name.to_string(), action));
        assert_eq!(replay(&filesystem, &first).await, expected);
        if !compares_first {
            assert_eq!(filesystem.replayer.compare().await, Ok(true));
        }
        assert_eq!(replay_all(&filesystem).await, [], "everything is already reported");
    }
}

#[tokio::test]
async fn differences_are_reported_even_if_a_program_saw_them() {
    let (mount, filesystem) = announcing().await;
    let directory = filesystem.lookup(ROOT_USER, ROOT, OsStr::new("d")).await.unwrap();
    filesystem.cache.announcer().announced.release("/d");
    filesystem.cache.announcer().announced.hold(&"/d".into());
    miss(&mount, &filesystem);
    mount.tree.create("/d/new", Some("1"));
    mount.tree.create("/d/also", Some("1"));
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let parent = directory.inode();
    filesystem.lookup(ROOT_USER, parent, OsStr::new("new")).await.unwrap();
    filesystem.replayer.survey("/d").await;
    let mut reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    reported.sort_by(|first, second| first.0.cmp(&second.0));
    let expected = ["also", "new"]
        .map(|name| (name.to_string(), ReplayAction::CreateFile { is_empty: false }));
    assert_eq!(reported, expected);
}

#[tokio::test]
async fn a_missed_deletion_is_reported_after_a_recreation() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    mount.tree.delete("/d/file");
    mount.tree.create("/d/file", None);
    change_elsewhere(&mount, &filesystem, "/d/file", EventType::NodeCreated);
    mount.tree.delete("/d/file");
    change_elsewhere(&mount, &filesystem, "/d/file", EventType::NodeDeleted);
    let batch = next_batch(&filesystem).unwrap();
    let expected = [ReplayAction::CreateDirectory, ReplayAction::RemoveDirectory];
    assert_eq!(replay(&filesystem, &batch).await, expected.map(|it| ("file".to_string(), it)));
}

#[tokio::test]
async fn a_directory_that_a_program_has_found_first_is_reported() {
    let (mount, filesystem) = announcing().await;
    let parent = filesystem.lookup(ROOT_USER, ROOT, OsStr::new("d")).await.unwrap();
    let parent = parent.inode();
    miss(&mount, &filesystem);
    mount.tree.create("/d/file/child", None);
    mount.tree.delete("/d/directory");
    mount.tree.create("/d/directory", None);
    for name in ["file", "directory"] {
        filesystem.lookup(ROOT_USER, parent, OsStr::new(name)).await.unwrap();
    }
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let mut found = Vec::new();
    let mut reported = Vec::new();
    // The directories have no particular order.
    while let Some(batch) = next_batch(&filesystem) {
        found.extend(batch.changes.iter().map(|(znode, _)| znode.to_string()));
        reported.extend(replay(&filesystem, &batch).await);
    }
    found.sort();
    assert_eq!(found, ["/d/directory", "/d/file", "/d/file/child"]);
    use ReplayAction::{CreateDirectory, RemoveDirectory, Unlink};
    let expected = [
        ("directory", RemoveDirectory),
        ("directory", CreateDirectory),
        ("file", Unlink),
        ("file", CreateDirectory),
        ("child", CreateDirectory),
    ];
    assert_eq!(reported, expected.map(|(name, action)| (name.to_string(), action)));
}

#[tokio::test]
async fn a_file_that_came_and_went_is_announced_if_it_is_recreated_during_an_outage() {
    let (mount, filesystem) = announcing().await;
    mount.tree.create("/d/new", Some("1"));
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeCreated);
    mount.tree.delete("/d/new");
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeDeleted);
    let merged = next_batch(&filesystem).unwrap();
    miss(&mount, &filesystem);
    mount.tree.create("/d/new", Some("new"));
    let mut reported = replay(&filesystem, &merged).await;
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    reported.extend(replay_all(&filesystem).await);
    // The first znode is gone before its replay, so its file type is a guess.
    let expected = [
        ReplayAction::CreateDirectory,
        ReplayAction::RemoveDirectory,
        ReplayAction::CreateFile { is_empty: false },
    ];
    assert_eq!(reported, expected.map(|action| ("new".to_string(), action)));
}

#[tokio::test]
async fn a_value_that_a_late_replay_has_read_but_not_reported_is_found() {
    let (mount, filesystem) = announcing().await;
    mount.tree.create("/d/new", None);
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeCreated);
    let late = next_batch(&filesystem).unwrap();
    miss(&mount, &filesystem);
    mount.tree.create("/d/new/child", None);
    mount.tree.set("/d/new", "1");
    assert_eq!(replay(&filesystem, &late).await, [("new".into(), ReplayAction::CreateDirectory)]);
    assert_eq!(found(&filesystem).await, ["/d/new"]);
}

#[tokio::test]
async fn a_name_that_was_seen_before_its_event_is_reported_as_deleted_after_an_outage() {
    let (mount, filesystem) = announcing().await;
    mount.tree.create("/d/new", Some("1"));
    mount.walk("/d/new").await.unwrap();
    miss(&mount, &filesystem);
    mount.tree.delete("/d/new");
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    assert_eq!(reported, [("new".into(), ReplayAction::Unlink)]);
}

#[tokio::test]
async fn a_comparison_comes_after_queued_changes_and_does_not_swallow_them() {
    let (mount, filesystem) = announcing().await;
    mount.mkdir("/d/lock@eph").await.unwrap();
    // The echo of the creation makes the file count as announced.
    let created = Child::created(mount.tree.last_zxid(), AnnouncedKind::Directory);
    filesystem.cache.announcer().announced.mark_announced("/d/lock", created);
    miss(&mount, &filesystem);
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    assert!(filesystem.cache.announcer().changes.has_compared("/d/lock"));
    let reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    assert_eq!(reported, [("lock".into(), ReplayAction::CreateDirectory)]);
}

#[tokio::test]
async fn a_creation_that_waits_for_its_replay_when_an_outage_begins_is_reported() {
    let (mount, filesystem) = announcing().await;
    mount.tree.create("/d/new", Some("1"));
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeCreated);
    miss(&mount, &filesystem);
    mount.walk("/d/new").await.unwrap();
    assert_eq!(filesystem.replayer.compare().await, Ok(true));
    let reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    assert_eq!(reported, [("new".into(), ReplayAction::CreateFile { is_empty: false })]);
}

#[tokio::test]
async fn a_queued_creation_that_a_survey_or_a_program_has_seen_survives_a_comparison() {
    for is_surveyed in [true, false] {
        let mount = Mount::new();
        let filesystem = &mount.filesystem;
        mount.tree.create("/d", None);
        filesystem.cache.lock().start_announcing();
        mount.inode("/d").await;
        mount.tree.create("/d/new", Some("1"));
        change_elsewhere(&mount, filesystem, "/d/new", EventType::NodeCreated);
        if is_surveyed {
            filesystem.replayer.survey("/d").await;
        } else {
            assert!(mount.walk("/d/new").await.is_ok());
        }
        miss(&mount, filesystem);
        assert_eq!(filesystem.replayer.compare().await, Ok(true));
        let creation = ("new".into(), ReplayAction::CreateFile { is_empty: false });
        assert_eq!(replay_all(filesystem).await, [creation]);
    }
}

#[tokio::test]
async fn a_local_rename_overtakes_the_queued_changes_of_the_names_that_it_gives() {
    for kind in [RenameKind::Replace, RenameKind::Exchange] {
        let (mount, filesystem) = announcing().await;
        for znode in ["/d/file", "/d/other"] {
            change_elsewhere(&mount, &filesystem, znode, EventType::NodeDataChanged);
        }
        mount.rename_as("/d/file", "/d/other", kind).await.unwrap();
        let is_overtaken = |znode| filesystem.cache.announcer().changes.is_overtaken(znode);
        assert_eq!(["/d/file", "/d/other"].map(is_overtaken), [kind == RenameKind::Exchange, true]);
    }
}

#[tokio::test]
async fn a_file_that_was_renamed_here_and_forgotten_is_reported_when_it_gets_a_child() {
    let (mount, filesystem) = announcing().await;
    let inode = mount.inode("/d/file").await;
    // The echo of the creation precedes the reply, and does not tell the type.
    let echoed = filesystem.clone();
    mount.tree.before(OpCode::Multi, move |tree| {
        let created = Child::created(Zxid(tree.last_zxid().0 + 1), AnnouncedKind::Unknown);
        echoed.cache.announcer().announced.mark_announced("/d/new", created);
    });
    mount.rename("/d/file", "/d/new").await.unwrap();
    filesystem.forget(inode, u64::MAX);
    mount.tree.create("/d/new/child", None);
    change_elsewhere(&mount, &filesystem, "/d/new/child", EventType::NodeCreated);
    let reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    let expected = [ReplayAction::Unlink, ReplayAction::CreateDirectory];
    assert_eq!(reported, expected.map(|action| ("new".to_string(), action)));
}

#[tokio::test]
async fn a_znode_created_with_a_suffix_keeps_its_type_if_it_is_gone_before_it_is_reported() {
    let (mount, filesystem) = announcing().await;
    // Guessing the file type from the directory's last new entry would be wrong each time.
    for (other, is_directory) in [(None, false), (Some("1"), true)] {
        mount.tree.create("/d/last", other);
        change_elsewhere(&mount, &filesystem, "/d/last", EventType::NodeCreated);
        replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
        let (entry, expected) = if is_directory {
            let entry = mount.mkdir("/d/member@eph").await.unwrap();
            (entry, [ReplayAction::CreateDirectory, ReplayAction::RemoveDirectory])
        } else {
            let (entry, opened) = mount.create("/d/member@eph", libc::O_RDONLY).await.unwrap();
            mount.close(opened.handle).await.unwrap();
            (entry, [ReplayAction::CreateFile { is_empty: true }, ReplayAction::Unlink])
        };
        filesystem.forget(entry.inode(), 1);
        mount.tree.delete("/d/member");
        change_elsewhere(&mount, &filesystem, "/d/member", EventType::NodeDeleted);
        let reported = replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
        assert_eq!(reported, expected.map(|action| ("member".to_string(), action)));
        mount.tree.delete("/d/last");
        change_elsewhere(&mount, &filesystem, "/d/last", EventType::NodeDeleted);
        replay(&filesystem, &next_batch(&filesystem).unwrap()).await;
    }
}

#[tokio::test]
async fn the_data_of_a_directory_is_followed_although_the_kernel_does_not_hold_its_file() {
    let (mount, filesystem) = announcing().await;
    let created = ReplayAction::CreateFile { is_empty: false };
    for (data, action) in
        [(Some("1"), created), (Some("2"), ReplayAction::Modify), (None, ReplayAction::Unlink)]
    {
        data.map_or_else(|| mount.tree.clear("/d"), |data| mount.tree.set("/d", data));
        change_elsewhere(&mount, &filesystem, "/d", EventType::NodeDataChanged);
        let batch = next_batch(&filesystem).unwrap();
        assert_eq!(replay(&filesystem, &batch).await, [("@data".to_string(), action)]);
    }
}

#[tokio::test]
async fn only_with_stale_a_described_change_is_confirmed_before_its_replay() {
    for stale in [None, Some(Duration::from_secs(60))] {
        let mount = Mount::with(|options| options.stale = stale);
        let filesystem = &mount.filesystem;
        mount.tree.create("/file", Some("1"));
        filesystem.cache.lock().start_announcing();
        mount.inode("/file").await;
        mount.tree.delete("/file");
        let detail = EventDetail::new(true, Description::Absent);
        filesystem.cache.lock().expect_detail(&detail, None);
        change_elsewhere(&mount, filesystem, "/file", EventType::NodeDeleted);
        mount.tree.take_log();
        let reported = replay(filesystem, &next_batch(filesystem).unwrap()).await;
        assert_eq!(reported, [("file".into(), ReplayAction::Unlink)]);
        assert_eq!(mount.tree.take_log().is_empty(), stale.is_none());
    }
}

#[tokio::test]
async fn a_file_that_was_listed_before_the_survey_is_reported_when_it_gets_a_child() {
    let mount = Mount::new();
    let filesystem = &mount.filesystem;
    mount.tree.create("/d", None);
    mount.tree.create("/d/file", Some("1"));
    filesystem.cache.lock().start_announcing();
    assert_eq!(mount.list("/d").await, [("file".into(), FileType::RegularFile)]);
    mount.tree.create("/d/file/child", None);
    change_elsewhere(&mount, filesystem, "/d/file/child", EventType::NodeCreated);
    filesystem.replayer.survey("/d").await;
    let reported = replay(filesystem, &next_batch(filesystem).expect("a change")).await;
    let expected = [ReplayAction::Unlink, ReplayAction::CreateDirectory];
    assert_eq!(reported, expected.map(|action| ("file".to_string(), action)));
}

#[tokio::test]
async fn a_file_that_was_listed_between_two_outages_is_reported_as_deleted() {
    for is_listed in [false, true] {
        let (mount, filesystem) = announcing().await;
        miss(&mount, &filesystem);
        mount.tree.create("/d/new", Some("1"));
        if is_listed {
            assert!(mount.names("/d").await.contains(&"new".to_string()));
        }
        miss(&mount, &filesystem);
        mount.tree.delete("/d/new");
        assert_eq!(filesystem.replayer.compare().await, Ok(true));
        let reported = replay_all(&filesystem).await;
        let deletion = is_listed.then(|| ("new".to_string(), ReplayAction::Unlink));
        assert_eq!(reported, Vec::from_iter(deletion));
        miss(&mount, &filesystem);
        assert_eq!(found(&filesystem).await, [""; 0], "it is reported once");
    }
}

#[tokio::test]
async fn the_release_of_a_log_reports_a_close_that_an_outage_has_hidden() {
    for is_shared in [false, true] {
        let (mount, filesystem) = announcing().await;
        let handle = mount.open("/d/file", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
        mount.write(handle, 0, "ours\n").await.unwrap();
        while filesystem.committer.commits() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        miss(&mount, &filesystem);
        if is_shared {
            mount.tree.set("/d/file", "1ours\ntheirs\n");
        }
        mount.call(InodeNo(0), Call::Release(handle)).await.unwrap();
        filesystem.barriers.settle(None).await;
        let reported = replay_all(&filesystem).await;
        let closed = is_shared.then(|| ("file".to_string(), ReplayAction::Modify));
        assert_eq!(reported, Vec::from_iter(closed));
    }
}

#[tokio::test]
async fn a_long_queue_keeps_the_deletion_of_a_new_file_that_a_program_has_seen() {
    let (mount, filesystem) = announcing().await;
    filesystem.cache.announcer().changes.limits.exact = 0;
    mount.tree.create("/d/new", Some("1"));
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeCreated);
    filesystem.forget(mount.inode("/d/new").await, 1);
    mount.tree.delete("/d/new");
    change_elsewhere(&mount, &filesystem, "/d/new", EventType::NodeDeleted);
    let last = replay_all(&filesystem).await.pop().map(|(_, action)| action);
    assert!(matches!(last, Some(ReplayAction::Unlink | ReplayAction::RemoveDirectory)), "{last:?}");
}

#[tokio::test]
async fn a_name_that_was_created_with_a_suffix_and_deleted_unnoticed_is_reported() {
    let (mount, filesystem) = announcing().await;
    filesystem.forget(mount.mkdir("/d/new@eph").await.unwrap().inode(), 1);
    miss(&mount, &filesystem);
    mount.tree.delete("/d/new");
    let last = replay_all(&filesystem).await.pop().map(|(_, action)| action);
    assert!(matches!(last, Some(ReplayAction::Unlink | ReplayAction::RemoveDirectory)), "{last:?}");
}

#[tokio::test]
async fn a_full_queue_does_not_hide_the_deletion_of_a_name_that_was_recreated_with_a_suffix() {
    let (mount, filesystem) = announcing().await;
    filesystem.cache.announcer().changes.limits.all = 0;
    miss(&mount, &filesystem);
    mount.tree.delete("/d/directory");
    filesystem.forget(mount.mkdir("/d/directory@eph").await.unwrap().inode(), 1);
    mount.tree.delete("/d/directory");
    filesystem.cache.announcer().changes.limits = Default::default();
    assert_eq!(found(&filesystem).await, ["/d/directory"]);
}

#[tokio::test]
async fn a_failed_comparison_keeps_what_was_missed() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    mount.tree.create("/d/new", None);
    mount.tree.time_out(OpCode::GetChildren2);
    assert!(filesystem.replayer.compare().await.is_err());
    mount.tree.set("/", "the root's value");
    assert_eq!(found(&filesystem).await, ["/", "/d/new"]);
}

#[tokio::test]
async fn the_known_names_of_a_directory_that_has_outgrown_its_listing_are_compared() {
    let (mount, filesystem) = announcing().await;
    miss(&mount, &filesystem);
    mount.tree.delete("/d/file");
    let (operation, path) = (OpCode::GetChildren2, "/d".into());
    mount.tree.fail(operation, Error::ReplyTooLarge { operation, path, length: 2, limit: 1 });
    assert_eq!(found(&filesystem).await, ["/d/file"]);
}

#[tokio::test]
async fn a_write_to_a_moved_file_before_its_directory_was_followed_is_reported() {
    let (mount, filesystem) = announcing().await;
    let moved = mount.tree.last_zxid();
    mount.tree.set("/d/file", "2");
    let (found, as_of) = (mount.tree.stat("/d/file"), mount.tree.last_zxid());
    filesystem.cache.lock().queue_changes_since_move("/d/file", moved, found, as_of);
    assert_eq!(replay_all(&filesystem).await, [("file".into(), ReplayAction::Modify)]);
}

#[tokio::test]
async fn changes_of_a_hidden_file_that_the_queue_cannot_take_ask_for_a_comparison() {
    for is_deleted in [false, true] {
        let (mount, filesystem) = announcing().await;
        mount.inode("/d/file").await;
        let (before, view) = (mount.tree.last_zxid(), || filesystem.cache.lock());
        let after = Zxid(before.0 + 1);
        filesystem.cache.announcer().changes.limits.all = 0;
        if is_deleted {
            view().found_unreadable("/d/file", before);
            view().queue_hidden_deletions("/d", &[], after);
        } else {
            view().acl_changed("/d/file", after);
        }
        assert_eq!(view().missed().map(|it| it.reported_up_to), Some(before));
    }
}

#[tokio::test]
async fn an_early_mount_reports_the_entries_that_it_has_surveyed_before_its_watch() {
    let mount = Mount::new();
    let filesystem = &mount.filesystem;
    mount.tree.create("/d", None);
    filesystem.cache.lock().start_announcing();
    filesystem.replayer.survey("/").await;
    filesystem.cache.lock().begin_late(mount.tree.state());
    assert_eq!(found(filesystem).await, ["/d"]);
}

/// The creation of `new` and its deletion are lost in two outages, but not `mv t new` in between.
#[tokio::test]
async fn the_deletion_of_a_file_that_watchers_know_only_from_a_rename_is_found() {
    let (mount, filesystem) = announcing().await;
    mount.tree.create("/d/new", Some("1"));
    filesystem.cache.announcer().replacement_replayed("/d/new", mount.tree.last_zxid());
    miss(&mount, &filesystem);
    mount.tree.delete("/d/new");
    assert_eq!(found(&filesystem).await, ["/d/new"]);
}
