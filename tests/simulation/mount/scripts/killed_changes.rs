//! A script holds a lock, and its command is killed during a change while its host is cut off. The
//! script then ends or gives the lock back, and the session survives.

use std::sync::Arc;

use fuser::Errno;
use libc::{O_CREAT, O_RDONLY};
use znodefs::recipe::LockMode;
use znodefs::recipe::place::queue_of_file;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_mount::harness::Caller;

use super::{SCRIPTS, run_round};
use crate::mount::kernel::OpenFile;
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Idle, World};

const BEFORE_RELEASE: &str = "a change that was begun under a lock never lands after its release";

const SECOND_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    /// flock(2), which ends with the close.
    Closed,
    /// flock(2), with an unlock.
    Unlocked,
    /// `mkdir lock@pid=N`, which ends with the script.
    Pid,
    /// `mkdir lock@eph` and `rmdir lock`.
    Removed,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Rename,
    Remove,
    Mkdir,
    Chmod,
}

struct Round {
    world: Arc<World>,
    here: Arc<Mount>,
    directory: String,
    lock: Lock,
    change: Change,
    script: Caller,
}

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    for (number, here) in mounts.iter().take(2).enumerate() {
        let changes = [Change::Rename, Change::Remove, Change::Mkdir, Change::Chmod];
        let round = Round {
            world: world.clone(),
            here: here.clone(),
            directory: format!("{SCRIPTS}/killed-{number}"),
            lock: world.random.pick(&[Lock::Closed, Lock::Unlocked, Lock::Pid, Lock::Removed]),
            change: world.random.pick(&changes),
            script: here.machine.processes.fork(INIT),
        };
        run_round(world, idle, async move { round.play().await }).await;
    }
}

impl Round {
    async fn play(&self) -> Result<(), Errno> {
        let Round { world, here, directory, lock, change, .. } = self;
        world.note(here.number, || format!("{directory}: {lock:?}, {change:?}"));
        for path in [directory.clone(), self.path("data"), self.path("data/old")] {
            let new = CreateRequest::new(&path, None, Acl::open(), CreateMode::Persistent, 0);
            world.ensemble.write(&Request::Create(new));
        }
        world.clock.sleep_us(SECOND_US).await;
        here.machine.sync().await?;
        let file = self.take().await?;
        let expiries = here.session.expiries();

        let command = here.machine.processes.fork(self.script);
        here.machine.processes.begin_exit(command);
        let cut = async {
            world.clock.sleep_us(world.random.around(500)).await;
            here.session.isolate(world.random.pick(&[0, SECOND_US / 2]));
            world.clock.sleep_us(4 * SECOND_US).await;
            here.session.rejoin().await;
        };
        let script = async {
            let changed = self.change(command).await;
            world.note(here.number, || format!("the change: {changed:?}"));
            here.machine.processes.exit(command);
            self.release(file).await;
        };
        tokio::join!(biased; script, cut);
        world.clock.sleep_us(5 * SECOND_US).await;

        if here.session.expiries() == expiries {
            self.check();
        }
        Ok(())
    }

    fn check(&self) {
        let Round { world, directory, lock, change, .. } = self;
        let (ensemble, path) = (&world.ensemble, self.path("lock"));
        let released = match lock {
            Lock::Closed | Lock::Unlocked => ensemble.children_changed(&queue_of_file(None, &path)),
            Lock::Pid | Lock::Removed if ensemble.is_ephemeral(&path) => return,
            Lock::Pid | Lock::Removed => ensemble.children_changed(directory),
        };
        let released = released.expect("the parent of a lock");
        let is_late = |name| ensemble.history.has_changed_after(&self.path(name), released);
        if is_late("data/old") || is_late("data/new") {
            world.violate(BEFORE_RELEASE, format!("{directory}: {change:?} under {lock:?}"));
        }
    }

    async fn take(&self) -> Result<Option<OpenFile<'_>>, Errno> {
        let (machine, path) = (&self.here.machine, self.path("lock"));
        let suffix = match self.lock {
            Lock::Closed | Lock::Unlocked => {
                let file = machine.open(self.script, &path, O_RDONLY | O_CREAT).await?;
                machine.flock(self.script, &file, LockMode::Exclusive, true).await?;
                return Ok(Some(file));
            }
            Lock::Pid => format!("pid={}", self.script.thread),
            Lock::Removed => "eph".into(),
        };
        machine.mkdir(self.script, &format!("{path}@{suffix}")).await.map(|()| None)
    }

    async fn change(&self, command: Caller) -> Result<(), Errno> {
        let (machine, old, new) =
            (&self.here.machine, self.path("data/old"), self.path("data/new"));
        match self.change {
            Change::Rename => machine.rename(command, &old, &new).await,
            Change::Remove => machine.remove(command, &old).await,
            Change::Mkdir => machine.mkdir(command, &new).await,
            Change::Chmod => machine.chmod(command, &old, 0o775).await,
        }
    }

    async fn release(&self, file: Option<OpenFile<'_>>) {
        let machine = &self.here.machine;
        if let Some(file) = file {
            if self.lock == Lock::Unlocked {
                machine.unlock(self.script, &file).await;
            }
            machine.close(self.script, file).await;
        } else if self.lock == Lock::Removed {
            // A lock that stays is not released too early.
            let _ = machine.remove(self.script, &self.path("lock")).await;
        }
        machine.processes.exit(self.script);
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}
