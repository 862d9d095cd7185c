//! A small HTTP server for metrics, probes, the admin server and the console.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};

use super::newcomers::{InUse, Newcomers};
use super::socket;

/// The timeout for the headers of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of connections without backups. An additional one replaces the oldest, so
/// that health checks always succeed.
const CONNECTIONS_MAX: usize = 64;
/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 128;
/// The pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub type Body = BoxBody<Bytes, io::Error>;

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    socket::bind(address)?.listen(BACKLOG)
}

/// Serves each connection in a task. Idle clients cannot block it, but a task
/// that sets its [`InUse`] is never replaced.
pub async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, SocketAddr, InUse) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut newcomers = Newcomers::new(CONNECTIONS_MAX);
    loop {
        let (stream, peer) = next_connection(&listener).await;
        let in_use = InUse::default();
        let serving = serve(stream, peer, Arc::clone(&in_use));
        newcomers.add(tokio::spawn(serving).abort_handle(), in_use);
    }
}

/// Accepts a connection. Pauses after a failure, since the process may be out of descriptors.
pub async fn next_connection(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => warn!(%error, "cannot accept an HTTP connection"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Answers the requests of one connection, until it has sent none for `timeout`.
pub async fn serve<F>(
    stream: TcpStream,
    peer: SocketAddr,
    timeout: Duration,
    answer: impl Fn(Request<Incoming>) -> F,
) where
    F: Future<Output = Result<Response<Body>, !>>,
{
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(timeout)
        .serve_connection(TokioIo::new(stream), service_fn(answer))
        .await;
    if let Err(error) = served {
        debug!(%peer, %error, "HTTP connection failed");
    }
}

pub fn text_response(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<Bytes>,
) -> Response<Body> {
    let body = Full::new(text.into()).map_err(|never| match never {}).boxed();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub fn text(status: StatusCode, text: &str) -> Response<Body> {
    text_response(status, "text/plain; charset=utf-8", text.to_owned())
}
