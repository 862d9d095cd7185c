//! Identities, names and local renames of inodes.

use super::*;

fn znode(czxid: i64) -> Znode {
    let stat = Stat { czxid: Zxid(czxid), data_length: 1, ..Stat::default() };
    Znode { stat, acl: Acl::open().into(), null_data: Some(false) }
}

fn directory(czxid: i64) -> Znode {
    let mut znode = znode(czxid);
    znode.stat.data_length = 0;
    znode.null_data = Some(true);
    znode
}

fn add(table: &mut InodeTable, parent: InodeNo, path: &str, znode: Znode) -> InodeNo {
    let shape = znode.shape(None);
    table.add_lookup(Dentry::new(parent, znodefs_wire::path::name(path)), shape, path, znode).number
}

#[test]
fn a_znode_keeps_its_inode_number_after_a_forget() {
    let mut table = InodeTable::new();
    let number = add(&mut table, ROOT, "/a", znode(5));
    assert_eq!(add(&mut table, ROOT, "/a", znode(5)), number);
    table.forget(number, 1);
    assert!(table.get(number).is_some(), "one lookup is left");
    table.forget(number, 1);
    assert!(table.get(number).is_none());
    assert_eq!(add(&mut table, ROOT, "/a", znode(5)), number);
    assert!(number >= NUMBER_MIN);
}

#[test]
fn a_forgotten_directory_stays_while_it_leads_to_an_inode() {
    let mut table = InodeTable::new();
    let a = add(&mut table, ROOT, "/a", directory(5));
    let b = add(&mut table, a, "/a/b", directory(6));
    let file = add(&mut table, b, "/a/b/f", znode(7));
    assert!(table.forget(b, 1).is_empty() && table.forget(a, 1).is_empty());
    assert_eq!(table.shown_path(file).as_deref(), Some("a/b/f"));
    let left: Vec<_> = table.forget(file, 1).iter().map(|inode| inode.number).collect();
    assert_eq!((left, table.count()), (vec![file, b, a], 1));
}

#[test]
fn a_late_reply_leaves_the_dentry_to_the_later_znode_unless_a_restore_explains_it() {
    let mut table = InodeTable::new();
    let newer = add(&mut table, ROOT, "/a", znode(6));
    let late = add(&mut table, ROOT, "/a", znode(5));
    assert!(table.get(late).unwrap().lifecycle.is_gone());
    table.forget(late, 1);
    assert_eq!(table.at_path("/a").map(|inode| inode.number).collect::<Vec<_>>(), [newer]);
    assert_eq!(table.find(ROOT, "a").unwrap().number, newer);
    table.expect_restore();
    let restored = add(&mut table, ROOT, "/a", znode(5));
    assert_eq!(table.find(ROOT, "a").unwrap().number, restored);
    assert!(table.get(newer).unwrap().lifecycle.is_gone());
}

#[test]
fn a_recreated_znode_has_another_inode() {
    let mut table = InodeTable::new();
    let old = add(&mut table, ROOT, "/a", znode(5));
    let new = add(&mut table, ROOT, "/a", znode(6));
    assert_ne!(old, new);
    assert!(table.get(old).unwrap().lifecycle.is_gone());
    assert_eq!(table.find(ROOT, "a").unwrap().number, new);
    table.forget(old, 1);
    assert_eq!(table.find(ROOT, "a").unwrap().number, new);
}

#[test]
fn outdated_replies_are_ignored() {
    let mut table = InodeTable::new();
    let at = |mzxid| {
        let mut znode = znode(5);
        znode.stat.mzxid = Zxid(mzxid);
        znode
    };
    let number = add(&mut table, ROOT, "/a", at(8));
    table.update(number, Some(at(7)));
    assert_eq!(table.get(number).unwrap().znode, at(8));
    assert_eq!(add(&mut table, ROOT, "/a", at(6)), number);
    assert_eq!(table.get(number).unwrap().znode, at(8));
    table.update(number, Some(at(9)));
    assert_eq!(table.get(number).unwrap().znode, at(9));
    let mut acl_set = at(9);
    acl_set.stat.aversion = 1;
    table.update(number, Some(acl_set.clone()));
    table.update(number, Some(at(9)));
    assert_eq!(table.get(number).unwrap().znode, acl_set);
}

#[test]
fn a_directory_remains_one_while_the_kernel_holds_it() {
    let mut table = InodeTable::new();
    let number = add(&mut table, ROOT, "/a", directory(5));
    let with_data = znode(5);
    assert_eq!(table.shape_of(ROOT, "a", &with_data), Shape::Directory);
    assert_eq!(table.shape_of(ROOT, "a", &znode(6)), Shape::File, "another znode");
    table.forget(number, 1);
    assert_eq!(table.shape_of(ROOT, "a", &with_data), Shape::File);
}

#[test]
fn a_file_that_gets_children_is_a_directory_with_an_inode_of_its_own() {
    let mut table = InodeTable::new();
    let file = add(&mut table, ROOT, "/a", znode(5));
    let mut parent = znode(5);
    parent.stat.num_children = 1;
    assert_eq!(table.shape_of(ROOT, "a", &parent), Shape::Directory);
    let directory = add(&mut table, ROOT, "/a", parent);
    assert_ne!(file, directory);
    assert!(table.get(file).unwrap().lifecycle.is_live(), "its data is still there");
}

#[test]
fn a_deleted_inode_keeps_what_was_known() {
    let mut table = InodeTable::new();
    let number = add(&mut table, ROOT, "/a", znode(5));
    table.unlink(ROOT, "a");
    assert!(table.find(ROOT, "a").is_none());
    table.update(number, None);
    let inode = table.get(number).unwrap();
    assert!(inode.lifecycle.is_unlinked());
    assert_eq!(inode.czxid(), Zxid(5));
    table.update(ROOT, None);
    assert!(table.get(ROOT).unwrap().lifecycle.is_live());
}

#[test]
fn a_replaced_znode_counts_as_deleted() {
    let mut table = InodeTable::new();
    let number = add(&mut table, ROOT, "/a", znode(5));
    table.update(number, Some(znode(5)));
    assert!(table.get(number).unwrap().lifecycle.is_live());
    table.update(number, Some(znode(9)));
    assert!(table.get(number).unwrap().lifecycle.is_gone());
}

#[test]
fn a_renamed_directory_takes_what_is_below_with_it() {
    let mut table = InodeTable::new();
    let a = add(&mut table, ROOT, "/a", directory(5));
    let b = add(&mut table, a, "/a/b", directory(6));
    let file = add(&mut table, b, "/a/b/f", znode(7));
    let beside = add(&mut table, ROOT, "/ab", znode(8));
    let created = ["/x", "/x/b", "/x/b/f"]
        .map(|path| (path.to_string(), Stat { czxid: Zxid(20), ..Stat::default() }));
    table.rename(
        Dentry::new(ROOT, "a"),
        Dentry::new(ROOT, "x"),
        "/x",
        &HashMap::from(created),
        None,
    );
    assert!(table.find(ROOT, "a").is_none());
    assert_eq!(table.find(ROOT, "x").unwrap().number, a);
    assert_eq!(&*table.get(file).unwrap().path, "/x/b/f");
    assert_eq!(&*table.get(beside).unwrap().path, "/ab");
    // The kernel continues to use the same inodes.
    assert_eq!(add(&mut table, b, "/x/b/f", znode(20)), file);
    assert_eq!(table.get(file).unwrap().generation, 7);
}

#[test]
fn renaming_over_a_file_deletes_the_inode_that_was_there() {
    let mut table = InodeTable::new();
    let source = add(&mut table, ROOT, "/a", znode(5));
    let target = add(&mut table, ROOT, "/b", znode(6));
    let created = HashMap::from([("/b".to_string(), znode(6).stat)]);
    assert_eq!(
        table.rename(Dentry::new(ROOT, "a"), Dentry::new(ROOT, "b"), "/b", &created, None),
        Some(target)
    );
    assert!(table.get(target).unwrap().lifecycle.is_unlinked());
    assert_eq!(table.find(ROOT, "b").unwrap().number, source);
    assert_eq!(add(&mut table, ROOT, "/b", znode(6)), source);
}

#[test]
fn exchanged_files_keep_their_inodes_under_each_others_names() {
    let mut table = InodeTable::new();
    let a = add(&mut table, ROOT, "/a", znode(5));
    let b = add(&mut table, ROOT, "/b", znode(6));
    table.exchange(Dentry::new(ROOT, "a"), Dentry::new(ROOT, "b"));
    assert_eq!(table.find(ROOT, "b").unwrap().number, a);
    assert_eq!(&*table.get(a).unwrap().path, "/b");
    assert_eq!(add(&mut table, ROOT, "/b", znode(6)), a);
    assert_eq!(add(&mut table, ROOT, "/a", znode(5)), b);
}

#[test]
fn views_of_one_znode_are_different_inodes() {
    let mut table = InodeTable::new();
    let shapes = [Shape::File, Shape::Directory, Shape::AsDirectory, Shape::Data];
    let numbers = shapes.map(|shape| table.number_of(Dentry::new(ROOT, "a"), shape, &znode(5)));
    for (index, number) in numbers.iter().enumerate() {
        assert!(!numbers[..index].contains(number));
    }
    let held = table.add_lookup(Dentry::new(ROOT, "a"), Shape::File, "/a", znode(5)).number;
    assert_eq!(held, numbers[0], "a listing and a lookup agree");
}
