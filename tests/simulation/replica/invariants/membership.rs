//! Checks the configuration of the ensemble: a reconfiguration is committed by a quorum of the old
//! members and one of the new ones, later transactions by one of the new members, and members that
//! have delivered it use it.

use std::collections::BTreeMap;

use znodefs::Zxid;
use znodefs::wire::membership::{Member, MemberRole, parse_members};
use znodefs_core::txn::{self, Txn, TxnBody};
use znodefs_core::zab::LogEntry;

use super::{Check, violation};
use crate::replica::plan::Plan;

/// A configuration.
#[derive(Clone, Debug, Default)]
pub struct Configuration {
    /// The zxid of the reconfiguration, or 0.
    pub version: Zxid,
    pub members: Vec<Member>,
}

impl Configuration {
    /// Returns each voting node with its group and weight.
    fn votes(&self) -> impl Iterator<Item = (usize, u32, u32)> + '_ {
        let votes = self.members.iter().map(|member| {
            let weight = u32::from(member.role == MemberRole::Participant);
            let (group, weight) = member.vote.map_or((0, weight), |v| (v.group, v.weight * weight));
            (Plan::node_of(member), group, weight)
        });
        votes.filter(|(.., weight)| *weight > 0)
    }

    /// Returns the voting nodes.
    pub fn voters(&self) -> impl Iterator<Item = usize> + '_ {
        self.votes().map(|(node, ..)| node)
    }

    /// Returns whether a node votes.
    pub fn is_voter(&self, node: usize) -> bool {
        self.voters().any(|voter| voter == node)
    }

    /// Returns whether the nodes that satisfy `holds` are a quorum.
    pub fn has_quorum(&self, holds: impl Fn(usize) -> bool) -> bool {
        // Above zero for a majority.
        let mut groups: BTreeMap<u32, i64> = BTreeMap::new();
        for (node, group, weight) in self.votes() {
            let weight = i64::from(weight);
            *groups.entry(group).or_default() += if holds(node) { weight } else { -weight };
        }
        groups.values().map(|balance| if *balance > 0 { 1 } else { -1 }).sum::<i32>() > 0
    }
}

/// All committed and pending configurations.
pub struct Membership {
    /// The oldest one first.
    committed: Vec<Configuration>,
    proposed: BTreeMap<Zxid, Configuration>,
    /// Requested configurations with the versions they are based on.
    wanted: Vec<(Zxid, Configuration)>,
}

impl Membership {
    /// Starts with the founders.
    pub fn new(founders: Vec<Member>) -> Membership {
        let first = Configuration { version: Zxid::ZERO, members: founders };
        Membership { committed: vec![first], proposed: BTreeMap::new(), wanted: Vec::new() }
    }

    /// Returns the number of reconfigurations, excluding the initial one.
    pub fn changes(&self) -> u64 {
        self.committed.len().saturating_sub(2) as u64
    }

    /// Returns the current configuration.
    pub fn newest(&self) -> &Configuration {
        &self.committed[self.committed.len() - 1]
    }

    /// Returns the current configuration and its possible successors.
    pub fn possible(&self) -> impl Iterator<Item = &Configuration> {
        let newest = self.newest();
        let wanted = self.wanted.iter().map(|(_, configuration)| configuration);
        let proposed = self.proposed.values().filter(|one| one.version > newest.version);
        [newest].into_iter().chain(proposed).chain(wanted)
    }

    /// Records a requested configuration.
    pub fn wants(&mut self, members: Vec<Member>) {
        let version = self.newest().version;
        self.wanted.push((version, Configuration { version, members }));
    }

    /// Records entries appended to a log.
    pub fn appended(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            if let Some((version, lines)) = txn::reconfiguration(&entry.payload) {
                let members = parse_members(&lines).unwrap_or_default();
                self.proposed.insert(version, Configuration { version, members });
            }
        }
    }

    /// Records a committed transaction.
    pub fn committed(&mut self, txn: &Txn) {
        if let TxnBody::Reconfig { members, .. } = &txn.body {
            let members = parse_members(members).unwrap_or_default();
            self.committed.push(Configuration { version: txn.zxid, members });
            // Each request is based on a certain version.
            self.wanted.retain(|(version, _)| *version >= txn.zxid);
            self.proposed = self.proposed.split_off(&txn.zxid);
        }
    }

    /// Checks that transactions after `before` up to `last` are durable at the required quorums.
    /// `durable` returns the last durable zxid of a node.
    pub fn check_quorum(&self, before: Zxid, last: Zxid, durable: impl Fn(usize) -> Zxid) -> Check {
        let durable_at_quorum = |configuration: &Configuration, zxid: Zxid| {
            if configuration.has_quorum(|node| durable(node) >= zxid) {
                return Ok(());
            }
            let holders: Vec<usize> =
                configuration.voters().filter(|node| durable(*node) >= zxid).collect();
            let voters: Vec<usize> = configuration.voters().collect();
            let detail = format!("{zxid} is committed, and durable at {holders:?} of {voters:?}");
            violation("commits are durable at a quorum", detail)
        };
        let pairs = self.committed.windows(2).rev();
        for pair in pairs.take_while(|pair| pair[1].version > before) {
            durable_at_quorum(&pair[0], pair[1].version)?;
        }
        durable_at_quorum(self.newest(), last)
    }

    /// Checks that a member that has delivered `delivered` uses the right configuration. `known` is
    /// the version it uses, and `last` the last transaction delivered anywhere; later ones may also
    /// be committed.
    pub fn check_known(&self, node: usize, delivered: Zxid, known: Zxid, last: Zxid) -> Check {
        let place = self.committed.partition_point(|one| one.version <= delivered);
        let due = self.committed[place - 1].version;
        if known < due {
            let detail = format!("node {node} at {delivered} uses {known}, not {due}");
            return violation("a member uses the configuration it has delivered", detail);
        }
        match self.committed.binary_search_by_key(&known, |one| one.version) {
            Ok(_) => Ok(()),
            Err(_) if known > last => Ok(()),
            Err(_) => {
                let detail = format!("node {node} treats configuration {known} as committed");
                violation("a configuration in force is committed", detail)
            }
        }
    }
}
