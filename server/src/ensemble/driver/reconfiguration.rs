//! Applies changes of the ensemble's members to a running replica: its connections, its own ports,
//! and the file with the committed configuration.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tracing::{info, warn};
use znodefs::Zxid;
use znodefs::client::format_address;
use znodefs::wire::membership::{HostPort, Member};
use znodefs_core::request_processor::EnsembleView;
use znodefs_core::zab::{Ensemble, Notification, QuorumVerifier, RoleKind, ServerId};

use super::Driver;
use crate::ensemble::CoreResult;
use crate::ensemble::member_io::Peers;
use crate::ensemble::membership::{members_of, one_line, own_member, peers};
use crate::error::FatalError;
use crate::link::Plane;

/// Returns the ports of a member. The client port, which defaults to `client_port`, has no plane.
fn ports(member: &Member, client_port: u16) -> Vec<(Option<Plane>, u16)> {
    let of_peers = member.addresses.iter().flat_map(|(_, quorum, election)| {
        [(Some(Plane::Quorum), *quorum), (Some(Plane::Election), *election)]
    });
    let client_port = member.client_address.as_ref().map_or(client_port, |address| address.port);
    of_peers.chain([(None, client_port)]).collect()
}

impl Driver {
    fn own_id(&self) -> ServerId {
        self.shared.config.server_id
    }

    /// Applies a change of the configuration.
    pub(super) fn configure(&mut self, quorum: &QuorumVerifier) -> CoreResult {
        self.set_peers(quorum);
        if let Some(own) = own_member(&self.shared.config, quorum) {
            self.listen(&own);
        }
        let committed = quorum.committed();
        if !quorum.is_joint() {
            self.close_former_ports(committed);
        }
        if committed.version == self.configured {
            return Ok(());
        }
        let is_member = committed.contains(self.own_id());
        let was_member = std::mem::replace(&mut self.is_member, is_member);
        let before = std::mem::replace(&mut self.configured, committed.version);
        self.disk
            .save_configuration(committed)
            .map_err(|error| FatalError::SaveConfiguration(error.into()))?;
        info!(
            members = %one_line(committed), version = %committed.version, "configuration committed"
        );
        match (was_member, is_member) {
            (true, false) if before == Zxid::ZERO => info!(
                "this replica is not a member yet and follows without a vote: add it with `znode \
                 reconfig --add`"
            ),
            (true, false) => warn!(
                "this replica was removed from the ensemble and follows without a vote: stop it, or \
                 add it again with `znode reconfig --add`"
            ),
            (false, true) => info!("this replica was added to the ensemble"),
            _ => {}
        }
        Ok(())
    }

    /// Passes the addresses of the other replicas to the network.
    fn set_peers(&mut self, quorum: &QuorumVerifier) {
        let config = &self.shared.config;
        let members = [quorum.last_seen(), quorum.committed()].map(members_of).concat();
        let peers = Peers {
            quorum: peers(config, members.iter().chain(&self.leader_line), |address| address.1),
            election: peers(config, &members, |address| address.2),
        };
        self.waiting.set_peers(peers.clone());
        self.io.set_peers(peers);
    }

    /// Records the address of a leader that an uncommitted reconfiguration has added or moved. That
    /// leader may need this replica for its quorum.
    pub(super) fn learn_leader_address(&mut self, from: ServerId, notification: &Notification) {
        let Some(proposed) = &notification.proposed else { return };
        let line = members_of(proposed).into_iter().find(|member| member.server_id == from);
        if line != self.leader_line {
            self.leader_line = line;
            self.set_peers(&self.zab.quorum().clone());
        }
    }

    /// Closes ports that this replica's line no longer contains; keeps established connections.
    fn close_former_ports(&mut self, committed: &Ensemble) {
        let own = self.own_id();
        let is_own = |member: &Member| member.server_id == own;
        let Some(now) = members_of(committed).into_iter().find(is_own) else { return };
        let Some(before) = self.own_line.replace(now.clone()) else { return };
        let client_port = self.shared.config.client_address.port();
        for (plane, port) in ports(&before, client_port) {
            if ports(&now, client_port).iter().any(|(_, current)| *current == port) {
                continue;
            }
            let ended = match plane {
                Some(plane) => self.io.end_listening(plane, port),
                None => self.io.end_listening_for_clients(&self.shared, port),
            };
            self.listening.retain(|name| !name.ends_with(&format!(":{port}")));
            if ended {
                info!(%port, "closed port: no longer in this replica's server line");
            }
        }
    }

    /// Saves the server lines unless there is a newer configuration.
    pub(super) fn save_initial_configuration(&mut self) -> CoreResult {
        let committed = self.zab.quorum().committed().clone();
        if committed.version > Zxid::ZERO || !self.shared.config.is_member() {
            return Ok(());
        }
        let saved = self.disk.save_initial_configuration(&committed);
        saved.map_err(|error| FatalError::SaveConfiguration(error.into()))
    }

    /// Listens on new addresses of this replica's line.
    fn listen(&mut self, own: &Member) {
        let (io, shared) = (Arc::clone(&self.io), Arc::clone(&self.shared));
        for (host, quorum, election) in &own.addresses {
            let host = shared.config.quorum_host(host);
            for (plane, port) in [(Plane::Quorum, *quorum), (Plane::Election, *election)] {
                self.listen_on(host, port, |addresses| {
                    addresses.iter().try_for_each(|address| io.listen(plane, *address))
                });
            }
        }
        if let Some(HostPort { host, port }) = &own.client_address {
            if !self.listening.contains(&format_address(host, *port)) {
                // Replaces other addresses with the same port.
                self.listening.retain(|name| !name.ends_with(&format!(":{port}")));
            }
            self.listen_on(host, *port, |addresses| io.listen_for_clients(&shared, addresses[0]));
        }
    }

    fn listen_on(
        &mut self,
        host: &str,
        port: u16,
        listen: impl FnOnce(&[SocketAddr]) -> io::Result<()>,
    ) {
        let name = format_address(host, port);
        if self.listening.contains(&name) {
            return;
        }
        let is_open = self.listening.iter().any(|known| known.ends_with(&format!(":{port}")));
        match self.io.look_up(host, port).and_then(|addresses| listen(&addresses)) {
            Ok(()) => info!(address = name, "listening"),
            // Another name for the same address.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_open => {}
            Err(error) => {
                warn!(address = %name, %error, "cannot listen on this replica's new address");
                return;
            }
        }
        self.listening.insert(name);
    }

    /// Updates the leader's request processor, which validates reconfigurations.
    pub(super) fn update_ensemble_view(&mut self) {
        if self.zab.role() != RoleKind::Leading || !self.shared.config.is_member() {
            return;
        }
        let quorum = self.zab.quorum();
        let (version, changes) = (quorum.committed().version, quorum.is_joint());
        let synced = self.zab.synced().to_vec();
        let same = self.ensemble_view.version == version
            && self.ensemble_view.changes == changes
            && self.ensemble_view.synced == synced;
        if same && !self.ensemble_view.members.is_empty() {
            return;
        }
        self.ensemble_view = EnsembleView {
            members: members_of(quorum.committed()),
            version,
            changes,
            synced,
            standalone_enabled: self.shared.config.standalone_enabled,
        };
        self.replica.set_ensemble(self.ensemble_view.clone());
    }

    /// Turns the leader's server lines into a transaction, if reconfiguration is enabled, so that
    /// they take precedence over those of replicas that join later.
    pub(super) fn propose_initial_configuration(&mut self) {
        let committed = self.zab.quorum().committed();
        let config = &self.shared.config;
        if config.is_member() && config.reconfig_enabled && committed.version == Zxid::ZERO {
            let lines = committed.description().to_string();
            self.replica.propose_configuration(&lines, &mut self.effects);
        }
    }
}
