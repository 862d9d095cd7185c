//! Disk faults: power failures between two operations, failed syncs, full disks, corrupted bits and
//! misdirected writes. The latter two affect only a minority of the voters.

use znodefs_server::harness::{DiskOperation, Fault};

use crate::replica::world::{Happening, World};

/// No bits are corrupted within this distance of the end of the last log file, or in a longer last
/// write: the write may still be interrupted by a power failure. See [`World::rot_last_record`].
const TAIL_LENGTH: usize = 2_048;

impl World {
    /// Cuts the power between two disk operations.
    pub fn cut_power(&mut self, node: usize) {
        let count = self.fault_random.between(0, 30);
        let state = &self.nodes[node];
        let disk = if self.plan.log_apart && self.fault_random.percent(50) {
            &state.log_disk
        } else {
            &state.data
        };
        disk.cut_power_after(count);
        self.log
            .fault(self.agenda.now(), || format!("node {node}: power fails after {count} changes"));
    }

    /// Makes the next sync of a log or of any file fail.
    pub fn fail_sync(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.disk_fails = true;
        let (disk, name) = match self.fault_random.below(3) {
            0 => (&state.data, "snapshot"),
            1 => (&state.data, ""),
            _ => (&state.log_disk, "log"),
        };
        let operation = match self.fault_random.below(4) {
            0 => DiskOperation::Write,
            _ => DiskOperation::Sync,
        };
        let skip = self.fault_random.between(0, 3);
        disk.inject(Fault::new(operation, libc::EIO).on(name).after(skip));
        self.counts.disk_failures += 1;
        self.log
            .fault(self.agenda.now(), || format!("node {node}: {operation} of {name} will fail"));
    }

    /// Limits the free space of a disk for a while.
    pub fn fill_disk(&mut self, node: usize) {
        let room = self.fault_random.between(0, 8_192);
        let state = &mut self.nodes[node];
        state.disk_fails = true;
        for disk in [&state.data, &state.log_disk] {
            disk.set_capacity(Some(disk.used() + room));
        }
        self.counts.full_disks += 1;
        self.log.fault(self.agenda.now(), || {
            format!("node {node}: its disk has room for {room} bytes")
        });
        let time = self.some_time();
        self.agenda.schedule_in(time, Happening::Room { node });
    }

    /// Frees the space that other programs have taken.
    pub fn make_room(&mut self, node: usize) {
        self.log.fault(self.agenda.now(), || format!("node {node}: its disk has room again"));
        for disk in [&self.nodes[node].data, &self.nodes[node].log_disk] {
            disk.set_capacity(self.nodes[node].disk_bytes);
        }
    }

    /// Corrupts a bit of a file.
    pub fn rot(&mut self, node: usize) {
        if !self.may_lose(node) || !self.may_vote(node) {
            return;
        }
        let state = &self.nodes[node];
        let apart = self.plan.log_apart && self.fault_random.percent(50);
        let disk = if apart { &state.log_disk } else { &state.data };
        let mut names = disk.names();
        names.sort();
        names.retain(|name| !name.ends_with(".tmp"));
        let last_log = names.iter().rfind(|name| name.starts_with("log.")).cloned();
        if names.is_empty() {
            return;
        }
        let name = names[self.fault_random.below(names.len())].clone();
        let bytes = disk.contents(&name).unwrap_or_default();
        let tail = state.longest_write.max(TAIL_LENGTH);
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let end = if Some(&name) == last_log.as_ref() { used.saturating_sub(tail) } else { used };
        if end == 0 {
            return;
        }
        let offset = self.fault_random.below(end) as u64;
        let mask = 1 << self.fault_random.below(8);
        disk.flip(&name, offset, mask);
        self.nodes[node].damaged = true;
        self.counts.rotten_bits += 1;
        self.log
            .fault(self.agenda.now(), || format!("node {node}: a bit of {name} at {offset} flips"));
    }

    /// Ends a process, and corrupts a bit of the last durable record of its log.
    pub fn rot_last_record(&mut self, node: usize) {
        if !self.may_lose(node) || !self.may_vote(node) || self.nodes[node].damaged {
            return;
        }
        self.crash(node, true);
        let disk = &self.nodes[node].log_disk;
        let logs = disk.names().into_iter().filter(|name| name.starts_with("log."));
        let Some(name) = logs.max_by_key(|name| (name.len(), name.clone())) else { return };
        let bytes = disk.contents(&name).unwrap_or_default();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let offset = used.saturating_sub(1 + self.fault_random.below(24));
        let mask = 1 << self.fault_random.below(8);
        // A byte that becomes zero may look unwritten.
        if bytes.get(offset).is_none_or(|byte| *byte == mask) {
            return;
        }
        disk.flip(&name, offset as u64, mask);
        self.nodes[node].damaged = true;
        self.counts.rotten_bits += 1;
        self.log
            .fault(self.agenda.now(), || format!("node {node}: a bit of {name} at {offset} flips"));
    }

    /// Misdirects the next write to a log.
    pub fn misdirect(&mut self, node: usize) {
        if !self.may_lose(node) || !self.may_vote(node) {
            return;
        }
        self.nodes[node].log_disk.misdirect("log.");
        self.nodes[node].damaged = true;
        self.counts.misdirected_writes += 1;
        self.log
            .fault(self.agenda.now(), || format!("node {node}: its next log write is misdirected"));
    }
}
