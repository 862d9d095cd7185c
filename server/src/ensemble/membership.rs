//! Manages this replica's view of the members: recovers the configuration from disk, saves changes,
//! and derives the addresses for dialling and listening. `znodefs_core::zab` decides about
//! reconfigurations.
//!
//! At startup, the newest of these configurations applies: the last committed one in the file
//! `configuration`, `/zookeeper/config` in the snapshot, and the log. The last one in the log may
//! be uncommitted; then quorums of both configurations decide. The server lines are version 0: they
//! apply only if there is no other version, and for this replica's own ports while it is not a
//! member. They are saved too, so that a replica that is later started standalone knows that it
//! belonged to an ensemble.

use std::collections::HashMap;

use tracing::{info, warn};
use znodefs_client::format_address;
use znodefs_core::tree::{CONFIG_PATH, DataTree};
use znodefs_core::txn;
use znodefs_core::zab::{Ensemble, LogEntry, QuorumVerifier, ServerId};
use znodefs_wire::Zxid;
use znodefs_wire::membership::{Member, is_any_address, parse_members, parse_version};

use crate::config::ServerConfig;
use crate::error::StartError;
use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::files::CONFIGURATION_NAME;
use crate::persistence::{Disks, EnsembleId, EpochError, Storage, StorageError, files};

/// Decodes the configuration in a log entry, if any.
pub(super) fn read_configuration(entry: &LogEntry) -> Option<Ensemble> {
    let (version, lines) = txn::reconfiguration(&entry.payload)?;
    Some(parse_ensemble(version, &lines))
}

fn parse_ensemble(version: Zxid, lines: &str) -> Ensemble {
    let members = parse_members(lines).unwrap_or_else(|error| {
        // Unexpected, since the request processor validated it.
        warn!(%version, %error, "invalid configuration");
        Vec::new()
    });
    Ensemble::of_members(version, &members)
}

/// Returns the members of a configuration with their addresses.
pub(super) fn members_of(ensemble: &Ensemble) -> Vec<Member> {
    // Valid since its creation.
    parse_members(ensemble.description()).unwrap_or_default()
}

/// Returns the configuration in the server lines; for a replica without an ensemble, one with
/// itself as the only voter. Omits client addresses that the lines do not contain, because every
/// replica knows only its own.
pub(super) fn of_server_lines(config: &ServerConfig) -> Ensemble {
    if !config.is_member() {
        return Ensemble::new(Zxid::ZERO, [config.server_id], []);
    }
    let mut members = config.members.clone();
    members.sort_by_key(|member| member.server_id);
    Ensemble::of_members(Zxid::ZERO, &members)
}

/// The configurations recovered from disk.
pub(super) struct RecoveredMembership {
    /// The newest configuration that is known to be committed.
    pub committed: Ensemble,
    /// The last one in the log, if newer.
    pub proposed: Option<Ensemble>,
}

/// Recovers the configuration. `delivered` is the last transaction in `tree`.
pub(super) fn recover(
    config: &ServerConfig,
    disks: &Disks,
    storage: &Storage,
    tree: &DataTree,
    delivered: Zxid,
) -> Result<RecoveredMembership, StartError> {
    let lines = of_server_lines(config);
    if !config.is_member() {
        if let Some(identity) = storage.identity() {
            check_no_other_voters(config, disks, identity.ensemble_id)?;
        }
        return Ok(RecoveredMembership { committed: lines, proposed: None });
    }

    let mut found = vec![lines.clone()];
    if let Some(identity) = storage.identity() {
        // Version 0 contains former server lines; use the current ones.
        let saved = read(disks, identity.ensemble_id)?.filter(|saved| saved.version > Zxid::ZERO);
        let own = config.server_id;
        if saved.is_none() && lines.voters() == [own] {
            check_no_other_voters(config, disks, identity.ensemble_id)?;
        }
        found.extend(saved);
    }
    found.extend(read_from_tree(tree));

    // Only one reconfiguration is in flight at a time, so all but the last in the log are
    // committed.
    let mut logged = Vec::new();
    storage.replay_after(delivered, |_, payload| {
        logged.extend(
            txn::reconfiguration(payload).map(|(version, text)| parse_ensemble(version, &text)),
        );
        Ok(())
    })?;
    let last = logged.pop();
    found.append(&mut logged);

    // Only version 0 can occur twice; `max_by_key` returns the last.
    let committed = found.into_iter().max_by_key(|one| one.version).unwrap_or_default();
    let proposed = last.filter(|last| last.version > committed.version);

    if committed.version > Zxid::ZERO && committed.description() != lines.description() {
        info!(
            members = %one_line(&committed), version = %committed.version,
            "using the stored configuration instead of the server lines"
        );
    }
    if let Some(proposed) = &proposed {
        info!(
            members = %one_line(proposed), version = %proposed.version,
            "configuration in the log may be uncommitted"
        );
    }
    Ok(RecoveredMembership { committed, proposed })
}

/// Reads the configuration in `/zookeeper/config`, if set by a reconfiguration.
fn read_from_tree(tree: &DataTree) -> Option<Ensemble> {
    let data = tree.node(CONFIG_PATH)?.data().map(<[u8]>::to_vec)?;
    let text = String::from_utf8(data).ok()?;
    let version = parse_version(&text).filter(|version| *version > Zxid::ZERO)?;
    let members = parse_members(&text).ok().filter(|members| !members.is_empty())?;
    Some(Ensemble::of_members(version, &members))
}

pub(super) fn read(disks: &Disks, ensemble_id: EnsembleId) -> Result<Option<Ensemble>, StartError> {
    let kind = FileKind::Configuration;
    let found = files::read(&*disks.data, CONFIGURATION_NAME, kind, Some(ensemble_id))
        .map_err(|error| StartError::Storage(EpochError::File(error).into()))?;
    let Some((header, payload)) = found else { return Ok(None) };
    let lines = String::from_utf8(payload).unwrap_or_default();
    Ok(Some(parse_ensemble(header.zxid, &lines)))
}

/// Saves the committed configuration durably, unless already saved.
pub(super) fn save(
    disks: &Disks,
    ensemble_id: EnsembleId,
    ensemble: &Ensemble,
) -> Result<(), StorageError> {
    let (kind, zxid) = (FileKind::Configuration, ensemble.version);
    let header = FileHeader { kind, flags: 0, ensemble_id, generation: 0, zxid };
    let text = ensemble.description().as_bytes();
    let saved = files::read(&*disks.data, CONFIGURATION_NAME, kind, Some(ensemble_id));
    if matches!(saved, Ok(Some((found, payload))) if found == header && payload == text) {
        return Ok(());
    }
    Ok(files::replace(&*disks.data, CONFIGURATION_NAME, &header, text)?)
}

/// Rejects a standalone start with the data of an ensemble that had other voters, which could lead
/// to two diverging histories.
pub(crate) fn check_no_other_voters(
    config: &ServerConfig,
    disks: &Disks,
    ensemble_id: EnsembleId,
) -> Result<(), StartError> {
    let Some(saved) = read(disks, ensemble_id)? else { return Ok(()) };
    let own = config.server_id;
    if saved.voters().iter().all(|voter| *voter == own) {
        return Ok(());
    }
    let voters: Vec<String> =
        saved.voters().iter().map(|voter| format!("server.{voter}")).collect();
    let path = disks.data.path().to_owned();
    Err(StartError::OtherVoters { path, voters: voters.join(" ") })
}

pub(super) fn one_line(ensemble: &Ensemble) -> String {
    ensemble.description().trim_end().replace('\n', ", ")
}

/// Selects the quorum or election port of an address.
pub(super) type PortOf = fn(&(String, u16, u16)) -> u16;

/// Returns the addresses of the other members, in the order of their lines. A member's own line may
/// contain `0.0.0.0`; the line in this replica's file applies then.
pub(super) fn peers<'a>(
    config: &'a ServerConfig,
    members: impl IntoIterator<Item = &'a Member>,
    port_of: PortOf,
) -> HashMap<ServerId, Vec<String>> {
    let mut peers: HashMap<ServerId, Vec<String>> = HashMap::new();
    for mut member in members.into_iter().filter(|member| member.server_id != config.server_id) {
        if member.has_wildcard()
            && let Some(line) = config.members.iter().find(|m| m.server_id == member.server_id)
        {
            member = line;
        }
        let known = peers.entry(member.server_id).or_default();
        for address in &member.addresses {
            let address = format_address(&address.0, port_of(address));
            if !known.contains(&address) {
                known.push(address);
            }
        }
    }
    peers
}

/// Returns this replica's own line, from the newest configuration that contains it or from the
/// configuration file.
pub(super) fn own_member(config: &ServerConfig, quorum: &QuorumVerifier) -> Option<Member> {
    let is_own = |member: &Member| member.server_id == config.server_id;
    let mut known = members_of(quorum.last_seen());
    known.extend(members_of(quorum.committed()));
    known.extend(config.members.iter().cloned());
    // A stored wildcard must not open more than the file does.
    config.members.iter().for_each(|line| fill_in_hosts(&mut known, line));
    known.into_iter().find(is_own)
}

/// Replaces wildcards in the line of a member by the hosts in another line of it. The ports must be
/// equal, because a member listens on those of the stored line.
pub(super) fn fill_in_hosts(members: &mut [Member], known: &Member) {
    let same = members.iter_mut().filter(|member| member.server_id == known.server_id);
    for (host, quorum, election) in same.flat_map(|member| &mut member.addresses) {
        let found = known.addresses.iter().find(|other| (other.1, other.2) == (*quorum, *election));
        if let Some((name, ..)) =
            found.filter(|other| is_any_address(host) && !is_any_address(&other.0))
        {
            host.clone_from(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::membership::parse_line;

    use super::*;

    #[test]
    fn only_a_wildcard_of_the_same_member_and_ports_is_replaced() {
        for (stored, known, host) in [
            ("server.1=0.0.0.0:1:2", "server.1=a:1:2", "a"),
            ("server.1=[::]:1:2", "server.1=b:3:4|a:1:2", "a"),
            ("server.1=b:1:2", "server.1=a:1:2", "b"),
            ("server.1=0.0.0.0:1:2", "server.2=a:1:2", "0.0.0.0"),
            ("server.1=0.0.0.0:1:2", "server.1=a:1:3", "0.0.0.0"),
            ("server.1=0.0.0.0:1:2", "server.1=[::]:1:2", "0.0.0.0"),
        ] {
            let mut members = [parse_line(stored).unwrap()];
            fill_in_hosts(&mut members, &parse_line(known).unwrap());
            assert_eq!(members[0].addresses[0].0, host, "{stored} {known}");
        }
    }
}
