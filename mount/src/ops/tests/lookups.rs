//! Lookups while other clients change what is looked up.

use super::*;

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
