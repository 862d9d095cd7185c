//! Starts the replay helper, sends it commands, and restarts it if it dies.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{HELPER_NAME, HelperReply, HelperRequest, ReplayCommand, WORKERS};

/// The time to wait before restarting the helper.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The replay helper of a mount.
pub struct ReplayHelper {
    shared: Arc<SharedHelper>,
}

struct SharedHelper {
    mountpoint: PathBuf,
    /// The IDs of the helper's threads, or 0.
    threads: [AtomicU32; WORKERS],
    last_number: AtomicU64,
    waiting: Mutex<AwaitedReplies>,
    /// Frames with the numbers of their commands, or 0.
    orders: mpsc::Sender<(u64, Vec<u8>)>,
    /// The helper's standard input while it is running.
    pipe: Mutex<Option<ChildStdin>>,
    is_stopped: AtomicBool,
}

#[derive(Default)]
struct AwaitedReplies {
    device: Option<(u32, u32)>,
    commands: HashMap<u64, oneshot::Sender<i32>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The system call failed.
    #[error("{0}")]
    Refused(Errno),
    /// The helper died. It is being restarted.
    #[error("the replay helper process died")]
    Lost,
    /// The mount is stopping.
    #[error("replay has stopped")]
    Stopped,
}

impl ReplayHelper {
    /// Starts the helper for `mountpoint`, which must be canonical.
    ///
    /// # Errors
    ///
    /// The process cannot be started.
    pub fn start(mountpoint: &Path) -> io::Result<ReplayHelper> {
        let (orders, queue) = mpsc::channel::<(u64, Vec<u8>)>();
        let shared = Arc::new(SharedHelper {
            mountpoint: mountpoint.to_path_buf(),
            threads: Default::default(),
            last_number: AtomicU64::new(0),
            waiting: Mutex::default(),
            orders,
            pipe: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        let (started, first) = mpsc::channel();
        let keeper = shared.clone();
        // The helper dies with the thread that has started it, so that thread must keep running.
        std::thread::Builder::new().name("replay".into()).spawn(move || keeper.keep(&started))?;
        if let Err(error) = first.recv().unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into())) {
            shared.is_stopped.store(true, Ordering::Release);
            return Err(error);
        }
        let writer = Arc::downgrade(&shared);
        // Threads that answer the kernel must not wait for the pipe.
        std::thread::Builder::new().name("replay-orders".into()).spawn(move || {
            while let Ok((number, frame)) = queue.recv() {
                let Some(shared) = writer.upgrade() else { return };
                let written = shared.pipe.lock().as_mut().map(|pipe| pipe.write_all(&frame));
                if !matches!(written, Some(Ok(()))) {
                    // Dropping the sender wakes the waiting task.
                    shared.waiting.lock().commands.remove(&number);
                }
            }
        })?;
        Ok(ReplayHelper { shared })
    }

    /// Sets the device number (major, minor) of the mount. Commands are executed from now on.
    pub fn arm(&self, device: (u32, u32)) {
        self.shared.waiting.lock().device = Some(device);
        // Fails only if the writing thread has ended at exit.
        let _ = self.shared.orders.send((0, HelperRequest::Arm(device.0, device.1).encode()));
    }

    /// Returns whether a thread belongs to the helper.
    pub fn has_thread(&self, thread: u32) -> bool {
        thread != 0
            && self.shared.threads.iter().any(|known| known.load(Ordering::Acquire) == thread)
    }

    /// Executes a command in the helper.
    ///
    /// # Errors
    ///
    /// The errno of the system call, or the helper is not running.
    pub async fn perform(&self, command: ReplayCommand) -> Result<(), ReplayError> {
        let number = self.shared.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, receiver) = oneshot::channel();
        {
            let mut waiting = self.shared.waiting.lock();
            if self.shared.is_stopped.load(Ordering::Acquire) {
                return Err(ReplayError::Stopped);
            }
            waiting.commands.insert(number, sender);
        }
        let frame = HelperRequest::Perform(number, command).encode();
        self.shared.orders.send((number, frame)).map_err(|_| ReplayError::Stopped)?;
        match receiver.await {
            Ok(0) => Ok(()),
            Ok(errno) => Err(ReplayError::Refused(Errno::from_raw(errno))),
            Err(_) if self.shared.is_stopped.load(Ordering::Acquire) => Err(ReplayError::Stopped),
            Err(_) => Err(ReplayError::Lost),
        }
    }

    /// Rejects further commands and waits briefly for pending ones, since the mount cannot be
    /// unmounted while the helper uses it.
    pub async fn stop(&self) {
        const WAIT_MAX: Duration = Duration::from_millis(500);
        self.shared.is_stopped.store(true, Ordering::Release);
        let idle = async {
            while !self.shared.waiting.lock().commands.is_empty() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        // Do not wait for stuck commands.
        let _ = tokio::time::timeout(WAIT_MAX, idle).await;
    }
}

impl Drop for ReplayHelper {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Release);
        // The helper exits when its input is closed.
        *self.shared.pipe.lock() = None;
    }
}

impl SharedHelper {
    /// Keeps a helper alive until replaying has ended.
    fn keep(&self, started: &mpsc::Sender<io::Result<()>>) {
        loop {
            match self.spawn() {
                Ok((mut process, mut answers)) => {
                    let _ = started.send(Ok(()));
                    self.read_answers(&mut answers);
                    self.forget_helper();
                    // The helper has closed its output, so it is dead or dying.
                    let _ = process.kill();
                    let _ = process.wait();
                    if self.is_stopped.load(Ordering::Acquire) {
                        return;
                    }
                    tracing::warn!("the replay helper process died; restarting it");
                }
                Err(error) => {
                    if started.send(Err(io::Error::new(error.kind(), error.to_string()))).is_err() {
                        tracing::error!(
                            %error,
                            "cannot start the replay helper; remote changes cause no inotify \
                             events"
                        );
                    }
                    if self.is_stopped.load(Ordering::Acquire) {
                        return;
                    }
                }
            }
            std::thread::sleep(RESTART_PAUSE);
            if self.is_stopped.load(Ordering::Acquire) {
                return;
            }
        }
    }

    fn spawn(&self) -> io::Result<(Child, ChildStdout)> {
        let mut command = std::process::Command::new("/proc/self/exe");
        command.arg0(HELPER_NAME).arg(std::process::id().to_string()).arg(&self.mountpoint);
        // The helper prints nothing, and must not keep our standard error open.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.current_dir("/");
        let mut process = command.spawn()?;
        let missing = || io::Error::other("no pipes");
        let mut pipe = process.stdin.take().ok_or_else(missing)?;
        let mut answers = process.stdout.take().ok_or_else(missing)?;
        let mut hello = [0; 4 * WORKERS];
        answers.read_exact(&mut hello)?;
        for (slot, thread) in self.threads.iter().zip(hello.as_chunks::<4>().0) {
            slot.store(u32::from_le_bytes(*thread), Ordering::Release);
        }
        let device = self.waiting.lock().device;
        if let Some((major, minor)) = device {
            pipe.write_all(&HelperRequest::Arm(major, minor).encode())?;
        }
        *self.pipe.lock() = Some(pipe);
        Ok((process, answers))
    }

    fn read_answers(&self, answers: &mut ChildStdout) {
        let mut bytes = [0; HelperReply::LENGTH];
        while answers.read_exact(&mut bytes).is_ok() {
            let answer = HelperReply::decode(bytes);
            let waiting = self.waiting.lock().commands.remove(&answer.number);
            if let Some(waiting) = waiting {
                // The receiver may have been dropped.
                let _ = waiting.send(answer.errno);
            }
        }
    }

    fn forget_helper(&self) {
        *self.pipe.lock() = None;
        for thread in &self.threads {
            thread.store(0, Ordering::Release);
        }
        // Dropping the senders wakes the waiting tasks.
        self.waiting.lock().commands.clear();
    }
}
