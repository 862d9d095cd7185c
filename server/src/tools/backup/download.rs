//! Downloads a backup from the admin server of a running replica.

use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::error::tool::{ToolError, cannot_write};
use crate::tools::credentials::LOCAL_BACKUP;
use crate::tools::report::progress::Progress;

/// Timeout for the response and for each part of it.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum length of an error response that is read.
const ERROR_LENGTH_MAX: usize = 4 << 10;

/// Whether the source of a backup is an admin server.
pub(crate) fn is_url(source: &Path) -> bool {
    ["http://", "https://"].iter().any(|scheme| source.to_string_lossy().starts_with(scheme))
}

/// Downloads a backup from `source`, `http://HOST:PORT`, to a new file.
pub(crate) fn download(source: &str, credential: &[u8], file: &Path) -> Result<(), ToolError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ToolError::Failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(fetch(source, credential, file))
}

async fn fetch(source: &str, credential: &[u8], file: &Path) -> Result<(), ToolError> {
    let failed = |reason: String| ToolError::Failed(format!("{source}: {reason}; {LOCAL_BACKUP}"));
    let mut response = request(source, credential).await.map_err(&failed)?;
    if response.status() != StatusCode::OK {
        let reason = error_reason(response).await;
        return Err(failed(reason));
    }
    let length = response.body().size_hint().exact();
    let progress = Progress::bytes("receiving", length);
    let mut part = PartialFile::create(file)?;
    while let Some(frame) = with_timeout(response.body_mut().frame()).await.map_err(&failed)? {
        let frame = frame.map_err(|error| failed(format!("transfer interrupted: {error}")))?;
        if let Ok(bytes) = frame.into_data() {
            part.write(&bytes)?;
            progress.advance(bytes.len() as u64);
        }
    }
    part.finish()
}

async fn with_timeout<T>(next: impl Future<Output = T>) -> Result<T, String> {
    let seconds = TIMEOUT.as_secs();
    tokio::time::timeout(TIMEOUT, next)
        .await
        .map_err(|_| format!("no data received for {seconds} seconds"))
}

async fn request(source: &str, credential: &[u8]) -> Result<Response<Incoming>, String> {
    let expected = "expected http://HOST:PORT of an admin server (admin.serverPort)";
    let uri: Uri = source.parse().map_err(|_| expected.to_string())?;
    let host = uri.host().filter(|_| uri.scheme_str() == Some("http")).ok_or(expected)?;
    let port = uri.port_u16().unwrap_or(8080);
    let stream = with_timeout(TcpStream::connect((host.trim_matches(['[', ']']), port)))
        .await?
        .map_err(|error| format!("cannot connect: {error} (is admin.enableServer=true there?)"))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // The task ends with the response or the runtime.
    tokio::spawn(connection);
    let mut authorization = b"digest ".to_vec();
    authorization.extend_from_slice(credential);
    let mut authorization = HeaderValue::from_bytes(&authorization).map_err(|_| {
        "the credentials contain characters that are invalid in an HTTP header".to_string()
    })?;
    authorization.set_sensitive(true);
    let request = Request::get("/commands/snapshot")
        .header(HOST, uri.authority().map_or(host, |authority| authority.as_str()))
        .header(AUTHORIZATION, authorization)
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    with_timeout(sender.send_request(request)).await?.map_err(|error| error.to_string())
}

/// Extracts the reason from an error response.
async fn error_reason(response: Response<Incoming>) -> String {
    let status = response.status();
    let limited = http_body_util::Limited::new(response.into_body(), ERROR_LENGTH_MAX);
    let body = match with_timeout(limited.collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        _ => Bytes::new(),
    };
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    match body["error"].as_str() {
        Some(error) => format!("the server rejected the request: {error}"),
        None => format!("unexpected response: {status}"),
    }
}

/// A file that gets its final name only once it is complete. Dropping it earlier removes it.
struct PartialFile {
    out: File,
    part: PathBuf,
    file: PathBuf,
}

impl PartialFile {
    fn create(file: &Path) -> Result<PartialFile, ToolError> {
        let mut name = file.file_name().unwrap_or_default().to_os_string();
        name.push(format!(".{}.part", std::process::id()));
        let part = file.with_file_name(name);
        // The backup contains every value regardless of ACLs.
        let out = File::options().write(true).create_new(true).mode(0o600).open(&part);
        let out = out.map_err(|error| cannot_write(&part, &error))?;
        // This only undoes the umask, and fails on file systems without permissions.
        let _ = out.set_permissions(Permissions::from_mode(0o600));
        Ok(PartialFile { out, part, file: file.to_owned() })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ToolError> {
        self.out.write_all(bytes).map_err(|error| cannot_write(&self.part, &error))
    }

    fn finish(self) -> Result<(), ToolError> {
        let parent = self.file.parent().filter(|parent| !parent.as_os_str().is_empty());
        let synced = self.out.sync_all();
        let linked = synced.and_then(|()| super::publish(&self.part, &self.file));
        let named = linked.and_then(|()| File::open(parent.unwrap_or(Path::new(".")))?.sync_all());
        named.map_err(|error| cannot_write(&self.file, &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.part);
    }
}
