//! The admin server (ZooKeeper's AdminServer), enabled by `admin.enableServer=true`. Answers HTTP
//! requests for `/live` and `/ready`, which are health checks, and for `/commands/NAME`, which
//! `commands` and `snapshot` implement, and for `/metrics` from Prometheus, which may have a port
//! of its own.

mod authorisation;
mod commands;
mod snapshot;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tracing::info;
use znodefs_client::escape;
use znodefs_common::program::http::{self, Body, accept, serve, text, text_response};
use znodefs_common::program::metrics;
use znodefs_common::program::newcomers::InUse;

use crate::monitoring::four_letter_word;
use crate::security::gate::Port;
use crate::shared::SharedState;
use crate::shared::status::ReplicaRole;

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
    http::listen(address).map_err(|error| (address, error))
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
        serve(stream, peer, http::REQUEST_TIMEOUT, move |request| {
            let (admin, downloads) = (Arc::clone(&admin), Arc::clone(&downloads));
            async move { Ok(admin.answer(request, peer, &downloads).await) }
        })
    }))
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
        if !["/live", "/ready"].contains(&path.as_str())
            && let Some(reason) = self.refusal(peer.ip().to_canonical()).await
        {
            return failure(StatusCode::FORBIDDEN, &path, &reason);
        }
        match path.as_str() {
            "/metrics" => text_response(
                StatusCode::OK,
                metrics::FORMAT,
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

    /// Returns why an address gets only the probes.
    async fn refusal(&self, address: IpAddr) -> Option<String> {
        let SharedState { config, gate, .. } = &*self.shared;
        match self.offer {
            HttpRoutes::Everything => {
                let reason = "the admin server answers only on loopback (to admit every address, \
                              set admin.serverAddress=0.0.0.0)";
                (config.admin_has_only_remote_probes && !address.is_loopback())
                    .then(|| reason.into())
            }
            HttpRoutes::Metrics => {
                let is_admitted = config.is_metrics_address_written || gate.admits(address).await;
                (!is_admitted).then(|| gate.refuse(Port::Metrics, address))
            }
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

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    text_response(status, "application/json", escape::json(&format!("{value:#}\n")))
}

fn failure(status: StatusCode, command: &str, error: &str) -> Response<Body> {
    json_response(status, &json!({ "command": command, "error": error }))
}
