//! The session that all calls share. It is opened in the background, so the console also starts
//! without a quorum, and calls fail at once while no server is connected.

use std::cell::RefCell;

use znodefs_client::{Client, Delivery, Error, Operations, SessionState};
use znodefs_wire::Zxid;

use super::problem::Problem;
use crate::cli::connector::{self, Connector};
use crate::cli::failure::Failure;

#[derive(Default)]
pub struct Session {
    client: RefCell<Option<Client>>,
}

impl Session {
    /// Opens the session, and replaces it when it expires. Returns a failure that waiting cannot
    /// mend.
    pub async fn keep(&self, connector: &Connector<'_>) -> Failure {
        loop {
            let client = match connector.reopen(|_: Delivery<'_>| {}).await {
                Ok(client) => client,
                Err(failure) => return failure,
            };
            let is_first = self.client.replace(Some(client.clone())).is_none();
            if is_first
                && let Err(error @ Error::MissingChroot { .. }) =
                    client.check_chroot(connector.servers).await
            {
                return Failure::failed(error.to_string());
            }
            let has_ended = |state: &SessionState| {
                use SessionState::*;
                matches!(state, Expired | AuthFailed | Closed)
            };
            let _ = client.state_changes().wait_for(has_ended).await;
        }
    }

    /// Returns the client if it is connected.
    pub fn client(&self) -> Result<Client, Problem> {
        let client = self.client.borrow().clone();
        client
            .filter(|client| client.state() == SessionState::Connected)
            .ok_or_else(Problem::outage)
    }

    /// Runs `work` with the client; `None` as soon as that is not connected.
    pub async fn while_connected<T>(&self, work: impl AsyncFnOnce(&Client) -> T) -> Option<T> {
        let client = self.client().ok()?;
        let mut states = client.state_changes();
        tokio::select! {
            result = work(&client) => Some(result),
            _ = states.wait_for(|state| *state != SessionState::Connected) => None,
        }
    }

    /// Asks the server for its last transaction, which every reply names.
    pub async fn last_zxid(&self) -> Option<Zxid> {
        self.while_connected(async |client| {
            let _ = client.stat("/", false).await;
            client.last_zxid()
        })
        .await
    }

    pub async fn close(&self) {
        if let Ok(client) = self.client() {
            connector::close(&client).await;
        }
    }
}
