//! Checks this replica's certificates while it runs, for the log, `srvr` and the metrics.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{info, warn};
use znodefs_client::format_address;
use znodefs_wire::membership::is_any_address;

use crate::security::tls::QuorumTls;
use crate::security::tls::clients::ClientPortTls;
use crate::security::tls::health::CertificateHealth;
use crate::shared::SharedState;

const INTERVAL: Duration = Duration::from_secs(1);
/// How often the same warning is logged.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Checks once, and then in a task. Returns `None` if the replica has no certificate.
pub(crate) fn start(
    shared: Arc<SharedState>,
    quorum: Option<Arc<QuorumTls>>,
) -> Option<JoinHandle<()>> {
    if check(&shared, quorum.as_deref()) == CertificateHealth::default() {
        return None;
    }
    Some(tokio::spawn(async move {
        let mut logged = None;
        let mut reminder = Instant::now();
        loop {
            let warning = check(&shared, quorum.as_deref()).warning(shared.clock.wall_ms());
            if warning != logged || warning.is_some() && Instant::now() >= reminder {
                match &warning {
                    Some(reason) => warn!(%reason, "certificates need attention (see docs/tls.md)"),
                    None => info!("certificates are valid"),
                }
                logged = warning;
                reminder = Instant::now() + REMINDER_INTERVAL;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }))
}

fn check(shared: &SharedState, quorum: Option<&QuorumTls>) -> CertificateHealth {
    let health = CertificateHealth {
        for_replicas: quorum.and_then(|tls| tls.check(&own_addresses(shared))),
        for_clients: shared.client_tls.as_ref().map(ClientPortTls::check),
    };
    *shared.certificates.lock() = health.clone();
    health
}

/// Returns the addresses at which peers dial this replica, as far as it knows them.
fn own_addresses(shared: &SharedState) -> Vec<String> {
    let current = shared.database.members();
    let mut members = current.iter().chain(&shared.config.members);
    let own = members.find(|member| member.server_id == shared.config.server_id);
    let addresses = own.iter().flat_map(|own| &own.addresses);
    let named = addresses.filter(|(host, ..)| !is_any_address(host));
    named.map(|(host, port, _)| format_address(host, *port)).collect()
}
