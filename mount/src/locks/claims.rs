//! The locks that programs have taken through this mount: file locks, and znodes with a limited
//! life. A claim outlasts a lock that was lost: as a fence until its holder gives the lock back, and
//! then so that a late cleanup spares the next holder. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use znodefs::path::is_within;
use znodefs::{SessionId, Stat, Zxid};

use super::holder::{Finding, Holder};
use super::table::{LockKey, Range};
use crate::caller::processes::ProcessId;
use crate::tree::lock_directory::may_be_lock_directory;
use crate::tree::own_znode::OwnZnode;

/// The maximum number of claims that only guard against late cleanups. Those of znodes that other
/// clients delete would otherwise accumulate.
const UNFENCED_MAX: usize = 10_000;

/// The same for one path.
const OF_PATH_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClaimId(pub u64);

/// The time for which a lock is held. Open files refer to it, also after its claim has ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Tenure {
    pub id: ClaimId,
    /// The session with which it ends; `None` for a TTL.
    pub session: Option<SessionId>,
    is_lost: AtomicBool,
}

impl Tenure {
    pub(crate) fn is_lost(&self, live: SessionId) -> bool {
        self.is_lost.load(Ordering::Relaxed) || self.session.is_some_and(|own| own != live)
    }

    pub(crate) fn lose(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lock {
    /// The znode, or the locked file.
    pub path: String,
    pub holder: Holder,
    /// When it was taken, by the clock of the processes.
    pub since: Duration,
    /// The open files with the last of which it ends.
    pub handles: Vec<u64>,
    pub kind: LockKind,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LockKind {
    /// With the range that an unlock must cover to give it back.
    File(LockKey, Range),
    Znode(LockZnode),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LockZnode {
    /// The path before a counter was appended or the znode was renamed.
    pub requested: String,
    /// `None` after a rename whose reply was lost.
    pub czxid: Option<Zxid>,
    /// The process with which it ends.
    pub process: Option<ProcessId>,
    pub is_directory: bool,
    /// False for a file like `member@pid=N` or `quiet@ttl=1h` that was created without `O_EXCL`.
    pub excludes: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub lock: Lock,
    pub tenure: Arc<Tenure>,
    /// Whether this mount is removing or renaming the znode.
    pub is_leaving: bool,
    /// Tells the task that waits for the process when the claim is dropped.
    #[serde(skip)]
    pub alive: Option<oneshot::Sender<()>>,
}

impl Claim {
    pub(crate) fn znode(&self) -> Option<&LockZnode> {
        if let LockKind::Znode(znode) = &self.lock.kind { Some(znode) } else { None }
    }

    pub(crate) fn own_znode(&self) -> Option<OwnZnode> {
        let czxid = self.znode()?.czxid;
        Some(OwnZnode { path: self.lock.path.clone(), session: self.tenure.session, czxid })
    }

    /// Returns whether a znode with this stat is the claimed one.
    pub(crate) fn is(&self, found: &Stat) -> bool {
        self.own_znode().is_some_and(|znode| znode.is(found))
    }

    pub(crate) fn is_znode_at(&self, path: &str) -> bool {
        self.znode().is_some() && self.lock.path == path
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.tenure.is_lost.load(Ordering::Relaxed)
    }

    /// Returns whether a later znode of its path may be the same lock.
    fn resembles(&self, found: &Stat) -> bool {
        let is_ephemeral = found.ephemeral_owner.0 != 0 || may_be_lock_directory(found);
        let is_directory = self.znode().is_some_and(|znode| znode.is_directory);
        // No stat shows a TTL.
        let may_be_file = self.tenure.session.is_none() && found.num_children == 0;
        let may_be_directory =
            found.data_length == 0 || self.tenure.session.is_none() && found.num_children > 0;
        is_ephemeral || if is_directory { may_be_directory } else { may_be_file }
    }
}

/// Keeps fences for the next mount process.
pub(crate) trait FenceStore: Send {
    /// Saves a fence, or forgets it.
    fn put(&mut self, id: ClaimId, lock: Option<&Lock>);
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Claims {
    /// Increases whenever a fenced lock is taken, lost or given back. IDs are taken from it.
    generation: u64,
    session: SessionId,
    claims: BTreeMap<ClaimId, Claim>,
    /// The claims of znodes.
    by_path: BTreeSet<(String, ClaimId)>,
    /// The locks whose holders must not write after a loss.
    fenced: BTreeSet<ClaimId>,
    #[serde(skip)]
    pub store: Option<Box<dyn FenceStore>>,
}

impl Claims {
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn get(&self, id: ClaimId) -> Option<&Claim> {
        self.claims.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: ClaimId) -> Option<&mut Claim> {
        self.claims.get_mut(&id)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Claim> {
        self.claims.values()
    }

    pub(crate) fn fenced(&self) -> impl Iterator<Item = &Claim> {
        self.fenced.iter().map(|id| &self.claims[id])
    }

    pub(crate) fn is_fenced(&self, id: ClaimId) -> bool {
        self.fenced.contains(&id)
    }

    /// Returns the claims of a path's znodes, oldest first.
    pub(crate) fn at(&self, path: &str) -> impl DoubleEndedIterator<Item = &Claim> + use<'_> {
        let range = (path.to_string(), ClaimId(0))..=(path.to_string(), ClaimId(u64::MAX));
        self.by_path.range(range).map(|(_, id)| &self.claims[id])
    }

    pub(crate) fn of_file_lock(&self, key: LockKey) -> Option<&Claim> {
        self.fenced().find(|it| matches!(it.lock.kind, LockKind::File(own, _) if own == key))
    }

    pub(crate) fn begin(
        &mut self,
        lock: Lock,
        session: Option<SessionId>,
        is_fenced: bool,
    ) -> Arc<Tenure> {
        let is_znode = matches!(lock.kind, LockKind::Znode(_));
        for (older, id) in
            ids(self.at(&lock.path).rev().filter(|_| is_znode)).into_iter().enumerate()
        {
            self.note_deleted(id);
            if older >= OF_PATH_MAX && !self.fenced.contains(&id) {
                self.end(id);
            }
        }
        if self.claims.len() - self.fenced.len() >= UNFENCED_MAX {
            let oldest = self.claims.keys().copied().find(|id| !self.fenced.contains(id));
            oldest.and_then(|id| self.end(id));
        }
        self.generation += 1;
        let id = ClaimId(self.generation);
        let is_lost = AtomicBool::new(session.is_some_and(|own| own != self.session));
        let tenure = Arc::new(Tenure { id, session, is_lost });
        self.insert(lock, tenure.clone(), is_fenced);
        tenure
    }

    /// Returns the znodes whose deletion must be noticed.
    pub(crate) fn held_paths(&self) -> impl Iterator<Item = &str> {
        self.all().filter(|it| it.znode().is_some() && !it.is_lost()).map(|it| &*it.lock.path)
    }

    /// Adds a lock that an earlier mount process has stored, and so has lost.
    pub(crate) fn restore(&mut self, id: ClaimId, lock: Lock) {
        self.generation = self.generation.max(id.0);
        let lock = Lock { holder: lock.holder.after_restart(), handles: Vec::new(), ..lock };
        self.insert(lock, Arc::new(Tenure { id, session: None, is_lost: true.into() }), true);
    }

    /// Returns the claims without their tasks and their store.
    pub(crate) fn copy(&self) -> Claims {
        let copy = |claim: &Claim| Claim {
            lock: claim.lock.clone(),
            tenure: claim.tenure.clone(),
            alive: None,
            ..*claim
        };
        Claims {
            claims: self.claims.iter().map(|(id, claim)| (*id, copy(claim))).collect(),
            by_path: self.by_path.clone(),
            fenced: self.fenced.clone(),
            store: None,
            ..*self
        }
    }

    fn insert(&mut self, lock: Lock, tenure: Arc<Tenure>, is_fenced: bool) {
        let id = tenure.id;
        self.by_path
            .extend(matches!(lock.kind, LockKind::Znode(_)).then(|| (lock.path.clone(), id)));
        self.claims.insert(id, Claim { lock, tenure, is_leaving: false, alive: None });
        self.fenced.extend(is_fenced.then_some(id));
        self.save(id);
    }

    fn save(&mut self, id: ClaimId) {
        if let Some(store) = self.store.as_mut().filter(|_| self.fenced.contains(&id)) {
            store.put(id, Some(&self.claims[&id].lock));
        }
    }

    pub(crate) fn lose(&mut self, id: ClaimId) {
        self.get(id).inspect(|claim| claim.tenure.lose());
        self.generation += 1;
    }

    pub(crate) fn unfence(&mut self, id: ClaimId) {
        if self.fenced.remove(&id) {
            self.generation += 1;
            self.store.iter_mut().for_each(|store| store.put(id, None));
        }
    }

    pub(crate) fn end(&mut self, id: ClaimId) -> Option<Claim> {
        self.unfence(id);
        let claim = self.claims.remove(&id)?;
        self.by_path.remove(&(claim.lock.path.clone(), id));
        Some(claim)
    }

    /// Ends the claims that end with a closed file, and returns them.
    pub(crate) fn closed(&mut self, handle: u64) -> Vec<Claim> {
        let mut ended = Vec::new();
        for id in ids(self.fenced().filter(|claim| claim.lock.handles.contains(&handle))) {
            let Some(Claim { lock, .. }) = self.get_mut(id) else { continue };
            lock.handles.retain(|other| *other != handle);
            if lock.handles.is_empty() {
                ended.extend(self.end(id));
            }
        }
        ended
    }

    /// Records that only the znodes of this session exist.
    pub(crate) fn enter(&mut self, session: SessionId) {
        if std::mem::replace(&mut self.session, session) != session {
            let ended = ids(self.claims.values().filter(|claim| claim.tenure.is_lost(session)));
            ended.into_iter().for_each(|id| self.lose(id));
        }
    }

    /// Records that a znode is gone although its holder has not removed it.
    pub(crate) fn note_deleted(&mut self, id: ClaimId) {
        let Some(claim) = self.get(id).filter(|claim| !claim.is_lost()) else { return };
        if claim.znode().is_some_and(|znode| !znode.excludes) {
            // Open files keep the tenure that was not lost.
            let tenure = Tenure { is_lost: AtomicBool::new(true), ..*claim.tenure };
            self.claims.entry(id).and_modify(|claim| claim.tenure = Arc::new(tenure));
            self.unfence(id);
        }
        self.lose(id);
    }

    /// Records that the znodes of a path that were created before `zxid` are gone, and returns
    /// their claims.
    pub(crate) fn note_gone(&mut self, path: &str, zxid: Option<Zxid>) -> Vec<ClaimId> {
        let is_gone = |claim: &&Claim| {
            let czxid = claim.znode().and_then(|znode| znode.czxid);
            !claim.is_leaving && czxid.zip(zxid).is_none_or(|(created, zxid)| created < zxid)
        };
        let gone = ids(self.at(path).filter(is_gone));
        gone.iter().for_each(|id| self.note_deleted(*id));
        gone
    }

    /// Returns the claim of a znode that this mount still holds.
    pub(crate) fn held(&self, path: &str, found: &Stat) -> Option<&Claim> {
        self.at(path).rev().find(|claim| claim.is(found) && !claim.is_lost())
    }

    /// Returns whether a path has a claim other than that of the znode `found` there.
    pub(crate) fn has_earlier(&self, path: &str, found: &Stat) -> bool {
        self.at(path).count() > usize::from(self.held(path, found).is_some())
    }

    /// Returns whether the holder of a lost claim must leave `found` alone. That may be its own znode
    /// on a server that lags.
    pub(crate) fn protects(&self, id: ClaimId, found: &Stat) -> bool {
        self.get(id).is_some_and(|it| it.is_lost() && it.resembles(found))
    }

    /// Returns the held claims of znodes that were created under the same name as a lost one.
    pub(crate) fn retakes(&self, lost: &Claim) -> impl Iterator<Item = &Claim> {
        let requested = lost.znode().map(|znode| &znode.requested);
        let is_retake = move |claim: &&Claim| {
            !claim.is_lost() && claim.znode().is_some_and(|it| Some(&it.requested) == requested)
        };
        let others = lost.is_lost().then(|| self.fenced().chain(self.at(&lost.lock.path)));
        others.into_iter().flatten().filter(is_retake)
    }

    /// Records what was found out about a caller. Returns the locks for whose holders it acts,
    /// without lost ones that it has taken again.
    pub(crate) fn settle(&mut self, findings: BTreeMap<ClaimId, Finding>) -> Vec<Arc<Tenure>> {
        let distance = |id: &ClaimId| findings.get(id)?.distance;
        let mut tenures = Vec::new();
        for (id, finding) in &findings {
            let Some(claim) = self.get(*id) else { continue };
            let retakes = self.retakes(claim);
            let retaken = retakes.filter_map(|retake| distance(&retake.tenure.id)).min();
            let is_nearest = |own| retaken.is_none_or(|retaken| own < retaken);
            tenures.extend(finding.distance.is_some_and(is_nearest).then(|| claim.tenure.clone()));
            let is_over = retaken.is_some() && retaken == finding.distance;
            let Some(claim) = self.get_mut(*id).filter(|claim| claim.is_lost()) else { continue };
            // A slower search must not pass on a lock whose holder another one has settled.
            let is_open =
                |found: &&Holder| **found == Holder::NONE || !claim.lock.holder.is_one_process();
            if let Some(settled) = finding.settled.as_ref().filter(is_open) {
                claim.lock.holder = settled.clone();
            }
            if is_over || claim.lock.holder == Holder::NONE {
                self.end(*id);
            }
        }
        tenures
    }

    /// Returns the held claims at and below a path.
    pub(crate) fn within(&self, path: &str) -> Vec<ClaimId> {
        let following = self.by_path.range((path.to_string(), ClaimId(0))..);
        let following = following.take_while(|(other, _)| other.starts_with(path));
        let is_held =
            |(other, id): &&(String, ClaimId)| is_within(other, path) && !self.claims[id].is_lost();
        following.filter(is_held).map(|(_, id)| *id).collect()
    }

    /// Moves the claims at and below `from` after a rename that created their znodes again.
    /// `created` maps paths to the new stats, except for those whose replies were lost.
    pub(crate) fn moved(&mut self, from: &str, to: &str, created: &HashMap<String, Stat>) {
        for id in self.within(from) {
            let Some(Claim { lock, .. }) = self.claims.get_mut(&id) else { continue };
            let path = format!("{to}{}", &lock.path[from.len()..]);
            if let LockKind::Znode(znode) = &mut lock.kind {
                znode.czxid = created.get(&path).map(|stat| stat.czxid);
            }
            self.by_path.remove(&(std::mem::replace(&mut lock.path, path.clone()), id));
            self.by_path.insert((path, id));
            self.save(id);
        }
    }
}

pub(crate) fn ids<'a>(claims: impl Iterator<Item = &'a Claim>) -> Vec<ClaimId> {
    claims.map(|claim| claim.tenure.id).collect()
}
