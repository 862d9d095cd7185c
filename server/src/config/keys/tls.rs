//! The keys of TLS for clients and between replicas.

use std::path::PathBuf;

use znodefs_common::properties::Property;

use super::implemented::{boolean, text};
use super::{ConfigDraft, Setting};
use crate::config::tls::StoreFile;

/// The keys of TLS that have an effect.
pub(super) static TLS: &[Setting] = &[
    // TLS for clients.
    text(
        "ssl.keyStore.location",
        "a file",
        client_tls,
        "Private key of this replica and its certificate chain, for clients",
    ),
    text(
        "ssl.keyStore.password",
        "text",
        client_tls,
        "Password of the key store and its private key",
    ),
    text(
        "ssl.keyStore.passwordPath",
        "a file",
        client_tls,
        "File with the password of the key store and its private key",
    ),
    text(
        "ssl.keyStore.type",
        "PEM, PKCS12 or JKS",
        client_tls,
        "Format of the key store; detected from its contents",
    ),
    text(
        "ssl.trustStore.location",
        "a file",
        client_tls,
        "Certificates of the authorities that sign the clients' certificates",
    ),
    text("ssl.trustStore.password", "text", client_tls, "Password of the trust store"),
    text(
        "ssl.trustStore.passwordPath",
        "a file",
        client_tls,
        "File with the password of the trust store",
    ),
    text(
        "ssl.trustStore.type",
        "PEM, PKCS12 or JKS",
        client_tls,
        "Format of the trust store; detected from its contents",
    ),
    text(
        "ssl.clientAuth",
        "none, want or need",
        client_tls,
        "Whether clients need a certificate. Default: need",
    ),
    text(
        "ssl.protocol",
        "TLSv1.3 or TLSv1.2",
        client_tls,
        "Newest version of TLS for clients. Default: TLSv1.3",
    ),
    text(
        "ssl.enabledProtocols",
        "TLSv1.3, TLSv1.2 or both",
        client_tls,
        "Versions of TLS for clients. Default: those up to ssl.protocol",
    ),
    text(
        "ssl.ciphersuites",
        "comma-separated names, such as TLS_AES_256_GCM_SHA384",
        client_tls,
        "Cipher suites for clients. Default: all that rustls supports",
    ),
    text(
        "ssl.authProvider",
        "x509",
        client_tls,
        "Scheme of the identity in a client's certificate",
    ),
    text(
        "ssl.hostnameVerification",
        "true or false",
        client_tls,
        "Not used by a replica: clients verify its host name",
    ),
    text(
        "ssl.clientHostnameVerification",
        "false",
        client_tls,
        "Whether to compare a client's address with its certificate; not supported",
    ),
    text("ssl.crl", "false", client_tls, "Whether to check revocation lists; not supported"),
    text("ssl.ocsp", "false", client_tls, "Whether to check revocation online; not supported"),
    boolean(
        "client.certReload",
        |d, on| d.client_tls.reload = on,
        "Whether to reload changed certificate files for clients. Default: false",
    ),
    boolean(
        "ssl.roles",
        |d, on| d.client_tls.roles = on,
        "Whether the roles in certificates apply, and keys can be revoked. Default: false",
    ),
    // TLS between replicas.
    boolean(
        "sslQuorum",
        |d, on| d.ssl_quorum = on,
        "Whether replicas connect to each other with TLS. Default: false",
    ),
    boolean(
        "portUnification",
        |d, on| d.port_unification = on,
        "Whether to accept replicas with and without TLS, for a rolling change. Default: false",
    ),
    boolean(
        "sslQuorumReloadCertFiles",
        |d, on| d.reload_quorum_files = on,
        "Whether to reload changed certificate files. Default: false",
    ),
    text(
        "quorum.secretFile",
        "a file",
        quorum_secret,
        "File with a secret shared by all replicas, for TLS without certificates; not in ZooKeeper",
    ),
    boolean(
        "quorum.secretRequired",
        |d, on| d.secret_required = on,
        "Whether to reject replicas without the secret. Default: true",
    ),
    text(
        "ssl.quorum.keyStore.location",
        "a file",
        quorum_tls,
        "Private key of this replica and its certificate chain",
    ),
    text(
        "ssl.quorum.keyStore.password",
        "text",
        quorum_tls,
        "Password of the key store and its private key",
    ),
    text(
        "ssl.quorum.keyStore.passwordPath",
        "a file",
        quorum_tls,
        "File with the password of the key store and its private key",
    ),
    text(
        "ssl.quorum.keyStore.type",
        "PEM, PKCS12 or JKS",
        quorum_tls,
        "Format of the key store; detected from its contents",
    ),
    text(
        "ssl.quorum.trustStore.location",
        "a file",
        quorum_tls,
        "Certificates of the authorities that sign the replicas' certificates",
    ),
    text("ssl.quorum.trustStore.password", "text", quorum_tls, "Password of the trust store"),
    text(
        "ssl.quorum.trustStore.passwordPath",
        "a file",
        quorum_tls,
        "File with the password of the trust store",
    ),
    text(
        "ssl.quorum.trustStore.type",
        "PEM, PKCS12 or JKS",
        quorum_tls,
        "Format of the trust store; detected from its contents",
    ),
    text(
        "ssl.quorum.hostnameVerification",
        "true or false",
        quorum_tls,
        "Whether to verify the host name in a replica's certificate. Default: true",
    ),
    text(
        "ssl.quorum.clientHostnameVerification",
        "true or false",
        quorum_tls,
        "Whether to verify the host name of replicas that connect here. Default: true",
    ),
    text("ssl.quorum.crl", "false", quorum_tls, "Whether to check revocation lists; not supported"),
    text(
        "ssl.quorum.ocsp",
        "false",
        quorum_tls,
        "Whether to check revocation online; not supported",
    ),
    text(
        "ssl.quorum.clientAuth",
        "need",
        quorum_tls,
        "Whether replicas that connect here need a certificate; they always do",
    ),
    text(
        "ssl.quorum.protocol",
        "TLSv1.3 or TLSv1.2",
        quorum_tls,
        "Newest version of TLS between replicas. Default: TLSv1.3",
    ),
    text(
        "ssl.quorum.enabledProtocols",
        "TLSv1.3, TLSv1.2 or both",
        quorum_tls,
        "Versions of TLS between replicas. Default: those up to ssl.quorum.protocol",
    ),
    text(
        "ssl.quorum.ciphersuites",
        "comma-separated names, such as TLS_AES_256_GCM_SHA384",
        quorum_tls,
        "Cipher suites between replicas. Default: all that rustls supports",
    ),
];

fn quorum_secret(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    if property.value.is_empty() {
        return Err("expected a file".into());
    }
    let named_by = format!("{}: {}", property.place, property.key);
    let path = PathBuf::from(&property.value);
    draft.quorum_secret = Some(StoreFile { path, named_by, password: None });
    Ok(())
}

fn client_tls(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    let key = property.key.strip_prefix("zookeeper.").unwrap_or(&property.key);
    draft.client_tls.set(key, &property.value, &property.place.to_string())
}

fn quorum_tls(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    let key = property.key.strip_prefix("zookeeper.").unwrap_or(&property.key);
    let place = property.place.to_string();
    draft.quorum_tls.set(key, &property.value, &place).map(|_| ())
}
