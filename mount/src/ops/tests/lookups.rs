//! Lookups while other clients change what is looked up.

use znodefs_client::SessionState;

use super::*;
use crate::ops::cacheable;

#[tokio::test]
async fn a_directory_replaced_by_a_file_during_a_lookup_is_shown_as_one_of_them() {
    let mount = Mount::new();
    mount.tree.create("/a", None);
    mount.tree.before(OpCode::GetData, |tree| {
        tree.delete("/a");
        tree.create("/a", Some("value"));
    });
    let attributes = mount.walk("/a").await.unwrap();
    assert_eq!((attributes.kind, attributes.size), (FileType::RegularFile, 5));
}

#[tokio::test]
async fn a_lookup_answers_a_getattr_only_while_events_show_no_change() {
    let mount = Mount::new();
    mount.tree.create("/a", Some("1"));
    let inode = mount.inode("/a").await;
    let asked = mount.filesystem.cache.moment();
    let mut view = mount.filesystem.cache.lock();
    assert!(!view.is_unchanged(asked, inode), "the mount gets no events");
    view.start_announcing();
    assert!(view.is_unchanged(asked, inode) && !view.is_current(asked, inode), "with nocache");
    view.attributes_changed("/a");
    assert!(!view.is_unchanged(asked, inode));
}

#[tokio::test]
async fn a_directory_opened_during_an_outage_answers_no_later_getattr() {
    let mount = Mount::new();
    mount.tree.create("/d", None);
    let inode = mount.inode("/d").await;
    let fs = &mount.filesystem;
    fs.cache.lock().start_announcing();
    for (state, is_answered) in [(SessionState::Connected, true), (SessionState::Suspended, false)]
    {
        mount.tree.enter(state);
        let asked = fs.cache.moment();
        cacheable::opendir(fs, ROOT_USER, inode).await.unwrap();
        mount.tree.enter(SessionState::Connected);
        assert_eq!(fs.cache.lock().is_unchanged(asked, inode), is_answered, "{state:?}");
    }
}

#[tokio::test]
async fn a_removed_directory_is_opened_only_by_the_estale_retry_of_a_refused_call() {
    let mount = Mount::new();
    let fs = &mount.filesystem;
    mount.tree.create("/d", None);
    let inode = mount.inode("/d").await;
    mount.tree.delete("/d");
    assert_eq!(fs.getattr(inode).await.unwrap().nlink, 0);
    let caller = Caller { thread: ThreadId(1 << 29), ..ROOT_USER };
    for _call in 0..2 {
        assert_eq!(fs.opendir(caller, inode).await.map(drop), Err(Errno::ESTALE));
        assert_eq!(fs.opendir(caller, inode).await.map(drop), Ok(()));
    }
}
