//! Slow writers of a value and of a log on each mount, and watchers that read at each event, while
//! connections break and mounts are taken over.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use znodefs_mount::harness::Caller;

use crate::mount::clock::Idle;
use crate::mount::kernel::FileEvent;
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Program, World, finish, pass, take_overs};

/// The files that exist before the writers start.
pub const FILES: [&str; 2] = [VALUE, LOG];

const VALUE: &str = "/scripts/value";
const LOG: &str = "/scripts/log";

const NEWEST: &str = "a watcher that reads after each event ends with the newest value";
const WHOLE: &str = "> publishes a whole value or nothing";
const STREAMS: &str = "appended data reaches the tree within a second";
const ONCE: &str = "each line is appended once, in one piece";
const CLOSED: &str = "close_write means that a writer has closed the file";

const ROUNDS: usize = 2;
const SECOND_US: u64 = 1_000_000;

struct Outputs {
    world: Arc<World>,
    /// What each watcher has read last, by its mount, file and event.
    known: Mutex<BTreeMap<(usize, &'static str, FileEvent), String>>,
    /// Whether a writer of this round has begun to close the log.
    is_log_closed: Mutex<bool>,
}

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    let outputs = Arc::new(Outputs {
        world: world.clone(),
        known: Mutex::default(),
        is_log_closed: Mutex::default(),
    });
    pass(&world.clock, idle, || false).await;
    let watch = |mount: &Arc<Mount>| -> Program { Box::pin(outputs.clone().watch(mount.clone())) };
    finish(world, idle, mounts.iter().map(watch).collect()).await;
    for _ in 0..ROUNDS {
        *outputs.is_log_closed.lock() = false;
        let mut programs = take_overs(world, mounts);
        for mount in mounts.iter().filter(|_| world.random.percent(70)) {
            programs.push(Box::pin(outputs.clone().replace_value(mount.clone())));
            programs.push(Box::pin(outputs.clone().append_lines(mount.clone())));
            if world.random.one_in(2) {
                programs.push(Box::pin(outputs.clone().cut_near_a_commit(mount.clone())));
            }
        }
        finish(world, idle, programs).await;
        pass(&world.clock, idle, || false).await;
        outputs.check_watchers();
    }
}

impl Outputs {
    async fn watch(self: Arc<Outputs>, mount: Arc<Mount>) {
        for path in FILES {
            for event in [FileEvent::Modify, FileEvent::CloseWrite] {
                // The reads of one watcher can cause an event that helps the other.
                if self.world.random.one_in(4) {
                    continue;
                }
                let watcher = mount.machine.processes.fork(INIT);
                let events = mount.machine.watch_file(watcher, path, event).await;
                let events = events.expect("a connected mount");
                tokio::spawn(self.clone().follow(mount.clone(), watcher, (path, event), events));
            }
        }
    }

    async fn follow(
        self: Arc<Outputs>,
        mount: Arc<Mount>,
        watcher: Caller,
        (path, event): (&'static str, FileEvent),
        mut events: UnboundedReceiver<()>,
    ) {
        let world = &self.world;
        loop {
            let Ok(found) = mount.machine.read(watcher, path).await else {
                self.pause(1000).await;
                continue;
            };
            let text = found.content;
            world.note(mount.number, || {
                format!("reads {path} after {event:?}: {} bytes", text.len())
            });
            if path == VALUE && text != "x" && !(text.starts_with('<') && text.ends_with('>')) {
                world.violate(WHOLE, format!("mount {} has read {text:?}", mount.number));
            }
            self.known.lock().insert((mount.number, path, event), text);
            let Some(()) = events.recv().await else { return };
            if (path, event) == (LOG, FileEvent::CloseWrite) && !*self.is_log_closed.lock() {
                world.violate(CLOSED, format!("on mount {}", mount.number));
            }
            self.pause(world.random.pick(&[20, 500])).await;
        }
    }

    /// `slow-program > value`, whose output may be too large.
    async fn replace_value(self: Arc<Outputs>, mount: Arc<Mount>) {
        let machine = &mount.machine;
        let random = &self.world.random;
        let shell = machine.processes.fork(INIT);
        let Ok(file) = machine.open(shell, VALUE, libc::O_WRONLY | libc::O_TRUNC).await else {
            return;
        };
        let start = format!("<{}", self.world.new_number());
        let end = if random.one_in(8) { 2 << 20 } else { start.len() };
        for (offset, text) in [(0, start.as_str()), (end, ">")] {
            let written = machine.write_watched(shell, &file, Some(offset), text).await;
            self.world.note(mount.number, || format!("writes {text}: {written:?}"));
            self.pause(random.pick(&[20, 500, 500_000])).await;
        }
        machine.close_watched(self.last_user(&mount, shell), file).await;
    }

    /// `daemon >> log`, which writes each line in two parts.
    async fn append_lines(self: Arc<Outputs>, mount: Arc<Mount>) {
        let machine = &mount.machine;
        let random = &self.world.random;
        let shell = machine.processes.fork(INIT);
        let Ok(file) = machine.open(shell, LOG, libc::O_WRONLY | libc::O_APPEND).await else {
            return;
        };
        let mut lines = Vec::new();
        for _ in 0..=random.below(3) {
            // The rest of a line follows soon, unless the program writes blocks.
            let (length, gap_us) =
                random.pick(&[(0, 20), (0, 50_000), (0, 50_000), (1023, 500_000)]);
            let start = format!("<{:<length$}", self.world.new_number());
            for (text, pause_us) in [(start.as_str(), gap_us), (">\n", random.pick(&[20, 300_000]))]
            {
                let written = machine.write_watched(shell, &file, None, text).await;
                self.world.note(mount.number, || format!("appends {}: {written:?}", text.trim()));
                self.pause(pause_us).await;
            }
            lines.push(format!("{start}>\n"));
        }
        let is_streamed = random.percent(70);
        if is_streamed {
            self.wait_until_appended(&mount, &lines).await;
        }
        *self.is_log_closed.lock() = true;
        let expiries = mount.session.expiries();
        self.world.note(mount.number, || "closes the log".into());
        machine.close_watched(self.last_user(&mount, shell), file).await;
        // A close cannot tell whether its session has ended before or after its commit.
        let is_certain = is_streamed || mount.session.expiries() == expiries;
        let log = self.newest(LOG);
        if is_certain && lines.iter().any(|line| log.matches(line).count() != 1) {
            self.world.violate(ONCE, format!("{lines:?} in {log:?}"));
        }
    }

    /// A second only counts if the connection lasts and no server stalls.
    async fn wait_until_appended(&self, mount: &Mount, lines: &[String]) {
        loop {
            let began_us = self.world.clock.now_us();
            let outages = mount.session.is_connected().then(|| mount.session.outages());
            self.world.clock.sleep_us(SECOND_US).await;
            let log = self.newest(LOG);
            if lines.iter().all(|line| log.contains(line)) {
                return;
            }
            let has_stalled = self.world.ensemble.stalled_until_us() >= began_us;
            if outages == Some(mount.session.outages()) && !has_stalled {
                return self.world.violate(STREAMS, format!("{lines:?} are not in {log:?}"));
            }
        }
    }

    /// Breaks the connection when the log changes, so that the reply may be lost, or shortly before.
    async fn cut_near_a_commit(self: Arc<Outputs>, mount: Arc<Mount>) {
        let before = self.newest(LOG);
        self.world.clock.sleep_us(self.world.random.pick(&[0, 500_000, 600_000])).await;
        for _ in (0..self.world.random.below(40)).take_while(|_| self.newest(LOG) == before) {
            self.pause(200).await;
        }
        self.world.note(mount.number, || "the connection breaks".into());
        mount.session.cut();
    }

    /// Returns the process that closes a file last. Only that of its opener commits before the event.
    fn last_user(&self, mount: &Mount, opener: Caller) -> Caller {
        if self.world.random.one_in(2) { opener } else { mount.machine.processes.fork(opener) }
    }

    fn check_watchers(&self) {
        for (watcher @ (_, path, _), known) in &*self.known.lock() {
            let newest = self.newest(path);
            if *known != newest {
                self.world.violate(NEWEST, format!("{watcher:?} has {known:?}, not {newest:?}"));
            }
        }
    }

    fn newest(&self, path: &str) -> String {
        self.world.ensemble.history.last(path).content().unwrap_or_default().to_string()
    }

    async fn pause(&self, mean_us: u64) {
        self.world.clock.sleep_us(self.world.random.around(mean_us)).await;
    }
}
