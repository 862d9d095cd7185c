//! Executes the effects of members: messages, connections, disk operations and snapshots, possibly
//! interrupted by a crash.

use std::sync::atomic::Ordering;

use znodefs::Zxid;
use znodefs_core::zab::LogEntry;
use znodefs_server::harness::{CoreEvent, FatalError, LinkEvent, LogReading, MemberEvent};

use super::invariants::violation;
use super::member_io::{Action, Seen};
use super::mutation::Mutation;
use super::plan::Plan;
use super::world::{Happening, World};

/// No log record is longer than its payload by more than this, in bytes.
const RECORD_HEADER_MAX: usize = 64;

impl World {
    /// Executes the effects of a turn or start.
    pub fn after_turn(&mut self, node: usize, result: Result<(), FatalError>) {
        let Some(process) = &self.nodes[node].process else { return };
        let (member_io, retired) = (process.member_io.clone(), process.driver.is_retired());
        for seen in member_io.take_seen() {
            self.see(node, seen);
        }
        for action in member_io.take_actions() {
            if self.nodes[node].crash_point.is_reached() {
                return self.crash(node, true);
            }
            self.act(node, action);
        }
        if self.nodes[node].power_is_off() {
            return self.crash(node, true);
        }
        if let Err(error) = result {
            return self.stops(node, &error.to_string());
        }
        if let Some(process) = &self.nodes[node].process {
            self.nodes[node].configured = process.driver.zab().quorum().committed().version;
        }
        if retired {
            return self.retire(node);
        }
        self.compare_state(node);
        self.look_at_read_only_service(node);
        self.plan_work(node);
    }

    fn act(&mut self, node: usize, action: Action) {
        self.counts.effects += 1;
        let life = self.nodes[node].incarnation;
        match action {
            Action::Notify { to, payload } => {
                match self.plan.mutation.and_then(|mutation| mutation.forges_answer(&payload)) {
                    Some(answer) => self.notify(Plan::node(to), node, answer),
                    None => self.notify(node, Plan::node(to), payload),
                }
            }
            Action::BreakLink(peer) => {
                let detail = format!("node {node} rejected a message from {peer}");
                self.check(violation("members send valid messages", detail));
            }
            Action::SetPeers(peers) => {
                self.set_peers(node, peers.into_iter().map(Plan::node).collect());
            }
            Action::Connect(peer) => {
                let to = Plan::node(peer);
                let delay = self.network.delay_between(node, to, &mut self.random);
                self.agenda.schedule_in(delay, Happening::Connect { from: node, life, to });
            }
            Action::Send { connection, payload }
                if self.loses_message(node, connection, &payload) => {}
            Action::Send { connection, payload } => self.send(node, connection, &payload),
            Action::Disconnect(connection) => self.disconnect(node, connection),
            Action::SendSnapshot(transfer) => {
                self.counts.snapshots_sent += 1;
                self.start_stream(node, transfer);
            }
            Action::ReadLog(reading) => {
                self.counts.log_reads += 1;
                let delay = self.random.between(100, 5_000);
                let reading = Box::new(reading);
                self.agenda.schedule_in(delay, Happening::ReadLog { node, life, reading });
            }
            Action::StartLog(worker) => {
                if let Some(process) = self.process(node, life)
                    && let Some(mut former) = process.log.replace(worker)
                {
                    // The thread of the previous ensemble would have been shut down cleanly.
                    former.run_queued();
                    former.close();
                }
            }
            Action::StartSnapshot(task) => {
                let length = self.plan.block_length;
                if let Some(process) = self.process(node, life) {
                    process.snapshot = Some(task.with_block_length(length));
                }
                let delay = self.random.between(10, 5_000);
                self.agenda.schedule_in(delay, Happening::Snapshot { node, life });
            }
        }
    }

    fn loses_message(&mut self, node: usize, connection: u64, payload: &[u8]) -> bool {
        match self.plan.mutation {
            Some(Mutation::SyncSharesEarlierAnswer) => {
                let learner = self.nodes[node].process.as_mut().filter(|process| !process.leads);
                learner.is_some_and(|process| process.shared_syncs.withholds(connection, payload))
            }
            _ => false,
        }
    }

    fn see(&mut self, node: usize, seen: Seen) {
        self.log.seen(self.agenda.now(), node, &seen);
        if matches!(seen, Seen::Appended(_) | Seen::Leads) {
            self.plan_interruption(node);
        }
        let check = match seen {
            Seen::Appended(entries) => self.appended(node, &entries),
            Seen::Truncated(zxid) => {
                self.counts.truncations += 1;
                self.nodes[node].promises.cut(zxid);
                let votes = self.knows_that_it_votes(node);
                self.invariants.order.truncated(node, zxid, votes)
            }
            Seen::Installed(zxid) => {
                self.installed(node, zxid);
                Ok(())
            }
            Seen::Delivered(entries) => {
                let zxids: Vec<Zxid> = entries.iter().map(|entry| entry.zxid).collect();
                self.deliver(node, &zxids);
                Ok(())
            }
            Seen::DeliveredFromLog { after, through } => {
                let zxids = self.invariants.order.between(node, after, through);
                self.deliver(node, &zxids);
                Ok(())
            }
            Seen::Promised => {
                let epoch =
                    self.nodes[node].process.as_ref().map(|p| p.driver.zab().accepted_epoch());
                let promises = &mut self.nodes[node].promises;
                promises.promised = promises.promised.max(epoch.unwrap_or(promises.promised));
                Ok(())
            }
            Seen::Acknowledged(zxid) => {
                let check = self.check_promise(node, zxid);
                self.nodes[node].promises.acknowledge(zxid);
                check
            }
            Seen::ChangedOver => {
                // It had no data, and its promises to the old ensemble do not apply.
                self.nodes[node].promises.promised = znodefs::Epoch(0);
                Ok(())
            }
            Seen::Leads => {
                self.is_elected(node);
                Ok(())
            }
            Seen::Serves { leader, epoch } => self.begins_to_serve(node, Plan::node(leader), epoch),
            Seen::ServesNoMore => {
                self.disturb(self.agenda.now());
                if self.nodes[node].process.as_ref().is_some_and(|process| process.leads) {
                    self.check_cause(node, "stops leading");
                }
                if let Some(process) = &mut self.nodes[node].process {
                    (process.serving, process.leads) = (false, false);
                }
                Ok(())
            }
            Seen::Looks(_) => Ok(()),
            Seen::Halts(reason) => {
                if self.nodes[node].damaged {
                    Ok(())
                } else {
                    violation("no replica contradicts its leader", format!("{node}: {reason}"))
                }
            }
        };
        self.check(check);
    }

    /// Checks that a voter that acknowledges NEWLEADER (counter 0) has not promised a later epoch.
    fn check_promise(&self, node: usize, zxid: Zxid) -> super::invariants::Check {
        let (promised, epoch) = (self.nodes[node].promises.promised, zxid.epoch());
        // Promises of members without a vote have no effect.
        if zxid.counter() > 0 || promised <= epoch || !self.knows_that_it_votes(node) {
            return Ok(());
        }
        let detail = format!("node {node} acknowledges epoch {epoch} and has promised {promised}");
        violation("a promise is kept", detail)
    }

    /// Returns whether a member votes in any configuration that it uses.
    fn knows_that_it_votes(&self, node: usize) -> bool {
        let process = self.nodes[node].process.as_ref();
        process.is_some_and(|process| process.driver.zab().quorum().is_voter(Plan::id(node)))
    }

    /// Installs a received snapshot, or rejects it if the disk has no space.
    fn installed(&mut self, node: usize, zxid: Zxid) {
        let Some(process) = &mut self.nodes[node].process else { return };
        // The sender may be a deposed leader, whose tree has nothing of later epochs.
        let newest = self.invariants.order.last_through(process.driver.zab().accepted_epoch());
        let replacements = process.service.database.replacements.load(Ordering::Acquire);
        if std::mem::replace(&mut process.replacements, replacements) == replacements {
            self.counts.snapshots_given_up += 1;
            return;
        }
        process.exact_from = newest.max(zxid);
        self.counts.snapshots_installed += 1;
        self.nodes[node].promises.cut(zxid);
        self.invariants.order.installed(node, zxid);
    }

    fn is_elected(&mut self, node: usize) {
        self.counts.elections += 1;
        self.check_cause(node, "is elected");
        self.disturb(self.agenda.now());
        if let Some(process) = &self.nodes[node].process {
            self.invariants.order.elected(node, process.driver.zab().last_logged());
        }
    }

    fn appended(&mut self, node: usize, entries: &[LogEntry]) -> super::invariants::Check {
        let log = self.nodes[node].process.as_ref().and_then(|process| process.log.as_ref());
        let durable = log.map_or(Zxid::ZERO, |log| log.durable_zxid());
        let length: usize =
            entries.iter().map(|entry| entry.payload.len() + RECORD_HEADER_MAX).sum();
        self.nodes[node].unwritten += length;
        self.invariants.membership.appended(entries);
        self.invariants.order.appended(node, entries, durable, self.agenda.now())
    }

    fn begins_to_serve(
        &mut self,
        node: usize,
        leader: usize,
        epoch: znodefs::Epoch,
    ) -> super::invariants::Check {
        self.disturb(self.agenda.now());
        self.nodes[node].adopted = epoch;
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        (process.serving, process.leads) = (true, leader == node);
        // It may answer a client and lose its leader again before this turn ends.
        process.clients.values_mut().for_each(|served| served.sendable = None);
        let exact_from = process.exact_from;
        let delivered = self.invariants.order.delivered_at(node);
        if exact_from > delivered && exact_from != Zxid(i64::MAX) {
            let detail =
                format!("node {node} serves at {delivered}, its tree may show {exact_from}");
            return violation("no client sees an incomplete fuzzy snapshot", detail);
        }
        if leader == node { self.invariants.order.leads(node, epoch) } else { Ok(()) }
    }

    fn deliver(&mut self, node: usize, zxids: &[Zxid]) {
        let before = self.invariants.order.last();
        let process = self.nodes[node].process.as_ref();
        let epoch = process.map_or(znodefs::Epoch(0), |one| one.driver.zab().current_epoch());
        let (now, disturbed_us) = (self.agenda.now(), self.disturbed_us);
        let delivered = self.invariants.deliver((node, epoch), zxids, now, disturbed_us);
        self.check(delivered);
        self.check_sessions_on_full_link();
        let last = self.invariants.order.last();
        if last > before {
            // A leader counts its own disk without sending an acknowledgement.
            let process = self.nodes[node].process.as_ref();
            let own = process.map_or(last, |one| one.driver.zab().durable());
            self.nodes[node].promises.acknowledge(last.min(own));
            let durable = |node: usize| {
                let node = &self.nodes[node];
                let log = node.process.as_ref().and_then(|process| process.log.as_ref());
                log.map_or(Zxid::ZERO, |log| log.durable_zxid()).max(node.durable)
            };
            let check = self.invariants.membership.check_quorum(before, last, durable);
            self.check(check);
        }
    }

    /// Checks that equal zxids mean equal states.
    fn compare_state(&mut self, node: usize) {
        let delivered = self.invariants.order.delivered_at(node);
        let Some(process) = &mut self.nodes[node].process else { return };
        if delivered < process.exact_from || delivered == process.compared {
            return;
        }
        process.compared = delivered;
        let tree = process.service.database.tree.read();
        let (applied, digest) = (tree.last_applied(), tree.digest());
        drop(tree);
        let known = process.driver.zab().quorum().committed().version;
        let check = self.invariants.order.compare(node, applied, digest);
        self.check(check);
        let last = self.invariants.order.last();
        let check = self.invariants.membership.check_known(node, delivered, known, last);
        self.check(check);
    }

    /// Schedules everything that a process has to do.
    fn plan_work(&mut self, node: usize) {
        let life = self.nodes[node].incarnation;
        self.plan_log(node);
        let Some(process) = &mut self.nodes[node].process else { return };
        let mut planned = Vec::new();
        for (connection, served) in &mut process.clients {
            let outbox = served.client.connection().outbox();
            let has_waited = std::mem::replace(&mut served.has_waited, outbox.is_held());
            let wakes = has_waited && !outbox.is_held();
            let waits = outbox.buffer.is_empty()
                && outbox.takes_output()
                && !wakes
                && !outbox.front_is_local();
            self.counts.clients_kept += u64::from(wakes && outbox.takes_output());
            self.counts.clients_given_up += u64::from(wakes && !outbox.takes_output());
            drop(outbox);
            if !waits && !served.planned {
                served.planned = true;
                planned.push(*connection);
            }
        }
        let due_ms = process.driver.next_due_ms();
        for connection in planned {
            let delay = self.random.between(1, 40);
            self.agenda.schedule_in(delay, Happening::Serve { node, life, connection });
        }
        if due_ms != u64::MAX {
            let at = self.nodes[node].clock.global_us(due_ms);
            self.plan_turn(node, at);
        }
        self.poke(node);
    }

    fn plan_log(&mut self, node: usize) {
        let (life, slowness_us) = (self.nodes[node].incarnation, self.nodes[node].slowness_us);
        let Some(process) = self.process(node, life) else { return };
        let has_work = process.log.as_ref().is_some_and(|log| log.has_work());
        if has_work && !process.log_planned && !process.is_syncing {
            process.log_planned = true;
            let delay = match self.random.below(300) {
                0 => self.random.between(20_000, 200_000),
                1..=20 => self.random.between(2_000, 20_000),
                _ => self.random.between(100, 2_000),
            };
            self.agenda.schedule_in(delay + slowness_us, Happening::Log { node, life });
        }
    }

    /// Executes queued log operations.
    pub fn log_works(&mut self, node: usize, life: u32) {
        if self.agenda.now() < self.nodes[node].disk_hangs_until {
            return self.agenda.schedule_in(50_000, Happening::Log { node, life });
        }
        let Some(process) = self.process(node, life) else { return };
        process.log_planned = false;
        let Some(mut log) = process.log.take() else { return };
        let works = self.with_slow_syncs(node, || log.run_queued());
        let durable = log.durable_zxid();
        if let Some(process) = self.process(node, life).filter(|_| works) {
            process.log = Some(log);
        }
        let state = &mut self.nodes[node];
        state.durable = state.durable.max(durable);
        state.longest_write = state.longest_write.max(std::mem::take(&mut state.unwritten));
        self.counts.log_works += 1;
        if self.nodes[node].power_is_off() {
            return self.crash(node, true);
        }
        self.plan_log(node);
        self.poke(node);
    }

    /// Advances a snapshot by a step.
    pub fn snapshot_steps(&mut self, node: usize, life: u32) {
        let Some(process) = self.process(node, life) else { return };
        let Some(snapshot) = &mut process.snapshot else { return };
        let more = snapshot.step();
        if !more {
            process.snapshot = None;
            self.counts.snapshots_taken += 1;
        }
        if self.nodes[node].power_is_off() {
            return self.crash(node, true);
        }
        if more {
            let delay = self.random.between(10, 3_000);
            self.agenda.schedule_in(delay, Happening::Snapshot { node, life });
        }
        self.poke(node);
    }

    /// Reads a part of the log for a learner.
    pub fn read_log(&mut self, node: usize, life: u32, reading: LogReading) {
        if self.process(node, life).is_some() {
            reading.read();
            self.poke(node);
        }
    }

    /// Puts an event into a member's mailbox.
    pub fn tell(&mut self, node: usize, event: MemberEvent) {
        let Some(process) = &self.nodes[node].process else { return };
        process.service.mailbox.push(CoreEvent::Member(event));
        self.poke(node);
    }

    /// Puts a link event into a member's mailbox.
    pub fn tell_of_link(&mut self, node: usize, event: LinkEvent) {
        self.tell(node, MemberEvent::Link(event));
    }
}
