//! Sends an event that very many connections get. The core only appends it to their outboxes, which
//! keeps the order of events and replies. Waking their tasks would take the core ten times as long,
//! and other clients' requests would wait behind all these tasks.

use std::sync::Arc;

use super::SharedState;
use super::connection::Connection;
use crate::base::mailbox::Mailbox;

/// The number of connections to wake from which [`run`] sends the events of further ones.
pub(crate) const WAKEUPS_MAX: usize = 128;

/// The number of connections after which other tasks get a turn.
const SLICE: usize = 16;

/// The connections with unsent events.
#[derive(Default)]
pub(crate) struct FanOut(Mailbox<Vec<Arc<Connection>>>);

impl FanOut {
    pub(crate) fn add(&self, connections: Vec<Arc<Connection>>) {
        if !connections.is_empty() {
            self.0.push(connections);
        }
    }
}

impl std::fmt::Debug for FanOut {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("FanOut")
    }
}

/// Sends the outboxes of the connections in the database's queue, until it is dropped.
pub(crate) async fn run(shared: Arc<SharedState>) {
    let queue = &shared.database.fan_out.0;
    let mut batches = Vec::new();
    loop {
        queue.woken().await;
        queue.take(&mut batches);
        for (index, connection) in batches.drain(..).flatten().enumerate() {
            connection.outbox().is_in_fan_out = false;
            shared.send_output(&connection);
            if (index + 1) % SLICE == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}
