//! Takes a free lock in one round trip. Servers execute the requests of a session in order, so a
//! listing that is sent right after the creation of a contender contains that contender.

use crate::recipe::contender::name_prefix;
use tokio::sync::oneshot;

use super::{Entering, LockMode, LockQueue, LockTicket, QueuePosition, access, random_id};
use crate::wire::{CreateMode, ErrorCode};
use crate::{Error, Operations, path};

/// The names in a queue right after a contender has entered it.
pub struct FirstListing(oneshot::Receiver<Vec<String>>);

impl<S: Operations + Clone + Send + Sync + 'static> LockQueue<S> {
    /// Like [`enter`](Self::enter), and also lists the queue for
    /// [`first_position`](Self::first_position). `may_be_missing` costs a request, and saves three
    /// round trips if the queue's znode does not exist.
    #[doc(hidden)]
    pub fn enter_and_list(
        &self,
        mode: LockMode,
        may_be_missing: bool,
    ) -> (Entering<impl Future<Output = Result<LockTicket, Error>> + Send + use<S>>, FirstListing)
    {
        let prefix = name_prefix(mode, random_id(), self.limit);
        let created = self.create(&prefix, mode);
        let mut names = self.names();
        let parent = if may_be_missing { path::parent(&self.path) } else { None };
        let inherited = parent.map(|parent| self.service.get_acl(parent));
        let (listed, listing) = oneshot::channel();
        let queue = self.clone();
        let own_prefix = prefix.clone();
        let created = async move {
            let mut created = created.await;
            if created.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::NoNode))
                && let Some(inherited) = inherited
                && let Ok((inherited, _)) = inherited.await
            {
                let acl = access::of_queue(Some(&inherited));
                let kind =
                    if queue.is_container { CreateMode::Container } else { CreateMode::Persistent };
                // If this fails, so does the next request, and `entered` finds the reason.
                drop(queue.service.create(&queue.path, None, acl, kind));
                let again = queue.create(&own_prefix, mode);
                names = queue.names();
                created = again.await;
            }
            let ticket = created?;
            if let Ok(names) = names.await {
                // The caller need not use the listing.
                let _ = listed.send(names);
            }
            Ok(ticket)
        };
        (
            Entering { created, cleanup: self.abandon_on_drop(&prefix), prefix, mode },
            FirstListing(listing),
        )
    }

    /// Like [`position`](Self::position), for the contender that [`entered`](Self::entered) has
    /// just returned. Sends a request only if the first attempt to enter has failed.
    #[doc(hidden)]
    pub async fn first_position(
        &self,
        mut listing: FirstListing,
        own: &LockTicket,
        ignored: Option<&LockTicket>,
    ) -> Result<QueuePosition, Error> {
        match listing.0.try_recv() {
            Ok(names) => Ok(self.position_among(&names, own, ignored)),
            Err(_) => self.position(own, ignored).await,
        }
    }
}
