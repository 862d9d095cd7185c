//! Notices that the host's certificate has another key, subject, role or groups, as after `join`.
//!
//! The servers authorize a connection by the certificate of its handshake, so the mirror must then
//! reconnect. A certificate that is only renewed needs no reconnection.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use notify::{RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use znodefs_client::credential::Credential;
use znodefs_client::tls::{ClientTls, key_id};
use znodefs_common::connection::identities;
use znodefs_file_view::permission::ProvedIdentities;

use super::entry::digest;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

/// The time between two looks at the files without an event: inotify has limits, and misses the
/// changes that other machines make.
const POLL_PAUSE: Duration = Duration::from_secs(30);

/// The identities in ACLs, the subject of the certificate, and the ID of its key.
type Names = (Vec<(String, String)>, Option<String>, Option<String>);

pub(super) struct Identity {
    credentials: Vec<Credential>,
    tls: Option<ClientTls>,
    files: Vec<PathBuf>,
    /// A digest of the stats of the files when they were last read, and what they had.
    stamp: Option<u64>,
    installed: Names,
    /// What the session has.
    adopted: Names,
    touched: Arc<Notify>,
    poll_at: Instant,
    _watcher: Option<RecommendedWatcher>,
}

impl Identity {
    pub(super) fn new(connector: &Connector<'_>) -> Result<Identity, Failure> {
        let named = connector.options.files.absolute();
        let files = [named.tls_ca, named.tls_cert, named.tls_key].into_iter().flatten();
        // A pipe was read for good.
        let files: Vec<PathBuf> = files.filter(|file| file.is_file()).collect();
        let touched = Arc::new(Notify::new());
        let mut identity = Identity {
            credentials: connector.options.credentials()?.to_vec(),
            tls: connector.tls.cloned(),
            _watcher: connector.tls.and_then(|_| watch(&files, touched.clone())),
            files,
            stamp: None,
            installed: Names::default(),
            adopted: Names::default(),
            touched,
            poll_at: Instant::now() + POLL_PAUSE,
        };
        identity.adopt();
        Ok(identity)
    }

    pub(super) fn proved(&self) -> ProvedIdentities {
        let (identities, subject, _) = self.adopted.clone();
        ProvedIdentities::new(identities).with_certificate(subject)
    }

    /// Returns whether the files have another identity than the session. Invalid files have none.
    pub(super) fn is_outdated(&mut self) -> bool {
        let stats = self.files.iter().flat_map(|file| file.metadata());
        let stats = stats.map(|stat| (stat.ino(), stat.size(), stat.ctime(), stat.ctime_nsec()));
        let stamp = digest(stats.collect::<Vec<_>>());
        if self.stamp.replace(stamp) != Some(stamp) {
            let tls = self.tls.as_ref();
            let key = tls.and_then(|tls| key_id(tls.certificates().first()?));
            self.installed =
                (identities(&self.credentials, tls), tls.and_then(ClientTls::subject), key);
        }
        self.installed != self.adopted
    }

    /// Takes the identity of the files, for a session that starts afterwards. Returns whether it
    /// is another one.
    pub(super) fn adopt(&mut self) -> bool {
        // The last reading may have failed for a reason that no stat shows.
        self.stamp = None;
        let is_other = self.is_outdated();
        self.adopted.clone_from(&self.installed);
        is_other
    }

    /// Waits until [`is_outdated`](Self::is_outdated). Cancel-safe.
    pub(super) async fn outdated(&mut self) {
        loop {
            let _ = timeout_at(self.poll_at, self.touched.notified()).await;
            self.poll_at = Instant::now() + POLL_PAUSE;
            if self.is_outdated() {
                return;
            }
        }
    }
}

/// Watches the directories of these files, and of the files to which they link.
fn watch(files: &[PathBuf], touched: Arc<Notify>) -> Option<RecommendedWatcher> {
    let handler = move |event: notify::Result<notify::Event>| {
        if !event.is_ok_and(|event| event.kind.is_access()) {
            touched.notify_one();
        }
    };
    let mut watcher = notify::recommended_watcher(handler).ok()?;
    for file in files.iter().flat_map(|file| file.canonicalize()).chain(files.iter().cloned()) {
        // Polling covers a directory that cannot be watched.
        let _ = watcher.watch(file.parent()?, RecursiveMode::NonRecursive);
    }
    Some(watcher)
}
