//! Changes whose request or reply is lost, on servers that allow markers.

use super::*;

/// Loses a reply or a request, and lets another client act before the repetition.
fn lose(mount: &Mount, op_code: OpCode, reply: bool, act: impl FnOnce(&TestTree) + Send + 'static) {
    if reply {
        mount.tree.lose_reply(op_code)
    } else {
        mount.tree.lose_request(op_code)
    }
    mount.tree.before(op_code, act);
}

#[tokio::test]
async fn a_creation_reports_who_made_the_znode() {
    let mount = Mount::new();
    lose(&mount, OpCode::Create2, true, |_| {});
    mount.mkdir("/ours").await.unwrap();
    lose(&mount, OpCode::Create2, false, |tree| tree.create("/theirs", None));
    assert_eq!(mount.mkdir("/theirs").await, Err(Errno::EEXIST));
    lose(&mount, OpCode::Create2, true, |tree| tree.create("/ours/n0000000007", None));
    mount.mkdir("/ours/n@seq").await.unwrap();
    assert_eq!(mount.names("/ours").await, ["n0000000000", "n0000000007"]);
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.mkdir("/lock@eph,container").await.unwrap();
}

#[tokio::test]
async fn a_write_is_not_repeated() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("a"));
    lose(&mount, OpCode::SetData, true, |tree| tree.set("/f", "newer"));
    mount.write_file("/f", libc::O_WRONLY | libc::O_TRUNC, "older").await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("newer"));
    for reply in [true, false] {
        mount.tree.set("/f", "x");
        // The other client appends the same byte.
        lose(&mount, OpCode::SetData, reply, |tree| {
            tree.set("/f", &(tree.data("/f").unwrap() + "x"));
        });
        mount.write_file("/f", libc::O_WRONLY | libc::O_APPEND, "x").await.unwrap();
        assert_eq!(mount.tree.data("/f").as_deref(), Some("xxx"));
    }
}

#[tokio::test]
async fn removals_and_renames_report_who_made_them() {
    let mount = Mount::new();
    ["a", "b"].into_iter().for_each(|name| mount.tree.create(&format!("/{name}"), Some(name)));
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.rename_as("/a", "/b", RenameKind::Exchange).await.unwrap();
    assert_eq!(mount.tree.data("/a").as_deref(), Some("b"));
    lose(&mount, OpCode::Multi, true, |tree| tree.delete("/c"));
    mount.rename("/a", "/c").await.unwrap();
    lose(&mount, OpCode::Delete, false, |tree| tree.delete("/b"));
    assert_eq!(mount.unlink("/b").await, Err(Errno::ENOENT));
}
