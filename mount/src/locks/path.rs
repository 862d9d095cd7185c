//! The paths of lock queues. The queues are in [`znodefs::recipe::lock`], the locks of local
//! processes in [`crate::locks::table`].

use crate::naming::percent_encode;

/// The mount's own znode below the real root, which is not listed.
pub(crate) const OWN_ZNODE: &str = "znodefs";

/// The parent of the queues. Each locked file has one znode, whose children are the contenders.
pub(crate) const LOCKS: &str = "/znodefs/locks";

/// Returns the path of a file's queue, whose name is the file's percent-encoded path from the real
/// root.
pub(crate) fn lock_path(chroot: &str, znode_path: &str) -> String {
    let below_chroot = if znode_path == "/" && !chroot.is_empty() { "" } else { znode_path };
    format!("{LOCKS}/{}", percent_encode([chroot, below_chroot].concat().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_file_is_encoded_into_one_name() {
        assert_eq!(lock_path("", "/a/b-1.c_~"), "/znodefs/locks/%2Fa%2Fb-1.c_~");
        assert_eq!(lock_path("/app", "/a%2Fb"), "/znodefs/locks/%2Fapp%2Fa%252Fb");
        assert_eq!(lock_path("/app", "/"), "/znodefs/locks/%2Fapp");
        assert_eq!(lock_path("", "/"), "/znodefs/locks/%2F");
        assert_eq!(lock_path("", "/é @x"), "/znodefs/locks/%2F%C3%A9%20%40x");
    }
}
