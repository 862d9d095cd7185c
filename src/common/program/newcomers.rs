//! Limits the number of idle new connections: an additional one replaces the oldest, so that idle
//! connections cannot block a port.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::task::AbortHandle;

/// Whether a connection is in use, set by its task.
pub type InUse = Arc<AtomicBool>;

/// The tasks of new connections, oldest first.
#[derive(Debug)]
pub struct Newcomers {
    tasks: VecDeque<(AbortHandle, InUse)>,
    max: usize,
}

impl Newcomers {
    /// Allows at most `max` idle connections.
    pub fn new(max: usize) -> Newcomers {
        Newcomers { tasks: VecDeque::new(), max }
    }

    /// Adds the task of a connection. If there are too many, aborts the oldest idle one.
    pub fn add(&mut self, task: AbortHandle, in_use: InUse) {
        self.tasks.push_back((task, in_use));
        if self.tasks.len() > self.max {
            self.tasks.retain(|(task, in_use)| !task.is_finished() && !in_use.load(Relaxed));
        }
        if self.tasks.len() > self.max
            && let Some((oldest, _)) = self.tasks.pop_front()
        {
            oldest.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_idle_connection_is_replaced() {
        let mut newcomers = Newcomers::new(2);
        let mut tasks = Vec::new();
        for number in 0..4 {
            let task = tokio::spawn(std::future::pending::<()>());
            newcomers.add(task.abort_handle(), Arc::new(AtomicBool::new(number == 0)));
            tasks.push(task);
        }
        assert!(tasks.remove(1).await.unwrap_err().is_cancelled());
        tokio::task::yield_now().await;
        assert!(tasks.iter().all(|task| !task.is_finished()));
        for task in &tasks {
            task.abort();
        }
    }
}
