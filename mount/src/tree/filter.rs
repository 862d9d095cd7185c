//! Uses the filtered watch of `znoded` ([`znodefs_wire::filter`]), which reports only the changes
//! in directories that the connection follows. Every request follows the directories that it reads
//! or writes, unless it is made through [`Tree::unfollowed`] or [`Tree::at_real_root`].
//!
//! Nothing here has an effect on other servers, which report every change.

use std::collections::BTreeSet;

use znodefs_client::{Operations, Reply};
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::filter::{
    ATTRIBUTES_PATH, Description, RENEWED_PATH, changes_path, renewal_path, request_path,
};
use znodefs_wire::{MultiResult, Request, Response, Stat, WatcherType, Zxid, path};

use super::{NO_WATCH, PendingReply, Tree};
use crate::failure::Result;

/// The size of the paths in one request, in bytes.
const PATHS_LENGTH_MAX: Limit = Limit::new(64 << 10, 8);

impl Tree {
    /// Returns a clone for reads whose results are not cached, so that their directories need not
    /// be followed. Reads that `-o stale` caches are still followed.
    pub(crate) fn unfollowed(&self) -> Tree {
        Tree { is_followed: self.is_remembered(), ..self.clone() }
    }

    /// Makes the connection follow these znodes and their directories, whatever they are and
    /// whether or not they exist. The requests are sent at once.
    pub(crate) fn follow<P: AsRef<str>>(
        &self,
        znodes: &[P],
    ) -> impl Future<Output = ()> + Send + use<P> {
        let sent = self.request_descriptions(znodes, |request| self.submit_for(request, &[]));
        async move {
            for (_, reply) in sent {
                // Ignore errors: after a reconnection, all directories that the kernel holds are
                // followed again.
                let _ = reply.await;
            }
        }
    }

    /// Asks a filtered watch to report changes of ACLs and of children that the mount may not read,
    /// too. The reply is an error if it will not.
    pub(crate) fn request_attribute_events(&self) -> Option<PendingReply> {
        // Not for a mount of `/zookeeper`, where markers and quota statistics change without watch
        // events.
        let is_possible =
            self.service.is_filtered() && !path::is_within(&self.absolute("/"), "/zookeeper");
        is_possible.then(|| self.change_filter(ATTRIBUTES_PATH))
    }

    /// Returns the children that may have changed after the zxid `since`, or `None` if the server
    /// cannot list them. The request is sent at once.
    pub(crate) fn changed_children(
        &self,
        directory: &str,
        since: Zxid,
    ) -> impl Future<Output = Option<BTreeSet<String>>> + use<> {
        let path = changes_path(&self.absolute(directory), since);
        let is_possible = self.service.is_filtered() && !self.is_remembered();
        let reply = is_possible.then(|| self.at_real_root().get_children(&path, NO_WATCH));
        async {
            let (names, stat) = reply?.await.ok()?;
            (stat.czxid == Zxid::ZERO).then(|| names.into_iter().collect())
        }
    }

    /// Converts the stat and ACL that a filtered watch has sent to a result like that of
    /// [`Tree::fetch`]. `None` if the server has withheld them.
    pub(crate) fn described(&self, description: &Description) -> Option<Option<Znode>> {
        match description {
            Description::Absent => Some(None),
            Description::Present { stat, acl, is_null } => {
                let znode = Znode { stat: *stat, acl: acl.as_slice().into(), null_data: None };
                let null_data = Some(*is_null || self.counts_as_null(&znode));
                Some(Some(Znode { null_data, ..znode }))
            }
            _ => None,
        }
    }

    /// Starts to rebuild the watch filter: clears its subscriptions, while the server reports every
    /// change until `end_filter_renewal`. That also restores a filter that has overflowed. The
    /// reply is an error if the server cannot do it.
    pub(crate) fn begin_filter_renewal(&self) -> PendingReply {
        self.change_filter(&renewal_path(&self.absolute("/")))
    }

    /// Filters the watch again, to the directories followed since `begin_filter_renewal`.
    pub(crate) fn end_filter_renewal(&self) -> PendingReply {
        self.change_filter(RENEWED_PATH)
    }

    fn change_filter(&self, path: &str) -> PendingReply {
        let request = Request::CheckWatches { path, watcher_type: WatcherType::Any.code() };
        self.at_real_root().submit(&request)
    }

    /// Returns whether `-o stale` caches the reads of this clone.
    fn is_remembered(&self) -> bool {
        self.accepts_stale && self.stale.is_some()
    }

    /// Requests the stats and ACLs of znodes in batches, if the watch is filtered. Returns each
    /// pending reply with the size of its batch.
    fn request_descriptions(
        &self,
        znodes: &[impl AsRef<str>],
        send: impl Fn(&Request<'_>) -> PendingReply,
    ) -> Vec<(usize, PendingReply)> {
        if !self.service.is_filtered() {
            return Vec::new();
        }
        let paths: Vec<_> =
            znodes.iter().map(|znode| request_path(&self.absolute(znode.as_ref()))).collect();
        let mut length = 0;
        let batches = paths.split_inclusive(|path| {
            length += path.len();
            let is_full = length >= PATHS_LENGTH_MAX.get();
            length = if is_full { 0 } else { length };
            is_full
        });
        let ask = |batch: &[String]| {
            let reads = batch.iter().map(|path| Request::GetData { path, watch: false });
            (batch.len(), send(&Request::MultiRead(reads.collect())))
        };
        batches.map(ask).collect()
    }

    /// Reads the stats and ACLs of many znodes in batches, without following them. Servers without
    /// filtered watches yield `Withheld` for each.
    pub(super) async fn describe(&self, znodes: &[&str]) -> Result<Vec<Description>> {
        let root = self.at_real_root();
        let asked = if self.is_remembered() { &[] } else { znodes };
        receive(self.request_descriptions(asked, |request| root.submit(request)), znodes.len())
            .await
    }

    /// Like [`Tree::probe`] for many znodes.
    pub(crate) async fn probe_all(&self, znodes: &[&str]) -> Result<Vec<Option<Stat>>> {
        self.stats_of(znodes, self.describe(znodes).await?).await
    }

    /// Like [`Tree::follow`] and [`Tree::probe_all`], with the same requests.
    pub(crate) async fn follow_and_probe(&self, znodes: &[&str]) -> Result<Vec<Option<Stat>>> {
        let sent = self.request_descriptions(znodes, |request| self.submit_for(request, &[]));
        self.stats_of(znodes, receive(sent, znodes.len()).await?).await
    }

    /// Returns the stats from a batched read, with a separate `exists` for each znode that the
    /// server has withheld.
    async fn stats_of(
        &self,
        znodes: &[&str],
        described: Vec<Description>,
    ) -> Result<Vec<Option<Stat>>> {
        let ask = |(znode, description): (&&str, &Description)| {
            self.described(description).ok_or_else(|| self.probe(znode))
        };
        let mut stats = Vec::with_capacity(znodes.len());
        // Collect first, so that all requests are sent before the first await.
        for answer in znodes.iter().zip(&described).map(ask).collect::<Vec<_>>() {
            stats.push(match answer {
                Ok(znode) => znode.map(|znode| znode.stat),
                Err(probe) => probe.await?,
            });
        }
        Ok(stats)
    }
}

/// Collects the replies of a batched read of `total` znodes. A znode without a result is
/// `Withheld`.
async fn receive(sent: Vec<(usize, PendingReply)>, total: usize) -> Result<Vec<Description>> {
    let mut described = Vec::with_capacity(total);
    for (count, reply) in sent {
        let end = described.len() + count;
        match reply.await {
            Ok(Reply { response: Response::Multi(results), .. }) if results.len() == count => {
                described.extend(results.iter().map(description_in));
            }
            Err(error) if error.is_outage() => return Err(error.into()),
            _ => described.resize(end, Description::Withheld),
        }
    }
    described.resize(total, Description::Withheld);
    Ok(described)
}

/// Decodes one result of a batched read of stats and ACLs. A retried request may reach a server
/// without the extension, which takes the virtual paths for real znodes. A virtual znode has czxid
/// 0.
fn description_in(result: &MultiResult) -> Description {
    match result {
        MultiResult::Ok(_, Response::Data { data: Some(data), stat })
            if stat.czxid == Zxid::ZERO =>
        {
            Description::from_data(data).unwrap_or(Description::Withheld)
        }
        _ => Description::Withheld,
    }
}
