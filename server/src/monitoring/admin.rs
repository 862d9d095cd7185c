//! The admin server (ZooKeeper's AdminServer), enabled by `admin.enableServer=true`. Answers HTTP
//! requests for `/live` and `/ready`, which are health checks, and for `/commands/NAME`, which
//! `commands` and `snapshot` implement, and for `/metrics` from Prometheus, which may have a port
//! of its own.

mod authorisation;
mod commands;
mod snapshot;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};
use znodefs::escape;

use crate::base::address;
use crate::base::newcomers::{InUse, Newcomers};
use crate::monitoring::four_letter_word;
use crate::shared::SharedState;
use crate::shared::status::ReplicaRole;

/// The timeout for the headers of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of connections without backups. An additional one replaces the oldest, so
/// that health checks always succeed.
const CONNECTIONS_MAX: usize = 64;
/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 128;
/// The pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The content type of the text format of Prometheus.
const METRICS_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

type Body = BoxBody<Bytes, io::Error>;

/// The service offered on a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpRoutes {
    Everything,
    /// Only `/metrics` and the probes, since backups and commands are not for everyone.
    Metrics,
}

struct Admin {
    shared: Arc<SharedState>,
    offer: HttpRoutes,
    /// Allows one backup at a time, because each needs as much memory as the tree.
    backups: Arc<Semaphore>,
}

/// Opens the port. The error contains the address.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, (SocketAddr, io::Error)> {
    address::bind(address)
        .and_then(|socket| socket.listen(BACKLOG))
        .map_err(|error| (address, error))
}

/// Starts the server, which runs until the task is aborted.
pub(crate) fn start(
    listener: TcpListener,
    offer: HttpRoutes,
    shared: Arc<SharedState>,
) -> JoinHandle<()> {
    if let Ok(address) = listener.local_addr() {
        match offer {
            HttpRoutes::Everything => info!(
                url = %format_args!("http://{address}/commands"), "admin server listening"
            ),
            HttpRoutes::Metrics => info!(
                url = %format_args!("http://{address}/metrics"), "serving metrics"
            ),
        }
    }
    let admin = Arc::new(Admin { shared, offer, backups: Arc::new(Semaphore::new(1)) });
    tokio::spawn(accept(listener, move |stream, peer, downloads| {
        let admin = Arc::clone(&admin);
        serve(stream, peer, move |request| {
            let (admin, downloads) = (Arc::clone(&admin), Arc::clone(&downloads));
            async move { Ok(admin.answer(request, peer, &downloads).await) }
        })
    }))
}

/// Answers `/metrics` for another program, until the task is aborted.
pub fn serve_metrics(
    address: SocketAddr,
    metrics: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> io::Result<JoinHandle<()>> {
    let listener = bind(address).map_err(|(_, error)| error)?;
    let answer = move |request: Request<Incoming>| {
        std::future::ready(Ok(match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => {
                text_response(StatusCode::OK, METRICS_FORMAT, metrics())
            }
            _ => text(StatusCode::NOT_FOUND, "see GET /metrics\n"),
        }))
    };
    Ok(tokio::spawn(accept(listener, move |stream, peer, _| serve(stream, peer, answer.clone()))))
}

async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, SocketAddr, InUse) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut newcomers = Newcomers::new(CONNECTIONS_MAX);
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let downloads = InUse::default();
                let serving = serve(stream, peer, Arc::clone(&downloads));
                newcomers.add(tokio::spawn(serving).abort_handle(), downloads);
            }
            Err(error) => {
                warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve<F>(stream: TcpStream, peer: SocketAddr, answer: impl Fn(Request<Incoming>) -> F)
where
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service_fn(answer))
        .await;
    if let Err(error) = served {
        debug!(%peer, %error, "admin connection failed");
    }
}

impl Admin {
    async fn answer(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
        downloads: &InUse,
    ) -> Response<Body> {
        let path = request.uri().path().trim_end_matches('/').to_string();
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return failure(StatusCode::METHOD_NOT_ALLOWED, &path, "only GET is allowed");
        }
        match path.as_str() {
            "/metrics" => text_response(
                StatusCode::OK,
                METRICS_FORMAT,
                four_letter_word::prometheus(&self.shared),
            ),
            "/live" => text(StatusCode::OK, "live\n"),
            "/ready" => {
                let status = self.shared.status.borrow().clone();
                match (status.serving, status.waiting) {
                    (true, _)
                        if status.role == ReplicaRole::Leader
                            && !self.shared.config.leader_serves =>
                    {
                        text(StatusCode::SERVICE_UNAVAILABLE, "not serving: leaderServes=no\n")
                    }
                    (true, _) => text(StatusCode::OK, "ready\n"),
                    (false, Some(waiting)) => {
                        text(StatusCode::SERVICE_UNAVAILABLE, &format!("not serving: {waiting}\n"))
                    }
                    (false, None) => text(StatusCode::SERVICE_UNAVAILABLE, "not serving\n"),
                }
            }
            path if self.offer == HttpRoutes::Metrics => {
                failure(StatusCode::NOT_FOUND, path, "see /metrics")
            }
            "" | "/commands" => json_response(StatusCode::OK, &commands::list()),
            path => match path.strip_prefix("/commands/") {
                Some("snapshot" | "snap") => {
                    downloads.store(true, Relaxed);
                    let backup =
                        snapshot::answer(&self.shared, &self.backups, &request, peer).await;
                    downloads.store(backup.status() == StatusCode::OK, Relaxed);
                    backup
                }
                Some(name) => self.command(name).await,
                None => failure(StatusCode::NOT_FOUND, path, "see /commands"),
            },
        }
    }

    async fn command(&self, name: &str) -> Response<Body> {
        match commands::answer(name, &self.shared).await {
            Some(Ok(value)) => json_response(StatusCode::OK, &value),
            Some(Err(error)) => failure(StatusCode::SERVICE_UNAVAILABLE, name, &error),
            None => failure(StatusCode::NOT_FOUND, name, "no such command: see /commands"),
        }
    }
}

fn text_response(status: StatusCode, content_type: &'static str, text: String) -> Response<Body> {
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    text_response(status, "text/plain; charset=utf-8", text.into())
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    text_response(status, "application/json", escape::json(&format!("{value:#}\n")))
}

fn failure(status: StatusCode, command: &str, error: &str) -> Response<Body> {
    json_response(status, &json!({ "command": command, "error": error }))
}
