//! What a filtered watch must not lose: one mount changes a deep tree, of which another has seen
//! only parts. Whenever everything is delivered, that mount must show the present state, and report
//! the changes in a directory that a program watches.

pub mod modes;
mod replacement;
mod rotation;
pub mod watchers;
mod working;

use std::sync::Arc;

use znodefs::path;

use super::clock::Idle;
use super::history::Node;
use super::programs::{Mount, caller};
use super::watches::Filtering;
use super::{Program, World, finish, pass};

/// The top of the tree.
pub const FLEET: &str = "/fleet";

const ROUNDS: usize = 8;

pub async fn run(world: &Arc<World>, idle: &Idle, [here, there]: [&Arc<Mount>; 2]) {
    let run = async |program: Program| {
        finish(world, idle, vec![program]).await;
        pass(&world.clock, idle, || false).await;
        here.note_seen(world.ensemble.history.newest());
    };
    let mounts = || (world.clone(), here.clone(), there.clone());
    for _ in 0..ROUNDS {
        let (world, here, there) = mounts();
        run(Box::pin(async move {
            if world.random.one_in(6) {
                here.session.cut();
            }
            world.rearrange(if world.random.one_in(4) { &here } else { &there }).await;
        }))
        .await;
        let (world, here, _) = mounts();
        run(Box::pin(async move { world.sample(&here).await })).await;
    }
    let (world, here, there) = mounts();
    run(Box::pin(async move { world.watch_deep(&here, &there).await })).await;
    let (world, here, there) = mounts();
    run(Box::pin(async move {
        world.write_rotated_log(&here, &there).await;
        world.hold_replaced_file(&here, &there).await;
        world.work_in_renamed_directory(&here, &there).await;
    }))
    .await;
}

impl World {
    fn deep_path(&self) -> String {
        let names = (0..=self.random.below(3)).map(|_| self.random.pick(&["a", "a", "b"]));
        names.fold(FLEET.to_string(), |above, name| path::join(&above, name))
    }

    fn is_directory(&self, path: &str) -> bool {
        matches!(self.ensemble.history.last(path), Node::Directory(_))
    }

    /// Returns a path whose directory exists.
    fn reachable_path(&self) -> String {
        let mut paths = std::iter::repeat_with(|| self.deep_path());
        paths.find(|it| path::parent(it).is_some_and(|it| self.is_directory(it))).expect("endless")
    }

    /// Makes a few changes in quick succession.
    async fn rearrange(&self, mount: &Mount) {
        let (machine, caller) = (&mount.machine, caller(3000 + mount.number));
        for _ in 0..=self.random.below(8) {
            let path = self.reachable_path();
            let (what, result) = match self.random.below(7) {
                0..3 => ("mkdir".into(), machine.mkdir(caller, &path).await),
                3 => ("write".into(), machine.write(caller, &path, &self.new_content()).await),
                4 | 5 => ("remove".into(), machine.remove(caller, &path).await),
                _ => {
                    let to = self.reachable_path();
                    if path::is_within(&to, &path) || path::is_within(&path, &to) {
                        continue;
                    }
                    (format!("rename to {to}"), machine.rename(caller, &path, &to).await)
                }
            };
            self.note(mount.number, || format!("{path}: {what}: {result:?}"));
        }
    }

    async fn sample(&self, mount: &Mount) {
        let caller = caller(3010);
        for _ in 0..self.random.below(5) {
            let path = if self.random.one_in(4) { self.deep_path() } else { self.reachable_path() };
            match self.random.below(7) {
                0..2 => self.stat(mount, caller, &path).await,
                2..4 => self.read(mount, caller, &path).await,
                4..6 => self.list(mount, caller, path::parent(&path).unwrap_or(FLEET)).await,
                _ => mount.machine.shrink(),
            }
        }
    }

    /// Makes a kernel forget what it can, again and again, for about the time of a replay.
    async fn press_memory(&self, mount: &Mount) {
        for _ in 0..self.random.pick(&[0, 100]) {
            mount.machine.shrink();
            self.clock.sleep_us(self.random.around(50)).await;
        }
    }

    /// Watches a directory here. The other mount may move it, and then writes a file in it.
    async fn watch_deep(&self, here: &Mount, there: &Mount) {
        const DELIVERY_US: u64 = 5_000_000;
        // Only the zxids of its events tell a rename from a deletion.
        let is_moved = self.random.one_in(2) && self.filtering != Filtering::NoneWithoutZxids;
        let is_directory = |it: &String| self.is_directory(it);
        let Some(mut directory) = (0..8).map(|_| self.deep_path()).find(is_directory) else {
            return;
        };
        let Ok(mut events) = here.machine.watch(caller(3020), &directory).await else { return };
        self.note(here.number, || format!("watches {directory}"));
        if self.random.one_in(3) {
            here.session.cut();
            self.clock.sleep_us(DELIVERY_US).await;
            // A rename during an outage is reported as a deletion, which ends the watch.
            while !here.session.is_connected() {
                self.clock.sleep_us(DELIVERY_US).await;
            }
        }
        let writer = caller(3021);
        let unseen = path::join(FLEET, "unseen");
        let is_far = self.random.one_in(2) && there.machine.mkdir(writer, &unseen).await.is_ok();
        let moved = path::join(if is_far { &unseen } else { FLEET }, "moved");
        if is_moved {
            let rename = there.machine.rename(writer, &directory, &moved);
            if tokio::join!(biased; rename, self.press_memory(here)).0.is_ok() {
                directory = moved;
            }
        }
        let file = path::join(&directory, "new");
        let is_written = there.machine.write(writer, &file, &self.new_content()).await.is_ok();
        self.clock.sleep_us(DELIVERY_US).await;
        if is_written && !std::iter::from_fn(|| events.try_recv().ok()).any(|name| name == "new") {
            let detail = format!("mount {} has not reported {file}", here.number);
            self.violate("every final state is announced", detail);
        }
    }
}
