//! Replies to requests that may wait for servers, immediately or from a task. Killed processes do
//! not have to wait.

use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use fuser::{Errno, ReplyEntry, Request};

use super::Adapter;
use super::answer::respond_entry;
use crate::filesystem::{Filesystem, LookupReply, Opened};
use crate::kernel::cacheable::LookupOutcome;
use crate::kernel::caller::Caller;
use crate::kernel::interruption::killed;

impl Adapter {
    /// Replies with the result of some work: immediately if it does not wait, otherwise from a
    /// task. Its first requests are sent before this returns.
    pub(super) fn answer<R, T, F>(
        &self,
        request: &Request,
        reply: R,
        work: impl FnOnce(Arc<Filesystem>) -> F,
        respond: impl FnOnce(R, Result<T, Errno>) + Send + 'static,
    ) where
        R: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        self.answer_or_undo(request.pid(), reply, work, respond, |_, _| async {});
    }

    /// Like `answer`, but calls `undo` with the result if the calling thread was killed before
    /// the work ended. The kernel releases a killed process only after a reply, whose result is
    /// never used. The work continues, so that commits are not interrupted.
    pub(super) fn answer_or_undo<R, T, F, U>(
        &self,
        thread: u32,
        reply: R,
        work: impl FnOnce(Arc<Filesystem>) -> F,
        respond: impl FnOnce(R, Result<T, Errno>) + Send + 'static,
        undo: impl FnOnce(Arc<Filesystem>, T) -> U + Send + 'static,
    ) where
        R: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
        U: Future<Output = ()> + Send,
    {
        self.filesystem.statistics().requests.fetch_add(1, Ordering::Relaxed);
        let filesystem = self.filesystem.clone();
        let work = work(filesystem.clone());
        self.start(async move {
            let mut work = std::pin::pin!(work);
            let result = tokio::select! {
                biased;
                result = &mut work => result,
                () = killed(thread) => {
                    respond(reply, Err(Errno::EINTR));
                    if let Ok(done) = work.await {
                        undo(filesystem, done).await;
                    }
                    return;
                }
            };
            filesystem.before_answer();
            respond(reply, result);
        });
    }

    /// Closes a file that was opened for a killed process.
    pub(super) async fn close_unused(filesystem: Arc<Filesystem>, opened: Opened) {
        if let Some(closing) = filesystem.close(opened.handle) {
            filesystem.finish_close(closing).await;
        }
    }

    pub(super) fn start(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut work = Box::pin(work);
        let _runtime = self.runtime.enter();
        if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.runtime.spawn(work);
        }
    }

    /// Replies with the entry that results from work in a directory.
    pub(super) fn answer_entry<F>(
        &self,
        caller: Caller,
        (parent, name): (u64, &OsStr),
        reply: ReplyEntry,
        work: impl FnOnce(Arc<Filesystem>, OsString) -> F,
    ) where
        F: Future<Output = Result<LookupReply, Errno>> + Send + 'static,
    {
        let (cacheable, name) = (self.cacheable.clone(), name.to_os_string());
        let work = |fs: Arc<Filesystem>| {
            let work = work(fs, name.clone());
            async move { cacheable.entry(caller, (parent, &name), work).await }
        };
        let undo = |fs: Arc<Filesystem>, looked| async move {
            if let LookupOutcome::Found(entry, _) = looked {
                fs.forget(entry.attributes.ino.0, 1);
            }
        };
        self.answer_or_undo(caller.thread, reply, work, respond_entry, undo);
    }
}
