//! The oracle of an idle watcher, whose directory is deep in the tree. It applies its events to a
//! copy without ever looking, while the kernel forgets what it may and programs change a few names.
//!
//! - The copy ends with the names of the tree.
//! - A later reconnection adds no event.
//! - If only another mount makes changes and nothing is lost, a disk could have given each event.

use std::collections::BTreeSet;
use std::sync::Arc;

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, path};
use znodefs_mount::harness::Limits;

use crate::mount::clock::Idle;
use crate::mount::history::Node;
use crate::mount::kernel::EntryEvent;
use crate::mount::programs::{Mount, caller};
use crate::mount::watches::Filtering;
use crate::mount::{Program, World, finish, pass};

const DIRECTORIES: [&str; 3] = ["/var", "/var/spool", WATCHED];
const WATCHED: &str = "/var/spool/in";
const PATHS: [&str; 4] = ["/var/spool/in/a", "/var/spool/in/b", "/var/spool/in/c", "/var/t"];
const CALLS: usize = 16;

const ENDS_WITH_THE_TREE: &str = "a watcher's copy ends with the tree";
const LIKE_A_DISK: &str = "a watcher gets no event that a disk would not give";

pub async fn run(world: &Arc<World>, idle: &Idle, [here, there]: [&Arc<Mount>; 2]) {
    let settle = || pass(&world.clock, idle, || false);
    for path in DIRECTORIES {
        let new = CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0);
        world.ensemble.write(&Request::Create(new));
    }
    settle().await;
    let machine = here.machine.clone();
    let watching = tokio::spawn(async move { machine.record(caller(3200), WATCHED).await });
    settle().await;
    let Ok(Ok(directory)) = watching.await else {
        return world.violate(ENDS_WITH_THE_TREE, format!("cannot watch {WATCHED}"));
    };
    let [has_local_changes, has_outages] = [2, 3].map(|odds| world.random.one_in(odds));
    let change = |mount: &Arc<Mount>| -> Program { Box::pin(world.clone().spool(mount.clone())) };
    let mut programs = vec![change(there)];
    programs.extend(has_local_changes.then(|| change(here)));
    programs.push(Box::pin(world.clone().disturb(here.clone(), has_outages)));
    finish(world, idle, programs).await;
    settle().await;

    let events = here.machine.take_recorded(directory);
    let is_exact = !has_local_changes
        && !has_outages
        && *world.limits.lock() != Limits::Tiny
        && world.filtering != Filtering::NoneWithoutZxids;
    world.judge_events(&events, is_exact);
    here.session.cut();
    settle().await;
    let repeated = here.machine.take_recorded(directory);
    if !repeated.is_empty() {
        world.violate(LIKE_A_DISK, format!("a reconnection gives {repeated:?} after {events:?}"));
    }
}

impl World {
    async fn spool(self: Arc<World>, mount: Arc<Mount>) {
        let (machine, caller) = (&mount.machine, caller(3210 + mount.number));
        for _ in 0..CALLS {
            self.clock.sleep_us(self.random.around(self.random.pick(&[50, 500, 5000]))).await;
            let [path, to] = [(); 2].map(|()| self.random.pick(&PATHS));
            let (what, result) = match self.random.below(5) {
                0 | 1 => ("write".into(), machine.write(caller, path, &self.new_content()).await),
                2 => ("remove".into(), machine.remove(caller, path).await),
                _ => (format!("rename to {to}"), machine.rename(caller, path, to).await),
            };
            self.note(mount.number, || format!("{path}: {what}: {result:?}"));
        }
    }

    async fn disturb(self: Arc<World>, mount: Arc<Mount>, has_outages: bool) {
        for _ in 0..CALLS {
            mount.machine.shrink();
            self.clock.sleep_us(self.random.around(3000)).await;
            if has_outages && self.random.one_in(8) {
                self.note(mount.number, || "the connection breaks".into());
                mount.session.cut();
            }
        }
    }

    fn judge_events(&self, events: &[(EntryEvent, String)], is_exact: bool) {
        let mut copy = BTreeSet::new();
        for (index, (event, name)) in events.iter().enumerate() {
            let is_possible = match event {
                EntryEvent::Create => copy.insert(name),
                EntryEvent::Delete | EntryEvent::MovedFrom => copy.remove(name),
                EntryEvent::MovedTo => {
                    copy.insert(name);
                    true
                }
                EntryEvent::CloseWrite => copy.contains(name),
            };
            if is_exact && !is_possible {
                self.violate(LIKE_A_DISK, format!("the last of {:?}", &events[..=index]));
            }
        }
        let exists = |path: &&str| self.ensemble.history.last(path) != Node::Absent;
        let inside = PATHS.into_iter().filter(|it| path::parent(it) == Some(WATCHED));
        let names: Vec<_> = inside.filter(exists).map(path::name).collect();
        if !copy.iter().map(|name| name.as_str()).eq(names.iter().copied()) {
            self.violate(ENDS_WITH_THE_TREE, format!("it has {names:?} after {events:?}"));
        }
    }
}
