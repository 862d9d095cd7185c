//! Standalone servers under test, each on a free port on loopback, and `znoded` as one of them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use znodefs::Zxid;

use crate::deadline::wait_for;
use crate::{Directory, Mount, Process, binary, free_port};

/// The timeout for starting a server.
const START_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for the answer to a four-letter word that a test relies on.
const WORD_LIMIT: Duration = Duration::from_secs(10);

/// The same for a server that may never answer, and is asked again: one that is suspended or cut
/// off, or a ZooKeeper that is starting.
const PROBE_LIMIT: Duration = Duration::from_millis(500);

/// The timeout for stopping a server.
pub const STOP_LIMIT: Duration = Duration::from_secs(20);

/// A running server.
pub trait Server: Send + Sync {
    /// Returns `HOST:PORT`, or a comma-separated list for an ensemble.
    fn address(&self) -> String;

    /// Kills the server with SIGKILL if it is running, and restarts it with the same port and data.
    fn start_again(&mut self);

    /// Returns whether mounts hear of changes of ACLs.
    fn reports_acl_changes(&self) -> bool {
        true
    }

    /// Mounts the tree as one more machine would, with more arguments for `znode-mount`.
    fn mount(&self, arguments: &[&str]) -> Mount {
        Mount::of(&self.address(), arguments)
    }
}

/// `znoded --standalone`.
#[derive(Debug)]
pub struct Znoded {
    process: Process,
    port: u16,
    directory: Directory,
}

impl Znoded {
    /// Starts a replica with an empty directory and waits until it serves.
    pub fn start() -> Znoded {
        Znoded::start_in(Directory::new(), free_port())
    }

    /// The same with a configuration file, which has these lines too, and with a JAAS file.
    pub fn configured(lines: &str, jaas: &str) -> Znoded {
        let (directory, port) = (Directory::new(), free_port());
        write_configuration(&directory, port, lines, jaas);
        Znoded::start_in(directory, port)
    }

    /// Starts a replica that shows its clients the past of open znodes, as the quick start does.
    pub fn owner_only() -> Znoded {
        Znoded::configured("clientPortOwnerOnly=true\nextendedTypesEnabled=true\n", "")
    }

    fn start_in(directory: Directory, port: u16) -> Znoded {
        let process = spawn_znoded(&mut Znoded::command(&directory, port), &directory);
        let mut znoded = Znoded { process, port, directory };
        wait_until_serving(znoded.port, &mut znoded.process);
        znoded
    }

    /// Returns the command that starts a replica with its data in `data` below `directory`.
    pub fn command(directory: &Path, port: u16) -> Command {
        let mut command = Command::new(binary("znoded"));
        let configuration = directory.join(CONFIGURATION);
        if configuration.exists() {
            command.arg(configuration);
            return command;
        }
        command.arg("--standalone").arg(data_directory(directory));
        command.arg("--listen").arg(format!("127.0.0.1:{port}"));
        command
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Returns the data directory.
    pub fn data_directory(&self) -> PathBuf {
        data_directory(&self.directory)
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }
}

impl Server for Znoded {
    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn start_again(&mut self) {
        self.process.kill();
        let mut command = Znoded::command(&self.directory, self.port);
        self.process = spawn_znoded(&mut command, &self.directory);
        wait_until_serving(self.port, &mut self.process);
    }
}

fn data_directory(directory: &Path) -> PathBuf {
    directory.join("data")
}

fn spawn_znoded(command: &mut Command, directory: &Path) -> Process {
    Process::spawn(command, &directory.join("znoded.log"))
}

pub(crate) const CONFIGURATION: &str = "zoo.cfg";
pub(crate) const JAAS: &str = "jaas.conf";

/// Writes the configuration of a standalone server. The JAAS file is a configuration key for
/// `znoded` and a JVM option for ZooKeeper.
pub(crate) fn write_configuration(directory: &Path, port: u16, lines: &str, jaas: &str) {
    let mut text = format!(
        "tickTime=2000\ndataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\n\
         4lw.commands.whitelist=*\nadmin.enableServer=false\n{lines}",
        data_directory(directory).display()
    );
    if !jaas.is_empty() {
        let file = directory.join(JAAS);
        write_private(&file, jaas);
        text += &format!("java.security.auth.login.config={}\n", file.display());
    }
    std::fs::write(directory.join(CONFIGURATION), text).expect("a file in a fresh directory");
    if lines.contains("server.1=") {
        let data = data_directory(directory);
        std::fs::create_dir_all(&data).expect("a directory in a fresh one");
        std::fs::write(data.join("myid"), "1\n").expect("a file in it");
    }
}

/// Writes a file that only its owner can read, such as one with passwords.
pub fn write_private(path: &Path, text: &str) {
    let mut file = std::fs::File::options();
    let file = file.write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).expect("a file of the test");
}

/// Sends a four-letter word and returns the answer, if any.
pub fn four_letter_word(port: u16, word: &str) -> Option<String> {
    four_letter_word_to(&format!("127.0.0.1:{port}"), word)
}

/// Like [`four_letter_word`], for `IP:PORT`.
pub fn four_letter_word_to(address: &str, word: &str) -> Option<String> {
    ask(address, word, WORD_LIMIT)
}

/// Returns the last transaction of the server at `IP:PORT`, if it serves.
pub fn last_zxid(address: &str) -> Option<Zxid> {
    let answer = four_letter_word_to(address, "srvr")?;
    let digits = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x"))?;
    i64::from_str_radix(digits, 16).ok().map(Zxid)
}

/// Like [`four_letter_word_to`], but gives up soon.
pub(crate) fn probe(address: &str, word: &str) -> Option<String> {
    ask(address, word, PROBE_LIMIT)
}

fn ask(address: &str, word: &str, limit: Duration) -> Option<String> {
    let address = address.parse().ok()?;
    let mut stream = TcpStream::connect_timeout(&address, limit).ok()?;
    stream.set_read_timeout(Some(limit)).ok()?;
    stream.write_all(word.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Returns whether the server on `port` accepts clients: `srvr` needs no permission, and shows the
/// mode only while the server serves.
pub fn is_serving(port: u16) -> bool {
    probe(&format!("127.0.0.1:{port}"), "srvr").is_some_and(|answer| answer.contains("Mode: "))
}

/// # Panics
///
/// If the server exits or does not serve in time.
pub(crate) fn wait_until_serving(port: u16, process: &mut Process) {
    let serving = wait_for(START_LIMIT, || {
        if let Some(status) = process.exit_status() {
            panic!("the server ended while starting ({status}): {}", process.log_text());
        }
        is_serving(port).then_some(())
    });
    let log = || process.log_text();
    assert!(serving.is_some(), "the server does not serve within {START_LIMIT:?}: {}", log());
}
