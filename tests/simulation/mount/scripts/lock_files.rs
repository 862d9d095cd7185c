//! Programs that lock by creating a file exclusively and removing it again, as Python's
//! `SoftFileLock` does. Each holder's file follows another one of the same name at once.

use std::sync::Arc;

use fuser::Errno;
use znodefs_mount::harness::Caller;

use crate::mount::World;
use crate::mount::programs::Mount;

const LOCK: &str = "/scripts/lock-file";

const KEPT: &str = "only its deletion ends a file";

impl World {
    /// Run it while no connection breaks, so that every call must succeed.
    pub async fn use_lock_file(self: Arc<World>, mount: Arc<Mount>, caller: Caller, rounds: usize) {
        for _ in 0..rounds {
            let held = self.hold_lock_file(&mount, caller).await;
            self.note(mount.number, || format!("{} has held {LOCK}: {held:?}", caller.thread));
            if let Err(failure) = held {
                return self.violate(KEPT, format!("{LOCK} on mount {}: {failure}", mount.number));
            }
            self.clock.sleep_us(self.random.around(500)).await;
        }
    }

    async fn hold_lock_file(&self, mount: &Mount, caller: Caller) -> Result<(), String> {
        let machine = &mount.machine;
        let file = loop {
            match machine.open(caller, LOCK, libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL).await {
                Err(Errno::EEXIST) => {
                    // A waiter looks whether the holder is alive, and may find the file gone.
                    let _ = machine.stat(caller, LOCK).await;
                    self.clock.sleep_us(self.random.around(300)).await;
                }
                opened => break opened.map_err(|errno| format!("open: {errno:?}"))?,
            }
        };
        self.clock.sleep_us(self.random.around(self.random.pick(&[100, 2000]))).await;
        let links = machine.fstat(caller, &file).await.map(|attributes| attributes.nlink);
        machine.close(caller, file).await;
        machine.remove(caller, LOCK).await.map_err(|errno| format!("unlink: {errno:?}"))?;
        if links == Ok(1) { Ok(()) } else { Err(format!("links of the open file: {links:?}")) }
    }
}
