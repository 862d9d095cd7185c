//! An administrator who revokes the keys of clients. A client gets its next key either in time to
//! resume its session, or after that has expired. The checks of sessions show that none ends early.

use znodefs::CreateMode;
use znodefs::wire::role::REVOKED_PATH;

use crate::replica::client::request::ClientRequest;
use crate::replica::plan::Plan;
use crate::replica::world::World;

/// The keys of a client.
#[derive(Default)]
pub struct Keys {
    /// The number of the newest key.
    newest: u32,
    /// Until this time, the client still uses the key before it.
    installed_us: u64,
}

impl Plan {
    pub fn revokes_keys(&self) -> bool {
        self.seed % 7 == 5 && self.mutation.is_none() && self.margins.is_none()
    }
}

impl World {
    /// Returns the ID of the key with which a client connects now.
    pub fn key_of(&self, client: usize) -> String {
        let Keys { newest, installed_us } = self.clients[client].keys;
        format!("key-{client}-{}", newest - u32::from(self.agenda.now() < installed_us))
    }

    /// Lets one client revoke the key of another, or its own.
    pub fn revoke_key(&mut self) {
        let [administrator, client] = [(); 2].map(|()| self.fault_random.below(self.clients.len()));
        let now = self.agenda.now();
        let state = &self.clients[administrator];
        if !state.is_established()
            || state.silent_until > now
            || self.is_alone(administrator)
            || self.clients[client].keys.installed_us > now
        {
            return;
        }
        let key = self.key_of(client);
        for path in [REVOKED_PATH.into(), format!("{REVOKED_PATH}/{key}")] {
            let (data, mode) = (key.clone(), CreateMode::Persistent);
            self.ask(administrator, ClientRequest::Create { path, data, mode });
        }
        let installed_us = now + self.disturbed_time();
        let keys = &mut self.clients[client].keys;
        *keys = Keys { newest: keys.newest + 1, installed_us };
        self.log.fault(now, || format!("{key} is revoked, and replaced at {installed_us} us"));
    }
}
