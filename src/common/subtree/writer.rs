//! Chooses the transactions of a [`Plan`] and their order, and sends them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use znodefs_client::{Client, Error, Operations, PendingResponse, multi_records};
use znodefs_wire::{Acl, ErrorCode, Request, Response};

use super::archive::Archive;
use super::plan::Plan;
use super::quota::HardQuotas;
use super::writes::{Write, Writes};
use super::{WINDOW, WriteError, check, pipeline};

/// The size of a transaction in bytes, if one cannot take all changes.
const BATCH_LENGTH: usize = 64 << 10;
/// The number of transactions in flight.
const BATCHES_IN_FLIGHT: usize = 8;

/// Changes the tree, also in several attempts.
pub struct Writer<'c> {
    client: &'c Client,
    /// The final ACLs of the znodes that may have an entry for this client.
    final_acls: BTreeMap<String, Vec<Acl>>,
    has_written: bool,
}

/// Requests that the servers accept, unless the tree changes first.
pub struct Checked<'a> {
    archive: &'a Archive<'a>,
    writes: Writes<'a>,
    phases: Vec<Phase>,
}

/// Requests that are sent only after all earlier ones have succeeded.
struct Phase {
    requests: Vec<Range<usize>>,
    in_flight_max: usize,
}

impl Checked<'_> {
    /// Returns the number of operations.
    pub fn count(&self) -> usize {
        self.writes.all.len()
    }

    pub fn transactions(&self) -> usize {
        requests(&self.phases).count()
    }
}

impl<'c> Writer<'c> {
    pub fn new(client: &'c Client) -> Writer<'c> {
        Writer { client, final_acls: BTreeMap::new(), has_written: false }
    }

    /// Returns whether a change may have been applied.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Checks and applies a plan. One short transaction needs no check, since it cannot fail halfway.
    pub async fn write(
        &mut self,
        plan: &Plan<'_>,
        progress: impl FnMut(),
    ) -> Result<(), WriteError> {
        plan.check_access()?;
        if plan.changes.len() <= WINDOW {
            let writes = Writes::of(plan, self.client, false);
            let limit = BATCH_LENGTH.min(self.client.request_length_max());
            let phases = self.order(&writes, limit, &HardQuotas::default())?;
            if requests(&phases).count() == 1 && writes.request_length(&writes.all) <= limit {
                return self
                    .apply(Checked { archive: plan.archive, writes, phases }, progress)
                    .await;
            }
        }
        let checked = self.check(plan).await?;
        self.apply(checked, progress).await
    }

    /// Finds out everything that could stop the plan. Changes nothing.
    pub async fn check<'a>(&self, plan: &'a Plan<'a>) -> Result<Checked<'a>, WriteError>
    where
        'c: 'a,
    {
        plan.check_access()?;
        let client = self.client;
        let archive = plan.archive;
        let failed = |error| WriteError::request(&archive.top, error);
        let has_counter_extension = !plan.counters.is_empty()
            && check::has_counter_extension(client).await.map_err(failed)?;
        let mut writes = Writes::of(plan, client, has_counter_extension);
        let smallest = writes.batches(0..writes.all.len(), 0);
        let Some((needed, path)) = longest(&writes, smallest.iter()) else {
            return Ok(Checked { archive, writes, phases: Vec::new() });
        };
        let mut limit = client.request_length_max();
        if needed > limit {
            let reason = format!(
                "request too large: client limit {limit} bytes (set JUTE_MAXBUFFER to the servers' \
                 jute.maxbuffer)"
            );
            return Err(WriteError::refused(path, reason));
        }
        let quotas = check::binding_quotas(client, &archive.top, needed).await.map_err(failed)?;
        if !quotas.is_empty() {
            // Values that shrink make room for the others.
            writes.all[writes.deletions.end..writes.openings].sort_by_key(|write| {
                let (_, bytes) = write.growth();
                bytes >= 0
            });
        }
        loop {
            let phases = self.order(&writes, limit, &quotas)?;
            let length = longest(&writes, requests(&phases)).map_or(0, |(length, _)| length);
            if check::takes_length(client, length).await.map_err(failed)? {
                check::operations(client, plan, &writes.all).await?;
                return Ok(Checked { archive, writes, phases });
            }
            if length <= needed {
                let reason = format!(
                    "request too large: the servers close the connection at {needed} bytes (raise \
                     their jute.maxbuffer)"
                );
                return Err(WriteError::refused(path, reason));
            }
            limit = length / 4;
        }
    }

    /// Orders the writes in the first way that stays within the quotas: all in one transaction,
    /// deletions last, or deletions first. In each, ACLs are narrowed before and widened
    /// afterwards.
    fn order(
        &self,
        writes: &Writes<'_>,
        limit: usize,
        quotas: &HardQuotas,
    ) -> Result<Vec<Phase>, WriteError> {
        let Range { start, end } = writes.deletions;
        let acls = |range| Phase { requests: writes.batches(range, 0), in_flight_max: WINDOW };
        // Quotas do not count the room that a transaction in flight makes.
        let in_flight_max = if quotas.is_empty() { BATCHES_IN_FLIGHT } else { 1 };
        let phase = |range, limit| Phase { requests: writes.batches(range, limit), in_flight_max };
        let deletions = || phase(start..end, limit.min(BATCH_LENGTH));
        let others = || phase(end..writes.openings, limit.min(BATCH_LENGTH));
        let admitted = |mut phases: Vec<Phase>| {
            phases.insert(0, acls(0..start));
            phases.push(acls(writes.openings..writes.all.len()));
            if !quotas.is_empty() {
                let transactions = requests(&phases).map(|range| &writes.all[range.clone()]);
                quotas.clone().admit(self.client, transactions)?;
            }
            Ok(phases)
        };
        let whole = phase(start..writes.openings, limit);
        let best = match whole.requests.len() {
            0 | 1 => vec![whole],
            _ => vec![others(), deletions()],
        };
        admitted(best).or_else(|_: WriteError| admitted(vec![deletions(), others()]))
    }

    /// Changes the tree. Calls `progress` for each operation.
    pub async fn apply(
        &mut self,
        mut checked: Checked<'_>,
        mut progress: impl FnMut(),
    ) -> Result<(), WriteError> {
        self.final_acls.append(&mut checked.writes.final_acls);
        for Phase { requests, in_flight_max } in &checked.phases {
            let mut unsent = requests.iter().map(|range| &checked.writes.all[range.clone()]);
            let mut sent = VecDeque::new();
            let mut result = Ok(());
            loop {
                // Until a transaction has succeeded, a failure must leave the tree as it is.
                let in_flight_max = if self.has_written { *in_flight_max } else { 1 };
                while result.is_ok()
                    && sent.len() < in_flight_max
                    && let Some(batch) = unsent.next()
                {
                    result = self
                        .send(checked.archive, batch)
                        .map(|reply| sent.push_back((batch, reply)));
                }
                let Some((batch, reply)) = sent.pop_front() else { break };
                result = result.and(self.receive(batch, reply).await);
                for _ in batch {
                    progress();
                }
            }
            result?;
        }
        self.remove_own_access().await
    }

    fn send(
        &self,
        archive: &Archive<'_>,
        batch: &[Write<'_>],
    ) -> Result<PendingResponse, WriteError> {
        let mut requests = Vec::with_capacity(batch.len());
        for write in batch {
            requests.extend(write.check());
            requests.push(write.request(archive.load(write.data())?));
        }
        // Alone, a value may be as large as the limit allows.
        Ok(match requests.as_slice() {
            [only] => self.client.submit(only),
            _ => self.client.submit(&Request::Multi(requests)),
        })
    }

    async fn receive(
        &mut self,
        batch: &[Write<'_>],
        reply: PendingResponse,
    ) -> Result<(), WriteError> {
        let result = reply.await.and_then(|reply| match reply.response {
            Response::Multi(_) => {
                multi_records(&Request::Multi(Vec::new()), reply.response).map(drop)
            }
            _ => Ok(()),
        });
        self.has_written |= result.as_ref().err().is_none_or(Error::is_outcome_unknown);
        result.map_err(|error| match error {
            Error::MultiFailed { index, code, .. } => {
                let count = |write: &Write<'_>| 1 + usize::from(write.check().is_some());
                let mut writes =
                    batch.iter().flat_map(|write| std::iter::repeat_n(write, count(write)));
                writes.nth(index).unwrap_or(&batch[0]).rejected(code)
            }
            error => WriteError::request(batch[0].path, error),
        })
    }

    /// Removes the entries for this client from the ACLs, children first.
    pub async fn remove_own_access(&mut self) -> Result<(), WriteError> {
        // Without a change, the znodes do not have these ACLs, and may be those of another client.
        if !self.has_written {
            return Ok(());
        }
        let acls = self.final_acls.iter().rev();
        let acls: Vec<(String, Vec<Acl>)> =
            acls.map(|(path, acl)| (path.clone(), acl.clone())).collect();
        let client = self.client;
        let set = |(path, acl): &(String, Vec<Acl>)| client.set_acl(path, acl.clone(), None);
        pipeline(acls, set, |(path, _), reply| match reply {
            Err(error) if !matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {
                Err(WriteError::request(&path, error))
            }
            // Also if the znode was never created, or a lost attempt has removed the entry.
            _ => {
                self.final_acls.remove(&path);
                Ok(())
            }
        })
        .await
    }
}

fn requests(phases: &[Phase]) -> impl Iterator<Item = &Range<usize>> {
    phases.iter().flat_map(|phase| &phase.requests)
}

/// Returns the length of the longest request, and the path of its last operation.
fn longest<'a, 'r>(
    writes: &Writes<'a>,
    requests: impl Iterator<Item = &'r Range<usize>>,
) -> Option<(usize, &'a str)> {
    let measure = |range: &Range<usize>| {
        (writes.request_length(&writes.all[range.clone()]), writes.all[range.end - 1].path)
    };
    requests.map(measure).max_by_key(|(length, _)| *length)
}
