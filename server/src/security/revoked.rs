//! The revocations (`ssl.roles`), for handshakes and links. `replica` copies them from the tree.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use znodefs_client::text_file;
use znodefs_client::tls::{Revocations, revocable};
use znodefs_wire::role::revocation::{Revocable, Revoked, issuer_in};

/// The revocations of the tree and of the dataDir. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevokedKeys {
    all: watch::Sender<Revoked>,
    /// The contents of the file `revoked` in the dataDir. A new or restored tree may lack these
    /// revocations.
    of_file: Arc<str>,
}

impl RevokedKeys {
    /// Begins with the entries in a file, if that exists.
    pub(crate) fn load(file: &Path) -> io::Result<RevokedKeys> {
        let read = |file| text_file::read_at_most(file, text_file::LIST_LENGTH_MAX);
        let text = match std::fs::File::open(file).and_then(read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => String::from_utf8(read?).map_err(io::Error::other)?,
        };
        let revoked = RevokedKeys { of_file: text.into(), ..RevokedKeys::default() };
        revoked.replace([].into_iter());
        Ok(revoked)
    }

    /// Replaces the entries of the tree, each a name with its data.
    pub(crate) fn replace<'a>(&self, entries: impl Iterator<Item = (&'a str, &'a [u8])>) {
        let mut revoked: Revoked = self.of_file.lines().map(str::trim).collect();
        entries.for_each(|(entry, data)| revoked.insert(entry, issuer_in(data)));
        self.all.send_replace(revoked);
    }

    pub(crate) fn contains(&self, key: &Revocable) -> bool {
        self.all.borrow().bars(key)
    }

    /// Waits until a key is revoked.
    pub(crate) async fn wait_for(&self, key: &Revocable) {
        // Cannot fail, since `self` has a sender.
        let _ = self.all.subscribe().wait_for(|revoked| revoked.bars(key)).await;
    }
}

impl Revocations for RevokedKeys {
    /// A key that has no ID could never be revoked, and so counts too.
    fn bars(&self, certificate: &CertificateDer<'_>) -> bool {
        revocable(certificate).is_none_or(|key| self.contains(&key))
    }
}
