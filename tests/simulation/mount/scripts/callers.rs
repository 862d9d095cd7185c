//! A script runs a drawn command in a lock area. The command line and the script's interpreter decide
//! whether that takes a lock, and who is fenced once the lock is lost.

use std::sync::Arc;

use fuser::Errno;
use libc::{O_CREAT, O_EXCL, O_WRONLY};
use znodefs::recipe::lock_directory::HOLDER;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_mount::harness::Caller;

use super::{SCRIPTS, areas, run_round};
use crate::mount::history::Node;
use crate::mount::kernel::processes::INIT;
use crate::mount::programs::Mount;
use crate::mount::{Idle, World};

const LOCKS: &str =
    "in a lock area, a creation is a lock unless its program accepts or copies the name";
const FENCES: &str =
    "a lost lock without a PID fences the shell that has run mkdir, and no other parent";
const COPIES: &str = "a copy gets a suffix only if its user has written one";

/// What the creation of a directory in an area is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Creation {
    Plain,
    OwnLock,
    /// A lock for the command's parent, if that is a shell.
    LockForShell,
}

const COMMANDS: [(&str, Creation); 8] = [
    ("mkdir lock", Creation::LockForShell),
    ("mkdir -m 700 lock", Creation::LockForShell),
    ("busybox mkdir lock", Creation::LockForShell),
    ("python3 take.py", Creation::OwnLock),
    ("mkdir -p lock", Creation::Plain),
    ("mkdir --parents lock", Creation::Plain),
    ("install -d lock", Creation::Plain),
    ("cp -r ../lock .", Creation::Plain),
];

/// Command lines of scripts, each with whether it is that of a shell.
const INTERPRETERS: [(&str, bool); 4] = [
    ("/bin/sh job", true),
    ("-bash", true),
    ("busybox ash job", true),
    ("/usr/sbin/cron -f", false),
];

/// Commands that create `x@eph`, each with the error that it gets.
const COPIERS: [(&str, Option<Errno>); 4] = [
    ("cp ../x@eph .", Some(Errno::EINVAL)),
    ("tar xf ../all.tar", Some(Errno::EINVAL)),
    ("cp ../x x@eph", None),
    ("python3 register.py", None),
];

struct Round {
    world: Arc<World>,
    here: Arc<Mount>,
    directory: String,
}

pub async fn run(world: &Arc<World>, idle: &Idle, mounts: &[Arc<Mount>]) {
    for (number, here) in mounts.iter().enumerate() {
        let directory = format!("{SCRIPTS}/callers-{number}");
        let round = Round { world: world.clone(), here: here.clone(), directory };
        run_round(world, idle, async move { round.play().await }).await;
    }
}

impl Round {
    async fn play(&self) -> Result<(), Errno> {
        let Round { world, here, directory } = self;
        let machine = &here.machine;
        let (interpreter, is_shell) = world.random.pick(&INTERPRETERS);
        let (line, creation) = world.random.pick(&COMMANDS);
        let what = format!("{interpreter:?} runs {line:?}");
        world.note(here.number, || what.clone());

        let script = machine.processes.run(INIT, interpreter);
        let create = CreateRequest::new(directory, None, Acl::open(), CreateMode::Persistent, 0);
        world.ensemble.write(&Request::Create(create));
        machine.sync().await?;
        self.copy(script).await;
        areas::create(world, directory);
        machine.sync().await?;

        let (command, lock) = (machine.processes.run(script, line), format!("{directory}/lock"));
        machine.mkdir(command, &lock).await?;
        machine.processes.exit(command);
        let is_lock = world.ensemble.history.last(&format!("{lock}/{HOLDER}")) != Node::Absent;
        if is_lock != (creation != Creation::Plain) {
            world.violate(LOCKS, what.clone());
        }

        here.session.isolate(0);
        here.session.expire_at_servers(&world.ensemble);
        here.session.rejoin().await;
        while machine.sync().await.is_err() {}
        let written = machine.write(script, &format!("{directory}/result"), "late").await;
        let is_fenced = is_shell && creation == Creation::LockForShell;
        if written != if is_fenced { Err(Errno::ESTALE) } else { Ok(()) } {
            world.violate(FENCES, format!("{what}: {written:?}"));
        }
        machine.processes.exit(script);
        Ok(())
    }

    async fn copy(&self, script: Caller) {
        let machine = &self.here.machine;
        let (line, expected) = self.world.random.pick(&COPIERS);
        let command = machine.processes.run(script, line);
        let path = format!("{}/x@eph", self.directory);
        let opened = machine.open(command, &path, O_WRONLY | O_CREAT | O_EXCL).await;
        let error = opened.as_ref().err().copied();
        if error != expected {
            self.world.violate(COPIES, format!("{line:?}: {error:?}"));
        }
        if let Ok(file) = opened {
            machine.close(command, file).await;
        }
        machine.processes.exit(command);
    }
}
