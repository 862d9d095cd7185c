//! Applies changes of the ensemble's members to a running replica: its connections, its own ports,
//! and the file with the committed configuration.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tracing::{info, warn};
use znodefs_client::format_address;
use znodefs_core::request_processor::EnsembleView;
use znodefs_core::zab::{Ensemble, Notification, QuorumVerifier, RoleKind, ServerId};
use znodefs_wire::Zxid;
use znodefs_wire::membership::{HostPort, Member, member_lines};

use super::Driver;
use crate::config::client_tls::PortSecurity;
use crate::ensemble::CoreResult;
use crate::ensemble::member_io::Peers;
use crate::ensemble::membership::{fill_in_hosts, members_of, one_line, own_member, peers};
use crate::error::FatalError;
use crate::link::Plane;
use crate::shared::core_event::Lookup;

/// Returns the ports of a member. The client port, which defaults to `client_port`, has no plane.
fn ports(member: &Member, client_port: u16) -> Vec<(Option<Plane>, u16)> {
    let of_peers = member.addresses.iter().flat_map(|(_, quorum, election)| {
        [(Some(Plane::Quorum), *quorum), (Some(Plane::Election), *election)]
    });
    let client_port = member.client_address.as_ref().map_or(client_port, |address| address.port);
    of_peers.chain([(None, client_port)]).collect()
}

/// Returns whether more machines can reach an address than `limit`.
fn is_wider(address: IpAddr, limit: IpAddr) -> bool {
    let reach = |ip: IpAddr| (ip.is_unspecified(), !ip.to_canonical().is_loopback());
    reach(address) > reach(limit)
}

impl Driver {
    fn own_id(&self) -> ServerId {
        self.shared.config.server_id
    }

    /// Applies a change of the configuration.
    pub(super) fn configure(&mut self, quorum: &QuorumVerifier) -> CoreResult {
        self.set_peers(quorum);
        if let Some(own) = own_member(&self.shared.config, quorum) {
            self.note_requested_address(&own, quorum.committed());
            self.listen(&own, None);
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
        self.shared.note_members(members.iter().chain(&self.leader_line));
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
            let remains = ports(&now, client_port).iter().any(|(_, current)| *current == port);
            if remains || self.is_secure_port(port) {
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

    /// Listens on an address whose host name was resolved, if this replica's line still has it.
    pub(super) fn on_lookup(&mut self, lookup: &Lookup) {
        if let Some(own) = own_member(&self.shared.config, self.zab.quorum()) {
            self.listen(&own, Some(lookup));
        }
    }

    /// Listens on new addresses of this replica's line. Without a `lookup`, starts one for each new
    /// host name.
    fn listen(&mut self, own: &Member, lookup: Option<&Lookup>) {
        let (io, shared) = (Arc::clone(&self.io), Arc::clone(&self.shared));
        for (host, quorum, election) in &own.addresses {
            let host = shared.config.quorum_host(host);
            for (plane, port) in [(Plane::Quorum, *quorum), (Plane::Election, *election)] {
                self.listen_on(host, port, lookup, |addresses| {
                    addresses.iter().try_for_each(|address| io.listen(plane, *address))?;
                    Ok(addresses[0])
                });
            }
        }
        self.listen_for_clients(own, lookup);
    }

    /// Records a change of the client address that is newer than the configuration file.
    fn note_requested_address(&mut self, own: &Member, committed: &Ensemble) {
        let before = members_of(committed).into_iter().find(|it| it.server_id == own.server_id);
        let has_changed = before.is_some_and(|it| it.client_address != own.client_address);
        if has_changed && committed.version > Zxid::ZERO && self.shared.status.borrow().serving {
            self.requested_address.clone_from(&own.client_address);
        }
    }

    /// Opens the client address of this replica's line. A line that may be older than the
    /// configuration file opens no more than the file does.
    fn listen_for_clients(&mut self, own: &Member, lookup: Option<&Lookup>) {
        let io = Arc::clone(&self.io);
        let shared = Arc::clone(&self.shared);
        let in_file = shared.config.client_address;
        let HostPort { host, port } = match &own.client_address {
            Some(address) => address.clone(),
            None if self.is_listening_on(in_file.port()) => return,
            None => HostPort { host: in_file.ip().to_string(), port: in_file.port() },
        };
        let name = format_address(&host, port);
        if self.listening.contains(&name) || self.is_secure_port(port) {
            return;
        }
        if shared.config.client_port_security() == PortSecurity::Tls {
            warn!(
                address = name,
                "ignored the client address of this replica's stored server line: its \
                 configuration file has only secureClientPort (remove the address with `znode \
                 reconfig --add`)"
            );
            return;
        }
        // Replaces other addresses with the same port.
        self.listening.retain(|name| !name.ends_with(&format!(":{port}")));
        let is_requested = self.requested_address == own.client_address;
        self.listen_on(&host, port, lookup, |addresses| {
            let stored = addresses[0];
            let mut address = stored;
            if !is_requested && is_wider(stored.ip(), in_file.ip()) {
                address = in_file;
                address.set_port(port);
            }
            if stored.ip() != in_file.ip() && !in_file.ip().is_unspecified() {
                warn!(
                    %stored, %in_file, used = %address,
                    "this replica's stored server line and its configuration file have different \
                     client addresses (change the line with `znode reconfig --add`, or the file)"
                );
            }
            io.listen_for_clients(&shared, address).map(|()| address)
        });
    }

    /// Only the configuration file opens and closes `secureClientPort`.
    fn is_secure_port(&self, port: u16) -> bool {
        let (_, secure) = self.shared.config.client_ports();
        secure == i32::from(port)
    }

    fn is_listening_on(&self, port: u16) -> bool {
        self.listening.iter().any(|known| known.ends_with(&format!(":{port}")))
    }

    /// `listen` returns the address that it has opened.
    fn listen_on(
        &mut self,
        host: &str,
        port: u16,
        lookup: Option<&Lookup>,
        listen: impl FnOnce(&[SocketAddr]) -> io::Result<SocketAddr>,
    ) {
        let name = format_address(host, port);
        if self.listening.contains(&name) {
            return;
        }
        let listened = match (host.parse::<IpAddr>(), lookup) {
            (Ok(address), None) => listen(&[SocketAddr::new(address, port)]),
            (Err(_), None) => return self.io.look_up(&self.shared, host, port),
            (_, Some(lookup)) if lookup.host != host || lookup.port != port => return,
            (_, Some(Lookup { found: Ok(addresses), .. })) => listen(addresses),
            (_, Some(Lookup { found: Err(reason), .. })) => Err(io::Error::other(reason.clone())),
        };
        let is_open = self.is_listening_on(port);
        match listened {
            Ok(address) => info!(%address, "listening"),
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
            members: self.members_with_hosts(),
            version,
            changes,
            synced,
            standalone_enabled: self.shared.config.standalone_enabled,
        };
        self.replica.set_ensemble(self.ensemble_view.clone());
    }

    /// Adds the server lines to a notification while they are the configuration, so that a leader
    /// learns the host by which others know it. No replica adopts a configuration of version 0.
    pub(super) fn add_server_lines(&self, notification: &mut Notification) {
        if self.shared.config.reconfig_enabled && notification.configuration.version == Zxid::ZERO {
            let lines = member_lines(&self.shared.config.members);
            notification.configuration = Ensemble::default().described(lines);
        }
    }

    /// Records this replica's line in the configuration of another one.
    pub(super) fn learn_own_host(&mut self, notification: &Notification) {
        let mut lines = members_of(&notification.configuration).into_iter();
        let own = lines.find(|line| line.server_id == self.own_id() && !line.has_wildcard());
        self.own_line_elsewhere = own.or(self.own_line_elsewhere.take());
    }

    /// Returns the committed members, with known hosts in the place of wildcards.
    fn members_with_hosts(&self) -> Vec<Member> {
        let mut members = members_of(self.zab.quorum().committed());
        for known in self.shared.config.members.iter().chain(&self.own_line_elsewhere) {
            fill_in_hosts(&mut members, known);
        }
        members
    }

    /// Turns the leader's server lines into a transaction, if reconfiguration is enabled, so that
    /// they take precedence over those of replicas that join later. Also replaces wildcards that an
    /// earlier leader has stored.
    pub(super) fn propose_initial_configuration(&mut self) {
        let config = &self.shared.config;
        if !config.is_member() || !config.reconfig_enabled {
            return;
        }
        let (committed, members) = (self.zab.quorum().committed(), self.members_with_hosts());
        if committed.version == Zxid::ZERO || members != members_of(committed) {
            self.replica.propose_configuration(&member_lines(&members), &mut self.effects);
        }
    }
}
