//! Programs on a host that is cut off write files and exit, while another host touches or writes
//! the same files. Each file ends with all writes that overwrite nothing of the other host's.

use std::sync::Arc;

use fuser::Errno;
use libc::{O_TRUNC, O_WRONLY};
use znodefs_mount::harness::lost_writes;

use super::{SCRIPTS, run_round};
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Idle, World};

const STORED: &str = "a late commit is stored unless it would overwrite another host's change";
const REPORTED: &str = "exactly the late commits that are dropped are reported";

const OLD: &str = "....";
const SECOND_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
enum Write {
    /// `> f`.
    Whole(&'static str),
    /// One byte at an offset.
    Part(usize, &'static str),
}

impl Write {
    fn flags(self) -> i32 {
        if let Write::Whole(_) = self { O_WRONLY | O_TRUNC } else { O_WRONLY }
    }

    fn bytes(self) -> (usize, &'static str) {
        match self {
            Write::Whole(text) => (0, text),
            Write::Part(offset, text) => (offset, text),
        }
    }

    fn apply(self, value: &mut String) {
        match self {
            Write::Whole(text) => *value = text.into(),
            Write::Part(offset, text) => value.replace_range(offset..=offset, text),
        }
    }

    /// Returns whether this write would overwrite what `other` has written to [`OLD`].
    fn collides_with(self, other: Write) -> bool {
        match (self, other) {
            (Write::Part(..), Write::Whole(OLD)) => false,
            (Write::Part(own, _), Write::Part(other, _)) => own == other,
            _ => true,
        }
    }
}

/// Runs one round on each mount that waits out outages.
pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    for (here, there) in [(&mounts[0], &mounts[1]), (&mounts[1], &mounts[0])] {
        if here.machine.filesystem().has("hard") {
            run_round(world, idle, play(world.clone(), here.clone(), there.clone())).await;
        }
    }
}

async fn play(world: Arc<World>, here: Arc<Mount>, there: Arc<Mount>) -> Result<(), Errno> {
    use Write::{Part, Whole};
    let (random, machine) = (&world.random, &here.machine);
    let (script, remote) = (machine.processes.fork(INIT), there.machine.processes.fork(INIT));
    let paths: Vec<_> = (0..=random.below(3))
        .map(|number| format!("{SCRIPTS}/late-{}-{number}", here.number))
        .collect();
    for path in &paths {
        there.machine.write(remote, path, OLD).await?;
    }
    machine.sync().await?;

    let mut writers = Vec::new();
    for _ in 0..=random.below(5) {
        let index = random.below(paths.len());
        let write = random.pick(&[Whole("late"), Part(0, "a"), Part(1, "b"), Part(2, "c")]);
        let opener = machine.processes.fork(script);
        let file = machine.open(opener, &paths[index], write.flags()).await?;
        let writer = if random.one_in(2) { opener } else { machine.processes.fork(opener) };
        writers.push((index, write, writer, file));
    }
    // A pending `O_TRUNC` is committed ahead of the partial writes that follow it, so let it go first.
    writers.sort_by_key(|(_, write, ..)| matches!(write, Part(..)));
    here.session.isolate(random.pick(&[0, 3 * SECOND_US]));
    let mut late = Vec::new();
    for (index, write, writer, file) in writers {
        let (offset, text) = write.bytes();
        machine.write_at(writer, &file, offset, text.as_bytes()).await?;
        machine.exit_with(writer, file).await;
        world.note(here.number, || format!("has left {write:?} for {}", paths[index]));
        late.push((index, write));
        world.clock.sleep_us(10_000).await;
    }

    let mut meanwhile = Vec::new();
    for path in &paths {
        // Storing the same value again is what touch(1) does.
        let write = random.pick(&[Whole(OLD), Whole("other"), Part(2, "X"), Part(3, "Y")]);
        let file = there.machine.open(remote, path, write.flags()).await?;
        let (offset, text) = write.bytes();
        there.machine.write_at(remote, &file, offset, text.as_bytes()).await?;
        there.machine.try_close(remote, file).await?;
        world.note(there.number, || format!("has made {write:?} in {path}"));
        meanwhile.push(write);
    }
    world.clock.sleep_us(random.pick(&[1000, 14 * SECOND_US])).await;
    if random.one_in(2) {
        world.take_over(&here).await;
    }
    let losses_before = lost_writes(&machine.filesystem());
    here.session.rejoin().await;
    world.clock.sleep_us(10 * SECOND_US).await;
    let reported = lost_writes(&machine.filesystem()) - losses_before;
    check(&world, &paths, &meanwhile, late, reported);
    Ok(())
}

/// `meanwhile` has the other host's write to each path, and `late` names its paths by their index.
fn check(
    world: &World,
    paths: &[String],
    meanwhile: &[Write],
    late: Vec<(usize, Write)>,
    reported: usize,
) {
    let mut values = vec![OLD.to_string(); paths.len()];
    for (write, value) in meanwhile.iter().zip(&mut values) {
        write.apply(value);
    }
    let mut dropped = 0;
    for (index, write) in late {
        if write.collides_with(meanwhile[index]) {
            dropped += 1;
        } else {
            write.apply(&mut values[index]);
        }
    }
    for (path, value) in paths.iter().zip(values) {
        let found = world.ensemble.history.last(path);
        if found.content() != Some(&value) {
            world.violate(STORED, format!("{path}: {:?}, not {value:?}", found.content()));
        }
    }
    if reported != dropped {
        world.violate(REPORTED, format!("{reported}, not {dropped}"));
    }
}
