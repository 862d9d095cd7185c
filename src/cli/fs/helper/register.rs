//! Keeps an ephemeral file in existence. Start with [`keep`].
//!
//! The file is created as `TEMPORARY@fd`, filled and renamed. So it appears together with its data,
//! and disappears when this process exits for any reason. The mount answers the periodic checks of
//! the file from its cache.
//!
//! `NAME@seq` is created directly and then filled. Files must appear in the order of their numbers,
//! and a rename to `@seq` would not keep `@fd`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use znodefs_client::recipe::boot_time;
use znodefs_common::mount_request::ask_leader;
use znodefs_file_view::names::split_suffix;

use super::place::{Directory, Status};
use super::{Context, Error, Result, write};
use crate::cli::fs::link::{Register, RegisterReply, Replier};
use crate::cli::supervise::registered::{Obstacle, Occasion, is_retried};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The time between looks for the end of the file, after its close.
const END_INTERVAL: Duration = Duration::from_millis(1);
/// As for `znode register`, this outlasts the session of a predecessor that has crashed.
const TIMEOUTS_TO_WAIT: u32 = 3;
const LIFETIME: &str = "@fd";
const COUNTER_DIGITS: usize = 10;

/// Our file.
struct Entry {
    file: File,
    /// Keeps `path` valid.
    _directory: Directory,
    path: PathBuf,
    /// The path as the user knows it.
    full_path: PathBuf,
    status: Status,
    session: Option<String>,
    czxid: String,
}

enum Attempt {
    Created(Box<Entry>),
    /// The name is ephemeral, and belongs to this session.
    Taken {
        session: String,
        session_timeout: Duration,
    },
    /// The file is no longer wanted.
    Cancelled,
}

enum State {
    /// It exists, or no server says otherwise.
    Present,
    /// Its session or its mount has ended.
    Expired,
    Deleted,
}

/// Finds the mistakes that should keep the data from being read. Returns the longest value.
pub fn check(path: &Path) -> Result<u64> {
    let has_suffix = path.file_name().and_then(|name| split_suffix(name.to_str()?)).is_some();
    if has_suffix && sequential_prefix(path).is_none() {
        let reason = "has a suffix other than @seq (leave that out: the file is ephemeral)";
        return Err(Error::Refused(reason.into()));
    }
    Directory::nearest(path.parent().unwrap_or(path))?.0.value_length_max()
}

/// Creates the file, and creates it again in each new session. Fails if another client deletes it.
pub fn keep(request: &Register, data: &File, replier: &Replier<Register>) -> Result<RegisterReply> {
    let is_over = |pause| replier.pause(pause, None).unwrap_or(true);
    let mut last_message = String::new();
    let mut say = |message: String| {
        if std::mem::replace(&mut last_message, message.clone()) != message {
            replier.send(RegisterReply::Notice(message));
        }
    };

    // The thread of an earlier request may still use the descriptor, and so its offset.
    let mut value = vec![0; data.metadata().to("read the data")?.len() as usize];
    data.read_exact_at(&mut value, 0).to("read the data")?;
    let mut taken_since = None;
    let mut occasion = request.occasion;
    let (mut has_registered, mut has_failed) = (false, false);
    loop {
        let is_cancelled = || occasion != Occasion::BeforeCommand && is_over(Duration::ZERO);
        match Entry::create(request.path.as_ref(), &value, is_cancelled) {
            Ok(Attempt::Created(entry)) => {
                if has_registered {
                    say("registered again in a new session".into());
                } else {
                    replier.send(RegisterReply::Registered(entry.full_path.clone().into()));
                    if has_failed && occasion == Occasion::Recovery {
                        say("registered again".into());
                    }
                }
                (has_registered, occasion) = (true, Occasion::Recovery);
                let Some(obstacle) = entry.outlive(is_over) else {
                    return Ok(RegisterReply::Ended);
                };
                if !is_retried(occasion, obstacle) {
                    return Err(Error::Refused("another client deleted it".into()));
                }
                say("the session has ended; registering again".into());
                continue;
            }
            Ok(Attempt::Taken { session, session_timeout }) => {
                let since = *taken_since.get_or_insert_with(boot_time);
                let is_late = boot_time() > since + TIMEOUTS_TO_WAIT * session_timeout;
                if is_late && !is_retried(occasion, Obstacle::Refusal) {
                    return Err(Error::Refused(format!("still owned by session {session}")));
                }
                say(format!("owned by session {session}; waiting until it is deleted"));
            }
            Ok(Attempt::Cancelled) => return Ok(RegisterReply::Ended),
            // Another client has been faster, which the mount is about to learn.
            Err(error) if error.is(Errno::EEXIST) => {}
            Err(error) if is_retried(occasion, obstacle(&error)) => {
                say(format!("{error}; waiting"))
            }
            Err(error) => return Err(error),
        }
        has_failed = true;
        if is_over(RETRY_PAUSE) {
            return Ok(RegisterReply::Ended);
        }
    }
}

fn obstacle(error: &Error) -> Obstacle {
    // The path was on a mount when the command started.
    let is_outage = matches!(error, Error::NotOnMount)
        || error.is_of_outage()
        || error.is_of_dead_mount()
        || error.is(Errno::ESTALE);
    if is_outage { Obstacle::Outage } else { Obstacle::Refusal }
}

impl Entry {
    fn create(path: &Path, data: &[u8], is_cancelled: impl Fn() -> bool) -> Result<Attempt> {
        create_parents(path)?;
        if let Some(prefix) = sequential_prefix(path) {
            return Entry::create_sequential(path, prefix, data, is_cancelled);
        }
        let full_path = path.to_path_buf();
        let (directory, name) = Directory::of_file(&full_path)?;
        let status = directory.required_status()?;
        let path = directory.path().join(name);
        match attribute(&path, "ephemeral_owner") {
            Ok(session) if session == "0x0" => {
                return Err(Error::Refused("exists, and is not ephemeral (remove it)".into()));
            }
            Ok(session) => {
                return Ok(Attempt::Taken { session, session_timeout: status.session_timeout()? });
            }
            Err(error) if error.is(Errno::ENOENT) || error.is(Errno::ESTALE) => {}
            Err(error) => return Err(error),
        }

        let (file, mut temporary) = write::create_temporary(&directory, File::options(), LIFETIME)?;
        temporary.disable_cleanup(true);
        let temporary = temporary.as_os_str().as_bytes();
        let temporary = &temporary[..temporary.len() - LIFETIME.len()];
        let session = Some(attribute(Path::new(OsStr::from_bytes(temporary)), "ephemeral_owner")?);
        file.write_all_at(data, 0).and_then(|()| file.sync_all()).to("write")?;
        // An outage may have held the calls above for longer than the service was healthy.
        if is_cancelled() {
            return Ok(Attempt::Cancelled);
        }
        renameat2(AT_FDCWD, temporary, AT_FDCWD, &path, RenameFlags::RENAME_NOREPLACE)
            .to("rename the temporary file")?;
        let czxid = attribute(&path, "czxid")?;
        let entry = Entry { file, _directory: directory, path, full_path, status, session, czxid };
        Ok(Attempt::Created(Box::new(entry)))
    }

    fn create_sequential(
        path: &Path,
        prefix: &str,
        data: &[u8],
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Attempt> {
        let directory = Directory::open(path.parent().unwrap_or(path))?;
        let status = directory.required_status()?;
        if is_cancelled() {
            return Ok(Attempt::Cancelled);
        }
        // No `O_EXCL`, which would make the file a lock.
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let request = directory.path().join(format!("{prefix}@seq,fd"));
        let mut file = options.open(request).to("create the file")?;
        let name = format!("{prefix}{}", read_counter(&file)?);
        // An outage may have held the creation for longer than the service was healthy.
        if is_cancelled() {
            return Ok(Attempt::Cancelled);
        }
        file.write_all(data).and_then(|()| file.sync_all()).to("write")?;

        let (full_path, path) = (path.with_file_name(&name), directory.path().join(name));
        let session = Some(attribute(&path, "ephemeral_owner")?);
        let czxid = attribute(&path, "czxid")?;
        let entry = Entry { file, _directory: directory, path, full_path, status, session, czxid };
        Ok(Attempt::Created(Box::new(entry)))
    }

    /// Returns why the file has ended. Deletes it and returns `None` when `is_over` says so.
    fn outlive(self, is_over: impl Fn(Duration) -> bool) -> Option<Obstacle> {
        while !is_over(LOOK_INTERVAL) {
            match self.state() {
                Ok(State::Expired) => return Some(Obstacle::Outage),
                Err(error) if error.is_of_dead_mount() => return Some(Obstacle::Outage),
                Ok(State::Deleted) => return Some(Obstacle::Deletion),
                Ok(State::Present) | Err(_) => {}
            }
        }

        // Unlike an unlink, the close cannot hit a successor. But it does not wait for the servers.
        let Entry { file, path, czxid, status, _directory, .. } = self;
        drop(file);
        while matches!(status.connected_session(), Ok(Some(_)))
            && attribute(&path, "czxid").is_ok_and(|found| found == czxid)
        {
            std::thread::sleep(END_INTERVAL);
        }
        None
    }

    fn state(&self) -> Result<State> {
        let of_session = || -> Result<_> {
            Ok(match self.status.connected_session()? {
                None => Some(State::Present),
                session => (session != self.session).then_some(State::Expired),
            })
        };
        if let Some(state) = of_session()? {
            return Ok(state);
        }
        match attribute(&self.path, "czxid") {
            Ok(czxid) if czxid == self.czxid => return Ok(State::Present),
            Err(error) if !error.is(Errno::ENOENT) => return Err(error),
            _ => {}
        }
        // A server reports the deletions of an expiring session before it closes the connection.
        ask_leader(&self.file).to("ask the leader")?;
        Ok(of_session()?.unwrap_or(State::Deleted))
    }
}

/// Returns the `NAME` of a path that ends with `NAME@seq`.
fn sequential_prefix(path: &Path) -> Option<&str> {
    let (prefix, suffix) = split_suffix(path.file_name()?.to_str()?)?;
    (suffix == "seq").then_some(prefix)
}

/// Returns the counter of a new sequential file, which reads as its name until it is written.
fn read_counter(file: &File) -> Result<String> {
    let mut name = String::new();
    BufReader::new(file).read_line(&mut name).to("read the counter")?;
    let name = name.trim_end();
    let counter = name.len().checked_sub(COUNTER_DIGITS).and_then(|start| name.get(start..));
    counter.map(String::from).ok_or(Errno::EBADMSG).to("read the counter")
}

/// Creates the missing directories above a file, and none on the local disk.
fn create_parents(path: &Path) -> Result<()> {
    let (directory, missing) = Directory::nearest(path.parent().unwrap_or(path))?;
    if missing.components().any(|name| name == Component::ParentDir) {
        return Err(Errno::ENOENT).to("open the directory");
    }
    if missing.as_os_str().is_empty() {
        return Ok(());
    }
    match std::fs::create_dir_all(directory.path().join(missing)).to("create its directory") {
        // With EEXIST, the caller would wait for another registration.
        Err(error) if error.is(Errno::EEXIST) => Err(Error::Refused(error.to_string())),
        result => result,
    }
}

/// Reads a field of a znode's stat.
fn attribute(path: &Path, field: &str) -> Result<String> {
    let mut value = [0; 32];
    let length = rustix::fs::lgetxattr(path, format!("user.znode.{field}"), &mut value);
    Ok(String::from_utf8_lossy(&value[..length.to("read the file's attributes")?]).into_owned())
}
