//! Simulated time. Everything in a run is a task; when all of them wait, the clock goes to the next
//! timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use znodefs_mount::harness::{Timer, Waiting};

/// The clock of a run.
#[derive(Default)]
pub struct VirtualClock {
    timers: Mutex<Timers>,
}

#[derive(Default)]
struct Timers {
    now_us: u64,
    last: u64,
    /// Ordered by deadline, then by creation.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<()>>,
}

impl VirtualClock {
    /// The time since the start, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.timers.lock().now_us
    }

    pub fn sleep_us(&self, duration_us: u64) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let mut timers = self.timers.lock();
        timers.last += 1;
        let key = (timers.now_us + duration_us, timers.last);
        timers.waiting.insert(key, sender);
        async move {
            // The clock outlives the tasks that wait for it.
            let _ = receiver.await;
        }
    }

    /// Advances to the next timer; returns `false` without one.
    pub fn advance(&self) -> bool {
        let mut timers = self.timers.lock();
        while let Some(((time, _), sender)) = timers.waiting.pop_first() {
            if !sender.is_closed() {
                timers.now_us = time;
                let _ = sender.send(());
                return true;
            }
        }
        false
    }
}

impl Timer for VirtualClock {
    fn now(&self) -> Duration {
        Duration::from_micros(self.now_us())
    }

    fn wall(&self) -> SystemTime {
        // Ahead of the servers, so that renames store times.
        SystemTime::UNIX_EPOCH + Duration::from_secs(2000) + self.now()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        Box::pin(self.sleep_us(duration.as_micros() as u64))
    }
}

/// Signals that every task is blocked.
#[derive(Clone, Default)]
pub struct Idle(Arc<Mutex<Option<Waker>>>);

impl Idle {
    /// Call it when the executor has nothing to do.
    pub fn note(&self) {
        if let Some(waker) = self.0.lock().take() {
            waker.wake();
        }
    }

    /// Waits until the executor has nothing else to do.
    pub async fn wait(&self) {
        let mut is_first = true;
        std::future::poll_fn(|context| {
            if std::mem::take(&mut is_first) {
                *self.0.lock() = Some(context.waker().clone());
                return std::task::Poll::Pending;
            }
            std::task::Poll::Ready(())
        })
        .await;
    }
}
