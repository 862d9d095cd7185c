//! The process of a mount, and its take-over by another. The tasks of a process that has ended
//! still exist, but nothing that they ask of the session, the clock or the kernel happens.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use znodefs::client::SessionState;
use znodefs::recipe::EventHub;
use znodefs::wire::Request;
use znodefs::{SessionId, Zxid};
use znodefs_mount::harness::{
    self, CacheableRequests, Filesystem, Forget, InodeNo, Kernel, PendingReply, ReplayCommand,
    ReplayError, Timer, Waiting, replayer, take_over,
};
use znodefs_mount::{EventStream, MountOptions, Service};

use super::{Machine, Notified};
use crate::mount::World;
use crate::mount::clock::VirtualClock;
use crate::mount::mutations::Mutation;
use crate::mount::programs::Mount;
use crate::mount::session::{Client, Session};

/// How often a successor looks for a moment of rest before it gives up.
const LOOKS_MAX: usize = 200;

/// The file system that the kernel talks to. Each pending call has a reference to it.
pub struct Process {
    filesystem: Arc<Filesystem>,
    pub cacheable: CacheableRequests,
    events: Arc<EventStream>,
    surroundings: Arc<Surroundings>,
    options: MountOptions,
    drawn: Vec<&'static str>,
}

impl std::ops::Deref for Process {
    type Target = Arc<Filesystem>;

    fn deref(&self) -> &Arc<Filesystem> {
        &self.filesystem
    }
}

impl Process {
    pub fn new(
        world: &World,
        machine: &Arc<Machine>,
        session: &Arc<Session>,
        mut options: MountOptions,
        drawn: Vec<&'static str>,
    ) -> Process {
        for option in &drawn {
            match option.split_once('=').unwrap_or((option, "")) {
                ("hard", _) => options.hard = true,
                ("fresh", _) => options.fresh = true,
                ("noflags", _) => options.no_flags = true,
                ("nocache", _) => options.cache = false,
                ("cache_size", size) => options.cached_bytes_max = size.parse().expect("a size"),
                // It only concerns the start.
                ("early", _) => {}
                _ => panic!("unknown option {option}"),
            }
        }
        options.no_stream = machine.mutation == Some(Mutation::NoStream);
        options.fresh |= world.settings.is_fresh && machine.mutation != Some(Mutation::NoFresh);
        let surroundings = Arc::new(Surroundings {
            has_ended: Arc::default(),
            client: Client(session.clone()),
            clock: world.clock.clone(),
            kernel: Notified(machine.clone()),
        });
        let service = surroundings.clone();
        let clock = surroundings.clone();
        let processes = machine.processes.clone();
        let filesystem = Arc::new(Filesystem::new(service, options.clone(), clock, processes));
        harness::set_limits(&filesystem, *world.limits.lock());
        filesystem.attach(surroundings.clone());
        let cacheable =
            CacheableRequests::with_signals(filesystem.clone(), machine.processes.clone());
        Process { filesystem, cacheable, events: Arc::default(), surroundings, options, drawn }
    }

    pub fn has(&self, option: &str) -> bool {
        self.drawn.contains(&option)
    }

    /// Receives what the session delivers from now on.
    pub fn listen(&self) {
        self.surroundings.client.0.deliver_to(self.events.clone());
        self.events.attach(&self.filesystem);
    }

    /// Makes the session drop its reference to the process.
    pub fn stop_listening(&self) {
        self.surroundings.client.0.deliver_to(Arc::default());
    }

    /// Begins to cache and to replay.
    pub fn serve(&self) {
        if self.options.cache {
            self.filesystem.start_caching();
        }
        tokio::spawn(replayer::run(self.filesystem.clone()));
    }
}

impl World {
    /// Takes a mount over a few times, at random moments.
    pub async fn take_over_often(self: Arc<World>, mount: Arc<Mount>) {
        for _ in 0..self.random.below(4) {
            let pause = self.random.pick(&[3000, 30_000, 300_000]);
            self.clock.sleep_us(self.random.around(pause)).await;
            self.take_over(&mount).await;
        }
    }

    /// Returns `None` if the mount does not come to rest.
    pub async fn take_over(&self, mount: &Mount) -> Option<()> {
        self.replace_process(mount, self.random.one_in(2)).await
    }

    /// Like [`World::take_over`], with a successor that records every event if it is connected.
    pub async fn take_over_without_gap(&self, mount: &Mount) -> Option<()> {
        self.replace_process(mount, false).await
    }

    async fn replace_process(&self, mount: &Mount, misses_events: bool) -> Option<()> {
        let Mount { machine, session, .. } = mount;
        let old = machine.filesystem().filesystem.clone();
        let _paused = take_over::pause_replay(&old).await;
        let mut looks = 0..LOOKS_MAX;
        let saved = loop {
            looks.next()?;
            match take_over::save(&old, machine.pending_calls()) {
                Some(saved) => break saved,
                None => self.clock.sleep_us(self.random.around(200)).await,
            }
        };
        let old = machine.filesystem();
        old.surroundings.has_ended.store(true, Ordering::Relaxed);
        // Otherwise the successor has recorded every event of the gap.
        let has_gap = !session.is_connected() || misses_events;
        self.note(mount.number, || format!("is taken over; events are missed: {has_gap}"));
        self.counts.lock().take_overs += 1;
        session.forget_unsent();
        let new = Process::new(self, machine, session, old.options.clone(), old.drawn.clone());
        take_over::load(&new, &saved, has_gap.then(|| old.surroundings.last_zxid()));
        harness::set_limits(&new, *self.limits.lock());
        new.listen();
        new.serve();
        new.cacheable.resume_flushes();
        machine.replace(new);
        if has_gap {
            session.cut();
        }
        Some(())
    }
}

/// Everything outside a process.
struct Surroundings {
    has_ended: Arc<AtomicBool>,
    client: Client,
    clock: Arc<VirtualClock>,
    kernel: Notified,
}

impl Surroundings {
    /// Begins some work, which stops when the process ends.
    fn while_alive<T: Send + 'static>(&self, begin: impl FnOnce() -> Waiting<T>) -> Waiting<T> {
        let has_ended = self.has_ended.clone();
        if has_ended.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        let mut work = Some(begin());
        Box::pin(std::future::poll_fn(move |context| {
            work.take_if(|_| has_ended.load(Ordering::Relaxed));
            work.as_mut().map_or(std::task::Poll::Pending, |work| work.as_mut().poll(context))
        }))
    }
}

impl Timer for Surroundings {
    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn wall(&self) -> SystemTime {
        self.clock.wall()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        self.while_alive(|| self.clock.sleep(duration))
    }
}

impl Kernel for Surroundings {
    fn forget(&self, what: Forget) -> io::Result<()> {
        if self.has_ended.load(Ordering::Relaxed) { Ok(()) } else { self.kernel.forget(what) }
    }

    fn expire_names(&self, directory: InodeNo, names: Vec<String>) -> Waiting<()> {
        self.while_alive(|| self.kernel.expire_names(directory, names))
    }

    fn drop_name(&self, directory: InodeNo, name: &str) -> Waiting<()> {
        self.while_alive(|| self.kernel.drop_name(directory, name))
    }

    fn prune(&self, inodes: Vec<InodeNo>) -> Waiting<bool> {
        self.while_alive(|| self.kernel.prune(inodes))
    }

    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        self.while_alive(|| self.kernel.replay(command))
    }
}

impl Service for Surroundings {
    fn submit(&self, request: &Request<'_>) -> PendingReply {
        self.while_alive(|| self.client.submit(request))
    }

    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        self.while_alive(|| self.client.submit_absolute(request))
    }

    fn submit_as(&self, absolute: &Request<'_>, relative: &Request<'_>) -> PendingReply {
        self.while_alive(|| self.client.submit_as(absolute, relative))
    }

    fn submit_unfollowed(&self, request: &Request<'_>) -> PendingReply {
        self.while_alive(|| self.client.submit_unfollowed(request))
    }

    fn is_filtered(&self) -> bool {
        self.client.is_filtered()
    }

    fn has_filter_overflowed(&self) -> bool {
        !self.is_filtered()
    }

    fn chroot(&self) -> &str {
        self.client.chroot()
    }

    fn events(&self) -> &EventHub {
        self.client.events()
    }

    fn session_id(&self) -> SessionId {
        self.client.session_id()
    }

    fn state(&self) -> SessionState {
        self.client.state()
    }

    fn session_timeout(&self) -> Duration {
        self.client.session_timeout()
    }

    fn server(&self) -> Option<SocketAddr> {
        self.client.server()
    }

    fn last_zxid(&self) -> Zxid {
        self.client.last_zxid()
    }
}
