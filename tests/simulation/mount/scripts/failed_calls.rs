//! A script takes or removes a lock while its host is cut off, for longer than a call waits or
//! until the caller is killed. The session mostly survives. Meanwhile the script may try again, and
//! another host may break the lock and take it.

use std::sync::Arc;

use fuser::Errno;
use libc::{O_CREAT, O_EXCL, O_WRONLY};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_mount::harness::{Caller, left_locks};

use super::{SCRIPTS, areas, run_round};
use crate::mount::history::Node;
use crate::mount::kernel::OpenFile;
use crate::mount::kernel::processes::INIT;
use crate::mount::mutations::Mutation;
use crate::mount::programs::Mount;
use crate::mount::{Idle, World};

const NO_LOCK: &str = "no lock outlives a caller who was told of a failure, unless it is listed";
const TAKEN_BACK: &str = "the lock of a failed creation is taken back";
const KEPT: &str = "a lock is taken back only from the call that has failed";
const LISTED: &str = "a lock is listed only while it exists";
const REAL_RESULT: &str = "with hard, the creation of a lock gets its real result";

const SECOND_US: u64 = 1_000_000;
/// Longer than a call waits, even if the partition is noticed late.
const LONG_OUTAGE_US: u64 = 15 * SECOND_US;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    /// `mkdir lock@eph`, followed by this text.
    Ephemeral(&'static str),
    /// `mkdir lock@pid=N`, followed by this text.
    Pid(&'static str),
    Descriptor,
    DirectoryInArea,
    FileInArea,
}

const LOCKS: [Lock; 9] = [
    Lock::Ephemeral(""),
    Lock::Ephemeral(",container"),
    Lock::Ephemeral(",seq"),
    Lock::Pid(""),
    Lock::Pid(",container"),
    Lock::Pid(",seq"),
    Lock::Descriptor,
    Lock::DirectoryInArea,
    Lock::FileInArea,
];

struct Round {
    world: Arc<World>,
    here: Arc<Mount>,
    there: Arc<Mount>,
    directory: String,
    lock: Lock,
    script: Caller,
    is_killed: bool,
    is_hard: bool,
}

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    // Without markers, the mount only lists these locks.
    if world.settings.mutation == Some(Mutation::ForbidMarkers) {
        return;
    }
    for number in 0..4 {
        let here = &mounts[number % 2];
        let round = Round {
            world: world.clone(),
            here: here.clone(),
            there: mounts[1 - number % 2].clone(),
            directory: format!("{SCRIPTS}/failed-{number}"),
            lock: world.random.pick(&LOCKS),
            script: here.machine.processes.fork(INIT),
            is_killed: world.random.one_in(3),
            is_hard: here.machine.filesystem().has("hard"),
        };
        run_round(world, idle, async move { round.play().await }).await;
    }
}

impl Round {
    async fn play(&self) -> Result<(), Errno> {
        let Round { world, here, there, directory, lock, is_killed, .. } = self;
        world.note(here.number, || format!("{directory}: {lock:?}, killed: {is_killed}"));
        let new = CreateRequest::new(directory, None, Acl::open(), CreateMode::Persistent, 0);
        world.ensemble.write(&Request::Create(new));
        if self.is_in_area() {
            areas::create(world, directory);
        }
        world.clock.sleep_us(SECOND_US).await;
        here.machine.sync().await?;
        there.machine.sync().await?;

        let is_removable = !self.is_sequential() && *lock != Lock::Descriptor;
        if is_removable && world.random.one_in(3) {
            self.fail_removal().await
        } else {
            self.fail_creation().await
        }
    }

    async fn fail_creation(&self) -> Result<(), Errno> {
        let Round { world, here, there, .. } = self;
        let expiries = here.session.expiries();
        here.session.isolate_at_transaction(world.random.pick(&[0, 0, 3 * SECOND_US]));
        let script = async {
            let mut taken = self.take(here, self.command()).await;
            world.note(here.number, || format!("takes the lock: {:?}", taken.as_ref().err()));
            let has_failed = taken.is_err();
            world.counts.lock().failed_locks += u64::from(has_failed && self.count() > 0);
            if has_failed && world.random.one_in(2) {
                taken = self.take(here, self.script).await;
                world.note(here.number, || format!("tries again: {:?}", taken.as_ref().err()));
            }
            (has_failed, taken)
        };
        let ((has_failed, taken), is_taken_there) = tokio::join!(biased; script, self.outage());
        world.clock.sleep_us(5 * SECOND_US).await;

        let has_expired = here.session.expiries() != expiries;
        if has_failed && self.is_hard && !self.is_killed && !is_taken_there && !has_expired {
            self.violate(REAL_RESULT);
        }
        // After an expiry, the test cannot tell in which session a call has succeeded.
        if !has_expired || taken.is_err() {
            let holders = usize::from(taken.is_ok()) + usize::from(is_taken_there);
            let may_stay = self.is_killed && matches!(self.lock, Lock::Ephemeral(_));
            self.check(holders, may_stay);
        }
        if let Ok(Some(file)) = taken {
            here.machine.close(self.script, file).await;
        }
        there.machine.sync().await
    }

    /// Lets the outage last. Returns whether the other host has taken the lock meanwhile.
    async fn outage(&self) -> bool {
        let Round { world, here, there, .. } = self;
        world.clock.sleep_us(self.outage_us()).await;
        let mut is_taken = false;
        if !self.is_sequential() && world.random.one_in(3) {
            self.break_lock();
            world.clock.sleep_us(SECOND_US).await;
            let path = format!("{}@eph", self.path());
            is_taken = there.machine.mkdir(there.machine.processes.fork(INIT), &path).await.is_ok();
            world.note(there.number, || format!("takes the lock: {is_taken}"));
        }
        if world.random.one_in(6) {
            here.session.expire_at_servers(&world.ensemble);
        }
        here.session.rejoin().await;
        is_taken
    }

    /// `mkdir lock; trap 'rmdir lock' EXIT`, and the job ends in the outage.
    async fn fail_removal(&self) -> Result<(), Errno> {
        let Round { world, here, .. } = self;
        if let Some(file) = self.take(here, self.script).await? {
            here.machine.close(self.script, file).await;
        }
        world.clock.sleep_us(SECOND_US).await;
        here.session.isolate(world.random.pick(&[0, 3 * SECOND_US]));
        let path = self.path();
        let rejoin = async {
            world.clock.sleep_us(self.outage_us()).await;
            here.session.rejoin().await;
        };
        let (removed, ()) =
            tokio::join!(biased; here.machine.remove(self.command(), &path), rejoin);
        world.note(here.number, || format!("removes the lock: {removed:?}"));
        world.clock.sleep_us(5 * SECOND_US).await;
        self.check(0, removed.is_err());
        if removed == Err(Errno::ETIMEDOUT) && self.count() == 0 && !self.is_killed {
            self.violate(KEPT);
        }

        self.break_lock();
        world.clock.sleep_us(5 * SECOND_US).await;
        self.check(0, false);
        Ok(())
    }

    /// Compares the locks with the number of callers who were told that they hold one. With
    /// `may_stay`, one more may exist if it is listed.
    fn check(&self, holders: usize, may_stay: bool) {
        let lines = left_locks(&self.here.machine.filesystem());
        let listed = lines.iter().filter(|line| line.contains(&self.path())).count();
        let count = self.count();
        if count < holders {
            self.violate(KEPT);
        } else if count > holders + listed {
            self.violate(NO_LOCK);
        } else if count < holders + listed {
            self.violate(LISTED);
        } else if listed > 0 && !may_stay {
            self.violate(TAKEN_BACK);
        }
    }

    fn violate(&self, invariant: &'static str) {
        let lines = left_locks(&self.here.machine.filesystem());
        let detail = format!("{} has {} locks; listed: {lines:?}", self.directory, self.count());
        self.world.violate(invariant, detail);
    }

    /// Returns a command of the script. A killed one gets its signal after a second.
    fn command(&self) -> Caller {
        let processes = &self.here.machine.processes;
        let command = processes.fork(self.script);
        if self.is_killed {
            processes.begin_exit(command);
        }
        command
    }

    fn outage_us(&self) -> u64 {
        let is_short = self.is_killed && self.world.random.one_in(2);
        if is_short { 4 * SECOND_US } else { LONG_OUTAGE_US }
    }

    async fn take<'a>(
        &self,
        mount: &'a Mount,
        caller: Caller,
    ) -> Result<Option<OpenFile<'a>>, Errno> {
        let name = self.path()
            + &match self.lock {
                Lock::Ephemeral(more) => format!("@eph{more}"),
                Lock::Pid(more) => format!("@pid={}{more}", self.script.thread),
                Lock::Descriptor => "@fd".into(),
                Lock::DirectoryInArea | Lock::FileInArea => String::new(),
            };
        if matches!(self.lock, Lock::Descriptor | Lock::FileInArea) {
            mount.machine.open(caller, &name, O_WRONLY | O_CREAT | O_EXCL).await.map(Some)
        } else {
            mount.machine.mkdir(caller, &name).await.map(|()| None)
        }
    }

    /// Deletes the lock as another client, if it exists.
    fn break_lock(&self) {
        for path in [&format!("{}/.znodefs-holder", self.path()), &self.path()] {
            self.world.ensemble.write(&Request::Delete { path, version: -1 });
        }
    }

    /// Returns the number of locks in the directory. One whose holder is gone does not count.
    fn count(&self) -> usize {
        let ensemble = &self.world.ensemble;
        let Node::Directory(names) = ensemble.history.last(&self.directory) else { return 0 };
        let is_held = |path: &String| {
            ensemble.is_ephemeral(path) || ensemble.is_ephemeral(&format!("{path}/.znodefs-holder"))
        };
        names.iter().map(|name| format!("{}/{name}", self.directory)).filter(is_held).count()
    }

    fn path(&self) -> String {
        format!("{}/lock", self.directory)
    }

    fn is_in_area(&self) -> bool {
        matches!(self.lock, Lock::DirectoryInArea | Lock::FileInArea)
    }

    fn is_sequential(&self) -> bool {
        matches!(self.lock, Lock::Ephemeral(",seq") | Lock::Pid(",seq"))
    }
}
