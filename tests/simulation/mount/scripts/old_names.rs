//! A script polls a directory while another mount rotates a file in it. The kernel keeps the old name for a
//! moment longer than the mount, and random programs seldom call stat(2) just then.

use std::sync::Arc;

use fuser::Errno;

use super::{SCRIPTS, run_round};
use crate::mount::programs::{Mount, caller};
use crate::mount::{Idle, World};

const GONE: &str = "a name that a listing has lost is gone for stat too";

const ROTATIONS: usize = 6;
const POLL_INTERVAL_US: u64 = 50;

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    for number in 0..ROTATIONS {
        let (checker, here, there) = (world.clone(), mounts[0].clone(), mounts[1].clone());
        run_round(world, idle, async move { rotate(&checker, &here, &there, number).await }).await;
    }
}

async fn rotate(world: &World, here: &Mount, there: &Mount, number: usize) -> Result<(), Errno> {
    let (script, directory) = (caller(80), format!("{SCRIPTS}/rotation-{number}"));
    let (log, rotated) = (format!("{directory}/log"), format!("{directory}/log.1"));
    there.machine.mkdir(script, &directory).await?;
    there.machine.write(script, &log, "line").await?;
    here.machine.sync().await?;
    here.machine.stat(script, &log).await?;

    let poll = async {
        while here.machine.list(script, &directory).await?.iter().any(|name| name == "log") {
            world.clock.sleep_us(POLL_INTERVAL_US).await;
        }
        let found = here.machine.stat(script, &log).await.map(|found| found.size);
        if found != Err(Errno::ENOENT) {
            world.violate(GONE, format!("stat {log}: {found:?}"));
        }
        Ok(())
    };
    tokio::try_join!(biased; there.machine.rename(script, &log, &rotated), poll).map(drop)
}
