//! The parameters of a run.

use std::time::Duration;

use znodefs_core::mutation::Mutation;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Determines all choices. The timing of processes varies, so equal seeds cause similar runs,
    /// not equal ones.
    pub seed: u64,
    /// The number of voters. They have the lowest IDs.
    pub voters: u8,
    /// The number of observers.
    pub observers: u8,
    /// How long faults are injected.
    pub time: Duration,
    /// The duration of a round, after which the faults end and the history is checked.
    pub round: Duration,
    /// Whether members use TLS between each other.
    pub tls: bool,
    /// The maximum duration of a sync on disks that lose unsynced data with SIGKILL; `None` for
    /// ordinary disks.
    pub forgets: Option<Duration>,
    /// Whether disks are also frozen, which requires loop devices.
    pub freezes: bool,
    /// Whether syncs are also delayed, which requires a C compiler.
    pub has_slow_disks: bool,
    /// A deliberate bug.
    pub mutation: Option<Mutation>,
}

impl Plan {
    /// Creates a plan with default settings.
    pub fn new(seed: u64, voters: u8, observers: u8, time: Duration) -> Plan {
        let round = Duration::from_secs(120);
        let (tls, forgets, freezes, mutation) = (false, None, false, None);
        Plan {
            seed,
            voters,
            observers,
            time,
            round,
            tls,
            forgets,
            freezes,
            has_slow_disks: false,
            mutation,
        }
    }

    /// Returns the IDs of all members.
    pub fn ids(&self) -> Vec<u8> {
        (1..=self.voters + self.observers).collect()
    }

    /// Returns the command that repeats the run.
    pub fn command(&self) -> String {
        let Plan { seed, voters, observers, .. } = self;
        let minutes = self.time.as_secs().div_ceil(60);
        let mut command = format!(
            "scripts/campaigns/chaos --minutes {minutes} --seed {seed} --voters {voters} --observers {observers}"
        );
        if self.tls {
            command += " --tls";
        }
        if self.forgets.is_some() {
            command += " --power-cuts";
        }
        if self.freezes {
            command += " --frozen-disks";
        }
        if self.has_slow_disks {
            command += " --slow-disks";
        }
        if let Some(mutation) = self.mutation {
            command += &format!(" --mutation {}", mutation.name());
        }
        command
    }
}
