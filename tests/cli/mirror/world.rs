//! A server, a mount that writes `/app`, and mirrors of `/app` behind a proxy.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use notify::event::{ModifyKind, RenameMode};
use notify::{EventKind, RecursiveMode, Watcher};
use znodefs_tests::{
    Directory, Mount, Process, Proxy, Ran, Server, Shell, SmallDisk, binary, wait_for,
};

pub const LIMIT: Duration = Duration::from_secs(30);

/// The mirror's own directory in a copy.
pub const OWN: &str = ".znode-mirror";

pub struct World {
    pub mount: Mount,
    pub proxy: Proxy,
    /// Has the copy, and the logs.
    pub directory: Directory,
    pub copy: PathBuf,
}

/// Each entry with its mode, owner and contents.
pub type View = BTreeMap<PathBuf, String>;

pub fn view(root: &Path) -> std::io::Result<View> {
    let (mut view, mut paths) = (View::new(), vec![PathBuf::new()]);
    while let Some(path) = paths.pop() {
        let full = root.join(&path);
        let stat = fs::symlink_metadata(&full)?;
        let contents = if stat.is_dir() {
            for entry in fs::read_dir(&full)? {
                // A mount lists names that no disk can have.
                let name = Some(entry?.file_name()).filter(|name| name.len() <= 255);
                paths.extend(name.map(|name| path.join(name)).filter(|it| it != Path::new(OWN)));
            }
            String::new()
        } else if stat.is_symlink() {
            fs::read_link(&full)?.display().to_string()
        } else {
            String::from_utf8_lossy(&fs::read(&full)?).into()
        };
        view.insert(path, format!("{:o} {}:{} {contents}", stat.mode(), stat.uid(), stat.gid()));
    }
    Ok(view)
}

/// Waits until a copy shows what a directory on a mount does.
#[track_caller]
pub fn wait_until_equal(copy: &Path, mounted: &Path) {
    let is_equal = || (view(copy).ok()? == view(mounted).ok()?).then_some(());
    if wait_for(LIMIT, is_equal).is_none() {
        let (copy, mounted) = (view(copy).unwrap(), view(mounted).unwrap());
        let only_in = |one: &View, other: &View| -> Vec<String> {
            let differing = one.iter().filter(|(path, it)| other.get(*path) != Some(it));
            differing.map(|(path, it)| format!("{}: {it:.60}", path.display())).collect()
        };
        panic!("copy: {:#?}\nmount: {:#?}", only_in(&copy, &mounted), only_in(&mounted, &copy));
    }
}

#[track_caller]
pub fn wait_for_text(file: &Path, text: &str) {
    let has_it = || (fs::read_to_string(file).ok()? == text).then_some(());
    let found = wait_for(LIMIT, has_it);
    assert!(found.is_some(), "{}: {:?}, not {text:?}", file.display(), fs::read_to_string(file));
}

/// Starts a script that ends with `exec`. Its output goes to a new file in `logs`.
pub fn spawn(shell: &Shell, script: &str, logs: &Path) -> Process {
    let log = logs.join(format!("{}.log", fs::read_dir(logs).unwrap().count()));
    Process::spawn(shell.prepare(Command::new("bash").args(["-c", script])), &log)
}

impl World {
    pub fn of(server: &dyn Server) -> World {
        let (mount, directory) = (server.mount(&[]), Directory::new());
        mount.sh("mkdir app").ok();
        let (proxy, copy) = (Proxy::of(&server.address()), directory.join("copy"));
        World { mount, proxy, directory, copy }
    }

    /// Puts the copy on the disk that `mount` creates at a path.
    pub fn use_disk(&mut self, mount: impl FnOnce(&Path) -> SmallDisk) -> SmallDisk {
        let disk = mount(&self.directory.join("disk"));
        self.sh("ln -s disk/copy copy; mkdir disk/copy").ok();
        self.copy = self.directory.join("disk/copy");
        disk
    }

    /// Runs a script in `/app` on the mount.
    #[track_caller]
    pub fn write(&self, script: &str) -> String {
        self.mount.sh(&format!("cd app; {script}")).ok()
    }

    /// Returns a shell beside the copy, whose `znode` connects through the proxy.
    pub fn shell(&self) -> Shell {
        let programs = binary("znode").parent().unwrap().display().to_string();
        Shell::new(&self.directory)
            .variable("PATH", format!("{programs}:/usr/bin:/bin"))
            .variable("ZNODE_SERVERS", self.proxy.address())
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        self.shell().sh(script)
    }

    /// Starts a mirror of `/app` with these options.
    pub fn start(&self, options: &str) -> Process {
        spawn(&self.shell(), &format!("exec znode mirror /app copy {options}"), &self.directory)
    }

    /// Like [`World::start`], and waits for the first copy.
    #[track_caller]
    pub fn mirror(&self, options: &str) -> Process {
        let mirror = self.start(options);
        self.wait_until_equal();
        mirror
    }

    #[track_caller]
    pub fn wait_until_equal(&self) {
        wait_until_equal(&self.copy, &self.mount.join("app"));
    }

    /// Waits until the mirror has published all that was written so far.
    #[track_caller]
    pub fn catch_up(&self) {
        let count =
            self.write("n=$(( $(cat count 2>/dev/null || echo 0) + 1 )); echo $n | tee count");
        wait_for_text(&self.copy.join("count"), &count);
    }
}

/// Stands for the service manager of a mirror.
pub struct Service<'a> {
    world: &'a World,
    socket: UnixDatagram,
}

impl Service<'_> {
    pub fn of(world: &World) -> Service<'_> {
        let socket = UnixDatagram::bind(world.directory.join("notify")).unwrap();
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        Service { world, socket }
    }

    pub fn start(&self, options: &str) -> Process {
        let script = format!("NOTIFY_SOCKET=$PWD/notify exec znode mirror /app copy {options}");
        spawn(&self.world.shell(), &script, &self.world.directory)
    }

    /// Returns the notifications up to the one that contains `part`.
    #[track_caller]
    pub fn until(&self, part: &str) -> String {
        let (mut text, mut buffer) = (String::new(), [0; 1024]);
        while !text.contains(part) {
            let Ok(length) = self.socket.recv(&mut buffer) else { panic!("no {part} in {text}") };
            text += &String::from_utf8_lossy(&buffer[..length]);
        }
        text
    }
}

/// Records the inotify events of directories, in order.
pub struct Events {
    _watcher: notify::RecommendedWatcher,
    received: std::sync::mpsc::Receiver<notify::Result<notify::Event>>,
    root: PathBuf,
}

impl Events {
    pub fn of(root: &Path, directories: &[&str]) -> Events {
        let (sender, received) = std::sync::mpsc::channel();
        let mut watcher = notify::recommended_watcher(sender).unwrap();
        for directory in directories {
            watcher.watch(&root.join(directory), RecursiveMode::NonRecursive).unwrap();
        }
        Events { _watcher: watcher, received, root: root.into() }
    }

    /// Returns the changes up to this one: `+PATH` for a rename to it, and `-PATH` for a removal.
    pub fn until(&self, last: &str) -> Vec<String> {
        let mut lines = Vec::new();
        while lines.last().is_none_or(|line| line != last) {
            let event = self.received.recv_timeout(LIMIT);
            let event = event.unwrap_or_else(|_| panic!("no {last} after {lines:?}")).unwrap();
            let sign = match event.kind {
                EventKind::Access(_) => continue,
                EventKind::Modify(ModifyKind::Name(RenameMode::To)) => "+".into(),
                EventKind::Remove(_) => "-".into(),
                other => format!("{other:?} "),
            };
            lines.push(format!(
                "{sign}{}",
                event.paths[0].strip_prefix(&self.root).unwrap().display()
            ));
        }
        lines
    }
}
