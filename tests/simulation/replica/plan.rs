//! Derives the ensemble, its settings, faults and clients from a seed. Limits make a failing run
//! smaller.

use std::time::Duration;

use znodefs::wire::membership::{Member, MemberRole};
use znodefs_core::zab::{self, GroupVote};
use znodefs_server::ServerConfig;

use super::mutation::Mutation;
use crate::network::Latency;
use crate::random::Random;

/// The simulated time with faults in microseconds.
const DURATION_US: u64 = 60_000_000;

/// From this seed on, every seventh has [`Margins`]. The tests need all lower ones to meet each kind of
/// fault.
pub const FIRST_MARGINS_SEED: u64 = 40;

/// The limits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum time with faults in microseconds.
    pub duration_us: u64,
    /// The maximum number of faults.
    pub faults: u64,
    /// The maximum number of clients.
    pub clients: usize,
    /// Whether clients send few requests and faults are frequent.
    pub small: bool,
}

impl Limits {
    /// No limits.
    pub const NONE: Limits =
        Limits { duration_us: DURATION_US, faults: u64::MAX, clients: 64, small: false };
    /// The flag `--small`.
    pub const SMALL: Limits = Limits { small: true, ..Limits::NONE };

    /// Returns the command line arguments for these limits, each preceded by a space.
    pub fn arguments(&self) -> String {
        let mut arguments = if self.small { " --small".to_owned() } else { String::new() };
        if self.duration_us != Limits::NONE.duration_us {
            arguments += &format!(" --seconds {}", self.duration_us / 1_000_000);
        }
        if self.faults != Limits::NONE.faults {
            arguments += &format!(" --faults {}", self.faults);
        }
        if self.clients != Limits::NONE.clients {
            arguments += &format!(" --clients {}", self.clients);
        }
        arguments
    }
}

/// How much room a run with the episodes of [`margins`](super::faults::margins) leaves.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    /// The voters' disks, as a multiple of what the guide asks for.
    pub disk_factor: u64,
    /// The time from the observer to the other members and back.
    pub round_trip_us: u64,
    /// The timeout of all sessions.
    pub session_ms: u64,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of voters. They have the lowest numbers.
    pub voters: usize,
    /// The number of observers.
    pub observers: usize,
    /// The number of replicas that are not members at first and start later.
    pub joiners: usize,
    /// Whether the members form groups with weights.
    pub has_groups: bool,
    /// The percentage of faults that are reconfigurations.
    pub reconfiguration_percent: u64,
    /// Whether additional faults strike while a reconfiguration is uncommitted.
    pub interrupts_reconfigurations: bool,
    /// Whether clients also ask for transfers of the leadership.
    pub transfers_leadership: bool,
    /// Whether there are also faults that cause no error and close no connection.
    pub has_silent_faults: bool,
    /// Whether there is one fault at a time, see [`episodes`](super::faults::episodes).
    pub has_episodes: bool,
    pub margins: Option<Margins>,
    /// The nodes that serve reads without a quorum, as a bit set.
    pub read_only_nodes: u64,
    /// The clients that accept read-only service, as a bit set.
    pub read_only_clients: u64,
    /// tickTime, initLimit, syncLimit.
    pub tick_ms: u64,
    pub init_limit: u32,
    pub sync_limit: u32,
    /// `quorum.peerTimeout` of the nodes in a bit set.
    pub peer_timeout_ms: u64,
    pub peer_timeout_nodes: u64,
    /// `quorum.holdClients` of the nodes in a bit set. The others behave like version 0.3.
    pub hold_ms: u64,
    pub holding_nodes: u64,
    /// The percentage of faults that are those of [`elections`](super::faults::elections).
    pub surprise_percent: u64,
    /// The latency of the network without faults.
    pub latency: Latency,
    /// The percentage of lost notifications.
    pub loss_percent: u64,
    /// The mean time between faults in microseconds.
    pub fault_mean_us: u64,
    /// The number of clients.
    pub clients: usize,
    /// The mean time between a client's requests in microseconds.
    pub client_mean_us: u64,
    /// The number of transactions between snapshots.
    pub snapshot_txns: u64,
    /// The number of bytes per step of a snapshot.
    pub block_length: usize,
    /// The preallocation of log files in bytes.
    pub log_preallocation: u64,
    /// Whether the log has its own disk.
    pub log_apart: bool,
    /// A deliberate bug.
    pub mutation: Option<Mutation>,
    /// The limits.
    pub limits: Limits,
}

impl Plan {
    /// Creates the plan for a seed.
    pub fn new(seed: u64, mutation: Option<Mutation>, limits: Limits) -> Plan {
        let mut random = Random::new(seed ^ 0x7265_706c_6963_6173);
        let latency = random.pick(&[
            Latency { min_us: 50, max_us: 500, spike_one_in: 0 },
            Latency { min_us: 50, max_us: 500, spike_one_in: 200 },
            Latency { min_us: 200, max_us: 3_000, spike_one_in: 200 },
            Latency { min_us: 2_000, max_us: 15_000, spike_one_in: 0 },
        ]);
        // Uses separate random numbers, so that the rest of the plan does not depend on them.
        let mut changes = Random::new(!seed);
        let reconfiguration_percent = changes.pick(&[0, 0, 10, 30]);
        let joiners = if reconfiguration_percent > 0 { changes.pick(&[0, 1, 1, 2]) } else { 0 };
        let mut alone = Random::new(seed ^ 0x7265_6164_6f6e_6c79);
        let (read_only_nodes, read_only_clients) = if alone.one_in(3) {
            (alone.pick(&[u64::MAX, u64::MAX, 0b1_0110_1101]), alone.next() | 1)
        } else {
            (0, 0)
        };
        let (has_silent_faults, mut silent) = (seed % 3 == 2, Random::new(seed ^ 0x7369_6c65_6e74));
        let mut holding = Random::new(seed ^ 0x686f_6c64);
        let plan = Plan {
            seed,
            voters: random.pick(&[3, 3, 3, 3, 5, 5, 2, 1]),
            observers: random.pick(&[0, 0, 1, 2]),
            joiners,
            has_groups: Random::new(seed ^ 0x6772_6f75_7073).one_in(4),
            reconfiguration_percent,
            interrupts_reconfigurations: seed % 4 == 2,
            transfers_leadership: seed % 5 == 4 && reconfiguration_percent > 0,
            has_silent_faults,
            has_episodes: false,
            margins: None,
            read_only_nodes,
            read_only_clients,
            tick_ms: random.pick(&[100, 200, 300, 500]),
            init_limit: random.between(5, 10) as u32,
            sync_limit: random.between(3, 5) as u32,
            peer_timeout_ms: silent.pick(&[300, 1_000]),
            peer_timeout_nodes: if has_silent_faults {
                silent.pick(&[u64::MAX, u64::MAX, 0b1_0110_1101])
            } else {
                0
            },
            hold_ms: holding.pick(&[2_000, 2_000, 300, 10_000]),
            holding_nodes: holding.pick(&[
                u64::MAX,
                u64::MAX,
                u64::MAX,
                0b1_1011_1101,
                0b1_0110_1011,
                0,
            ]),
            surprise_percent: holding.pick(&[0, 10, 30, 80]),
            latency,
            loss_percent: random.pick(&[0, 0, 1, 10]),
            fault_mean_us: random.pick(&[500_000, 1_000_000, 2_000_000, 5_000_000]),
            clients: (random.between(2, 7) as usize).min(limits.clients),
            client_mean_us: random.pick(&[50_000, 100_000, 200_000]),
            snapshot_txns: random.pick(&[10, 30, 100, 1_000]),
            block_length: random.pick(&[100, 400, 2_000, 64 << 10]),
            log_preallocation: random.pick(&[2 << 10, 8 << 10, 32 << 10]),
            log_apart: random.one_in(4),
            mutation,
            limits,
        };
        if limits.small { plan.with_small_clients() } else { plan }.with_kind_of_faults()
    }

    fn with_kind_of_faults(self) -> Plan {
        match self.seed % 7 {
            _ if self.limits.faults == 0 => self,
            2 | 6 => self.with_episodes(),
            5 if !self.limits.small && self.seed >= FIRST_MARGINS_SEED => {
                self.with_episodes().with_margins()
            }
            _ => self,
        }
    }

    /// Chooses the size of the disks, and the tick against the round trip.
    fn with_margins(mut self) -> Plan {
        let mut random = Random::new(self.seed ^ 0x006d_6172_6769_6e73);
        (self.voters, self.observers) = (random.pick(&[3, 3, 5]), 1);
        (self.hold_ms, self.holding_nodes) = (2_000, u64::MAX);
        self.latency = Latency { min_us: 50, max_us: 500, spike_one_in: 0 };
        self.log_preallocation = 8 << 10;
        self.tick_ms = random.pick(&[200, 200, 500, 2_000]);
        (self.init_limit, self.sync_limit, self.peer_timeout_nodes) = (10, 5, u64::MAX);
        self.margins = Some(Margins {
            disk_factor: random.pick(&[1, 1, 2, 10]),
            round_trip_us: random.pick(&[0, 50_000, 150_000, 150_000]),
            session_ms: (20 * self.tick_ms).min(10_000),
        });
        self
    }

    /// Chooses three to seven voters, with the default timeouts, those of the container image, or
    /// those of ZooKeeper's sample file.
    fn with_episodes(mut self) -> Plan {
        let mut random = Random::new(self.seed ^ 0x0065_7069_736f_6465);
        self.has_episodes = true;
        self.voters = random.between(3, 7) as usize;
        self.observers = self.observers.min(1);
        self.joiners = 0;
        self.has_groups = false;
        self.reconfiguration_percent = 0;
        self.read_only_nodes = 0;
        self.read_only_clients = 0;
        self.loss_percent = 0;
        self.peer_timeout_ms = 1_000;
        (self.tick_ms, self.init_limit, self.sync_limit, self.peer_timeout_nodes) =
            random.pick(&[(3_000, 10, 5, u64::MAX), (2_000, 5, 2, u64::MAX), (2_000, 10, 5, 0)]);
        self
    }

    /// Lets members fail more often than clients write, so that most of the time is spent on
    /// elections and synchronization.
    fn with_small_clients(mut self) -> Plan {
        let mut random = Random::new(self.seed ^ 0x0073_6d61_6c6c);
        self.voters = random.pick(&[3, 3, 3, 3, 5, 5, 5, 1, 2, 7]);
        self.fault_mean_us = random.pick(&[250_000, 500_000, 1_000_000, 2_000_000]);
        self.clients = self.clients.min(2);
        self.client_mean_us = random.pick(&[200_000, 500_000, 1_000_000]);
        self.snapshot_txns = random.pick(&[3, 10, 30, 1_000]);
        (self.read_only_nodes, self.read_only_clients) = (0, 0);
        self
    }

    /// Returns the number of replicas.
    pub fn nodes(&self) -> usize {
        self.voters + self.observers + self.joiners
    }

    /// Returns whether the ensemble may be reconfigured.
    pub fn may_change(&self) -> bool {
        self.reconfiguration_percent > 0
    }

    /// Returns whether each move of a session is a transaction.
    pub fn logs_all_moves(&self) -> bool {
        self.holding_nodes == u64::MAX && (self.nodes() > 1 || self.may_change())
    }

    /// Returns whether any member serves reads without a quorum.
    pub fn reads_without_quorum(&self) -> bool {
        self.read_only_nodes != 0
    }

    /// Returns whether this node does.
    pub fn reads_without_quorum_at(&self, node: usize) -> bool {
        self.read_only_nodes >> node & 1 == 1
    }

    /// Returns a node as a member with this role.
    pub fn member(node: usize, role: MemberRole) -> Member {
        let role = match role {
            MemberRole::Participant => "participant",
            MemberRole::Observer => "observer",
        };
        let line = format!("replica{}:2888:3888:{role};2181", node + 1);
        Member::parse(Plan::id(node), &line).expect("a line of zoo.cfg")
    }

    /// Returns the initial members.
    pub fn founders(&self) -> Vec<Member> {
        let role =
            |node| if node < self.voters { MemberRole::Participant } else { MemberRole::Observer };
        let nodes = 0..self.voters + self.observers;
        let mut members: Vec<Member> = nodes.map(|node| Plan::member(node, role(node))).collect();
        if self.has_groups {
            Plan::divide(&mut members, &mut Random::new(!self.seed ^ 0x6772_6f75_7073));
        }
        members
    }

    /// Divides members into groups. The first one has a vote, so that there is a quorum.
    pub fn divide(members: &mut [Member], random: &mut Random) {
        let groups = random.between(1, 3) as usize;
        for (index, member) in members.iter_mut().enumerate() {
            let weight = random.pick(&[0, 1, 1, 1, 2, 4]).max(u32::from(index == 0));
            member.vote = Some(GroupVote { group: random.below(groups) as u32, weight });
        }
    }

    /// Returns the server ID of a node.
    pub fn id(node: usize) -> zab::ServerId {
        zab::ServerId(node as u32 + 1)
    }

    /// Returns the node with a server ID.
    pub fn node(id: zab::ServerId) -> usize {
        id.0 as usize - 1
    }

    /// Returns the node of a member.
    pub fn node_of(member: &Member) -> usize {
        Plan::node(member.server_id)
    }

    /// Returns the configuration of a node whose file contains these members and itself.
    pub fn config(&self, node: usize, mut members: Vec<Member>) -> ServerConfig {
        if members.iter().all(|member| Plan::node_of(member) != node) {
            // A participant would need a group.
            let role = if members.iter().any(|member| member.vote.is_some()) {
                MemberRole::Observer
            } else {
                MemberRole::Participant
            };
            members.push(Plan::member(node, role));
        }
        let tick = Duration::from_millis(self.tick_ms);
        let address = "127.0.0.1:2181".parse().expect("an address");
        let mut config = ServerConfig::standalone("/memory", address);
        config.server_id = Plan::id(node);
        config.members = members;
        config.reconfig_enabled = self.may_change();
        config.standalone_enabled = !self.may_change();
        // All clients may reconfigure the ensemble.
        config.skip_acl = self.may_change();
        config.read_only_mode = self.reads_without_quorum_at(node);
        config.tick = tick;
        config.init_limit = self.init_limit;
        config.sync_limit = self.sync_limit;
        let has_peer_timeout = self.peer_timeout_nodes >> node & 1 == 1;
        config.peer_timeout = has_peer_timeout.then(|| Duration::from_millis(self.peer_timeout_ms));
        config.hold_clients_ms = self.hold_ms * (self.holding_nodes >> node & 1);
        config.session_timeout_min = tick * 2;
        config.session_timeout_max = tick * 20;
        config.snapshot_txns = self.snapshot_txns;
        config.log_preallocation = self.log_preallocation;
        config.connections_per_address_max = 0;
        config.container_check_interval = Duration::from_secs(2);
        config
    }

    /// Returns the time in microseconds within which the ensemble must recover after the last
    /// fault.
    pub fn recovery_us(&self) -> u64 {
        // Half a minute, and time for several attempts to synchronize.
        30_000_000 + 6 * self.tick_ms * u64::from(self.init_limit) * 1_000
    }

    /// Returns `syncLimit` in microseconds.
    pub fn sync_limit_us(&self) -> u64 {
        self.tick_ms * u64::from(self.sync_limit) * 1_000
    }

    /// Returns the time in microseconds after which all members have noticed a silent leader.
    pub fn silence_us(&self) -> u64 {
        match self.peer_timeout_nodes {
            u64::MAX => self.peer_timeout_ms * 1_000,
            // The leader checks with each ping.
            _ => self.sync_limit_us() + self.tick_ms * 500,
        }
    }

    /// Returns the maximum session timeout in microseconds.
    pub fn session_us_max(&self) -> u64 {
        20 * self.tick_ms * 1_000
    }
}
