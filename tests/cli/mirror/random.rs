//! Seeded random changes through a mount, while the mirror is cut off and killed, and a reader checks
//! each file that it finds.

mod events;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::{DebianZooKeeper, Random, Server, Znoded, free_port, number_in};

use crate::health::wait_for_metrics;
use crate::order::SetOnDrop;
use crate::world::{OWN, World, wait_until_equal};

const NAMES: [&str; 4] = ["a", "b", "c", "d@@eph"];

fn random_path(root: &Path, random: &mut Random) -> PathBuf {
    let depth = [1, 1, 2, 2, 2, 3][random.between(0, 6) as usize];
    (0..depth).fold(root.into(), |path, _| path.join(NAMES[random.between(0, 4) as usize]))
}

/// Publishes a value that shows whether it is whole: `LENGTH LETTER…`. With the letter `s`, it is a
/// secret that only a file of mode 600 ever has.
fn write(path: &Path, random: &mut Random) -> std::io::Result<()> {
    let length = [0, 10, 5000, 300_000][random.between(0, 4) as usize];
    let letter = ["x", "y", "s"][random.between(0, 3) as usize];
    let value = format!("{length} {}", letter.repeat(length));
    let mut options = File::options();
    options.write(true).custom_flags(libc::O_NOFOLLOW);
    if letter != "s" {
        return options.create(true).truncate(true).open(path)?.write_all(value.as_bytes());
    }
    let new = path.with_file_name("new");
    options.create_new(true).mode(0o600).open(&new)?.write_all(value.as_bytes())?;
    fs::rename(&new, path).or_else(|_| fs::remove_file(&new))
}

/// Makes one change, which may fail as it would on any disk.
fn change(root: &Path, random: &mut Random, changes_modes: bool) -> std::io::Result<()> {
    let (path, other) = (random_path(root, random), random_path(root, random));
    match random.between(0, 12) {
        0..=3 => write(&path, random),
        4 | 5 => fs::create_dir_all(path),
        6 => fs::rename(path, other),
        7 => fs::remove_file(path),
        8 => fs::remove_dir_all(path),
        9 => symlink(NAMES[random.between(0, 4) as usize], path),
        _ if !changes_modes => Ok(()),
        10 => std::os::unix::fs::lchown(path, Some(random.between(0, 3) as u32), None),
        _ if path.is_dir() => fs::set_permissions(path, PermissionsExt::from_mode(0o750)),
        _ => fs::set_permissions(path, PermissionsExt::from_mode(0o600)),
    }
}

/// Checks every file that it can open below a directory, and returns their number.
fn check_files(directory: &Path) -> usize {
    let mut count = 0;
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        assert!(NAMES.contains(&&*name) || ["new", OWN].contains(&&*name), "{name}");
        if entry.file_type().is_ok_and(|it| it.is_dir()) && name != OWN {
            count += check_files(&entry.path());
        }
        let mut text = String::new();
        if let Ok(mut file) = File::open(entry.path())
            && file.read_to_string(&mut text).is_ok()
        {
            let (length, letters) = text.split_once(' ').expect("a whole value");
            assert_eq!(length.parse(), Ok(letters.len()), "{entry:?}");
            assert!(letters.bytes().all(|letter| letter == letters.as_bytes()[0]), "{entry:?}");
            let mode = file.metadata().unwrap().mode() & 0o777;
            assert!(!letters.starts_with('s') || mode == 0o600, "{entry:?} has mode {mode:o}");
            count += 1;
        }
    }
    count
}

fn ends_equal(server: &dyn Server) {
    let mut random = Random::announced();
    let world = World::of(server);
    let (root, is_over) = (world.mount.join("app"), &AtomicBool::new(false));
    let port = free_port();
    let options = &format!("--metrics 127.0.0.1:{port}");
    let mut mirror = world.mirror(options);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut checked = 0;
            while !is_over.load(Ordering::Relaxed) {
                checked += check_files(&world.copy);
                pause(Duration::from_millis(1));
            }
            checked
        });
        let end = SetOnDrop(is_over);
        for _ in 0..number_in("ZNODEFS_ROUNDS").unwrap_or(12u64) {
            // A comparison after a fault would repair what the handling of events gets wrong.
            let has_faults = random.between(0, 2) == 0;
            for _ in 0..60 {
                let _ = change(&root, &mut random, server.reports_acl_changes());
                match random.between(0, 30) {
                    _ if !has_faults => {}
                    0 => world.proxy.cut(),
                    1..=3 => world.proxy.mend(),
                    4 | 5 => {
                        mirror.kill();
                        mirror = world.start(options);
                    }
                    _ => {}
                }
            }
            world.proxy.mend();
            wait_until_equal(&world.copy, &root);
            let files = world.write("find . ! -type d").lines().count();
            wait_for_metrics(port, &[("files", files as u64)]);
            assert!(!mirror.log_text().contains("cannot"), "{}", mirror.log_text());
        }
        drop(end);
        assert!(reader.join().unwrap() > 0);
    });
}

#[test]
fn random_changes_with_cuts_and_kills_end_in_an_equal_copy_on_znoded() {
    ends_equal(&Znoded::start());
}

#[test]
fn random_changes_with_cuts_and_kills_end_in_an_equal_copy_on_zookeeper() {
    ends_equal(&DebianZooKeeper::start());
}
