//! Leader election: the leader is the holder of a lock, and its name is the data of its contender.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio::sync::oneshot;

use super::{BoxFuture, LockRequest, contender};
use crate::{Client, Error, ErrorCode, Operations, if_exists, path};

impl Client {
    /// Waits until this candidate leads the election at `path`, which is that of `znode elect` and
    /// of kazoo. It is a [`lock`](Self::lock) whose holder has a name, such as its address.
    pub fn elect(&self, path: &str, name: &str) -> LockRequest {
        self.lock(path).with_name(name)
    }

    /// Returns the name of the current leader, if there is one. Cancel-safe; fails like any read.
    pub async fn leader(&self, path: &str) -> Result<Option<String>, Error> {
        self.sync(path).await?;
        // If the leader leaves between the two reads, read the queue again.
        while let Some(first) = if_exists(first_contender(self, path, false).await)?.flatten() {
            if let Some(name) = name_of(self, &first, false).await? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Follows the election at `path`, without being a candidate.
    pub fn watch_leader(&self, path: &str) -> Leaders {
        let observer = Observer { client: self.clone(), path: path.into(), last: None };
        Leaders(Some(Box::pin(observer.next())))
    }
}

/// A [`Stream`] of the leader's name, now and after each change; `None` while no client leads.
/// A slow reader skips to the newest name.
///
/// It continues after outages, and ends after its first error. An expiry is an error unless the
/// client [renews](crate::ClientOptions::renew_session) its session.
#[must_use = "streams do nothing unless polled"]
pub struct Leaders(Option<BoxFuture<Result<(Leader, Observer), Error>>>);

type Leader = Option<String>;

impl Leaders {
    /// Waits for the next item. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<Option<String>, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Leaders {
    type Item = Result<Option<String>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let result = ready!(next.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(Some(result.map(|(leader, observer)| {
            self.0 = Some(Box::pin(observer.next()));
            leader
        })))
    }
}

struct Observer {
    client: Client,
    path: String,
    /// The leader that was reported last, and the event after which it may have changed.
    last: Option<(Leader, oneshot::Receiver<()>)>,
}

impl Observer {
    async fn next(mut self) -> Result<(Leader, Observer), Error> {
        let (reported, mut change) = self.last.take().unzip();
        loop {
            if let Some(change) = change.take() {
                // It fails if the session ends. The next request then reports that.
                let _ = change.await;
            }
            match self.read().await {
                Ok((leader, next)) if reported.as_ref() == Some(&leader) => change = Some(next),
                Ok((leader, next)) => {
                    self.last = Some((leader.clone(), next));
                    return Ok((leader, self));
                }
                Err(error) => self.client.before_retry(error).await?,
            }
        }
    }

    /// Reads the leader, and watches for its next change.
    async fn read(&self) -> Result<(Leader, oneshot::Receiver<()>), Error> {
        let Observer { client, path, .. } = self;
        let events = &client.dispatcher().relative.events;
        loop {
            let change = events.next_event(path);
            let is_vacant = match if_exists(first_contender(client, path, false).await)? {
                None => client.exists(path, true).await?.is_none(),
                Some(None) => if_exists(first_contender(client, path, true).await)? == Some(None),
                // Watching only the leader's znode avoids an event for every candidate that joins.
                Some(Some(first)) => {
                    let change = events.next_event(&first);
                    match name_of(client, &first, true).await? {
                        Some(name) => return Ok((Some(name), change)),
                        None => false,
                    }
                }
            };
            if is_vacant {
                return Ok((None, change));
            }
        }
    }
}

/// Returns the path of the first contender in a queue.
async fn first_contender(
    client: &Client,
    queue: &str,
    watch: bool,
) -> Result<Option<String>, Error> {
    let (names, _) = client.get_children(queue, watch).await?;
    let contenders = contender::queue(names.iter().map(String::as_str));
    Ok(contenders.first().map(|first| path::join(queue, first.name)))
}

/// Returns the data of a contender, or else the name of its znode; `None` if it has left.
async fn name_of(client: &Client, contender: &str, watch: bool) -> Result<Option<String>, Error> {
    let exists = match client.get_data(contender, watch).await {
        Ok((Some(data), _)) if !data.is_empty() => {
            return Ok(Some(String::from_utf8_lossy(&data).into_owned()));
        }
        // Before version 3.9, ZooKeeper lets clients watch a znode that they may not read.
        Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
            client.exists(contender, watch).await?.is_some()
        }
        result => if_exists(result)?.is_some(),
    };
    Ok(exists.then(|| path::name(contender).into()))
}
