//! Shells on three mounts whose servers lag by different amounts, and a client with transactions.
//! [`znodefs_tests::local_disk`] chooses their commands and judges them.

#[cfg(test)]
mod races;

use std::sync::Arc;

use fuser::{Errno, FileType};
use tokio::sync::{mpsc, oneshot};
use znodefs::SessionId;
use znodefs::wire::Request;
use znodefs_mount::harness::Caller;
use znodefs_tests::local_disk::{self, Command, HOSTS, LOCK, Oracle, Promises, Reply, Round};

use super::clock::Idle;
use super::kernel::processes::INIT;
use super::kernel::{Machine, OpenFile};
use super::programs::Mount;
use super::watches::Filtering;
use super::{Outcome, Settings, World, finish};

const INVARIANT: &str = "a local disk could do the same";

const ROUNDS: usize = 120;

type Order = (Command, oneshot::Sender<Reply>);

#[derive(Clone)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests have given steps"))]
pub(super) enum Step {
    Round(Round),
    /// The connection of this host breaks.
    Cut(usize),
    /// This host processes events for a while between the reply to its next change and its return.
    Stall(usize),
}

/// Runs these steps, or random ones.
pub(super) async fn simulate(settings: Settings, idle: Idle, steps: Option<Vec<Step>>) -> Outcome {
    let sessions: Vec<SessionId> = (1..=HOSTS as i64).map(SessionId).collect();
    let world = World::new(settings, &sessions, false);
    let mounts = world.mount_all(&idle, &sessions).await;
    let scale = world.random.pick(&[100, 1000, 1000, 8000]);
    world.ensemble.set_lags([0, 5 * scale, 50 * scale]);
    let is_busy = world.random.one_in(2);
    for mount in &mounts {
        mount.session.set_busy(is_busy);
        mount.session.never_expire();
    }
    finish(&world, &idle, vec![Box::pin(run_rounds(world.clone(), mounts.clone(), steps))]).await;
    world.outcome(&mounts)
}

/// Returns the first rounds of every tenth run, which random rounds seldom reach. The host that lags
/// most calls fchmod(2) after the name was reused with the same version of the ACL, and then renames
/// a file while another host changes its mode.
fn opening(may_race: bool) -> Vec<Step> {
    use local_disk::Operation::{Create, Delete};
    let rounds = [
        Round::Transaction(vec![Create("a", Some("<old>".into()))]),
        Round::Commands(vec![(HOSTS - 1, Command::Hold("a"))]),
        Round::Transaction(vec![Delete("a"), Create("a", Some("<new>".into()))]),
        Round::Commands(vec![(HOSTS - 1, Command::ChmodHeld(0o700))]),
    ];
    let races =
        [("a", "b", 0o750), ("b", "a", 0o755)].repeat(3).into_iter().map(|(from, to, mode)| {
            Round::Commands(vec![
                (0, Command::Chmod(from, mode)),
                (HOSTS - 1, Command::Move(from, to)),
            ])
        });
    rounds.into_iter().chain(races.filter(|_| may_race)).map(Step::Round).collect()
}

async fn run_rounds(world: Arc<World>, mounts: Vec<Arc<Mount>>, steps: Option<Vec<Step>>) {
    let Settings { seed, is_fresh, .. } = world.settings;
    let has_cuts =
        world.random.one_in(3) || steps.iter().flatten().any(|it| matches!(it, Step::Cut(_)));
    let promises = Promises {
        is_fresh,
        follows_renames: world.filtering == Filtering::All && !has_cuts,
        decides_races: world.filtering == Filtering::All,
        keeps_replies: !has_cuts,
    };
    let mut oracle = Oracle::new(seed, promises);
    let start = |mount: &Arc<Mount>| {
        let (orders, received) = mpsc::unbounded_channel();
        tokio::spawn(run_shell(world.clone(), mount.clone(), received));
        orders
    };
    let shells: Vec<_> = mounts.iter().map(start).collect();
    let paths = local_disk::paths();
    let rounds = steps.as_ref().map_or(ROUNDS, Vec::len);
    let steps = steps.or_else(|| {
        (!is_fresh && seed.is_multiple_of(10)).then(|| opening(promises.decides_races))
    });
    for index in 0..rounds {
        disturb(&world, &mounts, has_cuts).await;
        let given = steps.as_ref().and_then(|steps| steps.get(index).cloned());
        let commands = match given.unwrap_or_else(|| Step::Round(oracle.next_round())) {
            Step::Cut(host) => {
                mounts[host].session.cut();
                continue;
            }
            Step::Stall(host) => {
                mounts[host].session.stall();
                continue;
            }
            Step::Round(Round::Commands(commands)) => commands,
            Step::Round(Round::Transaction(operations)) => {
                world.note(9, || format!("{operations:?}"));
                let requests = operations.iter().map(|operation| operation.request(&paths));
                world.ensemble.write(&Request::Multi(requests.collect()));
                oracle.note_transaction(&operations);
                continue;
            }
        };
        let mut pending = Vec::new();
        for (host, command) in &commands {
            let (done, reply) = oneshot::channel();
            shells[*host].send((command.clone(), done)).expect("a running shell");
            pending.push(reply);
            world.clock.sleep_us(world.random.around(world.random.pick(&[10, 1000, 30_000]))).await;
        }
        let mut replies = Vec::new();
        for reply in pending {
            replies.push(reply.await.expect("a reply"));
        }
        world.counts.lock().changes += replies.iter().filter(|reply| reply.is_ok()).count() as u64;
        if let Err(detail) = oracle.judge(&commands, &replies, &world.ensemble.entries(&paths)) {
            return world.violate(INVARIANT, detail);
        }
    }
}

/// Between two rounds, time passes, a kernel frees memory, or a connection is about to break.
async fn disturb(world: &Arc<World>, mounts: &[Arc<Mount>], has_cuts: bool) {
    let random = &world.random;
    let mount = mounts[random.below(HOSTS)].clone();
    world.clock.sleep_us(random.around(random.pick(&[10, 10, 1000, 50_000]))).await;
    match random.below(30) {
        0 => mount.machine.shrink(),
        1 => drop(world.take_over_without_gap(&mount).await),
        2..5 if has_cuts => {
            let pause = world.clock.sleep_us(random.around(random.pick(&[500, 20_000])));
            let world = world.clone();
            tokio::spawn(async move {
                pause.await;
                world.note(mount.number, || "the connection breaks".into());
                mount.session.cut();
            });
        }
        5..8 if world.settings.is_fresh => mount.session.stall(),
        _ => {}
    }
}

/// One process runs all commands of a host, so that the mount cannot tell where one ends.
async fn run_shell(
    world: Arc<World>,
    mount: Arc<Mount>,
    mut orders: mpsc::UnboundedReceiver<Order>,
) {
    let machine = &*mount.machine;
    let mut shell = Shell { machine, caller: machine.processes.fork(INIT), held: None };
    while let Some((command, done)) = orders.recv().await {
        world.note(mount.number, || format!("{command:?}"));
        let reply = shell.run(&command).await;
        world.note(mount.number, || format!("{command:?}: {reply:?}"));
        // The rounds may have ended.
        let _ = done.send(reply.map_err(|errno| errno.code()));
    }
}

struct Shell<'a> {
    machine: &'a Machine,
    caller: Caller,
    held: Option<OpenFile<'a>>,
}

impl Shell<'_> {
    async fn run(&mut self, command: &Command) -> Result<String, Errno> {
        use libc::{O_APPEND, O_CREAT, O_TRUNC, O_WRONLY};
        let Shell { machine, caller, .. } = *self;
        let lock = format!("{LOCK}@pid={}", caller.thread);
        match command {
            Command::Write(name, value) | Command::Append(name, value) => {
                let appends = matches!(command, Command::Append(..));
                let flags = O_WRONLY | O_CREAT | if appends { O_APPEND } else { O_TRUNC };
                let file = machine.open(caller, name, flags).await?;
                let offset = (!appends).then_some(0);
                let written = machine.write_watched(caller, &file, offset, value).await;
                written.and(machine.try_close(caller, file).await)?;
            }
            Command::Touch(name) => {
                let file = machine.open(caller, name, O_WRONLY | O_CREAT).await?;
                let touched = machine.touch(caller, &file).await;
                touched.and(machine.try_close(caller, file).await)?;
            }
            Command::Chmod(name, mode) => machine.chmod(caller, name, *mode).await?,
            Command::Move(from, to) => machine.rename(caller, from, to).await?,
            Command::Remove(name) => machine.unlink(caller, name, Some(false)).await?,
            Command::MakeDirectory(name) => machine.mkdir(caller, name).await?,
            Command::RemoveDirectory(name) => machine.unlink(caller, name, Some(true)).await?,
            Command::Hold(name) => {
                self.close().await;
                self.held = Some(machine.open(caller, name, O_WRONLY | O_CREAT | O_APPEND).await?);
            }
            Command::WriteHeld(value) => {
                let file = self.held.as_ref().ok_or(Errno::EBADF)?;
                let written = machine.append(caller, file, value).await;
                if let Err(errno) = written.and(machine.fsync(file).await) {
                    self.close().await;
                    return Err(errno);
                }
            }
            Command::ChmodHeld(mode) => {
                let file = self.held.as_ref().ok_or(Errno::EBADF)?;
                if let Err(errno) = machine.fchmod(caller, file, *mode).await {
                    self.close().await;
                    return Err(errno);
                }
            }
            Command::Lock => machine.mkdir(caller, &lock).await?,
            Command::Unlock => machine.unlink(caller, &lock, Some(true)).await?,
            Command::Read(name) => return Ok(machine.read(caller, name).await?.content),
            Command::Stat(name) => {
                let found = machine.stat(caller, name).await?;
                let length = (found.kind != FileType::Directory).then_some(found.size);
                return Ok(local_disk::describe(length));
            }
            Command::List(name) => return Ok(machine.list(caller, name).await?.join(" ")),
        }
        Ok(String::new())
    }

    async fn close(&mut self) {
        if let Some(file) = self.held.take() {
            self.machine.close(self.caller, file).await;
        }
    }
}
