//! The order of system calls in the tools of `znoded`: what they report as done survives a power cut.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use znodefs_tests::{
    Directory, Feature, Server, Shell, WireClient, Znoded, binary, free_port, leadership,
};

use crate::SEGMENTS;
use crate::trace::{Call, Unsynced, calls, matters, traced};

/// A replica with several segments, whose files are in `data` and `log` below `disk`.
struct Host {
    server: Znoded,
    admin_port: u16,
    disk: PathBuf,
    _directory: Directory,
}

impl Host {
    fn start() -> Host {
        let (directory, admin_port) = (Directory::new(), free_port());
        let disk = directory.canonicalize().unwrap();
        let settings = format!(
            "dataDir={0}/data\ndataLogDir={0}/log\n{SEGMENTS}\
             admin.enableServer=true\nadmin.serverPort={admin_port}\n{1}",
            disk.display(),
            leadership::setting()
        );
        let server = Znoded::configured(&settings, "");
        let mut client = WireClient::connect(&server.address());
        (0..12).for_each(|number| client.create(&format!("/{number}"), Some(&[b'x'; 20_000])));
        Host { server, admin_port, disk, _directory: directory }
    }

    /// Runs a tool with `@` for the disk, checks that its result is durable, and returns its calls.
    #[track_caller]
    fn run(&self, arguments: &str) -> Vec<Call> {
        let mut tool = Command::new(binary("znoded"));
        tool.args(arguments.split(' ').map(|it| it.replace('@', self.disk.to_str().unwrap())));
        let trace = self.disk.join("trace");
        Shell::new(&self.disk).run(&mut traced(&tool, &trace)).ok();

        let (calls, mut unsynced) = (calls(&trace), Unsynced::default());
        assert!(
            calls.iter().any(|it| matches!(it, Call::Rename(_, to) if to.starts_with(&self.disk)))
        );
        for call in &calls {
            unsynced.apply(call);
        }
        unsynced.assert_durable(&self.disk, &format!("the end of '{arguments}'"));
        calls
    }
}

#[test]
fn backups_and_new_data_directories_are_durable_when_their_tool_ends() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let mut host = Host::start();
    let url = format!("http://127.0.0.1:{}", host.admin_port);
    host.run(&format!("backup {url} @/downloaded --auth digest:super:secret"));
    host.server.kill();
    host.run("backup @/data @/backup");
    host.run("restore @/backup @/restored/data");
    host.run("export --id 1 @/data @/exported/data");
    let snapshots = std::fs::read_dir(host.disk.join("exported/data/version-2")).unwrap();
    let mut names = snapshots.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let snapshot = names.find(|name| name.starts_with("snapshot.")).unwrap();
    host.run(&format!(
        "import --accept-damage @/exported/data/version-2/{snapshot} @/imported/data"
    ));
    host.run("recover --yes @/data");
}

#[test]
fn a_repair_finishes_each_step_before_it_removes_more() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let mut host = Host::start();
    host.server.process().terminate(znodefs_tests::server::STOP_LIMIT);
    let files = fs::read_dir(host.disk.join("log/znodefs-1")).unwrap().map(|it| it.unwrap().path());
    let first = files.filter(|path| path.file_stem().unwrap() == "log").min().unwrap();
    let mut bytes = fs::read(&first).unwrap();
    bytes[30_000] ^= 1;
    fs::write(&first, bytes).unwrap();

    let calls = host.run("repair --yes @/data");
    assert!(calls.iter().any(|call| matches!(call, Call::Truncate(path) if *path == first)));
    let mut unsynced = Unsynced::default();
    for call in &calls {
        if let Call::Truncate(path) | Call::Rename(path, _) = call
            && (matters(path) || path.ends_with("committed"))
        {
            unsynced.assert_durable(&host.disk, &format!("{call:?}"));
        }
        unsynced.apply(call);
    }
}
