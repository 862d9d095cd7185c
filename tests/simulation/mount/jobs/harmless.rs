//! What a holder does beside its work: lookups, listings, temporary files and inner locks. None of
//! it may end a fence, but for the one exception in the guide's "What is not protected".

use fuser::Errno;
use znodefs_mount::harness::Caller;

use super::{DIRECTORY, Jobs, Kind, LOCK};
use crate::mount::programs::Mount;

/// How far a holder has come towards that exception, judged by the results of its calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cleanup {
    None,
    FoundGone,
    /// It has then taken another lock of the same type.
    NextJob,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    LookUp,
    List,
    TemporaryFile,
    InnerLock,
}

impl Jobs {
    pub(super) async fn take_harmless_steps(
        &self,
        mount: &Mount,
        holder: Caller,
        cleanup: &mut Cleanup,
    ) {
        let random = &self.world.random;
        let same_type = match self.kind {
            Kind::Directory(_) => Some(Step::InnerLock),
            Kind::PidFile => Some(Step::TemporaryFile),
            Kind::Flock | Kind::Descriptor => None,
        };
        for _ in 0..random.below(4) {
            let step =
                random.pick(&[Step::LookUp, Step::List, Step::TemporaryFile, Step::InnerLock]);
            let command = mount.machine.processes.fork(holder);
            let result = self.take_step(mount, command, step).await;
            mount.machine.processes.exit(command);
            self.world
                .note(mount.number, || format!("job {}: {step:?}: {result:?}", holder.thread));
            *cleanup = match (*cleanup, result) {
                (Cleanup::None, Err(Errno::ENOENT)) if step == Step::LookUp => Cleanup::FoundGone,
                (Cleanup::FoundGone, Ok(())) if Some(step) == same_type => Cleanup::NextJob,
                (unchanged, _) => unchanged,
            };
        }
    }

    async fn take_step(&self, mount: &Mount, command: Caller, step: Step) -> Result<(), Errno> {
        let machine = &mount.machine;
        let name = format!("{DIRECTORY}/inner-{}", self.world.new_number());
        match step {
            Step::LookUp => return machine.stat(command, LOCK).await.map(drop),
            Step::List => return machine.list(command, DIRECTORY).await.map(drop),
            Step::InnerLock => machine.mkdir(command, &name).await?,
            Step::TemporaryFile => {
                let flags = libc::O_RDWR | libc::O_CREAT | libc::O_EXCL;
                machine.close(command, machine.open(command, &name, flags).await?).await;
            }
        }
        // The session may have ended meanwhile.
        let _ = machine.remove(command, &name).await;
        Ok(())
    }
}
