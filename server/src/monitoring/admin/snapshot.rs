//! `/commands/snapshot`: the state of this replica as a backup. It holds every value whatever its
//! ACL says, so only the superuser may download it. It is made from the files, as `znoded backup`
//! does, while the replica serves; no write waits for it.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{Receiver, channel};
use tracing::{info, warn};

use super::authorisation::require_superuser;
use super::{Body, failure};
use crate::data_dir::location::Location;
use crate::shared::SharedState;
use crate::tools::backup::{self, Backup};

const COMMAND: &str = "snapshot";
/// Bytes handed over at once.
const CHUNK_LENGTH: usize = 256 << 10;
/// Chunks read ahead of the network.
const CHUNKS_AHEAD: usize = 4;

/// The header with the last transaction in a backup.
pub(crate) const LAST_ZXID: &str = "last_zxid";

pub(super) async fn answer(
    shared: &Arc<SharedState>,
    backups: &Arc<Semaphore>,
    request: &Request<Incoming>,
    peer: SocketAddr,
) -> Response<Body> {
    if let Err(rejected) = require_superuser(shared, request, peer, COMMAND).await {
        return *rejected;
    }
    if !shared.config.admin_backups {
        let reason = "backups are disabled (admin.snapshot.enabled=false)";
        return failure(StatusCode::SERVICE_UNAVAILABLE, COMMAND, reason);
    }
    let Ok(permit) = Arc::clone(backups).try_acquire_owned() else {
        let reason = "another backup is in progress: try again later";
        return failure(StatusCode::TOO_MANY_REQUESTS, COMMAND, reason);
    };
    if !shared.limits.backups.take(shared.clock.monotonic_ms()) {
        let reason = "the last backup is too recent (admin.rateLimiterIntervalInMS)";
        return failure(StatusCode::TOO_MANY_REQUESTS, COMMAND, reason);
    }
    let making = Arc::clone(shared);
    let made = tokio::task::spawn_blocking(move || make(&making)).await;
    let (file, backup) = match made {
        Ok(Ok(made)) => made,
        Ok(Err(reason)) => {
            warn!(client = %peer.ip(), %reason, "cannot create backup");
            return failure(StatusCode::INTERNAL_SERVER_ERROR, COMMAND, &reason);
        }
        Err(error) => {
            return failure(StatusCode::INTERNAL_SERVER_ERROR, COMMAND, &error.to_string());
        }
    };
    info!(zxid = %backup.zxid, client = %peer.ip(), "sending backup");
    let length = backup.length;
    let (sender, chunks) = channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        for chunk in Chunks(file) {
            // The client has disconnected.
            if sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    let mut response = Response::new(Download { chunks, left: length }.boxed());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    if let Ok(zxid) = HeaderValue::from_str(&backup.zxid.to_string()) {
        headers.insert(LAST_ZXID, zxid);
    }
    response
}

/// Writes a backup to an unlinked temporary file.
fn make(shared: &SharedState) -> Result<(File, Backup), String> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let config = &shared.config;
    let location = Location::find(&config.data_dir, config.data_log_dir.as_deref())
        .map_err(|error| error.to_string())?;
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let name = format!("backup-{}-{number}.tmp", std::process::id());
    let path = config.data_dir.join(name);
    let accepts_stale = false;
    let made = backup::back_up(&location, &path, accepts_stale).map_err(|error| error.to_string());
    let opened = made.and_then(|backup| {
        let file = File::open(&path).map_err(|error| unreadable(&path, &error))?;
        Ok((file, backup))
    });
    let _ = std::fs::remove_file(&path);
    opened
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

struct Chunks(File);

impl Iterator for Chunks {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let mut chunk = vec![0; CHUNK_LENGTH];
        match self.0.read(&mut chunk) {
            Ok(0) => None,
            Ok(count) => {
                chunk.truncate(count);
                Some(Ok(chunk.into()))
            }
            Err(error) => Some(Err(error)),
        }
    }
}

/// A body of known length that comes in chunks.
struct Download {
    chunks: Receiver<io::Result<Bytes>>,
    left: u64,
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.chunks.poll_recv(context).map(|chunk| {
            let chunk = chunk?;
            if let Ok(bytes) = &chunk {
                self.left = self.left.saturating_sub(bytes.len() as u64);
            }
            Some(chunk.map(Frame::data))
        })
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
