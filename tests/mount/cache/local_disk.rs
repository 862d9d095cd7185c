//! The oracle of the simulator on real mounts with different delays.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use nix::sys::time::TimeSpec;
use znodefs::wire::MultiResult;
use znodefs_tests::local_disk::{self, Command, Entry, LOCK, Oracle, Promises, Round};
use znodefs_tests::{Mount, Proxy, Random, Server, WireClient, Znoded};

const ROUNDS: usize = 150;

struct Shell<'a> {
    root: &'a Path,
    held: Option<File>,
}

impl Shell<'_> {
    fn open(&self, name: &str, flags: i32) -> io::Result<File> {
        let path = self.root.join(name);
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags(flags)
            .mode(0o644)
            .open(path)
    }

    fn run(&mut self, command: &Command) -> io::Result<String> {
        let path = |name: &str| self.root.join(name);
        let lock = path(&format!("{LOCK}@pid={}", std::process::id()));
        let write = |mut file: File, value: &str| {
            let written = file.write_all(value.as_bytes());
            written.and(nix::unistd::close(file).map_err(io::Error::from))
        };
        match command {
            Command::Write(name, value) => write(self.open(name, libc::O_TRUNC)?, value)?,
            Command::Append(name, value) => write(self.open(name, libc::O_APPEND)?, value)?,
            Command::Touch(name) => {
                let now = TimeSpec::UTIME_NOW;
                nix::sys::stat::futimens(&self.open(name, 0)?, &now, &now)?;
            }
            Command::Chmod(name, mode) => {
                fs::set_permissions(path(name), PermissionsExt::from_mode(*mode))?
            }
            Command::Move(from, to) => fs::rename(path(from), path(to))?,
            Command::Remove(name) => fs::remove_file(path(name))?,
            Command::MakeDirectory(name) => fs::DirBuilder::new().mode(0o755).create(path(name))?,
            Command::RemoveDirectory(name) => fs::remove_dir(path(name))?,
            Command::Hold(name) => {
                self.held = None;
                self.held = Some(self.open(name, libc::O_APPEND)?);
            }
            Command::WriteHeld(value) => {
                let mut file = self.held.take().expect("a descriptor");
                file.write_all(value.as_bytes()).and_then(|()| file.sync_all())?;
                self.held = Some(file);
            }
            Command::ChmodHeld(mode) => {
                let file = self.held.take().expect("a descriptor");
                file.set_permissions(PermissionsExt::from_mode(*mode))?;
                self.held = Some(file);
            }
            Command::Lock => fs::DirBuilder::new().mode(0o755).create(lock)?,
            Command::Unlock => fs::remove_dir(lock)?,
            Command::Read(name) => return fs::read_to_string(path(name)),
            Command::Stat(name) => {
                let found = fs::metadata(path(name))?;
                return Ok(local_disk::describe(found.is_file().then_some(found.len())));
            }
            Command::List(name) => {
                let names =
                    fs::read_dir(path(name))?.map(|it| Ok(it?.file_name().display().to_string()));
                return Ok(names.collect::<io::Result<Vec<_>>>()?.join(" "));
            }
        }
        Ok(String::new())
    }
}

fn run_rounds(is_fresh: bool) {
    let server = Znoded::start();
    let links = [0, 5, 30].map(|delay_ms| {
        let link = Proxy::of(&server.address());
        link.delay(Duration::from_millis(delay_ms));
        link
    });
    let options = if is_fresh { "fresh" } else { "rw" };
    let mounts = links.each_ref().map(|link| Mount::of(link.address(), &["-o", options]));
    let mut shells = mounts.each_ref().map(|mount| Shell { root: mount, held: None });
    let mut client = WireClient::connect(&server.address());
    let promises =
        Promises { is_fresh, follows_renames: true, decides_races: true, keeps_replies: true };
    let mut oracle = Oracle::new(Random::announced().next_u64(), promises);
    let paths = local_disk::paths();
    for _ in 0..ROUNDS {
        let commands = match oracle.next_round() {
            Round::Commands(commands) => commands,
            Round::Transaction(operations) => {
                eprintln!("{operations:?}");
                let results =
                    client.multi(operations.iter().map(|it| it.request(&paths)).collect());
                assert!(results.iter().all(|result| matches!(result, MultiResult::Ok(..))));
                oracle.note_transaction(&operations);
                continue;
            }
        };
        let replies: Vec<_> = std::thread::scope(|scope| {
            let mut idle = shells.each_mut().map(Some);
            let start = |(host, command): &(usize, Command)| {
                let (shell, command) =
                    (idle[*host].take().expect("one command a host"), command.clone());
                scope.spawn(move || shell.run(&command).map_err(|it| it.raw_os_error().unwrap()))
            };
            let running: Vec<_> = commands.iter().map(start).collect();
            running.into_iter().map(|command| command.join().unwrap()).collect()
        });
        eprintln!("{commands:?}: {replies:?}");
        let mut entry =
            |path: &str| Some(Entry::of(client.get(path).ok()?.0.as_deref(), &client.acl(path)));
        let tree = paths.iter().filter_map(|(name, path)| Some((*name, entry(path)?))).collect();
        assert_eq!(oracle.judge(&commands, &replies, &tree), Ok(()));
    }
}

#[test]
fn mounts_that_lag_act_like_one_local_disk() {
    run_rounds(false);
}

#[test]
fn fresh_mounts_also_read_like_one_local_disk() {
    run_rounds(true);
}
