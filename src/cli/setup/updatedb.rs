//! Finds out whether the nightly updatedb(8) would walk through a mount.

use std::path::Path;

const FILE_SYSTEM: &str = "fuse.znodefs";

/// Returns the advice for a machine whose updatedb does not skip mounts.
pub fn advice(root: &Path) -> Option<String> {
    let file = root.join("etc/updatedb.conf");
    let text = znodefs_client::text_file::read(&file).ok()?;
    (!skips_mounts(&String::from_utf8_lossy(&text))).then(|| {
        let file = file.display();
        format!("warning: updatedb will read the whole tree every night (add {FILE_SYSTEM} to PRUNEFS in {file})")
    })
}

fn skips_mounts(settings: &str) -> bool {
    let lists = settings.lines().filter_map(|line| line.trim_start().strip_prefix("PRUNEFS"));
    let lists = lists.filter_map(|rest| rest.split('#').next());
    let mut types = lists.flat_map(|list| list.split([' ', '\t', '=', '"']));
    types.any(|name| name.eq_ignore_ascii_case(FILE_SYSTEM))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_machine_whose_updatedb_would_walk_the_mount_gets_advice() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(advice(root.path()), None);
        fs::create_dir(root.path().join("etc")).unwrap();
        for (settings, is_due) in [
            ("PRUNEFS=\"NFS fuse.sshfs\"\n", true),
            ("# PRUNEFS=\"fuse.znodefs\"\nPRUNEFS = \"nfs\" # fuse.znodefs\n", true),
            ("PRUNE_BIND_MOUNTS=\"yes\"\nPRUNEFS=\"nfs fuse.znodefs\"\n", false),
        ] {
            fs::write(root.path().join("etc/updatedb.conf"), settings).unwrap();
            assert_eq!(advice(root.path()).is_some(), is_due, "{settings}");
        }
    }
}
