//! Commands whose standard output or standard error cannot be written.

use std::fs::File;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use znodefs_tests::process::die_with_this_thread;
use znodefs_tests::{Directory, Server, Znoded, binary, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

/// The state of an output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    /// Works.
    Works,
    /// A pipe whose reader has exited, such as `head`.
    NoReader,
    /// A file on a full disk.
    FullDisk,
    /// A closed descriptor.
    Closed,
}

use Output::{Closed, FullDisk, NoReader, Works};

impl Output {
    fn attach(self, command: &mut Command, descriptor: i32) {
        let output = match self {
            Works => File::options().write(true).open("/dev/null").map(Stdio::from),
            NoReader => std::io::pipe().map(|(_, writer)| Stdio::from(writer)),
            FullDisk => File::options().write(true).open("/dev/full").map(Stdio::from),
            Closed => {
                // SAFETY: close is async-signal-safe, and the descriptor belongs to the child.
                unsafe {
                    command.pre_exec(move || {
                        libc::close(descriptor);
                        Ok(())
                    });
                }
                return;
            }
        };
        let output = output.expect("a descriptor");
        match descriptor {
            1 => command.stdout(output),
            _ => command.stderr(output),
        };
    }
}

/// Runs a program with broken outputs.
#[track_caller]
fn run(program: &str, arguments: &[&str], stdout: Output, stderr: Output) -> ExitStatus {
    let mut command = Command::new(binary(program));
    command.args(arguments).stdin(Stdio::null());
    stdout.attach(&mut command, 1);
    stderr.attach(&mut command, 2);
    die_with_this_thread(&mut command);
    let mut child = command.spawn().expect("a program of the project");
    let ended = wait_for(LIMIT, || child.try_wait().expect("the state of a child"));
    let status = ended.unwrap_or_else(|| {
        let _ = child.kill();
        panic!("{program} {arguments:?} hangs with {stdout:?} and {stderr:?}")
    });
    let is_panic = status.code() == Some(101) || status.signal() == Some(libc::SIGABRT);
    assert!(!is_panic, "{program} {arguments:?} with {stdout:?} and {stderr:?}: {status}");
    status
}

#[test]
fn no_command_panics_when_its_output_cannot_be_written() {
    let mut znoded = Znoded::start();
    let server = znoded.address();
    let directory = Directory::new();
    let znode = |words: &str, stdout, stderr| {
        let arguments: Vec<&str> = ["-s", &server].into_iter().chain(words.split(' ')).collect();
        run("znode", &arguments, stdout, stderr)
    };
    assert!(znode("create -p /a/b text", Works, Works).success());
    for words in [
        "ls /",
        "ls -l /a",
        "ls -R /",
        "get /a/b",
        "get --stat /a/b",
        "stat /a",
        "acl /a",
        "config",
        "ensemble status",
        "create -s /a/n-",
        "get /missing",
        "--help",
        "--version",
        "lock --help",
        "frobnicate",
        "-v lock /lock true",
        "elect /elect true",
        "register /r true",
    ] {
        let works = znode(words, Works, Works).success();
        for broken in [NoReader, FullDisk, Closed] {
            znode(words, broken, Works);
            let status = znode(words, Works, broken);
            assert_eq!(status.success(), works, "znode {words} with {broken:?}");
            znode(words, broken, broken);
        }
        assert_eq!(znode(words, NoReader, Works).success(), works, "znode {words} | true");
    }
    // The result of a command must be written, messages need not be.
    for words in ["ls /", "get /a/b", "stat /a", "--help", "--version"] {
        assert_eq!(znode(words, FullDisk, Works).code(), Some(1), "znode {words} >/dev/full");
    }
    let data = znoded.data_directory();
    let data = data.to_str().expect("a path in UTF-8");
    for broken in [NoReader, FullDisk, Closed] {
        for program in ["znoded", "znode-mount"] {
            for arguments in [&["--help"][..], &["--version"], &["--frobnicate"], &[]] {
                run(program, arguments, broken, Works);
                run(program, arguments, Works, broken);
            }
        }
        run("znoded", &["inspect", data], broken, Works);
        let backup = directory.join(format!("{broken:?}"));
        let backup = backup.to_str().expect("a path in UTF-8");
        assert!(run("znoded", &["backup", data, backup], broken, Works).success(), "{broken:?}");
        let restored = format!("{backup}-restored");
        let restore = ["restore", backup, &restored];
        assert!(run("znoded", &restore, broken, broken).success(), "{broken:?}");
    }
    znoded.kill();
    assert_eq!(run("znoded", &["repair", data], FullDisk, Works).code(), Some(1));
    assert!(run("znoded", &["repair", data], NoReader, Works).success());
    assert!(run("znoded", &["recover", "--yes", data], FullDisk, FullDisk).success());
}

#[test]
fn a_lock_is_held_while_its_messages_cannot_be_written() {
    let znoded = Znoded::start();
    let server = znoded.address();
    // A full pipe that is never read.
    let (_reader, writer) = std::io::pipe().expect("a pipe");
    znodefs_tests::process::fill(&writer);
    let mut command = Command::new(binary("znode"));
    let proves =
        format!("{} -s {server} lock -n /lock false; test $? = 1", binary("znode").display());
    command.args(["-vv", "-s", &server, "lock", "/lock", "sh", "-c", &proves]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(writer).process_group(0);
    die_with_this_thread(&mut command);
    let mut child = command.spawn().expect("znode");
    let ended = wait_for(LIMIT, || child.try_wait().expect("the state of a child"));
    let _ = child.kill();
    assert!(ended.is_some_and(|status| status.success()), "{ended:?}");
}
