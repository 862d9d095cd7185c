//! Programs that lock one file on all mounts, and the invariants of locks.

use std::sync::Arc;

use znodefs::recipe::LockMode;

use super::World;
use super::kernel::OpenFile;
use super::programs::{Mount, caller};

/// The file that programs only change under its lock.
pub const LOCKED: &str = "/locked";

/// A program that has acquired the lock.
#[derive(Clone)]
pub struct Holder {
    thread: usize,
    mode: LockMode,
    mount: Arc<Mount>,
    expiries: u64,
}

impl Holder {
    /// A lock ends with its session.
    fn is_valid(&self) -> bool {
        self.mount.session.expiries() == self.expiries
    }
}

impl World {
    /// Acquires, converts and releases the lock, with and without waiting.
    pub async fn contend(self: Arc<World>, mount: Arc<Mount>, thread: usize, rounds: usize) {
        let (caller, machine) = (caller(thread), &mount.machine);
        for _ in 0..rounds {
            self.clock.sleep_us(self.random.around(10_000)).await;
            let Ok(file) = machine.open(caller, LOCKED, libc::O_RDWR).await else { continue };
            for _ in 0..=self.random.below(2) {
                let mode = self.random.pick(&[LockMode::Exclusive, LockMode::Shared]);
                let locked = machine.flock(caller, &file, mode, self.random.percent(70)).await;
                self.note(mount.number, || format!("thread {thread} locks {mode:?}: {locked:?}"));
                if locked.is_ok() {
                    let expiries = mount.session.expiries();
                    self.hold(Holder { thread, mode, mount: mount.clone(), expiries }, &file).await;
                }
            }
            self.note(mount.number, || format!("thread {thread} releases the lock"));
            if self.random.one_in(2) {
                machine.unlock(caller, &file).await;
            }
            machine.close(caller, file).await;
        }
    }

    /// Reads the file under the lock. An exclusive holder then adds a byte.
    async fn hold(&self, holder: Holder, file: &OpenFile<'_>) {
        let (thread, machine) = (holder.thread, &holder.mount.machine);
        self.counts.lock().locks += 1;
        let conflicts = |other: &&Holder| {
            other.is_valid() && [holder.mode, other.mode].contains(&LockMode::Exclusive)
        };
        if let Some(other) = self.holders.lock().iter().find(conflicts) {
            self.violate(
                "no lock is held by two",
                format!("threads {thread} and {}", other.thread),
            );
        }
        self.holders.lock().push(holder.clone());
        let read = machine.read_all(caller(thread), file).await;
        let work = self.random.pick(&[3000, 3000, 3000, 100_000]);
        self.clock.sleep_us(self.random.around(work)).await;
        if let Ok(read) = read {
            // The holder may also read its own uncommitted byte.
            let length = self.ensemble.history.last(LOCKED).content().map_or(0, str::len);
            if holder.is_valid() && read.len() < length {
                let detail = format!("thread {thread} read {} of {length} bytes", read.len());
                self.violate("a lock holder reads all earlier writes", detail);
            }
            let was_valid = holder.is_valid();
            if holder.mode == LockMode::Exclusive
                && machine.write_at(caller(thread), file, read.len(), b"x").await.is_ok()
                && !was_valid
            {
                self.violate("a lost lock rejects writes", format!("thread {thread}"));
            }
        }
        self.holders.lock().retain(|other| other.thread != thread);
    }
}
