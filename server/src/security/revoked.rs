//! The revoked keys (`ssl.roles`), for handshakes and links. `replica` copies them from the tree.

use std::collections::HashSet;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use znodefs::tls::{Revocations, key_id};

/// The IDs of the revoked keys. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevokedKeys(watch::Sender<HashSet<String>>);

impl RevokedKeys {
    pub(crate) fn replace(&self, keys: HashSet<String>) {
        self.0.send_replace(keys);
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.borrow().contains(key)
    }

    /// Waits until a key is revoked.
    pub(crate) async fn wait_for(&self, key: &str) {
        // Cannot fail, since `self` is a sender.
        let _ = self.0.subscribe().wait_for(|keys| keys.contains(key)).await;
    }
}

impl Revocations for RevokedKeys {
    /// A key that has no ID could never be revoked, and so counts too.
    fn bars(&self, certificate: &CertificateDer<'_>) -> bool {
        key_id(certificate).is_none_or(|key| self.contains(&key))
    }
}
