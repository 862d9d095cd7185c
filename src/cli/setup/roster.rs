//! The hosts of an ensemble, and the rules for adding and revoking them. No I/O.
//!
//! While its key is replaced, a host has several entries that are not revoked, and the one with the
//! highest generation is its current key. Nothing else records that, since an earlier release drops the
//! fields that it does not know, and every `revoke` publishes all of `generations`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};
use znodefs_client::tls::BACKDATING;
use znodefs_wire::membership::{Member, MemberRole, ServerId};
use znodefs_wire::role::Role;
use znodefs_wire::role::revocation::{Revoked, subject_entry};

use super::authority::{Authority, Identity};
use super::bundle::{Bundle, Members};
use super::host_name::HostName;
use crate::cli::failure::Failure;

const FORMAT: u32 = 1;

/// The generations that a revocation skips. They cover the new keys that another copy of the directory
/// has issued, whatever the clocks show.
const GENERATIONS_SKIPPED: u64 = 100;

/// The ports of every replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, clap::Args)]
pub struct Ports {
    /// Port for clients
    #[arg(long = "client-port", value_name = "PORT", default_value_t = 2281)]
    pub client: u16,
    /// Port for transactions between replicas
    #[arg(long = "quorum-port", value_name = "PORT", default_value_t = 2888)]
    pub quorum: u16,
    /// Port for elections
    #[arg(long = "election-port", value_name = "PORT", default_value_t = 3888)]
    pub election: u16,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Host {
    pub identity: Identity,
    /// The `myid` of a replica.
    pub server_id: Option<u8>,
    /// In seconds since 1970.
    pub revoked_at: Option<i64>,
    /// See [`Authority::for_mounts`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    for_mounts: Option<Identity>,
}

impl Host {
    /// Returns whether a member is this host. Its ID alone does not tell, since two copies of the
    /// directory may have given one ID to different hosts.
    pub fn is(&self, member: &Member) -> bool {
        let Identity { name, aliases, .. } = &self.identity;
        self.server_id == Some(member.server_id.byte())
            && [name].into_iter().chain(aliases).any(|name| has_name(member, name))
    }
}

pub fn has_name(member: &Member, name: &HostName) -> bool {
    member.addresses.iter().any(|(host, ..)| host.eq_ignore_ascii_case(name.as_str()))
}

/// Returns the first host of a member's line.
pub fn name_of(member: &Member) -> &str {
    member.addresses.first().map_or("", |(host, ..)| host)
}

#[derive(Serialize, Deserialize)]
pub struct Roster {
    format: u32,
    pub ports: Ports,
    /// As the ensemble last reported them.
    pub members: Members,
    /// Oldest first, and services after all others.
    #[serde(serialize_with = "without_services")]
    pub hosts: Vec<Host>,
    /// Increases with each change of `members`, to at least the current time in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members_version: Option<i64>,
    /// By subject, the generation below which certificates are revoked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    generations: BTreeMap<String, u64>,
    /// See [`Bundle::tree_bytes_max`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree_bytes_max: Option<u64>,
    /// See [`Bundle::is_rebuilt`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_rebuilt: bool,
}

fn without_services<S: Serializer>(hosts: &[Host], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(hosts.iter().filter(|host| host.identity.role != Role::Service))
}

impl Roster {
    /// Returns the roster of a new ensemble, in which all replicas vote.
    pub fn new(ports: Ports, identities: Vec<Identity>) -> Result<Roster, Failure> {
        let distinct =
            std::collections::HashSet::from([0, ports.client, ports.quorum, ports.election]);
        if distinct.len() < 4 {
            return Err(Failure::usage("the three ports must differ, and must not be 0"));
        }
        let mut roster = Roster {
            format: FORMAT,
            ports,
            members: Members::default(),
            hosts: Vec::new(),
            members_version: None,
            generations: BTreeMap::new(),
            tree_bytes_max: None,
            is_rebuilt: false,
        };
        identities.into_iter().try_for_each(|identity| roster.add(identity))?;
        roster.members.0 = roster.hosts.iter().filter_map(|host| roster.as_voter(host)).collect();
        Ok(roster)
    }

    pub fn parse(json: &str) -> Result<Roster, String> {
        let value: serde_json::Value = json.parse().map_err(|error| format!("{error}"))?;
        if value["format"] != FORMAT {
            return Err(format!("unsupported format {} (upgrade znodefs)", value["format"]));
        }
        serde_json::from_value(value).map_err(|error| error.to_string())
    }

    /// Returns the services. They are stored apart, so that a release without them can use the rest.
    pub fn services(&self) -> Vec<&Host> {
        self.hosts.iter().filter(|host| host.identity.role == Role::Service).collect()
    }

    /// Adds the stored [`services`](Self::services).
    pub fn parse_services(&mut self, json: &str) -> Result<(), String> {
        let services: Vec<Host> = serde_json::from_str(json).map_err(|error| error.to_string())?;
        self.hosts.extend(services);
        Ok(())
    }

    /// Returns the hosts that are not revoked, each with its current key.
    pub fn admitted(&self) -> impl Iterator<Item = &Host> {
        let valid = || self.hosts.iter().filter(|host| host.revoked_at.is_none());
        let mut newest = BTreeMap::new();
        for Host { identity, .. } in valid() {
            let known = newest.entry(identity.name.as_str()).or_insert(0);
            *known = identity.generation.max(*known);
        }
        valid().filter(move |host| newest[host.identity.name.as_str()] == host.identity.generation)
    }

    /// Returns the keys of a host that are not revoked.
    pub fn keys_of(&self, name: &HostName) -> Vec<&Host> {
        let named = self.hosts.iter().filter(|host| host.identity.name == *name);
        named.filter(|host| host.revoked_at.is_none()).collect()
    }

    pub fn find_admitted(&self, name: &HostName) -> Option<&Host> {
        self.keys_of(name).into_iter().max_by_key(|host| host.identity.generation)
    }

    /// Returns whether the host of this key has a newer one that is not revoked.
    pub fn has_newer_key(&self, host: &Host) -> bool {
        let current = self.find_admitted(&host.identity.name);
        current.is_some_and(|current| current.identity.generation > host.identity.generation)
    }

    /// Returns the host of this name with its current key, or else with the latest revoked one.
    pub fn named(&mut self, name: &HostName) -> Result<&mut Host, Failure> {
        let hosts = self.hosts.iter_mut().filter(|host| host.identity.name == *name);
        hosts.max_by_key(|host| (host.revoked_at.is_none(), host.identity.generation)).ok_or_else(
            || {
                Failure::failed(format!(
                    "unknown host '{name}' ('znode ensemble hosts' lists them)"
                ))
            },
        )
    }

    /// Returns the first administrator that is not revoked. `znode ensemble` connects with its
    /// certificate.
    pub fn administrator(&self) -> Result<&Host, Failure> {
        self.admitted().find(|host| host.identity.role == Role::Admin).ok_or_else(|| {
            Failure::failed(
                "the last administrator must stay (add another one with 'znode ensemble add \
                 --admin')",
            )
        })
    }

    /// Returns the generation of a host's next key.
    pub fn generation(&self, name: &HostName) -> u64 {
        let first = self.hosts.first().map_or(0, |host| host.identity.generation);
        self.generations.get(&name.subject()).map_or(first, |next| first.max(*next))
    }

    /// Revokes all keys of a host name. The new generation is at least the current time, which also
    /// covers keys that neither this roster nor the ensemble remembers after both were restored
    /// from backups.
    pub fn revoke(&mut self, name: &HostName, now: i64) {
        let mut generation = self.generation(name);
        for host in self.hosts.iter_mut().filter(|host| host.identity.name == *name) {
            host.revoked_at.get_or_insert(now);
            generation = generation.max(host.identity.generation);
        }
        let next = generation.saturating_add(GENERATIONS_SKIPPED);
        self.generations.insert(name.subject(), next.max(now.unsigned_abs().saturating_mul(1000)));
    }

    /// Returns the generation of a key that replaces those of a host. It follows the clock, to be above
    /// the keys that a restored directory has forgotten. It lags by as much as clocks may differ, to be
    /// below a revocation by a directory that does not know the key.
    pub fn generation_of_new_key(&self, name: &HostName, now: i64) -> u64 {
        let known = self.hosts.iter().filter(|host| host.identity.name == *name);
        let known =
            known.map(|host| host.identity.generation).fold(self.generation(name), u64::max);
        known.saturating_add(1).max((now - BACKDATING).max(0).unsigned_abs().saturating_mul(1000))
    }

    /// Adds a key with the [next generation](Self::generation_of_new_key) beside those of a host.
    pub fn add_key(&mut self, identity: Identity) {
        self.hosts.push(Host { identity, server_id: None, revoked_at: None, for_mounts: None });
    }

    /// Revokes the keys of a host below a generation.
    pub fn revoke_below(&mut self, name: &HostName, generation: u64, now: i64) {
        self.learn(&Revoked::from_iter([&*subject_entry(&name.subject(), generation)]), now);
    }

    /// Adopts the revocations of the ensemble, which another copy of the directory may have made.
    pub fn learn(&mut self, revoked: &Revoked, now: i64) {
        for (subject, generation) in revoked.generations() {
            let known = self.generations.entry(subject.into()).or_default();
            *known = generation.max(*known);
        }
        for host in self.hosts.iter_mut().filter(|host| revoked.bars(&host.identity.revocable())) {
            host.revoked_at.get_or_insert(now);
        }
    }

    /// Returns the entries that bar the revoked hosts, each with the host's name.
    pub fn revocations(&self) -> impl Iterator<Item = (String, &str)> {
        let revoked = self.hosts.iter().filter(|host| host.revoked_at.is_some());
        let keys = revoked.map(|host| (host.identity.key_id.clone(), host.identity.name.as_str()));
        keys.chain(self.generations.iter().map(|(subject, generation)| {
            (subject_entry(subject, *generation), subject.trim_start_matches("CN="))
        }))
    }

    pub fn set_members(&mut self, members: Members, now: i64) {
        let servers = |members: &Members| members.servers(self.ports.client);
        if servers(&members) != servers(&self.members) {
            self.members_version = Some(now.max(self.members_version.unwrap_or(0) + 1));
        }
        self.members = members;
    }

    /// Returns the members that match no host. Another copy of the directory has added them.
    pub fn unlisted(&self) -> impl Iterator<Item = &Member> {
        self.members.0.iter().filter(|member| !self.hosts.iter().any(|host| host.is(member)))
    }

    /// Gives a replica the ID of the [unlisted](Self::unlisted) member of its name, if there is one.
    /// Returns whether there is.
    pub fn adopt(&mut self, name: &HostName) -> Result<bool, Failure> {
        let member = self.unlisted().find(|member| has_name(member, name));
        let Some(id) = member.map(|member| member.server_id.byte()) else { return Ok(false) };
        self.named(name)?.server_id = Some(id);
        Ok(true)
    }

    /// Returns the ID of the member that has to leave when a replica is replaced, if it still is
    /// one. Fails if its ID belongs to another member, which the administrator may take for it.
    pub fn leaving(&self, name: &HostName) -> Result<Option<u8>, String> {
        let listed = self.hosts.iter().rfind(|host| host.identity.name == *name);
        let is_meant =
            |member: &&Member| has_name(member, name) || listed.is_some_and(|host| host.is(member));
        if let Some(member) = self.members.0.iter().find(is_meant) {
            return Ok(Some(member.server_id.byte()));
        }
        let Some(other) = listed.and_then(|host| self.members.find(host.server_id)) else {
            return Ok(None);
        };
        Err(format!(
            "{name} is not a member: server.{} is {}, which another copy of the directory may \
             have added; nothing was changed (name a member in --replace, or leave it out)",
            other.server_id,
            name_of(other)
        ))
    }

    /// Makes these replicas the voters, and revokes all others.
    pub fn replace_replicas(&mut self, names: &[HostName], now: i64) -> Result<(), Failure> {
        let mut members = Vec::new();
        let mut others = Vec::new();
        for host in self.admitted() {
            let Identity { name, role, .. } = &host.identity;
            let has_id = |other: &Member| Some(other.server_id.byte()) == host.server_id;
            match (names.contains(name), self.as_voter(host)) {
                (true, Some(_)) if members.iter().any(has_id) => {
                    return Err(Failure::failed(format!(
                        "{name} has the ID of another of these replicas: choose another name"
                    )));
                }
                (true, Some(member)) => members.push(member),
                (true, None) => {
                    let role = role.name();
                    return Err(Failure::failed(format!(
                        "{name} is a {role}: choose another name"
                    )));
                }
                (false, Some(_)) => others.push(name.clone()),
                (false, None) => {}
            }
        }
        if members.len() != names.len() {
            return Err(Failure::usage("a name is used twice"));
        }
        let unlisted = self.unlisted().filter_map(|member| name_of(member).parse().ok());
        others.extend(unlisted.filter(|name| self.find_admitted(name).is_none()));
        for name in &others {
            self.revoke(name, now);
        }
        self.set_members(Members(members), now);
        self.is_rebuilt = true;
        Ok(())
    }

    pub fn add(&mut self, identity: Identity) -> Result<(), Failure> {
        if self.find_admitted(&identity.name).is_some() {
            return Err(Failure::usage(format!("the name '{}' is used twice", identity.name)));
        }
        let server_id = (identity.role == Role::Replica).then(|| self.next_id()).transpose()?;
        self.hosts.push(Host { identity, server_id, revoked_at: None, for_mounts: None });
        Ok(())
    }

    /// Gives each superuser a certificate for its mounts that matches its own.
    pub fn certify_mounts(&mut self, authority: &Authority) -> Result<(), Failure> {
        for Host { identity, for_mounts, revoked_at, .. } in &mut self.hosts {
            let is_current =
                |old: &Identity| old.validity == identity.validity && old.groups == identity.groups;
            let needs_one = identity.role.is_superuser() && revoked_at.is_none();
            if needs_one && !for_mounts.as_ref().is_some_and(is_current) {
                *for_mounts = Some(authority.for_mounts(identity)?);
            }
        }
        Ok(())
    }

    /// Never returns a former ID: sessions that its replica has numbered may still exist.
    fn next_id(&self) -> Result<u8, Failure> {
        let is_free = |id: &u8| {
            self.members.find(Some(*id)).is_none()
                && self.hosts.iter().all(|host| host.server_id != Some(*id))
        };
        (1..u8::MAX).find(is_free).ok_or_else(|| Failure::failed("all server IDs are used up"))
    }

    /// Returns the `server.N` line with which a replica votes.
    pub fn as_voter(&self, host: &Host) -> Option<Member> {
        Some(Member {
            server_id: ServerId(host.server_id?.into()),
            addresses: vec![(
                host.identity.name.to_string(),
                self.ports.quorum,
                self.ports.election,
            )],
            role: MemberRole::Participant,
            client_address: None,
            vote: None,
        })
    }

    pub fn votes(&self, host: &Host) -> bool {
        self.members.0.iter().any(|member| host.is(member) && member.votes())
    }

    pub fn bundle(&self, host: &Host, authority: &str) -> Bundle {
        let mut members = self.members.clone();
        if members.find(host.server_id).is_none() {
            members.0.extend(self.as_voter(host));
        }
        Bundle {
            authority: authority.into(),
            identity: host.identity.clone(),
            server_id: host.server_id,
            members,
            client_port: self.ports.client,
            for_mounts: host.for_mounts.clone(),
            revocations: host
                .server_id
                .map(|_| self.revocations().map(|(entry, _)| entry).collect()),
            members_version: self.members_version,
            tree_bytes_max: host.server_id.and(self.tree_bytes_max),
            is_rebuilt: self.is_rebuilt && host.server_id.is_some(),
        }
    }
}
