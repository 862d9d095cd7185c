//! The program `znode-mount`. It checks the system ([`plan`]), and starts the embedded replica if
//! there is one, the session, the guard and the mount. At the end it stops them in reverse order,
//! or hands them to a successor ([`take_over`]).

mod channel;
mod cli;
mod daemon;
mod embedded;
mod fence_files;
mod guard;
mod health;
mod idle;
mod kernel_mount;
mod mountpoint;
mod pid_file;
mod plan;
mod running;
mod seal;
mod session;
mod stop_signals;
mod take_over;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use znodefs_common::program::{descriptors, log, memory, output, service_manager};

use crate::inotify::helper;
use cli::{EarlyExit, MountSource};
use daemon::{ForkedProcess, Readiness, start_logging};
use guard::Guard;
use plan::MountPlan;
use running::RunningMount;
use stop_signals::StopSignals;
use take_over::successor;

/// How long an idle thread of the runtime's blocking pool stays.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Runs the program and returns its exit status. It also runs as `mount.znodefs` for mount(8), and
/// starts itself as guard and as replay helper.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    crate::kernel::mutex::order::abort_on_violation();
    if guard::ROLE.is_selected(&arguments) {
        return guard::run(&arguments);
    }
    if helper::is_helper(&arguments) {
        return helper::run(&arguments);
    }

    if let Some(code) = cli::answer_packaging() {
        return code;
    }
    let invocation = match cli::parse(arguments) {
        Ok(invocation) => invocation,
        Err(EarlyExit::Answer(text)) => return output::print_result("znode-mount", text),
        Err(EarlyExit::Usage(text)) => {
            log::message(text);
            return ExitCode::from(2);
        }
    };

    service_manager::survive_hangups();
    let readiness = Readiness::foreground(&invocation.program);
    match MountPlan::new(invocation) {
        Err(error) => readiness.failed(&error.to_string()),
        Ok(plan) if plan.invocation.fake => ExitCode::SUCCESS,
        Ok(plan) if plan.invocation.foreground => run_plan(&plan, readiness),
        Ok(plan) => match daemon::into_background(&plan.invocation.program) {
            Ok(ForkedProcess::Parent(status)) => status,
            Ok(ForkedProcess::Child(readiness)) => run_plan(&plan, readiness),
            Err(error) => readiness.failed(&format!("cannot start in the background: {error}")),
        },
    }
}

/// Mounts, serves and unmounts according to `plan`, and returns the exit status. The process must
/// not have started threads before.
fn run_plan(plan: &MountPlan, readiness: Readiness) -> ExitCode {
    let invocation = &plan.invocation;
    let verbosity = invocation.verbosity + if invocation.options.debug { 2 } else { 0 };
    let _log = match start_logging(&plan.log, verbosity) {
        Ok(log) => log,
        Err(error) => return readiness.failed(&format!("cannot start logging: {error}")),
    };
    descriptors::raise_limit();
    memory::limit_unused_ends();
    memory::keep_returning();

    // Apply `-o seal` before a take-over, which may drop root's privileges. A new mount is sealed
    // only once it works, so that a failed start changes nothing.
    if plan.live_mount.is_some() {
        seal_if_wanted(plan);
    }
    if let Err(error) = prepare_take_over(plan) {
        return readiness.failed(&in_one_line(&error));
    }

    let mut guard = match Guard::start(&invocation.mountpoint, &plan.log) {
        Ok(guard) => guard,
        Err(error) => return readiness.failed(&error.to_string()),
    };

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if !matches!(invocation.source, MountSource::Embedded { .. }) {
        // Use one worker thread: wake-ups between the connection and its waiting tasks are slower
        // across threads, and a take-over stops all tasks by blocking that thread. An embedded
        // replica needs more threads, since it also serves other clients.
        runtime.worker_threads(1);
    }
    let runtime = match runtime.thread_keep_alive(THREAD_KEEP_ALIVE).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return readiness.failed(&format!("cannot start the runtime: {error}")),
    };

    let status = runtime.block_on(mount_and_serve(plan, &mut guard, readiness));
    guard.disarm();
    if status != ExitCode::from(running::DATA_LOST) {
        // Do not wait for tasks that still wait for a server.
        runtime.shutdown_background();
        return status;
    }
    // Dropping the tasks of kept closes can log errors, and this message must be the last.
    runtime.shutdown_timeout(Duration::from_secs(1));
    tracing::error!(
        "exiting with data lost: no server has confirmed the files above (check them, and write \
         them again)"
    );
    status
}

fn seal_if_wanted(plan: &MountPlan) {
    /// The number of subdirectories that a warning names.
    const NAMED_MAX: usize = 10;
    if !plan.invocation.options.seal {
        return;
    }
    let place = plan.invocation.mountpoint.display();
    match seal::seal(&plan.invocation.mountpoint) {
        Ok(open) if open.is_empty() => {}
        Ok(open) => plan.warn(&format!(
            "the mount hides {} subdirectories of {place} that are not sealed, such as {:?}; programs \
             can write there while nothing is mounted (remove them, or run chattr +i on them)",
            open.len(),
            &open[..open.len().min(NAMED_MAX)]
        )),
        Err(error) => plan.warn(&format!(
            "cannot seal {place}: {error}; programs can write there while nothing is mounted (seal \
             requires CAP_LINUX_IMMUTABLE and a file system with chattr +i)"
        )),
    }
}

/// Switches to the user who owns the mount to take over, and checks that this user can write the
/// pid file. The take-over could not be undone if the write failed later.
fn prepare_take_over(plan: &MountPlan) -> anyhow::Result<()> {
    let Some(live) = &plan.live_mount else { return Ok(()) };
    successor::become_owner(live).context("cannot become the mount's owner")?;
    let Some(path) = &plan.invocation.pid_file else { return Ok(()) };
    pid_file::check(path).with_context(|| {
        let user = nix::unistd::geteuid();
        format!("cannot write pid file {} as the mount's owner (user {user})", path.display())
    })
}

async fn mount_and_serve(plan: &MountPlan, guard: &mut Guard, readiness: Readiness) -> ExitCode {
    let started = async {
        let mut signals = StopSignals::new(plan.invocation.foreground)?;
        let running = tokio::select! {
            running = RunningMount::start(plan, guard) => running?,
            name = signals.next() => anyhow::bail!("received {name} before the mount was ready"),
        };
        anyhow::Ok((running, signals))
    };
    let (mut running, mut signals) = match started.await {
        Ok(started) => started,
        Err(error) => return readiness.failed(&in_one_line(&error)),
    };

    // Only a new mount is given up after a failure below: programs rely on one that was taken over.
    let is_new = plan.live_mount.is_none();
    if let Some(path) = &plan.invocation.pid_file
        && let Err(error) = pid_file::write(path)
    {
        let reason = format!("cannot write pid file {}: {error}", path.display());
        if is_new {
            let _ = running.stop(&mut signals).await;
            return readiness.failed(&reason);
        }
        plan.warn(&reason);
    }
    if is_new {
        seal_if_wanted(plan);
    }

    // systemd must learn of the new main process before the old one exits.
    if let Some(predecessor) = running.predecessor.take() {
        service_manager::ready();
        drop(predecessor);
    }

    running.check_events().await;
    running.check_request_timeout();

    let text = if plan.invocation.quiet { String::new() } else { running.announcement() };
    let status = if let Err(error) = readiness.ready(&text)
        && is_new
    {
        tracing::error!(%error, "the parent process has exited; unmounting");
        let _ = running.stop(&mut signals).await;
        ExitCode::from(1)
    } else {
        running.log_start();
        running.serve_until_the_end(guard, &mut signals).await
    };

    if let Some(path) = &plan.invocation.pid_file {
        pid_file::remove(path);
    }
    status
}

/// Joins an error and its causes, omitting repeated text.
fn in_one_line(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.replace('\n', "; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_named_once() {
        let cause = anyhow::anyhow!("permission denied");
        let error = cause.context("cannot open f: permission denied").context("cannot start");
        assert_eq!(in_one_line(&error), "cannot start: cannot open f: permission denied");
    }
}
