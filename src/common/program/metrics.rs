//! Writes the text format of Prometheus, and serves it as `/metrics` of a mount or a mirror.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::task::JoinHandle;
use znodefs_client::escape;

use super::http::{self, accept, text, text_response};

/// The content type of the text format.
pub const FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// After this many failed binds, the metrics port is reported as a problem. The first may fail
/// because a predecessor still has the port.
const ATTEMPTS_MAX: u32 = 3;

/// Formats a label whose value may be any text.
pub fn label(name: &str, value: impl Display) -> String {
    let value = escape::whole(value).to_string();
    format!("{name}=\"{}\"", value.replace('\\', r"\\").replace('"', "\\\""))
}

/// Formats the lines that introduce a metric of a `kind`, such as `gauge`.
pub fn header(name: &str, help: &str, kind: &str) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

/// Formats the line of one value. `labels` are separated by commas, and may be empty.
pub fn series(name: &str, labels: &str, value: impl Display) -> String {
    match labels {
        "" => format!("{name} {value}\n"),
        _ => format!("{name}{{{labels}}} {value}\n"),
    }
}

/// Formats a metric with one value. It is a counter if its name ends with `_total`.
pub fn sample(name: &str, help: &str, labels: &str, value: u64) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    header(name, help, kind) + &series(name, labels, value)
}

/// Answers `/metrics` until the task is aborted.
fn serve(
    address: SocketAddr,
    metrics: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> io::Result<JoinHandle<()>> {
    let listener = http::listen(address)?;
    let answer = move |request: Request<Incoming>| {
        std::future::ready(Ok(match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => {
                text_response(StatusCode::OK, FORMAT, metrics())
            }
            _ => text(StatusCode::NOT_FOUND, "see GET /metrics\n"),
        }))
    };
    Ok(tokio::spawn(accept(listener, move |stream, peer, _| {
        http::serve(stream, peer, http::REQUEST_TIMEOUT, answer.clone())
    })))
}

/// The port of the metrics. A program also works without it: at boot, its address may not exist yet.
pub struct Port {
    address: SocketAddr,
    /// The number of failed binds; `None` once the port is open.
    failures: Option<u32>,
}

impl Port {
    pub fn new(address: SocketAddr) -> Port {
        Port { address, failures: Some(0) }
    }

    pub fn is_open(&self) -> bool {
        self.failures.is_none()
    }

    /// Starts serving metrics, unless the port is already open. Returns an error message once
    /// several attempts have failed.
    pub fn open(
        &mut self,
        metrics: impl Fn() -> String + Clone + Send + Sync + 'static,
    ) -> Option<String> {
        let failures = self.failures.take()?.saturating_add(1);
        let error = serve(self.address, metrics).err()?;
        self.failures = Some(failures);
        let problem = format!("cannot serve metrics on {}: {error}", self.address);
        if failures == ATTEMPTS_MAX {
            tracing::warn!("{problem}");
        }
        (failures >= ATTEMPTS_MAX).then_some(problem)
    }
}
