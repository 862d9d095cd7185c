//! Attacks by one client on running replicas. Each test checks that the session of another client
//! survives and that the limits for the attacker work.

mod bystander;
mod identities;
mod idle;
mod killed;
mod replies;
mod requests;
mod target;
mod watches;
