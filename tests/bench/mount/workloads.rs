//! The workloads: the system calls and commands on which programs spend their time.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, mkdirat};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::WireClient;
use znodefs_tests::binaries::source_directory;
use znodefs_tests::deadline::pause;

/// The content of every file.
const DATA: &[u8] = &[b'x'; 1024];

/// After this time, a mount asks for attributes again.
const ATTRIBUTES_EXPIRE: Duration = Duration::from_millis(1100);

/// How much is done.
pub struct Sizes {
    pub rounds: usize,
    /// The number of files in one directory.
    pub files: usize,
    /// The number of files to search.
    pub searched: usize,
    /// The number of nested directories.
    pub levels: usize,
}

/// The tree that a mount shows for a work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tree {
    /// The one that it changes itself.
    Own,
    /// That of [`create_searched`], on a new mount.
    Unread,
    /// The same mount again.
    Read,
}

/// Something to be measured. Later works use the files of earlier ones.
pub struct Workload {
    /// Follows the number of operations in the table.
    pub name: &'static str,
    /// Whether it only works on a mount of a tree.
    pub needs_tree: bool,
    /// The number of operations of a round.
    pub count: fn(&Sizes) -> usize,
    pub tree: Tree,
    /// Is not measured.
    pub prepare: fn(&Path, usize) -> Result<()>,
    /// Works on a directory. The last argument is that of [`source_files`].
    pub act: fn(&Path, usize, &Path) -> Result<()>,
    /// The same changes by a client.
    pub by_client: Option<fn(&mut WireClient, usize)>,
}

const COPIED: usize = 1000;

/// The least that a script must do to run a program under a `mkdir` lock.
const BARE_LOCK: &str =
    r#"until mkdir "$0@eph" 2>/dev/null; do sleep 0.1; done; (exec "$@"); exec rmdir "$0@eph""#;

/// The workloads that `--writes` selects.
pub const WRITES: [&str; 3] = ["rewrites of a file", "files published by rename", "echo v > f"];

pub const WORKLOADS: &[Workload] = &[
    Workload {
        name: "open, read, close",
        needs_tree: false,
        count: |_| 3000,
        tree: Tree::Own,
        prepare: |root, _| Ok(fs::write(root.join("read"), DATA)?),
        act: |root, count, _| {
            let (path, mut buffer) = (root.join("read"), [0; 2048]);
            (0..count).try_for_each(|_| {
                ensure!(File::open(&path)?.read(&mut buffer)? == DATA.len(), "a short read");
                Ok(())
            })
        },
        by_client: None,
    },
    Workload {
        name: "stats of an absent name",
        needs_tree: false,
        count: |_| 3000,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| {
            let path = root.join("absent");
            ensure!((0..count).all(|_| !path.exists()), "it exists");
            Ok(())
        },
        by_client: None,
    },
    Workload {
        name: "rewrites of a file",
        needs_tree: false,
        count: |_| 500,
        tree: Tree::Own,
        prepare: |root, _| Ok(fs::write(root.join("rewritten"), DATA)?),
        act: |root, count, _| {
            let path = root.join("rewritten");
            (0..count).try_for_each(|_| Ok(fs::write(&path, DATA)?))
        },
        by_client: Some(|client, count| {
            for _ in 0..count {
                client.set("/client", Some(DATA));
            }
        }),
    },
    Workload {
        name: "files published by rename",
        needs_tree: false,
        count: |_| 300,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| {
            let (temporary, target) = (root.join("temporary"), root.join("published"));
            (0..count).try_for_each(|_| {
                fs::write(&temporary, DATA)?;
                Ok(fs::rename(&temporary, &target)?)
            })
        },
        by_client: None,
    },
    Workload {
        name: "echo v > f",
        needs_tree: false,
        count: |_| 500,
        tree: Tree::Own,
        prepare: |root, _| Ok(fs::write(root.join("echoed"), DATA)?),
        act: |root, count, _| {
            let script = format!(r#"for _ in {{1..{count}}}; do echo v > "$0"; done"#);
            run("bash", &["-ec", &script], &root.join("echoed"))
        },
        by_client: Some(|client, count| {
            for _ in 0..count {
                client.set("/client", Some(b"v\n"));
            }
        }),
    },
    Workload {
        name: "mkdir and rmdir",
        needs_tree: false,
        count: |_| 500,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| {
            let path = root.join("lock");
            (0..count).try_for_each(|_| {
                fs::create_dir(&path)?;
                Ok(fs::remove_dir(&path)?)
            })
        },
        by_client: Some(|client, count| {
            for _ in 0..count {
                client.create("/client/lock", None);
                client.delete("/client/lock").expect("the znode");
            }
        }),
    },
    Workload {
        name: "files by cp -r",
        needs_tree: false,
        count: |_| COPIED,
        tree: Tree::Own,
        prepare: |root, _| run("rm", &["-rf"], &root.join("copy")),
        act: |root, _, source| run("cp", &["-r", &source.to_string_lossy()], &root.join("copy")),
        // A znode gets its content when it is created.
        by_client: Some(create_many),
    },
    Workload {
        name: "files created",
        needs_tree: false,
        count: |sizes| sizes.files,
        tree: Tree::Own,
        prepare: |root, _| Ok(fs::create_dir(root.join("many"))?),
        act: |root, count, _| {
            let directory = root.join("many");
            (0..count)
                .try_for_each(|number| Ok(fs::write(directory.join(file_name(number)), DATA)?))
        },
        by_client: Some(|client, count| {
            for number in 0..count {
                client.create(&format!("/client/many-{number}"), Some(DATA));
            }
        }),
    },
    Workload {
        name: "files by ls -l",
        needs_tree: false,
        count: |sizes| sizes.files,
        tree: Tree::Own,
        prepare: |_, _| {
            pause(ATTRIBUTES_EXPIRE);
            Ok(())
        },
        act: |root, _, _| run("ls", &["-l"], &root.join("many")),
        by_client: None,
    },
    Workload {
        name: "@eph locks among them",
        needs_tree: false,
        count: |_| 100,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| {
            // Only a mount of a tree takes the suffix off the name.
            let (created, plain) = (root.join("many/x@eph"), root.join("many/x"));
            let removed = if root.join("@status").exists() { &plain } else { &created };
            (0..count).try_for_each(|_| {
                fs::create_dir(&created)?;
                Ok(fs::remove_dir(removed)?)
            })
        },
        by_client: None,
    },
    Workload {
        name: "files by rm -rf",
        needs_tree: false,
        count: |sizes| sizes.files,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, _, _| run("rm", &["-rf"], &root.join("many")),
        by_client: Some(|client, count| {
            for number in 0..count {
                client.delete(&format!("/client/many-{number}")).expect("the znode");
            }
        }),
    },
    Workload {
        name: "nested directories made",
        needs_tree: false,
        count: |sizes| sizes.levels,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| nest(root, count),
        by_client: None,
    },
    Workload {
        name: "of them by rm -rf",
        needs_tree: false,
        count: |sizes| sizes.levels,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, _, _| run("rm", &["-rf"], &root.join("n")),
        by_client: None,
    },
    Workload {
        name: "flock",
        needs_tree: false,
        count: |_| 100,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&["flock"], &root.join("flocked"), 1, count),
        by_client: None,
    },
    Workload {
        name: "mutex-mkdir.sh",
        needs_tree: true,
        count: |_| 100,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&[mutex_mkdir()], &root.join("mutex"), 1, count),
        by_client: None,
    },
    Workload {
        name: "mkdir locks by a bare script",
        needs_tree: true,
        count: |_| 100,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&["sh", "-c", BARE_LOCK], &root.join("bare"), 1, count),
        by_client: None,
    },
    Workload {
        name: "flock by 8",
        needs_tree: false,
        count: |_| 200,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&["flock"], &root.join("flocked"), 8, count),
        by_client: None,
    },
    Workload {
        name: "mutex-mkdir.sh by 8",
        needs_tree: true,
        count: |_| 200,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&[mutex_mkdir()], &root.join("mutex"), 8, count),
        by_client: None,
    },
    Workload {
        name: "the bare script by 8",
        needs_tree: true,
        count: |_| 200,
        tree: Tree::Own,
        prepare: nothing,
        act: |root, count, _| contend(&["sh", "-c", BARE_LOCK], &root.join("bare"), 8, count),
        by_client: None,
    },
    Workload {
        name: "files by a first grep -r",
        needs_tree: false,
        count: |sizes| sizes.searched,
        tree: Tree::Unread,
        prepare: |root, count| {
            // Looking at the files would make the mount read them.
            if root.join("@status").exists() || root.join(SEARCHED).exists() {
                return Ok(());
            }
            searched(count).try_for_each(|(path, data)| match data {
                Some(data) => Ok(fs::write(root.join(path), data)?),
                None => Ok(fs::create_dir(root.join(path))?),
            })
        },
        act: search,
        by_client: None,
    },
    Workload {
        name: "by a second grep -r",
        needs_tree: false,
        count: |sizes| sizes.searched,
        tree: Tree::Read,
        prepare: nothing,
        act: search,
        by_client: None,
    },
    Workload {
        name: "listings of 100 names",
        needs_tree: false,
        count: |_| 3000,
        tree: Tree::Read,
        prepare: |root, _| list(root, 1),
        act: |root, count, _| list(root, count),
        by_client: None,
    },
];

const SEARCHED: &str = "searched";

/// Returns the paths and contents of the files to search, after their directories of 100 files.
fn searched(count: usize) -> impl Iterator<Item = (String, Option<&'static [u8]>)> {
    let directories = (0..count.div_ceil(100)).map(|number| format!("{SEARCHED}/{number}"));
    let files =
        (0..count).map(|number| format!("{SEARCHED}/{}/{}", number / 100, file_name(number)));
    let directories = std::iter::once(SEARCHED.into()).chain(directories);
    directories.map(|path| (path, None)).chain(files.map(|path| (path, Some(&DATA[..100]))))
}

/// Creates the files to search below a znode.
pub fn create_searched(client: &mut WireClient, root: &str, count: usize) {
    client.create(root, None);
    let znodes: Vec<_> =
        searched(count).map(|(path, data)| (format!("{root}/{path}"), data)).collect();
    for batch in znodes.chunks(1000) {
        let requests = batch.iter().map(|(path, data)| {
            let data = data.map(Into::into);
            Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
        });
        client.multi(requests.collect());
    }
}

/// Reads every file to its end, since none matches.
fn search(root: &Path, _: usize, _: &Path) -> Result<()> {
    let status = Command::new("grep").args(["-r", "absent"]).arg(root.join(SEARCHED)).status()?;
    ensure!(status.code() == Some(1), "grep failed: {status}");
    Ok(())
}

fn list(root: &Path, count: usize) -> Result<()> {
    let directory = root.join(SEARCHED).join("0");
    (0..count).try_for_each(|_| {
        ensure!(fs::read_dir(&directory)?.count() == 100, "an incomplete listing");
        Ok(())
    })
}

fn mutex_mkdir() -> PathBuf {
    source_directory().join("scripts/recipes/mutex-mkdir.sh")
}

/// Runs `PROGRAM LOCK true` so many times in all, from several threads.
fn contend(
    program: &[impl AsRef<OsStr> + Sync],
    lock: &Path,
    contenders: usize,
    count: usize,
) -> Result<()> {
    let take_turns = || {
        (0..count / contenders).try_for_each(|_| {
            let mut command = Command::new(&program[0]);
            let status = command.args(&program[1..]).arg(lock).arg("true").status()?;
            ensure!(status.success(), "{command:?} failed: {status}");
            Ok(())
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..contenders).map(|_| scope.spawn(take_turns)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a contender"))
    })
}

fn nothing(_: &Path, _: usize) -> Result<()> {
    Ok(())
}

fn file_name(number: usize) -> String {
    format!("file-{number}")
}

/// Creates the files to copy, in ten directories.
pub fn source_files() -> Result<tempfile::TempDir> {
    let source = tempfile::Builder::new().prefix("znodefs-bench-").tempdir_in("/dev/shm")?;
    for number in 0..COPIED {
        let directory = source.path().join((number / 100).to_string());
        fs::create_dir_all(&directory)?;
        File::create(directory.join(file_name(number)))?.write_all(DATA)?;
    }
    Ok(source)
}

fn run(program: &str, arguments: &[&str], path: &Path) -> Result<()> {
    let mut command = Command::new(program);
    let status = command.args(arguments).arg(path).stdout(Stdio::null()).status()?;
    ensure!(status.success(), "{program} failed: {status}");
    Ok(())
}

/// Makes directories that are deeper than a path can name.
fn nest(root: &Path, levels: usize) -> Result<()> {
    let mut directory = std::os::fd::OwnedFd::from(File::open(root)?);
    for _ in 0..levels {
        mkdirat(&directory, "n", Mode::S_IRWXU)?;
        directory = openat(&directory, "n", OFlag::O_PATH | OFlag::O_DIRECTORY, Mode::empty())?;
    }
    Ok(())
}

/// Creates znodes below one that is never listed. Their number does not matter.
fn create_many(client: &mut WireClient, count: usize) {
    for _ in 0..count {
        let mode = CreateMode::PersistentSequential;
        client.create_with("/client/file-", Some(DATA), mode).expect("a new znode");
    }
}
