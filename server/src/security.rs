//! Proofs of identity: TLS for clients and between replicas, SASL for clients, and the reloading of
//! their files. `net` and `link` own the connections, and `znodefs_core` checks ACLs.

mod reload;
pub(crate) mod revoked;
pub(crate) mod sasl;
pub(crate) mod tls;
