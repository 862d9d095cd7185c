//! A script runs `gen > f` a few times, and each `gen` exits without a close while its host is cut
//! off. The script may hold a lock, for which another host waits.

use std::sync::Arc;

use fuser::Errno;
use libc::{O_APPEND, O_CREAT, O_EXCL, O_TRUNC, O_WRONLY};
use znodefs::recipe::LockMode;
use znodefs_mount::harness::{Caller, lost_writes};

use super::{SCRIPTS, areas, run_round};
use crate::mount::kernel::OpenFile;
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Idle, World};

const ORDER: &str = "kept commits have the order of their closes, and precede later calls";
const BEFORE_UNLOCK: &str = "a lock is released after the commits of its holder";
const DROPPED: &str = "data of a lost lock does not overwrite the next holder's";
const REPORTED: &str = "dropped data is reported";

const SECOND_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    None,
    Ephemeral,
    InArea,
    Pid,
    Descriptor,
    File,
}

struct Round {
    world: Arc<World>,
    here: Arc<Mount>,
    there: Arc<Mount>,
    directory: String,
    path: String,
    lock: Lock,
    appends: bool,
    expires: bool,
    is_hard: bool,
}

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    use Lock::*;
    for (here, there) in [(&mounts[0], &mounts[1]), (&mounts[1], &mounts[0])] {
        let directory = format!("{SCRIPTS}/exits-{}", here.number);
        let round = Round {
            world: world.clone(),
            here: here.clone(),
            there: there.clone(),
            path: format!("{directory}.out"),
            directory,
            lock: world.random.pick(&[None, None, Ephemeral, InArea, Pid, Descriptor, File]),
            appends: world.random.one_in(2),
            expires: world.random.one_in(2),
            is_hard: here.machine.filesystem().has("hard"),
        };
        run_round(world, idle, async move { round.play().await }).await;
    }
}

impl Round {
    async fn play(&self) -> Result<(), Errno> {
        let Round { world, here, lock, appends, expires, .. } = self;
        world.note(here.number, || {
            format!("lock: {lock:?}, appends: {appends}, expires: {expires}")
        });
        let script = here.machine.processes.fork(INIT);
        here.machine.mkdir(script, &self.directory).await?;
        here.machine.write(script, &self.path, "").await?;
        if *lock == Lock::InArea {
            areas::create(world, &self.directory);
        }
        self.there.machine.sync().await?;
        let held = self.take_lock(here, script).await?;
        let written = self.write_in_partition(script).await?;
        world.clock.sleep_us(world.random.pick(&[1000, 7 * SECOND_US, 14 * SECOND_US])).await;
        if world.random.one_in(2) {
            world.take_over(here).await;
        }
        if *expires {
            here.session.expire_at_servers(&world.ensemble);
        }
        match (lock, expires) {
            (Lock::None, _) => self.go_on(script, written).await,
            (_, true) => self.lose_lock(script, held).await?,
            (_, false) => {
                let unlock = self.unlock(script, held);
                let (found, ..) = tokio::join!(biased; self.succeed(), unlock, self.rejoin());
                self.expect(BEFORE_UNLOCK, found, &written);
            }
        }
        Ok(())
    }

    /// Returns the value that a local disk would have.
    async fn write_in_partition(&self, script: Caller) -> Result<String, Errno> {
        let (world, machine) = (&self.world, &self.here.machine);
        let mut writers = Vec::new();
        for _ in 0..=world.random.below(3) {
            let opener = machine.processes.fork(script);
            let flags = O_WRONLY | if self.appends { O_APPEND } else { O_TRUNC };
            let file = machine.open(opener, &self.path, flags).await?;
            // The `FLUSH` of any other process leaves the commit to `RELEASE`.
            let writer =
                if world.random.one_in(2) { opener } else { machine.processes.fork(opener) };
            writers.insert(world.random.below(writers.len() + 1), (writer, file));
        }
        self.here.session.isolate(world.random.pick(&[0, 3 * SECOND_US]));
        let mut lines = Vec::new();
        for (writer, file) in writers {
            world.clock.sleep_us(world.random.pick(&[10_000, 60_000, 4 * SECOND_US])).await;
            let line = format!("<{:08}>\n", world.new_number());
            machine.write_watched(writer, &file, (!self.appends).then_some(0), &line).await?;
            machine.exit_with(writer, file).await;
            world.note(self.here.number, || format!("the writer of {line:?} has ended"));
            world.counts.lock().kept_commits += u64::from(self.is_hard);
            lines.push(line);
        }
        Ok(lines[if self.appends { 0 } else { lines.len() - 1 }..].concat())
    }

    /// The script reads, overwrites or renames the file.
    async fn go_on(&self, script: Caller, mut value: String) {
        let (machine, mut path) = (&self.here.machine, self.path.clone());
        let call = async {
            match self.world.random.below(3) {
                0 => {
                    value = "later".into();
                    machine.write(script, &path, &value).await?;
                }
                1 => {
                    path += ".renamed";
                    machine.rename(script, &self.path, &path).await?;
                }
                _ => {}
            }
            Ok(machine.read(script, &path).await?.content)
        };
        let (found, ()) = tokio::join!(biased; call, self.rejoin());
        self.expect(ORDER, found, &value);
        self.expect(ORDER, Ok(self.final_value(&path).await), &value);
    }

    async fn lose_lock(&self, script: Caller, held: Option<OpenFile<'_>>) -> Result<(), Errno> {
        let losses = || lost_writes(&self.here.machine.filesystem());
        let before = losses();
        self.succeed().await?;
        tokio::join!(biased; self.unlock(script, held), self.rejoin());
        self.expect(DROPPED, Ok(self.final_value(&self.path).await), "next");
        if self.is_hard && losses() == before {
            self.world.violate(REPORTED, self.path.clone());
        }
        Ok(())
    }

    fn lock_path(&self) -> String {
        format!("{}/lock", self.directory)
    }

    async fn take_lock<'a>(
        &self,
        mount: &'a Mount,
        script: Caller,
    ) -> Result<Option<OpenFile<'a>>, Errno> {
        let (machine, path) = (&mount.machine, self.lock_path());
        let suffix = match self.lock {
            Lock::None => return Ok(None),
            Lock::File => {
                let file = machine.open(script, &path, O_WRONLY | O_CREAT | O_APPEND).await?;
                machine.flock(script, &file, LockMode::Exclusive, true).await?;
                return Ok(Some(file));
            }
            Lock::Descriptor => {
                let flags = O_WRONLY | O_CREAT | O_EXCL;
                return machine.open(script, &format!("{path}@fd"), flags).await.map(Some);
            }
            Lock::Ephemeral => "@eph".into(),
            Lock::InArea => String::new(),
            Lock::Pid => format!("@pid={}", script.thread),
        };
        let mkdir = machine.processes.fork(script);
        let made = machine.mkdir(mkdir, &(path + &suffix)).await;
        machine.processes.exit(mkdir);
        made.map(|()| None)
    }

    /// The script gives its lock back, or just ends if that does it.
    async fn unlock(&self, script: Caller, held: Option<OpenFile<'_>>) {
        let (machine, is_explicit) = (&self.here.machine, self.world.random.one_in(2));
        self.world.note(self.here.number, || format!("unlocks; explicitly: {is_explicit}"));
        if let Some(file) = held {
            if is_explicit && self.lock == Lock::File {
                machine.unlock(script, &file).await;
            }
            return machine.exit_with(script, file).await;
        }
        if is_explicit || self.lock != Lock::Pid {
            while machine.remove(script, &self.lock_path()).await == Err(Errno::ETIMEDOUT) {}
        }
        machine.processes.exit(script);
    }

    /// The other host takes the lock and overwrites the file. Returns what it has found there.
    async fn succeed(&self) -> Result<String, Errno> {
        let machine = &self.there.machine;
        let script = machine.processes.fork(INIT);
        let held = loop {
            match self.take_lock(&self.there, script).await {
                Err(Errno::EEXIST) => self.world.clock.sleep_us(SECOND_US).await,
                held => break held?,
            }
        };
        let found = machine.read(script, &self.path).await?.content;
        machine.write(script, &self.path, "next").await?;
        match held {
            Some(file) => machine.close(script, file).await,
            None => machine.remove(script, &self.lock_path()).await?,
        }
        machine.processes.exit(script);
        Ok(found)
    }

    async fn rejoin(&self) {
        let Round { world, here, .. } = self;
        world.clock.sleep_us(world.random.pick(&[1000, 2 * SECOND_US, 12 * SECOND_US])).await;
        world.note(here.number, || "the partition ends".into());
        here.session.rejoin().await;
    }

    async fn final_value(&self, path: &str) -> String {
        self.world.clock.sleep_us(10 * SECOND_US).await;
        self.world.ensemble.history.last(path).content().unwrap_or_default().into()
    }

    /// Without `hard`, data may be lost, and only a fence protects the next holder.
    fn expect(&self, invariant: &'static str, found: Result<String, Errno>, value: &str) {
        let is_fenced = matches!(self.lock, Lock::Pid | Lock::Descriptor | Lock::File);
        let is_promised = self.is_hard || invariant == DROPPED && is_fenced;
        if is_promised && found.as_deref() != Ok(value) {
            self.world.violate(invariant, format!("{:?}: {found:?}, not {value:?}", self.lock));
        }
    }
}
