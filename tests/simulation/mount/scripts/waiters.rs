//! Programs wait for the lock on a file while it is renamed, also back to a name that it has had. So
//! they wait under different names, and must still get the lock one after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use fuser::Errno;
use znodefs::recipe::LockMode;

use super::{SCRIPTS, run_round};
use crate::mount::programs::{Mount, caller};
use crate::mount::watches::Filtering;
use crate::mount::{Idle, World};

const IN_TURN: &str = "no lock is held by two";

/// Enough time for a waiter to enter its queue, and for a lock to follow a rename.
const SETTLE_US: u64 = 1_000_000;

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    // Without zxids in its events, a mount cannot recognize the rename of another host.
    if world.filtering != Filtering::NoneWithoutZxids {
        run_round(world, idle, play(world.clone(), mounts.to_vec())).await;
    }
}

async fn play(world: Arc<World>, mounts: Vec<Arc<Mount>>) -> Result<(), Errno> {
    // A take-over may cut the connection, and an expiry would rightly end the holder's lock.
    for mount in &mounts {
        mount.session.never_expire();
    }
    let (random, script) = (&world.random, caller(90));
    let any_mount = || mounts[random.below(mounts.len())].clone();
    let path = |name: &str| format!("{SCRIPTS}/waited-{name}");
    let first = any_mount();
    let mut present = path("f");
    first.machine.write(script, &present, "x").await?;
    let locked = first.machine.open(script, &present, libc::O_RDONLY).await?;
    first.machine.flock(script, &locked, LockMode::Exclusive, true).await?;

    let holders = Arc::new(AtomicUsize::new(1));
    let mut waiters = Vec::new();
    for _ in 0..=random.below(3) {
        for _ in 0..=random.below(2) {
            let (mount, thread) = (any_mount(), 91 + waiters.len());
            let waiter = wait(world.clone(), mount, thread, present.clone(), holders.clone());
            waiters.push(tokio::spawn(waiter));
        }
        world.clock.sleep_us(SETTLE_US).await;
        let (mount, next) = (any_mount(), path(random.pick(&["f", "g", "h"])));
        mount.machine.sync().await?;
        mount.machine.rename(script, &present, &next).await?;
        world.note(mount.number, || format!("has renamed {present} to {next}"));
        present = next;
        world.clock.sleep_us(SETTLE_US).await;
        if random.one_in(3) {
            world.take_over(&any_mount()).await;
        }
    }
    waiters.push(tokio::spawn(wait(world.clone(), any_mount(), 110, present, holders.clone())));
    world.clock.sleep_us(SETTLE_US).await;

    holders.fetch_sub(1, Ordering::Relaxed);
    first.machine.close(script, locked).await;
    for waiter in waiters {
        waiter.await.expect("no panic")?;
    }
    Ok(())
}

async fn wait(
    world: Arc<World>,
    mount: Arc<Mount>,
    thread: usize,
    path: String,
    holders: Arc<AtomicUsize>,
) -> Result<(), Errno> {
    let (caller, machine) = (caller(thread), &mount.machine);
    machine.sync().await?;
    let file = machine.open(caller, &path, libc::O_RDONLY).await?;
    machine.flock(caller, &file, LockMode::Exclusive, true).await?;
    world.note(mount.number, || format!("thread {thread} has locked {path}"));
    if holders.fetch_add(1, Ordering::Relaxed) > 0 {
        world.violate(IN_TURN, format!("thread {thread}, which has waited for {path}"));
    }
    world.clock.sleep_us(world.random.around(20_000)).await;
    holders.fetch_sub(1, Ordering::Relaxed);
    machine.close(caller, file).await;
    Ok(())
}
