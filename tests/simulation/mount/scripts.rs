//! A script on each mount that creates directories and takes a lock while its connection breaks, and the promises
//! that it relies on.

pub mod areas;
pub mod callers;
pub mod exits;
pub mod failed_calls;
pub mod killed_changes;
pub mod late;
mod lock_files;
pub mod old_names;
pub mod outputs;
pub mod shells;
pub mod waiters;

use std::sync::Arc;

use fuser::Errno;

use super::mutations::Mutation;
use super::programs::{Mount, caller};
use super::{Idle, World, finish, pass};

/// The directory of the scripts.
pub const SCRIPTS: &str = "/scripts";

const LOCK: &str = "/scripts/lock";

/// How often a script asks for the lock.
const ATTEMPTS_MAX: usize = 20;

/// Runs a script that must not fail, and then lets the mounts come to rest.
async fn run_round(
    world: &Arc<World>,
    idle: &Idle,
    script: impl Future<Output = Result<(), Errno>> + Send + 'static,
) {
    let checker = world.clone();
    let program = async move {
        if let Err(errno) = script.await {
            checker.violate("calls succeed with a server", format!("{errno:?}"));
        }
    };
    finish(world, idle, vec![Box::pin(program)]).await;
    pass(&world.clock, idle, || false).await;
}

impl World {
    pub async fn script(
        self: Arc<World>,
        mount: Arc<Mount>,
        rounds: usize,
        mutation: Option<Mutation>,
    ) {
        for round in 0..rounds {
            self.clock.sleep_us(self.random.around(20_000)).await;
            let cut = async {
                self.clock.sleep_us(self.random.around(500)).await;
                mount.session.cut();
            };
            tokio::join!(biased; self.create_once(&mount, round), cut);
            self.use_lock(&mount, mutation).await;
        }
    }

    /// Nobody else uses the name, so only the end of the session can make its creation fail.
    async fn create_once(&self, mount: &Mount, round: usize) {
        let (path, expiries) =
            (format!("{SCRIPTS}/{}-{round}", mount.number), mount.session.expiries());
        let made = mount.machine.mkdir(caller(80 + mount.number), &path).await;
        self.note(mount.number, || format!("mkdir {path}: {made:?}"));
        if made.is_err() && mount.session.expiries() == expiries {
            self.violate("a change happens once, and the call tells", format!("{path}: {made:?}"));
        }
    }

    async fn use_lock(&self, mount: &Mount, mutation: Option<Mutation>) {
        let (script, name) = (caller(80 + mount.number), format!("{LOCK}@eph"));
        let mut attempts = 0..ATTEMPTS_MAX;
        let expiries = loop {
            let expiries = mount.session.expiries();
            match (mount.machine.mkdir(script, &name).await, attempts.next()) {
                (Ok(()), _) => break expiries,
                (_, None) => return,
                _ => self.clock.sleep_us(self.random.around(100_000)).await,
            }
        };
        mount.session.cut();
        self.note(mount.number, || "the script has the lock".into());
        let work = self.random.pick(&[1000, 300_000, 1_000_000]);
        self.clock.sleep_us(self.random.around(work)).await;
        let is_held = || mount.session.expiries() == expiries;
        if is_held() && !self.ensemble.history.last(LOCK).is_directory() {
            self.violate("a late cleanup removes nothing", format!("mount {}", mount.number));
        }
        let name = match mutation {
            Some(Mutation::ChangeSuffixes) => format!("{LOCK}@container"),
            _ if self.random.one_in(2) => name,
            _ => LOCK.into(),
        };
        let mut removed = mount.machine.remove(script, &name).await;
        if removed == Err(Errno::ESTALE) && mutation == Some(Mutation::CleanUpAsStranger) {
            removed = mount.machine.remove(caller(90), &name).await;
        }
        self.note(mount.number, || format!("remove {name}: {removed:?}"));
        if removed.is_err() && is_held() {
            self.violate("what a name created, it removes", format!("{name}: {removed:?}"));
        }
    }
}
