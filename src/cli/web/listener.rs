//! The HTTP server: the files of the page for `GET`, and calls for `POST /api`. The files contain
//! no data, so they need no token.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode};
use tokio::net::{TcpListener, TcpStream};
use znodefs_common::program::http::{self, Body};

use super::Console;
use super::api::{self, Answer};
use super::guard::Guard;
use super::problem::Problem;
use crate::cli::failure::{Failure, print_message};

/// How long a connection may stay without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 500;

const TEXT: &str = "text/plain; charset=utf-8";

/// The headers of every response. Trusted types make the browser refuse `innerHTML` and its kin.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

/// The names and contents of the page's files.
const FILES: &[(&str, &str)] = files![
    "index.html",
    "style.css",
    "icon.svg",
    "api.js",
    "dialog.js",
    "dialogs.js",
    "dom.js",
    "ensemble.js",
    "history.js",
    "locks.js",
    "main.js",
    "mounts.js",
    "refusal.js",
    "restore.js",
    "tree.js",
    "value.js",
];

pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    guard: Guard,
}

impl Listener {
    /// Listens at `HOST:PORT` with a new token. `hosts` are further names of this server.
    pub async fn bind(listen: &str, mut hosts: Vec<String>) -> Result<Listener, Failure> {
        let failure = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::InvalidInput => {
                Failure::usage(format!("invalid address '{listen}': expected HOST:PORT"))
            }
            _ => Failure::failed(format!(
                "cannot listen on {listen}: {error} (choose another address with --listen)"
            )),
        };
        let socket = TcpListener::bind(listen).await.map_err(failure)?;
        let address = socket.local_addr().map_err(failure)?;
        if !address.ip().is_loopback() {
            print_message(&format!(
                "listening on {address} without TLS: the network can read the token and all data"
            ));
        }
        hosts.extend(listen.rsplit_once(':').map(|(host, _)| host.to_string()));
        let mut random = [0; 16];
        getrandom::fill(&mut random)
            .map_err(|error| Failure::failed(format!("cannot create a token: {error}")))?;
        let token = format!("{:032x}", u128::from_be_bytes(random));
        Ok(Listener { socket, address, guard: Guard { token, hosts } })
    }

    /// Returns the address for the browser. The token is a fragment, which stays out of the logs of
    /// proxies.
    pub fn url(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        format!("http://{address}/#token={}", self.guard.token)
    }

    pub(super) async fn serve(&self, console: &Console<'_>) -> ! {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                (stream, peer) = http::next_connection(&self.socket),
                    if connections.len() < CONNECTIONS_MAX =>
                {
                    connections.push(self.serve_connection(stream, peer, console));
                }
                Some(()) = connections.next() => {}
            }
        }
    }

    /// A browser that closes the connection cancels its call, such as a long search.
    async fn serve_connection(&self, stream: TcpStream, peer: SocketAddr, console: &Console<'_>) {
        let _ = stream.set_nodelay(true);
        let answer = |request| async move {
            let answered = self.answer(request, console).await;
            Ok(answered
                .unwrap_or_else(|problem| response(problem.status, TEXT, problem.message.into())))
        };
        http::serve(stream, peer, IDLE_TIMEOUT, answer).await;
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        console: &Console<'_>,
    ) -> Result<Response<Body>, Problem> {
        self.guard.check_host(request.headers())?;
        let (content_type, body) = match (request.method(), request.uri().path()) {
            (&Method::POST, "/api") => {
                self.guard.check_call(request.headers())?;
                let body = read_body(request.into_body(), console.call_length_max()).await?;
                match console.answer(api::parse(&body)?).await? {
                    Answer::Json(value) => ("application/json", value.to_string().into()),
                    Answer::Text(text) => (TEXT, text.into()),
                }
            }
            (&Method::GET | &Method::HEAD, path) if path != "/api" => file(path)?,
            _ => {
                let message = "use POST for /api, and GET for files";
                return Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, message));
            }
        };
        Ok(response(StatusCode::OK, content_type, body))
    }
}

async fn read_body(body: Incoming, length_max: usize) -> Result<Bytes, Problem> {
    let body = Limited::new(body, length_max).collect().await.map_err(|_| {
        let message = "request too large for the servers (see --jute-maxbuffer)";
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })?;
    Ok(body.to_bytes())
}

/// Returns the content type and the content of a file of the page.
fn file(path: &str) -> Result<(&'static str, Bytes), Problem> {
    let wanted = path.strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("index.html");
    let found = FILES.iter().find(|(name, _)| *name == wanted);
    let (name, content) = found.ok_or(Problem::new(StatusCode::NOT_FOUND, "no such page"))?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok((content_type, Bytes::from_static(content.as_bytes())))
}

fn response(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = http::text_response(status, content_type, body);
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
