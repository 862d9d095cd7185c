//! A script on each mount that locks in a lock area, and takes every other holder for dead, as
//! `kill -0` does. Connections break and sessions expire meanwhile.

use std::sync::Arc;

use fuser::Errno;
use parking_lot::Mutex;
use znodefs::wire::Request;
use znodefs::{Acl, Stat};
use znodefs_file_view::metadata;
use znodefs_mount::harness::Caller;

use super::{ATTEMPTS_MAX, SCRIPTS};
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Idle, Program, World, finish, take_overs};

const LOCK: &str = "/scripts/area-lock";
const PID_FILE: &str = "/scripts/area-lock/pid";

const KEPT: &str = "in a lock area, no other host takes a lock away";
const ENDS: &str = "in a lock area, a lock ends with its process or its host";

const ROUNDS: usize = 2;

struct Scripts {
    world: Arc<World>,
    is_directory: bool,
    /// The mount of the last holder, and its number of expiries then.
    holder: Mutex<Option<(Arc<Mount>, u64)>>,
}

/// Makes a directory an area, without a word to the mounts that know it.
pub fn create(world: &World, path: &str) {
    let acl = metadata::as_lock_area(&Acl::open(), &Stat::default());
    world.ensemble.write(&Request::SetAcl { path, acl, version: -1 });
}

/// `echo PID > path`, with more flags for the open.
pub async fn write_pid(
    mount: &Mount,
    [writer, named]: [Caller; 2],
    path: &str,
    flags: i32,
) -> Result<(), Errno> {
    let file = mount.machine.open(writer, path, libc::O_WRONLY | flags).await?;
    let written = mount.machine.append(writer, &file, &format!("{}\n", named.thread)).await;
    written.and(mount.machine.try_close(writer, file).await)
}

pub(in crate::mount) async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    create(world, SCRIPTS);
    let is_directory = world.random.one_in(2);
    let scripts =
        Arc::new(Scripts { world: world.clone(), is_directory, holder: Mutex::default() });
    let script =
        |mount: &Arc<Mount>| -> Program { Box::pin(scripts.clone().repeat(mount.clone())) };
    finish(world, idle, mounts.iter().map(script).chain(take_overs(world, mounts)).collect()).await;
    finish(world, idle, vec![Box::pin(scripts.check_free(mounts.to_vec()))]).await;
}

impl Scripts {
    fn pid_file(&self) -> &'static str {
        if self.is_directory { PID_FILE } else { LOCK }
    }

    async fn repeat(self: Arc<Scripts>, mount: Arc<Mount>) {
        for _ in 0..ROUNDS {
            let script = mount.machine.processes.fork(INIT);
            for _ in 0..ATTEMPTS_MAX / 4 {
                let expiries = mount.session.expiries();
                if self.take(&mount, script).await.is_ok() {
                    self.hold(&mount, script, expiries).await;
                    break;
                }
                self.steal(&mount, script).await;
                self.pause(&[1000, 300_000]).await;
            }
            mount.machine.processes.exit(script);
        }
    }

    async fn take(&self, mount: &Mount, script: Caller) -> Result<(), Errno> {
        if self.is_directory {
            return mount.machine.mkdir(script, LOCK).await;
        }
        let file = mount.machine.open(script, LOCK, libc::O_CREAT | libc::O_EXCL).await?;
        mount.machine.close(script, file).await;
        Ok(())
    }

    async fn steal(&self, mount: &Mount, script: Caller) {
        let stolen = match self.world.random.pick(&["rm", "mv", "echo"]) {
            "rm" => self.remove(mount, script).await,
            "mv" => {
                let aside = format!("{LOCK}.{}", self.world.new_number());
                mount.machine.rename(script, LOCK, &aside).await
            }
            _ => write_pid(mount, [script; 2], self.pid_file(), libc::O_TRUNC).await,
        };
        self.world.note(mount.number, || format!("tries to steal {LOCK}: {stolen:?}"));
    }

    /// `rm -rf`.
    async fn remove(&self, mount: &Mount, script: Caller) -> Result<(), Errno> {
        let _ = mount.machine.remove(script, PID_FILE).await;
        mount.machine.remove(script, LOCK).await
    }

    async fn hold(&self, mount: &Arc<Mount>, script: Caller, expiries: u64) {
        let world = &self.world;
        let is_held = || mount.session.expiries() == expiries;
        world.note(mount.number, || format!("{} holds {LOCK}", script.thread));
        world.counts.lock().locks += 1;
        let earlier = is_held().then(|| self.holder.lock().replace((mount.clone(), expiries)));
        if earlier.flatten().is_some_and(|(other, then)| other.session.expiries() == then) {
            world.violate(KEPT, format!("mount {} is a second holder", mount.number));
        }
        let flags = if self.is_directory { libc::O_CREAT } else { 0 };
        let has_pid = world.random.one_in(2)
            && write_pid(mount, [script; 2], self.pid_file(), flags).await.is_ok();
        if world.random.one_in(2) {
            mount.session.cut();
        }
        self.pause(&[1000, 300_000, 1_000_000]).await;
        let value = world.ensemble.history.last(self.pid_file());
        if is_held() && has_pid && value.content() != Some(&format!("{}\n", script.thread)) {
            world.violate(KEPT, format!("the PID of mount {} is gone", mount.number));
        }
        self.holder.lock().take_if(|(last, _)| last.number == mount.number);
        // A script with a PID may be killed instead.
        if !has_pid || world.random.one_in(2) {
            let removed = self.remove(mount, script).await;
            if removed.is_err() && is_held() {
                world
                    .violate(KEPT, format!("mount {} cannot remove it: {removed:?}", mount.number));
            }
        }
    }

    /// Takes the lock after all scripts have ended.
    async fn check_free(self: Arc<Scripts>, mounts: Vec<Arc<Mount>>) {
        let script = mounts[0].machine.processes.fork(INIT);
        for _ in 0..ATTEMPTS_MAX {
            for mount in &mounts {
                while mount.machine.sync().await.is_err() {}
            }
            if self.take(&mounts[0], script).await.is_ok() {
                return;
            }
            self.pause(&[100_000]).await;
        }
        self.world.violate(ENDS, format!("{LOCK} stays taken"));
    }

    async fn pause(&self, means_us: &[u64]) {
        let random = &self.world.random;
        self.world.clock.sleep_us(random.around(random.pick(means_us))).await;
    }
}
