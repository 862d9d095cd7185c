//! The replicas and mounts of `znode demo`: starts them as children of this process, and stops them
//! in order. [`files`] has their ports and configuration, [`directory`] the place where they run.

mod directory;
mod files;

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use znodefs_client::{Client, ClientOptions, answer};
use znodefs_common::program::mount_table::is_of_dead_mount;

use super::connector::{close, four_letter_word};
use super::failure::{Failure, print_message};
use super::tree::locks::area;
use directory::Directory;
use files::{MOUNTS, REPLICAS, Superuser};

pub use files::Ports;

const LOCK_AREA: &str = "/run";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long a process may take to exit after SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(30);

pub struct Demo {
    directory: Directory,
    /// The directory of `znoded` and `znode-mount`.
    programs: PathBuf,
    ports: Ports,
    /// Whether all users of the machine may connect.
    is_open: bool,
    /// In the order of their start.
    processes: Vec<Process>,
}

struct Process {
    /// The name of its log and its PID file, without the ending.
    name: String,
    child: Child,
}

impl Demo {
    /// Checks the programs, the directory and the ports. Starts nothing.
    pub fn prepare(directory: &Path, ports: Ports, is_open: bool) -> Result<Demo, Failure> {
        let programs = find_programs()?;
        let directory = Directory::claim(directory)?;
        for port in ports.all() {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
                Failure::failed(format!(
                    "cannot listen on port {port}: {error} (choose other ports with --port)"
                ))
            })?;
        }
        Ok(Demo { directory, programs, ports, is_open, processes: Vec::new() })
    }

    pub fn servers(&self) -> String {
        self.ports.servers()
    }

    /// Returns when all replicas serve and both mounts work. Call [`stop`](Self::stop) also after a
    /// failure.
    pub async fn start(&mut self) -> Result<(), Failure> {
        let environment = files::environment(self.directory.path(), &self.programs, self.ports);
        self.directory.write("env", &environment)?;
        self.directory.write_private(files::QUORUM_SECRET, &(files::password()? + "\n"))?;
        let superuser = Superuser::generate()?;
        self.directory.write_private(files::ADMIN_SECRET, &superuser.credential())?;
        self.directory
            .write_private(files::ADMIN_CONFIG, &files::admin_configuration(self.ports))?;

        let started = async {
            self.start_replicas(&superuser).await?;
            self.create_lock_area().await?;
            self.start_mounts().await
        };
        timeout(START_LIMIT, started).await.map_err(|_| {
            Failure::failed(format!(
                "the demo did not start within {} s (see the logs in {})",
                START_LIMIT.as_secs(),
                self.directory.path().display()
            ))
        })?
    }

    async fn start_replicas(&mut self, superuser: &Superuser) -> Result<(), Failure> {
        for id in REPLICAS {
            let name = files::replica_name(id);
            let configuration = format!("{name}.cfg");
            self.directory.create(&name)?;
            self.directory.write(&format!("{name}/myid"), &format!("{id}\n"))?;
            self.directory.write(
                &configuration,
                &files::configuration(id, self.ports, superuser, self.is_open),
            )?;
            let pid = self.spawn(&name, "znoded", &[&configuration])?;
            self.directory.write(&format!("{name}.pid"), &format!("{pid}\n"))?;
        }
        for id in REPLICAS {
            while !is_serving(&self.ports.client_address(id)).await {
                self.pause_during_start().await?;
            }
        }
        Ok(())
    }

    /// Creates the demo's lock area. If an earlier demo has left something else at that path,
    /// prints a message and continues.
    async fn create_lock_area(&self) -> Result<(), Failure> {
        let servers = self.servers().parse().map_err(Failure::connecting)?;
        let connected = Client::connect(&servers, ClientOptions::default());
        let client = connected.await.map_err(Failure::connecting)?;
        if let Err(failure) = area::create(&client, LOCK_AREA).await {
            print_message(failure.message());
        }
        close(&client).await;
        Ok(())
    }

    async fn start_mounts(&mut self) -> Result<(), Failure> {
        let servers = self.servers();
        for name in MOUNTS {
            // A mount writes this file once it works. One that was killed has left its own.
            let pid_file = format!("{name}.pid");
            self.directory.remove(&pid_file);
            self.directory.create(name)?;
            let arguments = ["--foreground", "--pid-file", &pid_file, &servers, name];
            self.spawn(name, "znode-mount", &arguments)?;
            while !self.directory.path().join(&pid_file).exists() {
                self.pause_during_start().await?;
            }
        }
        Ok(())
    }

    /// Starts a program in the directory with a new log, and returns its PID.
    fn spawn(&mut self, name: &str, program: &str, arguments: &[&str]) -> Result<u32, Failure> {
        let program = self.programs.join(program);
        let mut command = Command::new(&program);
        command.args(arguments).current_dir(self.directory.path());
        command.env_remove(znodefs_common::connection::CONFIG_VARIABLE);
        let child = spawn_tied(command, &self.log(name)).map_err(|error| {
            Failure::failed(format!("cannot start {}: {error}", program.display()))
        })?;
        let pid = child.id().expect("nothing has waited for the child");
        self.processes.push(Process { name: name.into(), child });
        Ok(pid)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.log"))
    }

    /// Waits a moment. Fails with the last line of its log if a process has exited.
    async fn pause_during_start(&mut self) -> Result<(), Failure> {
        sleep(POLL_INTERVAL).await;
        let Some((name, status)) = self.take_exited() else { return Ok(()) };
        let log = self.log(&name);
        let text = fs::read_to_string(&log).unwrap_or_default();
        let reason = text.lines().last().map_or_else(|| status.to_string(), str::to_string);
        Err(Failure::failed(format!("cannot start the demo: {reason} (see {})", log.display())))
    }

    /// Waits until a process exits, and returns a message about it. Fails if it was the last one.
    pub async fn next_exit(&mut self) -> Result<String, Failure> {
        while !self.processes.is_empty() {
            if let Some((name, status)) = self.take_exited() {
                let kind = if MOUNTS.contains(&name.as_str()) { "mount " } else { "" };
                return Ok(format!(
                    "{kind}{name} has exited ({status}); restart the demo to bring it back"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Failure::failed("all replicas and mounts have exited"))
    }

    /// Forgets a process that has exited, and returns its name.
    fn take_exited(&mut self) -> Option<(String, ExitStatus)> {
        let mut processes = self.processes.iter_mut().enumerate();
        let (index, status) = processes
            .find_map(|(index, process)| Some((index, process.child.try_wait().ok()??)))?;
        let name = self.processes.remove(index).name;
        self.directory.remove(&format!("{name}.pid"));
        Some((name, status))
    }

    /// Stops the mounts before the replicas, so that they can commit files and close their sessions.
    pub async fn stop(mut self) {
        while let Some(Process { name, mut child }) = self.processes.pop() {
            if let Some(pid) = child.id() {
                // The user may have suspended it, to see what the others do.
                for signal in [Signal::SIGTERM, Signal::SIGCONT] {
                    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
                }
            }
            if timeout(STOP_LIMIT, child.wait()).await.is_err() {
                print_message(&format!("{name} did not exit after SIGTERM; killing it"));
                let _ = child.kill().await;
            }
            self.directory.remove(&format!("{name}.pid"));
        }
        for name in MOUNTS {
            unmount_if_dead(&self.directory.path().join(name)).await;
        }
    }
}

/// Removes a mount whose process was killed, which would keep the user from deleting the directory.
async fn unmount_if_dead(mountpoint: &Path) {
    let is_dead = || statvfs(mountpoint).is_err_and(is_of_dead_mount);
    if is_dead() && umount2(mountpoint, MntFlags::MNT_DETACH).is_err() {
        let _ = Command::new("fusermount3").args(["-u", "-z"]).arg(mountpoint).status().await;
    }
    if is_dead() {
        print_message(&format!("cannot unmount {} (run umount as root)", mountpoint.display()));
    }
}

/// Returns the directory of this program, if the two others are there too. Those in `PATH` could be
/// of another version.
fn find_programs() -> Result<PathBuf, Failure> {
    let mut programs = std::env::current_exe()
        .map_err(|error| Failure::failed(format!("cannot find the path of znode: {error}")))?;
    programs.pop();
    match ["znoded", "znode-mount"].into_iter().find(|name| !programs.join(name).is_file()) {
        None => Ok(programs),
        Some(name) => Err(Failure::failed(format!(
            "{name} not found in {} (install it beside znode; the cargo packages are \
             znodefs-server and znodefs-mount)",
            programs.display()
        ))),
    }
}

/// Starts a child that gets SIGTERM if this process is killed. It has its own process group, since
/// Ctrl-C would otherwise stop the replicas before the mounts.
fn spawn_tied(mut command: Command, log: &Path) -> io::Result<Child> {
    let log = File::create(log)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
    // SAFETY: only prctl, which is async-signal-safe, is called between fork and exec.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?)) };
    command.spawn()
}

async fn is_serving(address: &str) -> bool {
    four_letter_word(address, "srvr", None).await.is_ok_and(|text| answer::is_serving(&text))
}
