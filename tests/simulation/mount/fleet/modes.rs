//! Changes of ACLs under warm caches. A mount shows its own chmod at once. It shows that of another
//! mount once the event has arrived, or a second later if its server sends none.

use std::sync::Arc;

use crate::mount::clock::Idle;
use crate::mount::programs::{Mount, caller};
use crate::mount::watches::Filtering;
use crate::mount::{World, finish, pass};

const DIRECTORY: &str = "/modes";
const FILE: &str = "/modes/file";

const ROUNDS: u16 = 6;

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: [&Arc<Mount>; 2]) {
    let creator = mounts[0].clone();
    let create = async move {
        creator.machine.mkdir(caller(4000), DIRECTORY).await.expect("a new directory");
        creator.machine.write(caller(4000), FILE, "x").await.expect("a new file");
    };
    finish(world, idle, vec![Box::pin(create)]).await;
    for round in 0..ROUNDS {
        pass(&world.clock, idle, || false).await;
        let first = world.random.below(2);
        let [writer, reader] = [first, 1 - first].map(|index| mounts[index].clone());
        let path = world.random.pick(&[DIRECTORY, FILE]);
        let mode = 0o700 + round;
        let change = world.clone().change_mode(writer, path, mode);
        let look = world.clone().keep_warm(reader.clone(), path);
        finish(world, idle, vec![Box::pin(change), Box::pin(look)]).await;
        pass(&world.clock, idle, || false).await;
        let judge = world.clone();
        let check = async move {
            if judge.filtering != Filtering::All {
                judge.clock.sleep_us(1_000_000).await;
            }
            judge.expect_mode(&reader, path, mode).await;
        };
        finish(world, idle, vec![Box::pin(check)]).await;
    }
}

impl World {
    async fn change_mode(self: Arc<World>, mount: Arc<Mount>, path: &str, mode: u16) {
        self.clock.sleep_us(self.random.around(1000)).await;
        let result = mount.machine.chmod(caller(4001), path, mode.into()).await;
        self.note(mount.number, || format!("chmod {mode:o} {path}: {result:?}"));
        self.expect_mode(&mount, path, mode).await;
    }

    /// Fills the caches while the mode changes. What these calls show may be old or new.
    async fn keep_warm(self: Arc<World>, mount: Arc<Mount>, path: &str) {
        for _ in 0..4 {
            match self.random.below(12) {
                0 => mount.session.cut(),
                1..3 => mount.machine.shrink(),
                _ => drop(mount.machine.stat(caller(4002), path).await),
            }
            self.clock.sleep_us(self.random.around(500)).await;
        }
    }

    async fn expect_mode(&self, mount: &Mount, path: &str, mode: u16) {
        let shown = mount.machine.stat(caller(4003), path).await.map(|found| found.perm);
        if shown != Ok(mode) {
            let shown = shown.map(|shown| format!("{shown:o}"));
            let detail = format!("mount {} shows {shown:?} for {path}, not {mode:o}", mount.number);
            self.violate("a changed mode takes effect", detail);
        }
    }
}
