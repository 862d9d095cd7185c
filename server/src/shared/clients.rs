//! The file `clients`: the address and the identities of each session that writes through this
//! replica, which transactions do not record. Only the history reads it. It has a JSON line for
//! each connection and login, is never synced, and loses lines rather than delay a request. Full
//! files are kept as `clients.TIME` for as long as the history reaches back.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tracing::debug;
use znodefs_common::history::Login;
use znodefs_core::txn::Identity;
use znodefs_wire::SessionId;
use znodefs_wire::role::rule::GROUP_SCHEME;
use znodefs_wire::role::{self, SERVICE_SCHEME};

use crate::persistence::Disks;
use crate::persistence::disk::file::free_space_of;
use crate::persistence::history::extent;

/// The name of the file in use, and the start of the others' names.
pub(crate) const CLIENTS_NAME: &str = "clients";

/// A connection that goes on writing is recorded again after this time, since old files are removed.
pub(crate) const RECORD_LIFETIME: Duration = Duration::from_hours(1);

/// The length at which a new file begins.
const FILE_LENGTH_MAX: u64 = 8 << 20;
/// The logins of one session that a search keeps.
const LOGINS_MAX: usize = 64;
/// The files may take this part of the free space.
const FREE_SPACE_DIVISOR: u64 = 16;
const QUEUE_LENGTH_MAX: usize = 4096;
/// Clients choose the names of their digest identities, and how many they have.
const USERS_MAX: usize = 8;

/// Who sends the requests of a session, from one request on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientRecord {
    pub session: SessionId,
    pub xid: i32,
    pub address: IpAddr,
    /// The identities as `SCHEME:USER`.
    pub users: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service: bool,
}

impl From<ClientRecord> for Login {
    fn from(record: ClientRecord) -> Login {
        Login { xid: record.xid, users: record.users, address: Some(record.address) }
    }
}

impl ClientRecord {
    pub(crate) fn users(identities: &[Identity]) -> Vec<String> {
        let is_shared =
            |one: &Identity| [role::SCHEME, GROUP_SCHEME, SERVICE_SCHEME].contains(&&*one.scheme);
        let named = identities
            .iter()
            .filter(|one| one.scheme != "ip" && !one.is_superuser() && !is_shared(one));
        let user = |one: &Identity| super::audit::user(&one.scheme, &one.id);
        named
            .take(USERS_MAX)
            .map(|one| znodefs_client::escape::foreign(user(one)).to_string())
            .collect()
    }
}

/// Writes the file on a thread, which ends when this is dropped.
pub struct ClientLog(SyncSender<ClientRecord>);

impl ClientLog {
    pub(crate) fn start(disks: Disks) -> io::Result<ClientLog> {
        let (sender, records) = sync_channel(QUEUE_LENGTH_MAX);
        let thread = std::thread::Builder::new().name("znoded-clients".into());
        thread.spawn(move || write_all(&disks, &records))?;
        Ok(ClientLog(sender))
    }

    pub(crate) fn add(&self, record: ClientRecord) {
        let _ = self.0.try_send(record);
    }
}

fn write_all(disks: &Disks, records: &Receiver<ClientRecord>) {
    while let Ok(first) = records.recv() {
        let batch = [first].into_iter().chain(records.try_iter().take(QUEUE_LENGTH_MAX));
        // The line end comes first, so that a torn line spoils no other.
        let lines = batch.filter_map(|record| serde_json::to_string(&record).ok());
        let text: String = lines.map(|line| format!("\n{line}")).collect();
        if let Err(error) = append(disks, &text) {
            debug!(%error, "cannot record the addresses of clients");
        }
    }
}

fn append(disks: &Disks, text: &str) -> io::Result<()> {
    let current = disks.data.path().join(CLIENTS_NAME);
    let mut file = File::options().append(true).create(true).mode(0o600).open(&current)?;
    file.write_all(text.as_bytes())?;
    let (mut room, metadata) = (free_space_of(&file)? / FREE_SPACE_DIVISOR, file.metadata()?);
    if metadata.len() <= FILE_LENGTH_MAX.min(room) {
        return Ok(());
    }

    let ended = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    fs::rename(&current, current.with_extension(ended.as_nanos().to_string()))?;
    let since_ms = extent(&*disks.data, &*disks.log).map_err(io::Error::other)?.since_ms;
    let since = Duration::from_millis(since_ms.unwrap_or_default().max(0) as u64);
    for older in files(disks.data.path()).into_iter().rev().skip(1) {
        let metadata = older.metadata()?;
        room = room.saturating_sub(metadata.len());
        if room == 0 || metadata.modified()? + RECORD_LIFETIME < UNIX_EPOCH + since {
            fs::remove_file(older)?;
        }
    }
    Ok(())
}

/// Lists the files, oldest first.
fn files(directory: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> =
        all.filter(|file| file.file_stem() == Some(CLIENTS_NAME.as_ref())).collect();
    files.sort_by_cached_key(|file| match file.extension() {
        Some(time) => time.to_string_lossy().parse().unwrap_or(0),
        None => u128::MAX,
    });
    files
}

/// Returns the readable records of some sessions, oldest first. An error of `pulse` ends the search.
pub(crate) fn find<E>(
    directory: &Path,
    sessions: &HashSet<SessionId>,
    pulse: impl Fn() -> Result<(), E>,
) -> Result<HashMap<SessionId, Vec<ClientRecord>>, E> {
    // Most lines are of other sessions, and not worth decoding.
    let session_of = |line: &[u8]| {
        let number = line.strip_prefix(b"{\"session\":")?.split(|byte| *byte == b',').next()?;
        str::from_utf8(number).ok()?.parse().ok().map(SessionId)
    };
    let mut found = HashMap::<SessionId, Vec<ClientRecord>>::new();
    for file in files(directory).iter().filter(|_| !sessions.is_empty()).flat_map(File::open) {
        pulse()?;
        let lines = BufReader::new(file).split(b'\n').map_while(Result::ok);
        let lines = lines.filter(|line| session_of(line).is_some_and(|it| sessions.contains(&it)));
        for record in lines.filter_map(|line| serde_json::from_slice::<ClientRecord>(&line).ok()) {
            let records = found.entry(record.session).or_default();
            let is_same = |last: &ClientRecord| {
                (last.address, &last.users) == (record.address, &record.users)
            };
            if !records.last().is_some_and(is_same) {
                // The first stays, or its changes would get the name of a later login.
                if records.len() == LOGINS_MAX {
                    records.remove(1);
                }
                records.push(record);
            }
        }
    }
    Ok(found)
}
