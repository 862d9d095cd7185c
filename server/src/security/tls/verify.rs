//! Compares the certificates of peers with the hosts of their `server.N` lines. No I/O.

use rustls::pki_types::{CertificateDer, ServerName};
use znodefs_client::tls::certificate::check_host;
use znodefs_client::tls::errors;

/// Parses the host of `HOST:PORT` as the name in a certificate.
pub(crate) fn host_of(address: &str) -> Option<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    znodefs_client::tls::server_name(host.trim_matches(['[', ']']))
}

/// Checks that a certificate is for the host of one of `addresses`, each `HOST:PORT`. The error
/// lists the hosts in the certificate.
pub(crate) fn is_for_any(
    certificate: &CertificateDer<'_>,
    addresses: &[String],
) -> Result<(), String> {
    let mut names = "an unknown host".to_string();
    for host in addresses.iter().filter_map(|address| host_of(address)) {
        match check_host(certificate, &host) {
            Ok(()) => return Ok(()),
            Err(error) => names = errors::names_in(&error.into()),
        }
    }
    Err(names)
}
