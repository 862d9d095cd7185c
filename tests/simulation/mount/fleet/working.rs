//! Programs in a working directory that another mount renames. None of their calls may fail.

use fuser::Errno;
use znodefs_mount::harness::Caller;

use super::FLEET;
use crate::mount::World;
use crate::mount::kernel::processes::INVISIBLE;
use crate::mount::programs::{Mount, caller};
use crate::mount::watches::Filtering;

const INVARIANT: &str = "a precaution fails no call";

const ROUNDS: usize = 3;

impl World {
    pub async fn work_in_renamed_directory(&self, here: &Mount, there: &Mount) -> Option<()> {
        let path = |round: usize| format!("{FLEET}/work.{round}");
        let worker = self.random.pick(&[caller(3200), INVISIBLE]);
        if self.filtering == Filtering::NoneWithoutZxids {
            return None;
        }
        here.machine.mkdir(worker, &path(0)).await.ok()?;
        there.machine.sync().await.ok()?;
        let _inside = here.machine.chdir(worker, &path(0)).await.ok()?;
        for round in 0..ROUNDS {
            there.machine.rename(caller(3201), &path(round), &path(round + 1)).await.ok()?;
            self.clock.sleep_us(self.random.around(self.random.pick(&[50, 20_000]))).await;
            if let Err(failure) = work(here, worker, round).await {
                self.violate(INVARIANT, format!("{worker:?} in {}: {failure:?}", path(round + 1)));
            }
        }
        Some(())
    }
}

/// The calls of `mkdir -p` and `ls`.
async fn work(mount: &Mount, worker: Caller, round: usize) -> Result<(), (&'static str, Errno)> {
    let machine = &mount.machine;
    machine.fchdir(worker).await.map_err(|it| ("fchdir", it))?;
    machine.mkdir(worker, &format!("./{round}")).await.map_err(|it| ("mkdir", it))?;
    machine.stat(worker, &format!("./{round}")).await.map_err(|it| ("stat", it))?;
    machine.list(worker, &format!("./{round}/..")).await.map(drop).map_err(|it| ("ls", it))
}
