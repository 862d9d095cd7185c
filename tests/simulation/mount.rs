//! Mounts of one tree under simulated kernels, with programs that use them, servers that lag and
//! connections that break. The file system, its state machine and the replayer are production code.
//!
//! Each run is one seed: everything is a task of one executor, and time passes only while all of
//! them wait.

mod clock;
mod ensemble;
mod fleet;
mod history;
mod jobs;
mod kernel;
mod locks;
pub mod mutations;
mod oracle;
mod privacy;
mod programs;
pub mod report;
mod scripts;
mod session;
mod shared_random;
mod stale;
mod watches;

use std::cell::Cell;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Permissions, SessionId};
use znodefs_mount::MountOptions;
use znodefs_mount::harness::{Limits, set_limits};
use znodefs_tests::mount::options::{Check, contradicts_stale};

use crate::replica::invariants::Violation;
use crate::replica::log::{Detail, Log};
use clock::{Idle, VirtualClock};
use ensemble::Ensemble;
use kernel::{Machine, Process};
use mutations::Mutation;
use programs::{DIRECTORIES, Mount};
use session::Session;
use shared_random::SharedRandom;
use watches::Filtering;

/// The number of mounts.
const MOUNTS: usize = 2;

/// The number of programs per mount, excluding watchers, and the number of calls of each.
const PROGRAMS: usize = 3;
const CALLS: usize = 40;

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub looks: u64,
    pub changes: u64,
    pub errors: u64,
    pub events: u64,
    pub outages: u64,
    pub expiries: u64,
    pub renames: u64,
    pub locks: u64,
    /// Holders that were checked after they had lost their lock.
    pub fences: u64,
    /// Reads and listings that `-o stale` had to answer.
    pub stale_looks: u64,
    pub take_overs: u64,
    /// Programs that have ended with buffered data in an outage of a `hard` mount.
    pub kept_commits: u64,
    /// Locks that existed when their callers were told of a failure.
    pub failed_locks: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        let Counts { looks, changes, errors, events, outages, expiries, renames, locks, .. } =
            other;
        self.looks += looks;
        self.changes += changes;
        self.errors += errors;
        self.events += events;
        self.outages += outages;
        self.expiries += expiries;
        self.renames += renames;
        self.locks += locks;
        self.fences += other.fences;
        self.stale_looks += other.stale_looks;
        self.take_overs += other.take_overs;
        self.kept_commits += other.kept_commits;
        self.failed_locks += other.failed_locks;
    }
}

/// The result of a run.
pub struct Outcome {
    pub counts: Counts,
    pub violation: Option<Violation>,
    /// The recorded lines.
    pub lines: Vec<String>,
}

/// The state shared by the tasks of a run.
pub struct World {
    clock: Arc<VirtualClock>,
    random: Arc<SharedRandom>,
    ensemble: Arc<Ensemble>,
    counts: Mutex<Counts>,
    violation: Mutex<Option<Violation>>,
    last_content: Mutex<usize>,
    holders: Mutex<Vec<locks::Holder>>,
    machines: Mutex<Vec<Arc<Machine>>>,
    log: Option<Mutex<Log>>,
    /// Whether the mounts have the option `stale`.
    is_stale: bool,
    filtering: Filtering,
    settings: Settings,
    limits: Mutex<Limits>,
}

/// What runs on the mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// A scenario for each promise.
    Mount,
    /// The same with tiny limits in every run, and not only in three of seven.
    Tiny,
    /// Random commands, which a model of a local disk judges.
    Oracle,
    /// The same on mounts with the option `fresh`.
    Fresh,
}

impl Level {
    pub const ALL: [Level; 4] = [Level::Mount, Level::Tiny, Level::Oracle, Level::Fresh];

    /// Returns the value of `--level`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// What determines a run.
#[derive(Clone, Copy)]
struct Settings {
    seed: u64,
    mutation: Option<Mutation>,
    detail: Detail,
    is_fresh: bool,
    limits: Limits,
}

/// The task of a program.
type Program = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs a seed.
pub fn run(level: Level, seed: u64, mutation: Option<Mutation>, detail: Detail) -> Outcome {
    run_program(level, seed, mutation, detail, |settings, idle| async move {
        match level {
            Level::Mount | Level::Tiny => simulate(settings, idle).await,
            Level::Oracle | Level::Fresh => oracle::simulate(settings, idle, None).await,
        }
    })
}

fn run_program<F: Future<Output = Outcome>>(
    level: Level,
    seed: u64,
    mutation: Option<Mutation>,
    detail: Detail,
    program: impl FnOnce(Settings, Idle) -> F,
) -> Outcome {
    let idle = Idle::default();
    let noted = idle.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .on_thread_park(move || noted.note())
        .build()
        .expect("an executor");
    // The other choices depend on the seed modulo 2, 3 and 5.
    let limits = if level == Level::Tiny || seed % 7 < 3 { Limits::Small } else { Limits::Default };
    limits.apply_to_thread();
    let settings = Settings { seed, mutation, detail, is_fresh: level == Level::Fresh, limits };
    // Nothing waits for the background tasks of a mount, so their panics would go unnoticed.
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC.set(Some(panic.to_string()));
            report(panic);
        }));
    });
    PANIC.take();
    let mut outcome = runtime.block_on(program(settings, idle));
    let panic = PANIC.take().map(|detail| Violation { invariant: "no panic", detail });
    outcome.violation = panic.or(outcome.violation);
    outcome
}

thread_local! {
    /// The last panic in the run of this thread.
    static PANIC: Cell<Option<String>> = const { Cell::new(None) };
}

/// The longest run, in simulated time.
const DURATION_MAX_US: u64 = 600_000_000;

/// Advances the time until a condition holds. Returns false on a deadlock.
async fn pass(clock: &VirtualClock, idle: &Idle, is_so: impl Fn() -> bool) -> bool {
    loop {
        idle.wait().await;
        if is_so() {
            return true;
        }
        if clock.now_us() > DURATION_MAX_US || !clock.advance() {
            return false;
        }
    }
}

async fn simulate(settings: Settings, idle: Idle) -> Outcome {
    let Settings { seed, mutation, .. } = settings;
    let sessions: Vec<SessionId> = (1..=MOUNTS as i64).map(SessionId).collect();
    let all = [&sessions[..], &[privacy::SESSION]].concat();
    let world = World::new(settings, &all, stale::has_option(seed));
    prepare(&world.ensemble, mutation);
    let mounts = world.mount_all(&idle, &sessions).await;
    let is_busy = world.random.one_in(2);
    let set_busy = |is_busy| mounts.iter().for_each(|mount| mount.session.set_busy(is_busy));
    set_busy(is_busy);
    // Locks delay other requests, so half of the runs have none.
    world.change_limits(Limits::Tiny);
    run_watched_programs(&world, &idle, &mounts, seed % 2 == 1).await;
    fleet::watchers::run(&world, &idle, [&mounts[0], &mounts[1]]).await;
    world.change_limits(Limits::Small);
    run_scripts(&world, &idle, &mounts, mutation).await;
    // A job tells by its own requests that its mount has noticed a broken lock.
    set_busy(false);
    run_jobs(&world, &idle, &mounts).await;
    set_busy(is_busy);
    finish(&world, &idle, vec![Box::pin(with_credentials(world.clone()))]).await;
    fleet::run(&world, &idle, [&mounts[0], &mounts[1]]).await;
    fleet::modes::run(&world, &idle, [&mounts[0], &mounts[1]]).await;
    run_lock_files(&world, &idle, &mounts).await;
    scripts::outputs::run(&world, &idle, &mounts).await;
    scripts::exits::run(&world, &idle, &mounts).await;
    scripts::late::run(&world, &idle, &mounts).await;
    scripts::areas::run(&world, &idle, &mounts).await;
    if world.is_stale {
        stale::run_outage(&world, &idle, &mounts[0]).await;
    }
    scripts::failed_calls::run(&world, &idle, &mounts).await;
    scripts::killed_changes::run(&world, &idle, &mounts).await;
    scripts::callers::run(&world, &idle, &mounts).await;
    scripts::old_names::run(&world, &idle, &mounts).await;
    scripts::shells::run(&world, &idle, &mounts[0]).await;
    scripts::waiters::run(&world, &idle, &mounts).await;
    world.outcome(&mounts)
}

/// Runs random programs beside watchers, and checks what these know at the end.
async fn run_watched_programs(
    world: &Arc<World>,
    idle: &Idle,
    mounts: &[Arc<Mount>],
    has_locks: bool,
) {
    let stop = Arc::new(Notify::new());
    let mut watchers = Vec::new();
    for (mount, directory) in mounts.iter().flat_map(|mount| DIRECTORIES.map(|path| (mount, path)))
    {
        let following = world.clone().follow(mount.clone(), directory, stop.clone());
        watchers.push((mount.clone(), directory, tokio::spawn(following)));
    }
    let mut programs: Vec<Program> = vec![Box::pin(world.clone().change_directly(CALLS))];
    for (mount, program) in mounts.iter().flat_map(|mount| (0..PROGRAMS).map(move |p| (mount, p))) {
        let thread = 10 * mount.number + program;
        programs.push(Box::pin(world.clone().work(mount.clone(), thread, CALLS)));
        if has_locks {
            programs.push(Box::pin(world.clone().contend(mount.clone(), 50 + thread, CALLS / 8)));
        }
    }
    if world.random.percent(70) {
        programs.push(Box::pin(cut_connections(world.clone(), mounts.to_vec())));
    }
    programs.extend(take_overs(world, mounts));
    finish(world, idle, programs).await;
    // Lets pending changes be announced.
    pass(&world.clock, idle, || false).await;
    stop.notify_waiters();
    pass(&world.clock, idle, || watchers.iter().all(|(_, _, task)| task.is_finished())).await;
    for (mount, directory, watcher) in watchers {
        if watcher.is_finished() {
            world.compare(&mount, directory, &watcher.await.unwrap_or_default());
        } else {
            world.violate("no deadlock", format!("a watcher of {directory} waits forever"));
        }
    }
    let looks =
        mounts.iter().map(|mount| -> Program { Box::pin(world.clone().inspect(mount.clone())) });
    finish(world, idle, looks.collect()).await;
}

async fn run_scripts(
    world: &Arc<World>,
    idle: &Idle,
    mounts: &[Arc<Mount>],
    mutation: Option<Mutation>,
) {
    let script = |mount: &Arc<Mount>| -> Program {
        Box::pin(world.clone().script(mount.clone(), CALLS / 10, mutation))
    };
    finish(world, idle, mounts.iter().map(script).chain(take_overs(world, mounts)).collect()).await;
}

async fn run_jobs(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    let jobs = jobs::Jobs::new(world.clone());
    finish(
        world,
        idle,
        mounts
            .iter()
            .flat_map(|mount| jobs.programs(mount, 2))
            .chain(take_overs(world, mounts))
            .collect(),
    )
    .await;
    jobs.check_ledger();
}

async fn run_lock_files(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    let mut programs: Vec<Program> = Vec::new();
    for (mount, program) in mounts.iter().flat_map(|mount| [(mount, 0), (mount, 1)]) {
        let caller = programs::caller(70 + 2 * mount.number + program);
        programs.push(Box::pin(world.clone().use_lock_file(mount.clone(), caller, CALLS / 10)));
    }
    finish(world, idle, programs).await;
}

fn take_overs(world: &Arc<World>, mounts: &[Arc<Mount>]) -> Vec<Program> {
    let often =
        |mount: &Arc<Mount>| -> Program { Box::pin(world.clone().take_over_often(mount.clone())) };
    mounts.iter().map(often).collect()
}

async fn with_credentials(world: Arc<World>) {
    let mount = start(world.clone(), MOUNTS, privacy::SESSION).await;
    world.keep_secrets(mount, CALLS / 2).await;
}

/// Creates the znodes that the programs expect.
fn prepare(ensemble: &Ensemble, mutation: Option<Mutation>) {
    let directories =
        DIRECTORIES.into_iter().chain([scripts::SCRIPTS, jobs::DIRECTORY, fleet::FLEET]);
    let files = jobs::FILES.into_iter().chain([locks::LOCKED]).chain(scripts::outputs::FILES);
    let files = files.map(|path| (path, Some("x".into())));
    for (path, data) in directories.map(|path| (path, None)).chain(files) {
        let new = CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0);
        ensemble.write(&Request::Create(new));
    }
    let new = CreateRequest::new(privacy::PRIVATE, None, privacy::acl(), CreateMode::Persistent, 0);
    ensemble.write(&Request::Create(new));
    if mutation == Some(Mutation::ForbidMarkers) {
        let acl = vec![Acl::world(Permissions::READ)];
        ensemble.write(&Request::SetAcl { path: "/zookeeper", acl, version: -1 });
    }
}

/// Runs programs until all have ended, and checks the tables of the mounts after each step.
async fn finish(world: &World, idle: &Idle, programs: Vec<Program>) {
    let tasks: Vec<_> = programs.into_iter().map(tokio::spawn).collect();
    // That takes half of the time, and a mutation must be caught by what programs see.
    let is_checked = world.settings.mutation.is_none();
    let have_ended = || {
        if is_checked
            && let Some(detail) = world.machines.lock().iter().find_map(|it| it.disagreement())
        {
            world.violate("what a mount knows agrees", detail);
        }
        tasks.iter().all(|task| task.is_finished())
    };
    pass(&world.clock, idle, have_ended).await;
    for task in tasks {
        if !task.is_finished() {
            world.violate("no deadlock", "a program waits forever".into());
        } else if task.await.is_err() {
            world.violate("no panic", "a program or its mount panicked".into());
        }
    }
}

/// Mounts the tree on a machine of its own.
async fn start(world: Arc<World>, number: usize, id: SessionId) -> Arc<Mount> {
    let mutation = world.settings.mutation;
    let (clock, random) = (world.clock.clone(), world.random.clone());
    let shared = (clock.clone(), random.clone());
    let session = Session::start(id, &world.ensemble, shared, mutation);
    let fence = mutation != Some(Mutation::NoFence);
    let is_stale = world.is_stale && mutation != Some(Mutation::NoStale);
    let stale = is_stale.then_some(Duration::from_micros(DURATION_MAX_US));
    let identities = privacy::identities(id).into_iter().map(|it| (it.scheme, it.id)).collect();
    let mut drawn = Check::Simulator.draw(world.settings.seed, number);
    drawn.retain(|option| !(world.is_stale && contradicts_stale(option)));
    world.note(number, || format!("has the options {drawn:?}"));
    let options = MountOptions {
        uid: Some(0),
        gid: Some(0),
        default_umask: 0o022,
        fence,
        sync: mutation == Some(Mutation::SyncWrites),
        stale,
        identities,
        // A mount draws this option.
        hard: false,
        ..MountOptions::default()
    };
    let machine = Machine::new(clock, random, mutation);
    world.machines.lock().push(machine.clone());
    let process = Process::new(&world, &machine, &session, options, drawn);
    if process.has("early") {
        session.isolate(0);
    }
    process.listen();
    machine.mount(process).await;
    machine.filesystem().serve();
    let mount = Mount::new(number, machine, session);
    if mount.machine.filesystem().has("early") {
        connect_late(&world, &mount).await;
    }
    mount
}

/// A program waits for the first connection, also for longer than the session timeout.
async fn connect_late(world: &World, mount: &Mount) {
    let process = mount.machine.filesystem();
    let early = process.cacheable.begin_early();
    let connect = async {
        world.clock.sleep_us(world.random.pick(&[1000, 1000, 11_000_000])).await;
        mount.session.rejoin().await;
        early.await;
    };
    let (listed, ()) = tokio::join!(biased; mount.machine.list(programs::caller(99), "/"), connect);
    if !listed.as_ref().is_ok_and(|names| names.iter().any(|name| name == "zookeeper")) {
        world.violate("calls wait for the first connection", format!("ls: {listed:?}"));
    }
}

async fn cut_connections(world: Arc<World>, mounts: Vec<Arc<Mount>>) {
    for _ in 0..world.random.below(6) {
        world.clock.sleep_us(world.random.around(100_000)).await;
        let mount = &mounts[world.random.below(MOUNTS)];
        world.note(mount.number, || "the connection breaks".into());
        mount.session.cut();
    }
}

impl World {
    /// Starts the servers with these sessions.
    fn new(settings: Settings, sessions: &[SessionId], is_stale: bool) -> Arc<World> {
        let Settings { seed, mutation, detail, .. } = settings;
        let (clock, random) = (Arc::<VirtualClock>::default(), Arc::new(SharedRandom::new(seed)));
        let filtering = Filtering::of(seed);
        let ensemble =
            Ensemble::start(clock.clone(), random.clone(), sessions, filtering, mutation);
        Arc::new(World {
            clock,
            random,
            ensemble,
            counts: Mutex::default(),
            violation: Mutex::default(),
            last_content: Mutex::default(),
            holders: Mutex::default(),
            machines: Mutex::default(),
            log: (detail != Detail::Nothing).then(|| Mutex::new(Log::new(detail))),
            is_stale,
            filtering,
            settings,
            limits: Mutex::new(settings.limits),
        })
    }

    async fn mount_all(self: &Arc<Self>, idle: &Idle, sessions: &[SessionId]) -> Vec<Arc<Mount>> {
        // Everything is applied before the first mount.
        pass(&self.clock, idle, || false).await;
        let mut mounts = Vec::new();
        for (number, session) in sessions.iter().enumerate() {
            let starting = tokio::spawn(start(self.clone(), number, *session));
            pass(&self.clock, idle, || starting.is_finished()).await;
            mounts.push(starting.await.expect("a mount"));
        }
        mounts
    }

    /// Changes the limits of all mounts, unless the run has the default ones.
    fn change_limits(&self, limits: Limits) {
        if *self.limits.lock() != Limits::Default {
            *self.limits.lock() = limits;
            self.machines.lock().iter().for_each(|it| set_limits(&it.filesystem(), limits));
        }
    }

    /// Ends the run.
    fn outcome(&self, mounts: &[Arc<Mount>]) -> Outcome {
        self.machines.lock().iter().for_each(|machine| machine.unmount());
        let mut counts = self.counts.lock().clone();
        counts.outages = mounts.iter().map(|mount| mount.session.outages()).sum();
        counts.expiries = mounts.iter().map(|mount| mount.session.expiries()).sum();
        let lines = self.log.as_ref().map_or(Vec::new(), |log| log.lock().lines());
        Outcome { counts, violation: self.violation.lock().take(), lines }
    }

    /// Records a line, up to the first violation.
    fn note(&self, mount: usize, what: impl FnOnce() -> String) {
        if let Some(log) = &self.log
            && self.violation.lock().is_none()
        {
            log.lock().note(self.clock.now_us(), || format!("mount {mount} {}", what()));
        }
    }
}
