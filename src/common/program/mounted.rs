//! Notices a path on a mount where a command expects a znode, as in `znode get /mnt/zk/f`. Reads only
//! the table of mounts, so a mount that hangs delays no command.

use std::path::{Component, Path};

use znodefs_wire::path;

use super::mount_table::{MountEntry, znodefs_mounts};

/// Returns a "did you mean" message for each path that lies below a mountpoint and differs from the
/// path of its znode.
pub fn hints(paths: &[String]) -> Vec<String> {
    let mounts = znodefs_mounts();
    paths.iter().filter_map(|given| hint(&mounts, &path::clean(given))).collect()
}

/// Returns the znode of a path that is relative to the working directory, if it lies on a mount.
pub fn znode_of_relative(path: &str) -> Option<String> {
    let mut absolute = std::env::current_dir().ok()?;
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(absolute.pop()),
            _ => absolute.push(component),
        }
    }
    mounts_above(&znodefs_mounts(), absolute.to_str()?).next().map(|(_, znode)| znode)
}

/// Returns whether a canonical path lies on a mount.
pub fn is_on_mount(path: &Path) -> bool {
    znodefs_mounts().iter().any(|mount| path.starts_with(&mount.mountpoint))
}

fn hint(mounts: &[MountEntry], given: &str) -> Option<String> {
    let (mountpoint, znode) = mounts_above(mounts, given).find(|(_, znode)| znode != given)?;
    Some(format!(
        "{given} is a path on the mount {mountpoint}, but this command takes a znode (did you mean \
         '{znode}'?)"
    ))
}

/// Returns the mountpoints above a path, the latest first, each with the znode that the path has there.
fn mounts_above<'a>(
    mounts: &'a [MountEntry],
    given: &'a str,
) -> impl Iterator<Item = (&'a str, String)> {
    mounts.iter().rev().filter_map(move |mount| {
        let below = Path::new(given).strip_prefix(&mount.mountpoint).ok()?.to_str()?;
        // A source that begins with a slash is the path of a `client.conf`.
        let slash = mount.source_name.find('/').filter(|slash| *slash > 0);
        let chroot = slash.map_or("", |slash| &mount.source_name[slash..]);
        let znode = path::clean(&format!("{chroot}{}/{below}", mount.root.display()));
        Some((mount.mountpoint.to_str()?, znode))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::mount_table::parse_containing;

    #[test]
    fn the_znode_includes_the_chroot_and_the_source_of_a_bind_mount() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 0:5 / /mnt/zk rw - fuse.znodefs /etc/znodefs/client.conf rw\n\
                     3 1 0:6 /db /my\\040db rw - fuse.znodefs a:1/app rw\n\
                     4 1 0:6 / /app rw - fuse.znodefs a:1/app rw\n";
        let table = &parse_containing(table.as_bytes(), "fuse.znodefs");
        for (given, znode) in [("/mnt/zk/f", "/f"), ("/mnt/zk", "/"), ("/my db/f", "/app/db/f")] {
            assert!(hint(table, given).unwrap().ends_with(&format!("'{znode}'?)")), "{given}");
        }
        for given in ["/mnt", "/mnt/zkx", "/app/f"] {
            assert_eq!(hint(table, given), None);
        }
    }
}
